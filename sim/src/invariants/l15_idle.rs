//! 15: once healed, backlogs and pending fetches drain to zero, and traffic and tasks return to their idle level.

use crate::model::{CoreSeen, Violation};

/// The most datagrams that a machine sends in a second without requests: gossip with three others
/// and keep-alives on every connection, answered and acknowledged. After many restarts a message
/// takes two datagrams, as it lists them all.
const DATAGRAMS: f64 = 320.0;
const DATAGRAMS_EACH: f64 = 12.0;
/// The most tasks of a node without work, plus tasks for each other machine.
const TASKS: usize = 35;
const TASKS_EACH: usize = 6;

/// Checks that no work is left.
///
/// # Errors
/// Some work is left.
pub fn check_backlogs(core: &CoreSeen) -> Result<(), Violation> {
    check_work(core, false)
}

/// Like [`check_backlogs`]. If the cache `is_full`, keys may stay under-replicated.
pub(crate) fn check_work(core: &CoreSeen, is_full: bool) -> Result<(), Violation> {
    if core.running > 0 {
        return Err(Violation::liveness(
            15,
            format!("{} updates are still running after the faults ended", core.running),
        ));
    }
    for (name, status, _) in core.words()? {
        // Replicas beyond the number of remaining members stay missing, and the status has to show
        // that. Property 13 checks that each key is on as many nodes as there are.
        // A full cache needs nothing from the operator, so it is given as the reason of a shortage instead.
        let accepting = core.words()?.filter(|(_, status, _)| !status.full).count();
        let lacks_space = accepting < core.words()?.count()
            && status.lacking.iter().any(|shortage| shortage.replicas > accepting && shortage.reason.is_some());
        let lacks_more_than_members =
            status.under_replicated > 0 && status.waiting_for.is_empty() && !lacks_space && !is_full;
        if status.hot > 0 {
            return Err(Violation::liveness(15, format!("{name} still has {} hot keys", status.hot)));
        }
        if let Some(update) = status.updates.first() {
            return Err(Violation::liveness(
                15,
                format!("{name} reports that an update of {} is still running", update.key),
            ));
        }
        if status.pending_fetches > 0 {
            let detail =
                format!("{name} still has {} pending fetches, although the origin works", status.pending_fetches);
            return Err(Violation::liveness(15, detail));
        }
        if status.fetching > 0 || lacks_more_than_members || !status.converged {
            return Err(Violation::liveness(15, format!("{name} is not idle: {status:?}")));
        }
    }
    Ok(())
}

/// Checks the level of an idle cluster: the datagrams of one machine in a second, on average, and
/// its tasks.
///
/// # Errors
/// The level is too high for a cluster without work.
pub fn check_level(core: &CoreSeen, datagrams_per_machine: f64) -> Result<(), Violation> {
    let others = core.names.len() as f64;
    let most = DATAGRAMS + DATAGRAMS_EACH * others;
    if datagrams_per_machine > most {
        let detail =
            format!("too much traffic in an idle cluster: {datagrams_per_machine:.0} datagrams per second per machine");
        return Err(Violation::liveness(15, detail));
    }
    let most = TASKS + TASKS_EACH * core.names.len();
    match core.tasks.iter().find(|(_, tasks)| *tasks > most) {
        Some((name, tasks)) => Err(Violation::liveness(15, format!("{name} is idle, but still runs {tasks} tasks"))),
        None => Ok(()),
    }
}
