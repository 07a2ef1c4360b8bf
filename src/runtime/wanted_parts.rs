//! The parts of keys, such as commits, that requests are waiting for. Each update passes them to its provider.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use crate::{
    key::Key,
    net::wire::{Ensured, Rejection},
    util::single_flight::SingleFlight,
};

/// Parts for each key. Each may cost an update one request to the origin, while other clients wait for that update.
const PARTS_MAX: usize = 32;

type Waiters = BTreeMap<Key, BTreeMap<String, Part>>;

#[derive(Debug, Default)]
struct Part {
    requests: usize,
    /// Whether the origin has been asked for it by name.
    was_tried: bool,
}

/// The wanted parts of all keys.
#[derive(Debug, Default)]
pub(crate) struct WantedParts {
    waiters: Mutex<Waiters>,
    /// The updates that these requests started: when each began, and its result.
    pub(crate) searches: SingleFlight<Key, Result<(Duration, Ensured), Rejection>>,
}

/// Keeps a part wanted until it is dropped.
pub(crate) struct Want<'a> {
    all: &'a WantedParts,
    key: &'a Key,
    part: &'a str,
}

impl WantedParts {
    /// Registers a part, or returns `None` if its key has too many.
    pub(crate) fn register<'a>(&'a self, key: &'a Key, part: &'a str) -> Option<Want<'a>> {
        let mut waiters = self.lock();
        let parts = waiters.entry(key.clone()).or_default();
        (parts.len() < PARTS_MAX || parts.contains_key(part)).then(|| {
            parts.entry(part.to_owned()).or_default().requests += 1;
            Want { all: self, key, part }
        })
    }

    pub(crate) fn of(&self, key: &Key) -> Vec<String> {
        self.lock()
            .get(key)
            .into_iter()
            .flatten()
            .filter(|(_, part)| !part.was_tried)
            .map(|(name, _)| name.clone())
            .collect()
    }

    fn lock(&self) -> MutexGuard<'_, Waiters> {
        self.waiters.lock().expect("no panic under this lock")
    }
}

impl Want<'_> {
    /// Keeps updates from asking the origin for this part again.
    pub(crate) fn mark_tried(&self) {
        self.all
            .lock()
            .get_mut(self.key)
            .and_then(|parts| parts.get_mut(self.part))
            .expect("it is registered")
            .was_tried = true;
    }
}

impl Drop for Want<'_> {
    fn drop(&mut self) {
        let mut waiters = self.all.lock();
        let parts = waiters.get_mut(self.key).expect("the key is registered");
        parts.get_mut(self.part).expect("the part is registered").requests -= 1;
        parts.retain(|_, part| part.requests > 0);
        if parts.is_empty() {
            waiters.remove(self.key);
        }
    }
}
