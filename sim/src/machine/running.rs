//! Which machine runs on this thread, so that the logs of its node name it and its time, and a verdict can name one that hangs.

use std::{
    cell::RefCell,
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tracing_subscriber::fmt::{format::Writer, time::FormatTime};

use crate::model::{Clock, Name};

thread_local! {
    static RUNNING: RefCell<Option<(Arc<str>, Clock)>> = const { RefCell::new(None) };
    static WATCHED: RefCell<Option<Turn>> = const { RefCell::new(None) };
}

/// The machine whose code a run's thread executes, for another thread to read. Clones are the same.
#[derive(Debug, Clone, Default)]
pub(crate) struct Turn(Arc<Mutex<Option<Arc<str>>>>);

impl Turn {
    /// Makes this follow the calling thread.
    pub(crate) fn follow_this_thread(self) {
        WATCHED.set(Some(self));
    }

    pub(crate) fn machine(&self) -> MutexGuard<'_, Option<Arc<str>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `what` as the turn of `machine`.
    pub(super) fn of<T>(machine: &Arc<str>, what: impl FnOnce() -> T) -> T {
        Self::set(Some(machine.clone()));
        let done = what();
        Self::set(None);
        done
    }

    fn set(machine: Option<Arc<str>>) {
        WATCHED.with_borrow(|watched| {
            if let Some(turn) = watched {
                *turn.machine() = machine;
            }
        });
    }
}

/// Runs `what` as `machine`.
pub fn run_as<T>(machine: &Arc<str>, clock: &Clock, what: impl FnOnce() -> T) -> T {
    RUNNING.set(Some((machine.clone(), clock.clone())));
    let done = what();
    RUNNING.set(None);
    done
}

/// The machine that runs, and its time.
#[must_use]
pub fn now() -> Option<(Name, Duration)> {
    RUNNING.with_borrow(|running| running.as_ref().map(|(machine, clock)| (machine.to_string(), clock.now())))
}

/// Begins each line that a node logs with its time and its machine: `12.345s n3`. Lines of the run
/// itself have their time in their text.
#[derive(Debug, Clone, Copy)]
pub struct MachineTime;

impl FormatTime for MachineTime {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        now().map_or(Ok(()), |(machine, at)| write!(writer, "{:.3}s {machine}", at.as_secs_f64()))
    }
}
