//! The limit on concurrent loads. A loader gives up its slot while it reads a cache, because that read may need one too.

use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

tokio::task_local! {
    static CURRENT: Option<Arc<Slot>>;
}

pub(super) struct Slots(Option<Arc<Semaphore>>);

/// The right to run one loader.
pub(super) struct Slot {
    semaphore: Arc<Semaphore>,
    state: Mutex<State>,
}

struct State {
    permit: Option<OwnedSemaphorePermit>,
    /// The loader's reads in progress.
    reads: usize,
}

struct Reading<'a>(&'a Slot);

impl Slots {
    pub(super) fn new(limit: Option<usize>) -> Self {
        Self(limit.map(|limit| Arc::new(Semaphore::new(limit.min(Semaphore::MAX_PERMITS)))))
    }

    /// Waits for a slot. Returns `None` if there is no limit.
    pub(super) async fn acquire(&self) -> Option<Arc<Slot>> {
        let semaphore = self.0.clone()?;
        let permit = semaphore.clone().acquire_owned().await.ok();
        Some(Arc::new(Slot { semaphore, state: Mutex::new(State { permit, reads: 0 }) }))
    }
}

impl Slot {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic under this lock")
    }
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        self.0.state().reads -= 1;
    }
}

pub(super) fn occupy<F: Future>(slot: Option<Arc<Slot>>, loader: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(slot, loader)
}

/// Runs `read` without the slot of the calling loader, if it has one.
pub(super) async fn lend<T>(read: impl Future<Output = T> + Unpin) -> T {
    let Ok(Some(slot)) = CURRENT.try_with(Clone::clone) else { return read.await };
    slot.state().reads += 1;
    slot.state().permit = None;
    let reading = Reading(&slot);
    let output = read.await;
    drop(reading);
    if slot.state().reads == 0 {
        let permit = slot.semaphore.clone().acquire_owned().await.ok();
        let mut state = slot.state();
        state.permit = permit.filter(|_| state.reads == 0);
    }
    output
}
