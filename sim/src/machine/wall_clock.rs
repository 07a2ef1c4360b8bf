//! The clocks of the machine that runs on this thread, which `SystemTime::now` and `Instant::now` read.

use std::{
    cell::RefCell,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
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
        let outer = CURRENT.replace(Some(self.clone()));
        let output = work();
        CURRENT.set(outer);
        output
    }
}

/// Returns the running machine's Unix time, or with `is_monotonic` that without its error. It is safe to call while the thread ends.
#[cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "clocks are replaced only on Linux"))]
pub(crate) fn read(is_monotonic: bool) -> Option<Duration> {
    let time = CURRENT.try_with(|current| {
        // Outside of a runtime, tokio reads the system's clock. The exclusive borrow ends that recursion.
        let current = current.try_borrow_mut().ok()?;
        let machine = current.as_ref()?;
        if is_monotonic {
            return Some(Duration::from_millis(BEGAN_UNIX_MS) + machine.clock.now());
        }
        Some(Duration::from_millis(machine.unix_ms()) + machine.clock.skipped())
    });
    time.ok()?
}
