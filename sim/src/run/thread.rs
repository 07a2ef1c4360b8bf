//! The thread of a run, and what is done if it never ends.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{RecvTimeoutError, sync_channel},
    },
    thread,
    time::Duration,
};

use crate::{machine::running::Turn, model::Violation};

/// Stack of a run's thread: debug builds nest deeply.
const STACK_BYTES: usize = 16 << 20;
/// Real time in which simulated time has to pass. It is a thousand times what a busy machine needs.
const STUCK: Duration = Duration::from_secs(60);
/// Each further group of this many machines adds as much: simulated time passes only after all of them have run.
const GROUP: usize = 50;
/// How often the simulated time is read within that time.
const LOOKS: u32 = 10;

/// A run whose simulated time stands still.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Stuck {
    pub(super) since: Duration,
    machine: Option<Arc<str>>,
}

impl Stuck {
    pub(super) fn violation(&self) -> Violation {
        let mut violation = Violation::stuck(self.since);
        if let Some(machine) = &self.machine {
            violation.detail += &format!(
                ". The machine {machine} spins, or blocks its thread, as on a std mutex that is held across an await"
            );
        }
        violation
    }
}

/// Real time in which simulated time has to pass for this number of machines.
pub(super) fn patience(machines: usize) -> Duration {
    STUCK * (1 + machines / GROUP) as u32
}

/// Runs `work` on a new thread, which has new hash maps and generators. `work` records the simulated time in its argument.
///
/// # Errors
/// That time has stood still for `patience`: a task of a node spins or blocks. Nothing can end
/// such a thread, so it stays behind.
pub(super) fn on_fresh_thread<T: Send + 'static>(
    name: String,
    patience: Duration,
    work: impl FnOnce(Arc<AtomicU64>) -> T + Send + 'static,
) -> Result<T, Stuck> {
    let now_ns = Arc::<AtomicU64>::default();
    let its_now = now_ns.clone();
    let turn = Turn::default();
    let its_turn = turn.clone();
    let (ending, ended) = sync_channel::<()>(0);
    let running = thread::Builder::new().name(name).stack_size(STACK_BYTES).spawn(move || {
        // Dropped at the end, also after a panic.
        let _ending = ending;
        its_turn.follow_this_thread();
        work(its_now)
    });
    let running = running.expect("a thread can be started");
    let mut since = Duration::ZERO;
    let mut looks = 0;
    while let Err(RecvTimeoutError::Timeout) = ended.recv_timeout(patience / LOOKS) {
        let now = Duration::from_nanos(now_ns.load(Ordering::Relaxed));
        looks = if now == since { looks + 1 } else { 0 };
        since = now;
        if looks == LOOKS {
            return Err(Stuck { since, machine: turn.machine().clone() });
        }
    }
    Ok(running.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{machine::process::Process, model::Clock};

    #[test]
    fn work_has_a_thread_of_its_own_and_its_panics_go_on() {
        let name = on_fresh_thread("seed-1".into(), STUCK, |_| thread::current().name().map(ToOwned::to_owned));
        assert_eq!(name, Ok(Some("seed-1".into())));
        let panics = || on_fresh_thread("seed-2".into(), STUCK, |_| panic!("this one is meant"));
        assert!(std::panic::catch_unwind(panics).is_err());
    }

    #[test]
    fn the_verdict_names_the_machine_that_blocks() {
        let verdict = |patience| {
            let (_holding, held) = sync_channel::<()>(0);
            let stuck = on_fresh_thread("seed-1".into(), patience, move |now_ns| {
                let process = Process::start("n2", 1, Clock::new(now_ns), Duration::ZERO);
                process.within(|| held.recv())
            });
            stuck.unwrap_err().violation().detail
        };
        // On a busy computer, the thread may not have reached the machine yet.
        assert!((0..14).any(|doublings| verdict(Duration::from_millis(1 << doublings)).contains("machine n2")));
    }

    #[test]
    fn work_whose_time_stands_still_is_left_behind() {
        let (_holding, held) = sync_channel::<()>(0);
        assert!(on_fresh_thread("seed-1".into(), Duration::from_millis(1), move |_| held.recv()).is_err());
    }
}
