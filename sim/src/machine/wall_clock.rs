//! The wall clock of the machine that runs on this thread, which `SystemTime::now` reads.

use std::{
    cell::RefCell,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
};

use crate::model::{BEGAN_UNIX_MS, Clock};

thread_local! {
    static CURRENT: RefCell<Option<WallClock>> = const { RefCell::new(None) };
}

/// The time of the run, plus one machine's error.
#[derive(Debug, Clone)]
pub(crate) struct WallClock {
    pub(crate) clock: Clock,
    pub(crate) skew_ms: Arc<AtomicI64>,
}

impl WallClock {
    pub(crate) fn unix_ms(&self) -> u64 {
        let right = BEGAN_UNIX_MS + u64::try_from(self.clock.now().as_millis()).unwrap_or(u64::MAX);
        right.saturating_add_signed(self.skew_ms.load(Ordering::Relaxed))
    }

    /// Makes this the thread's wall clock while `work` runs.
    pub(crate) fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        CURRENT.set(Some(self.clone()));
        let output = work();
        CURRENT.set(None);
        output
    }
}

/// Returns the time of the running machine, if there is one. It is safe to call while the thread ends.
#[cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "clocks are replaced only on Linux"))]
pub(crate) fn unix_ms() -> Option<u64> {
    CURRENT.try_with(|current| current.try_borrow().ok()?.as_ref().map(WallClock::unix_ms)).ok()?
}
