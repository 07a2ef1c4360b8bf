//! Counts the requests that read each mirror, so that packs are never removed under a reader.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

/// The number of readers of each mirror. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Readers(Arc<Mutex<BTreeMap<PathBuf, usize>>>);

/// Counts as a reader of one mirror until it is dropped.
#[derive(Debug)]
pub(crate) struct ReadGuard {
    readers: Readers,
    key_dir: PathBuf,
}

impl Readers {
    pub(crate) fn enter(&self, key_dir: &Path) -> ReadGuard {
        *self.0.lock().expect("no panic under this lock").entry(key_dir.to_owned()).or_default() += 1;
        ReadGuard { readers: self.clone(), key_dir: key_dir.to_owned() }
    }

    /// Runs `work` if the mirror has no readers. It blocks all new readers, so it must be short.
    pub(crate) fn if_idle<T>(&self, key_dir: &Path, work: impl FnOnce() -> T) -> Option<T> {
        let readers = self.0.lock().expect("no panic under this lock");
        (!readers.contains_key(key_dir)).then(work)
    }
}

impl Drop for ReadGuard {
    fn drop(&mut self) {
        let mut readers = self.readers.0.lock().expect("no panic under this lock");
        if let Some(count) = readers.get_mut(&self.key_dir) {
            *count -= 1;
            if *count == 0 {
                readers.remove(&self.key_dir);
            }
        }
    }
}
