//! 11: tasks, connections and retries stay within bounds, whatever happens. That no node ends by
//! itself is checked elsewhere.

use std::time::Duration;

use datad_gossip::key::Key;

use crate::model::{Answer, MACHINES_MAX, MachineSeen, Snapshot, Violation};

/// The most tasks of a node alone, plus tasks for each other machine, request and update.
const TASKS: usize = 120;
const TASKS_EACH: usize = 40;
/// How long a machine may take to work off handshakes of peers that have given up.
const CATCH_UP: Duration = Duration::from_secs(7);

/// The time within which failed updates of one key on one machine are counted; with growing pauses
/// they are few.
pub const STORM: Duration = Duration::from_secs(10);
const FAILURES_MAX: usize = 15;

/// Checks how often an update of `key` has failed recently.
///
/// # Errors
/// The update is tried again much too often.
pub fn check_storm(machine: &str, key: &Key, failures: usize, now: Duration) -> Result<(), Violation> {
    if failures > FAILURES_MAX {
        let detail = format!("{machine} tried to update {key} {failures} times in {STORM:?}");
        return Err(Violation::safety(11, detail).since(now.saturating_sub(STORM)));
    }
    Ok(())
}

/// Checks the number of tasks and connections.
///
/// # Errors
/// A number is too large.
pub fn check(seen: &Snapshot, requests: usize) -> Result<(), Violation> {
    let machines = seen.machines.len();
    let most = TASKS + TASKS_EACH * (machines + requests);
    // A stopped machine only collects requests, and then has to work them off.
    let has_caught_up = |machine: &&MachineSeen| machine.unwell.is_zero() || machine.unwell + CATCH_UP <= seen.now;
    for machine in seen.machines.iter().filter(|machine| machine.is_well).filter(has_caught_up) {
        if machine.tasks > most {
            let detail = format!("{} runs {} tasks, more than {most}", machine.name, machine.tasks);
            return Err(Violation::safety(11, detail).belated());
        }
        let Some((_, status)) = &machine.status else { continue };
        if status.connections > 2 * machines.min(MACHINES_MAX) {
            let detail = format!("{} has {} connections to {machines} machines", machine.name, status.connections);
            return Err(Violation::safety(11, detail));
        }
    }
    Ok(())
}

/// Checks what a client got that read nothing for longer than a node puts up with. `due`: when the node's patience ended.
///
/// # Errors
/// It got more than the buffers on the way hold.
pub fn check_stalled(node: &str, key: &Key, answer: &Answer, due: Duration) -> Result<(), Violation> {
    const BUFFERED_BYTES: usize = 600 << 10;
    if matches!(answer, Answer::Body(_, bytes) if bytes.len() > BUFFERED_BYTES) {
        return Err(
            Violation::safety(11, format!("{node} did not disconnect a client that stopped reading {key}")).since(due)
        );
    }
    Ok(())
}
