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

/// Stack of a run's thread: debug builds nest deeply.
const STACK_BYTES: usize = 16 << 20;
/// Real time in which simulated time has to pass. It is a thousand times what a busy machine needs.
const STUCK: Duration = Duration::from_secs(60);
/// Each further group of this many machines adds as much: simulated time passes only after all of them have run.
const GROUP: usize = 50;

/// Real time in which simulated time has to pass for this number of machines.
pub(super) fn patience(machines: usize) -> Duration {
    STUCK * (1 + machines / GROUP) as u32
}

/// Runs `work` on a new thread, which has new hash maps and generators. `work` records the simulated time in its argument.
///
/// # Errors
/// That time has stood still at this value for `patience`: a task of a node goes round without an await. Nothing can end
/// such a thread, so it stays behind.
pub(super) fn on_fresh_thread<T: Send + 'static>(
    name: String,
    patience: Duration,
    work: impl FnOnce(Arc<AtomicU64>) -> T + Send + 'static,
) -> Result<T, Duration> {
    let now_ns = Arc::<AtomicU64>::default();
    let its_now = now_ns.clone();
    let (ending, ended) = sync_channel::<()>(0);
    let running = thread::Builder::new().name(name).stack_size(STACK_BYTES).spawn(move || {
        // Dropped at the end, also after a panic.
        let _ending = ending;
        work(its_now)
    });
    let running = running.expect("a thread can be started");
    let mut last = None;
    while let Err(RecvTimeoutError::Timeout) = ended.recv_timeout(patience) {
        let now = Duration::from_nanos(now_ns.load(Ordering::Relaxed));
        if last.replace(now) == Some(now) {
            return Err(now);
        }
    }
    Ok(running.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_has_a_thread_of_its_own_and_its_panics_go_on() {
        let name = on_fresh_thread("seed-1".into(), STUCK, |_| thread::current().name().map(ToOwned::to_owned));
        assert_eq!(name, Ok(Some("seed-1".into())));
        let panics = || on_fresh_thread("seed-2".into(), STUCK, |_| panic!("this one is meant"));
        assert!(std::panic::catch_unwind(panics).is_err());
    }

    #[test]
    fn work_whose_time_stands_still_is_left_behind() {
        let (_holding, held) = sync_channel::<()>(0);
        assert!(on_fresh_thread("seed-1".into(), Duration::from_millis(1), move |_| held.recv()).is_err());
    }
}
