//! Tells waiting clones that the [first pack](super::first_pack) of a mirror has begun to arrive.

use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest, Sha256};
use tokio::sync::watch;

use crate::{key::Key, providers::git::protocol::object::ObjectId};

/// The wants of the first packs that have begun to arrive.
#[derive(Default)]
pub(crate) struct FirstPacks(watch::Sender<BTreeMap<Key, WantsDigest>>);

/// A hash of a set of wants, so that a waiting clone keeps none of them in memory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct WantsDigest([u8; 32]);

/// Withdraws a first pack when it is dropped.
pub(super) struct Offer<'a>(&'a FirstPacks, &'a Key);

impl FirstPacks {
    /// Waits until the first pack of `key` arrives, and returns whether it has exactly `wants`.
    pub(super) async fn will_have(&self, key: &Key, wants: WantsDigest) -> bool {
        let mut packs = self.0.subscribe();
        packs.wait_for(|all| all.contains_key(key)).await.is_ok_and(|all| all.get(key) == Some(&wants))
    }

    pub(super) fn offer<'a>(&'a self, key: &'a Key, wants: BTreeSet<ObjectId>) -> Offer<'a> {
        let wants = WantsDigest::of(&wants);
        self.0.send_modify(|all| {
            all.insert(key.clone(), wants);
        });
        Offer(self, key)
    }
}

impl WantsDigest {
    pub(crate) fn of(wants: &BTreeSet<ObjectId>) -> Self {
        Self(wants.iter().fold(Sha256::new(), |digest, id| digest.chain_update(id.as_bytes())).finalize().into())
    }
}

impl Drop for Offer<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|all| {
            all.remove(self.1);
        });
    }
}
