//! Lets the conditional GET that finds a change be the download of the update that follows.
//!
//! The open response travels in a task-local slot, so wrappers need not pass it on.
//!
//! **A check that finds a change hands its response to the update**. The update is backdated to the check. Requests
//! that arrive later wait for the next check, and an explicit update discards the response, because both must see later
//! changes.

use std::{
    any::Any,
    cell::Cell,
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
};

use crate::key::Key;

type Slot = Option<Box<dyn Any + Send>>;

tokio::task_local! {
    static SLOT: Cell<Slot>;
}

/// Offers `download` to the update that the current validation causes.
pub(crate) fn offer(download: impl Any + Send) {
    let _ = SLOT.try_with(|slot| slot.set(Some(Box::new(download))));
}

/// Takes what was offered to the current update.
pub(crate) fn take<T: Any>() -> Option<Box<T>> {
    SLOT.try_with(Cell::take).ok()??.downcast().ok()
}

/// A node's downloads between their validation and their update.
#[derive(Debug, Default)]
pub(crate) struct Handovers(Mutex<BTreeMap<Key, Slot>>);

/// Keeps a download available until it is dropped.
pub(crate) struct Offer<'a>(&'a Handovers, &'a Key);

impl Handovers {
    /// Runs the only validation of `key`.
    pub(crate) async fn validate<'a, T>(
        &'a self,
        key: &'a Key,
        check: impl Future<Output = T>,
    ) -> (T, Option<Offer<'a>>) {
        let offer = Offer(self, key);
        self.lock().insert(key.clone(), None);
        let (result, download) = SLOT.scope(Cell::default(), async { (check.await, SLOT.with(Cell::take)) }).await;
        let kept = self.lock().get_mut(key).zip(download).map(|(slot, download)| *slot = Some(download));
        (result, kept.map(|()| offer))
    }

    /// Runs an update of `key`.
    pub(crate) fn update<F: Future>(&self, key: &Key, update: F) -> impl Future<Output = F::Output> + use<F> {
        SLOT.scope(Cell::new(self.lock().remove(key).flatten()), update)
    }

    /// Discards the download of `key`, because an update has been requested that must see later changes.
    pub(crate) fn discard(&self, key: &Key) {
        self.lock().remove(key);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Slot>> {
        self.0.lock().expect("no panic under this lock")
    }
}

impl Drop for Offer<'_> {
    fn drop(&mut self) {
        self.0.discard(self.1);
    }
}
