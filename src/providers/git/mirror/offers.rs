//! Tells waiting clones that the [first pack](super::first_pack) of a mirror has begun to arrive.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::watch;

use crate::{key::Key, providers::git::protocol::object::ObjectId};

/// The wants of the first packs that have begun to arrive.
#[derive(Default)]
pub(crate) struct FirstPacks(watch::Sender<BTreeMap<Key, BTreeSet<ObjectId>>>);

/// Withdraws a first pack when it is dropped.
pub(super) struct Offer<'a>(&'a FirstPacks, &'a Key);

impl FirstPacks {
    /// Waits until the first pack of `key` arrives, and returns whether it has exactly `wants`.
    pub(super) async fn will_have(&self, key: &Key, wants: &BTreeSet<ObjectId>) -> bool {
        let mut packs = self.0.subscribe();
        packs.wait_for(|all| all.contains_key(key)).await.is_ok_and(|all| all.get(key) == Some(wants))
    }

    pub(super) fn offer<'a>(&'a self, key: &'a Key, wants: BTreeSet<ObjectId>) -> Offer<'a> {
        self.0.send_modify(|all| drop(all.insert(key.clone(), wants)));
        Offer(self, key)
    }
}

impl Drop for Offer<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|all| drop(all.remove(self.1)));
    }
}
