//! Lets the conditional GET that finds a change be the download of the update that follows.
//!
//! The open response travels in the context of the call, so wrappers need not pass it on.
//!
//! **A check that finds a change hands its response to the update**. The update is backdated to the check. Requests
//! that arrive later wait for the next check, and an explicit update discards the response, because both must see later
//! changes.

use std::{
    any::Any,
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use crate::key::Key;

type Download = Option<Box<dyn Any + Send>>;

/// Holds the download that a validation offers, or that an update may use. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Slot(Arc<Mutex<Download>>);

impl Slot {
    pub(super) fn replace(&self, download: Download) -> Download {
        std::mem::replace(&mut self.0.lock().expect("no panic under this lock"), download)
    }
}

/// A node's downloads between their validation and their update.
#[derive(Debug, Default)]
pub(crate) struct Handovers(Mutex<BTreeMap<Key, Download>>);

/// Keeps a download available until it is dropped.
pub(crate) struct Offer<'a>(&'a Handovers, &'a Key);

impl Handovers {
    /// Runs the only validation of `key`, which may fill `slot`.
    pub(crate) async fn validate<'a, T>(
        &'a self,
        key: &'a Key,
        slot: &Slot,
        check: impl Future<Output = T>,
    ) -> (T, Option<Offer<'a>>) {
        let offer = Offer(self, key);
        self.lock().insert(key.clone(), None);
        let result = check.await;
        let download = slot.replace(None);
        let kept = self.lock().get_mut(key).zip(download).map(|(slot, download)| *slot = Some(download));
        (result, kept.map(|()| offer))
    }

    /// Takes what was offered to the update of `key`.
    pub(crate) fn take(&self, key: &Key) -> Option<Slot> {
        Some(Slot(Arc::new(self.lock().remove(key)?.into())))
    }

    /// Discards the download of `key`, because an update has been requested that must see later changes.
    pub(crate) fn discard(&self, key: &Key) {
        self.lock().remove(key);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Download>> {
        self.0.lock().expect("no panic under this lock")
    }
}

impl Drop for Offer<'_> {
    fn drop(&mut self) {
        self.0.discard(self.1);
    }
}
