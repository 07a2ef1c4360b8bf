//! The semaphore for `max_concurrent_loads`, whose permits are called slots. Loads that a reader waits for get their slots first, in the
//! same [order](crate::core::app::turns) as an actor's calls.
//!
//! A loader gives up its slot while it reads a cache, because that read may need one too.

use std::sync::{Arc, Mutex, MutexGuard};

use futures::future::{FutureExt, join_all, select_all};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use super::demand::Interest;
use crate::{app::common::turns::Turns, core::app::turns::Waiter, util::counted::Counted};

tokio::task_local! {
    static CURRENT: Option<Arc<Slot>>;
}

pub(super) struct Slots {
    semaphore: Option<Arc<Semaphore>>,
    /// The number of queued loads that have a reader.
    awaited: watch::Sender<usize>,
    /// The queue of the loads that have a reader.
    foreground: Arc<Turns<()>>,
    /// The queue of the other loads.
    background: tokio::sync::Mutex<()>,
}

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
        let semaphore = limit.map(|limit| Arc::new(Semaphore::new(limit.min(Semaphore::MAX_PERMITS))));
        Self {
            semaphore,
            awaited: watch::Sender::default(),
            foreground: Turns::new(()),
            background: tokio::sync::Mutex::default(),
        }
    }

    /// Waits for a slot for the load of these keys. Returns `None` if there is no limit.
    pub(super) async fn acquire(&self, keys: &[Interest]) -> Option<Arc<Slot>> {
        let semaphore = self.semaphore.clone()?;
        let permit = loop {
            let is_read = keys.iter().any(Interest::is_read);
            tokio::select! {
                biased;
                permit = self.acquire_first(&semaphore), if is_read => break permit,
                permit = self.acquire_last(&semaphore), if !is_read => break permit,
                () = until_read(keys, !is_read) => {}
            }
        };
        Some(Arc::new(Slot { semaphore, state: Mutex::new(State { permit, reads: 0 }) }))
    }

    async fn acquire_first(&self, semaphore: &Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
        let _queued = Counted::new(&self.awaited);
        let mut turn = self.foreground.queue(Waiter::Call).turn().await;
        let permit = semaphore.clone().acquire_owned().await.ok();
        turn.begin();
        permit
    }

    async fn acquire_last(&self, semaphore: &Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
        let _turn = self.background.lock().await;
        let mut awaited = self.awaited.subscribe();
        loop {
            awaited.wait_for(|count| *count == 0).await.ok()?;
            tokio::select! {
                biased;
                _ = awaited.changed() => {}
                permit = semaphore.clone().acquire_owned() => return permit.ok(),
            }
        }
    }
}

/// Completes when any of `keys` has a reader if `is_read` is true, and otherwise when none has.
async fn until_read(keys: &[Interest], is_read: bool) {
    while keys.iter().any(Interest::is_read) != is_read {
        let changes = keys.iter().map(|key| key.until_read(is_read).boxed());
        if is_read {
            select_all(changes).await;
        } else {
            join_all(changes).await;
        }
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
