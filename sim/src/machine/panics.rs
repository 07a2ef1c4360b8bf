//! Panics on simulated machines. Tokio and the node catch them, but a run still has to fail.
//!
//! Only a panic hook sees a panic that is caught. A process has one hook, which an application or another test may replace. So ours
//! wraps each new one: when it is dropped, when a run begins, and after an application's set-up.

use std::{
    any::Any,
    cell::{Cell, RefCell},
    panic::{self, AssertUnwindSafe, PanicHookInfo},
    sync::{Mutex, PoisonError},
    thread,
};

use futures::FutureExt;

type Hook = Box<dyn Fn(&PanicHookInfo<'_>) + Send + Sync>;

/// The address of the hook that was installed last.
static INSTALLED: Mutex<usize> = Mutex::new(0);

thread_local! {
    static SEEN: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
    static IS_INSTALLING: Cell<bool> = const { Cell::new(false) };
    static IS_IGNORING: Cell<bool> = const { Cell::new(false) };
}

/// The message of actors that were made to panic.
const TOLD: &str = "was told to fail";

/// From now on, panics of nodes on this thread are collected instead of printed. One of the simulator itself
/// ends the run.
pub fn collect() {
    install_hook();
    listen();
}

/// Like [`collect`], for a further thread of a run.
pub(super) fn listen() {
    SEEN.set(Some(Vec::new()));
}

/// The first panic since the last call that the run did not cause.
#[must_use]
pub fn unasked() -> Option<String> {
    let seen = SEEN.with_borrow_mut(|seen| seen.as_mut().map(std::mem::take).unwrap_or_default());
    seen.into_iter().find(|text| !text.contains(TOLD))
}

/// Runs an application's code, and collects its panic whichever hook is installed.
pub(crate) async fn catch<T>(work: impl Future<Output = T>) -> Option<T> {
    match AssertUnwindSafe(work).catch_unwind().await {
        Ok(output) => Some(output),
        Err(payload) => {
            record(format!("panicked:\n{}", message(&*payload)));
            None
        }
    }
}

/// Frees a value of a process that has ended. A killed process runs no destructor, so a panic in one is no failure.
pub(crate) fn discard<T>(value: T) {
    let was_ignoring = IS_IGNORING.replace(true);
    let _ = panic::catch_unwind(AssertUnwindSafe(|| drop(value)));
    IS_IGNORING.set(was_ignoring);
}

/// Puts our hook in front of the process's current one, unless that is ours.
pub(crate) fn install_hook() {
    if thread::panicking() || IS_INSTALLING.replace(true) {
        return;
    }
    let mut installed = INSTALLED.lock().unwrap_or_else(PoisonError::into_inner);
    let mut hook = panic::take_hook();
    if address(&hook) != *installed {
        let collector = Collector { next: hook };
        hook = Box::new(move |info| collector.handle(info));
        *installed = address(&hook);
    }
    panic::set_hook(hook);
    IS_INSTALLING.set(false);
}

struct Collector {
    /// Gets the panics outside of simulated machines.
    next: Hook,
}

impl Collector {
    fn handle(&self, info: &PanicHookInfo<'_>) {
        let is_handled = IS_IGNORING.get() || (tokio::task::try_id().is_some() && record(info.to_string()));
        if !is_handled {
            (self.next)(info);
        }
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        // `set_hook` drops the old hook after it has released its lock.
        install_hook();
    }
}

/// Returns false if this thread collects no panics.
pub(super) fn record(text: String) -> bool {
    let recorded = SEEN.try_with(|seen| {
        seen.try_borrow_mut().ok()?.as_mut()?.push(text);
        Some(())
    });
    recorded == Ok(Some(()))
}

fn message(payload: &dyn Any) -> &str {
    let literal = payload.downcast_ref::<&str>().copied();
    literal.or_else(|| payload.downcast_ref::<String>().map(String::as_str)).unwrap_or("a value that is not text")
}

fn address(hook: &Hook) -> usize {
    std::ptr::from_ref(&**hook).addr()
}
