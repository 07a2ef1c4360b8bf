//! Which machine runs on this thread, so that the logs of its node name it and its time.

use std::{cell::RefCell, fmt, sync::Arc, time::Duration};

use tracing_subscriber::fmt::{format::Writer, time::FormatTime};

use crate::model::{Clock, Name};

thread_local! {
    static RUNNING: RefCell<Option<(Arc<str>, Clock)>> = const { RefCell::new(None) };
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
