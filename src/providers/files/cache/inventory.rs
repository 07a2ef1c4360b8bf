//! Which keys may be on disk, so that a lookup of any other needs no system call.
//!
//! It answers only for absence, and only after a complete scan. A key that it lists is still looked up, so a loss is noticed.

use std::{
    collections::BTreeSet,
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
};

use sha2::{Digest, Sha256};

use crate::key::Key;

#[derive(Debug, Default)]
pub(super) struct Inventory {
    fingerprints: Mutex<BTreeSet<u128>>,
    is_complete: AtomicBool,
}

impl Inventory {
    pub(super) fn lacks(&self, key: &Key) -> bool {
        self.is_complete.load(Ordering::Acquire) && !self.fingerprints().contains(&fingerprint(key))
    }

    /// Must be called before `key` is written.
    pub(super) fn insert(&self, key: &Key) {
        self.fingerprints().insert(fingerprint(key));
    }

    pub(super) fn remove(&self, key: &Key) {
        self.fingerprints().remove(&fingerprint(key));
    }

    pub(super) fn complete(&self) {
        self.is_complete.store(true, Ordering::Release);
    }

    fn fingerprints(&self) -> MutexGuard<'_, BTreeSet<u128>> {
        self.fingerprints.lock().expect("no panic under this lock")
    }
}

fn fingerprint(key: &Key) -> u128 {
    u128::from_be_bytes(*Sha256::digest(key.as_str()).first_chunk().expect("the hash is longer"))
}
