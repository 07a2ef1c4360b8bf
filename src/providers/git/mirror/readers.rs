//! Tracks the requests that read each mirror. Packs are never removed under a reader, and a reader learns if the whole mirror is.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use super::activity::lock;

/// The readers of each mirror. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Readers(Arc<Mutex<BTreeMap<PathBuf, Usage>>>);

#[derive(Debug, Default)]
struct Usage {
    readers: usize,
    is_being_replaced: bool,
    /// How many removals and replacements have ended.
    generation: u64,
}

/// Counts as a reader of one mirror until it is dropped.
#[derive(Debug)]
pub(crate) struct ReadGuard {
    readers: Readers,
    key_dir: PathBuf,
    generation: u64,
}

/// Disturbs the readers of a mirror until it is dropped.
pub(super) struct Replacement(ReadGuard);

impl Readers {
    pub(crate) fn enter(&self, key_dir: &Path) -> ReadGuard {
        let mut all = lock(&self.0);
        let usage = all.entry(key_dir.to_owned()).or_default();
        usage.readers += 1;
        ReadGuard { readers: self.clone(), key_dir: key_dir.to_owned(), generation: usage.generation }
    }

    /// Runs `work` if the mirror has no readers. It blocks all new readers, so it must be short.
    pub(crate) fn if_idle<T>(&self, key_dir: &Path, work: impl FnOnce() -> T) -> Option<T> {
        let readers = lock(&self.0);
        (!readers.contains_key(key_dir)).then(work)
    }

    /// Announces that the mirror is removed or replaced. That waits for no reader, because a client may be slow.
    pub(super) fn replace(&self, key_dir: &Path) -> Replacement {
        let guard = self.enter(key_dir);
        guard.with_usage(|usage| usage.is_being_replaced = true);
        Replacement(guard)
    }
}

impl ReadGuard {
    /// Returns whether the mirror was removed or replaced during the read. What git has printed since may be wrong although
    /// it succeeds: it omits the references that it cannot read.
    pub(crate) fn is_disturbed(&self) -> bool {
        self.with_usage(|usage| usage.is_being_replaced || usage.generation != self.generation)
    }

    fn with_usage<T>(&self, work: impl FnOnce(&mut Usage) -> T) -> T {
        work(lock(&self.readers.0).get_mut(&self.key_dir).expect("an entry stays while it has readers"))
    }
}

impl Drop for ReadGuard {
    fn drop(&mut self) {
        let mut readers = lock(&self.readers.0);
        if let Some(usage) = readers.get_mut(&self.key_dir) {
            usage.readers -= 1;
            if usage.readers == 0 {
                readers.remove(&self.key_dir);
            }
        }
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        self.0.with_usage(|usage| {
            usage.is_being_replaced = false;
            usage.generation += 1;
        });
    }
}
