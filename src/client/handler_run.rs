//! The effects of one run of a durable actor's handler, apart from its own state: its calls to other actors, and its temporary errors.
//!
//! Calls find the run in a task-local variable, so calls through the client of a resource count too. In a task that the handler spawns,
//! only the client of the context knows the run.

use std::{
    collections::VecDeque,
    fmt::Display,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use super::barrier::Barrier;

/// How many temporary errors are remembered. A handler may continue after any number of errors, but it fails with one of the latest.
const ERRORS_MAX: usize = 64;

tokio::task_local! {
    static CURRENT: Arc<HandlerRun>;
}

#[derive(Debug)]
pub(crate) struct HandlerRun {
    /// Opens when the state that the handler sees is saved.
    pub(crate) barrier: Barrier,
    /// Whether the call that the handler runs for must not change anything.
    pub(crate) is_read: bool,
    /// Its calls that may have changed another durable actor.
    changes: AtomicUsize,
    /// The texts of its errors that a retry can cure.
    temporary_errors: Mutex<VecDeque<String>>,
}

impl HandlerRun {
    pub(crate) fn new(barrier: Barrier, is_read: bool) -> Arc<Self> {
        Arc::new(Self { barrier, is_read, changes: AtomicUsize::new(0), temporary_errors: Mutex::default() })
    }

    pub(crate) fn current() -> Option<Arc<Self>> {
        CURRENT.try_with(Arc::clone).ok()
    }

    pub(crate) fn scope<F: Future>(self: &Arc<Self>, handler: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), handler)
    }

    /// Counts a call that may change another durable actor. Call this before that call, whose future may be dropped at any time.
    pub(crate) fn begin_change(&self) {
        self.changes.fetch_add(1, Relaxed);
    }

    /// Takes back a [`HandlerRun::begin_change`] whose call has had no effect.
    pub(crate) fn cancel_change(&self) {
        self.changes.fetch_sub(1, Relaxed);
    }

    pub(crate) fn may_have_changed_others(&self) -> bool {
        self.changes.load(Relaxed) > 0
    }

    pub(crate) fn note_temporary(&self, error: &dyn Display) {
        let text = error.to_string();
        let mut errors = self.temporary_errors();
        if errors.len() == ERRORS_MAX {
            errors.pop_front();
        }
        errors.push_back(text);
    }

    pub(crate) fn last_temporary_error(&self) -> Option<String> {
        self.temporary_errors().back().cloned()
    }

    /// Returns whether `failure` stems from a temporary error. Comparing texts also finds an error that a wrapper omits from its `source`.
    pub(crate) fn is_temporary(&self, failure: &str) -> bool {
        self.temporary_errors().iter().any(|error| failure.contains(error))
    }

    fn temporary_errors(&self) -> MutexGuard<'_, VecDeque<String>> {
        self.temporary_errors.lock().expect("no panic under this lock")
    }
}
