//! Recent batch requests, and what origins returned for them. Pure.
//!
//! Every entry is scoped to its repository: knowing an object's hash must not give access through another repository.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{messages::Download, pointer::Pointer};
use crate::{
    key::Key,
    util::{memory, ttl_map::TtlMap},
};

/// The approximate memory limit of each of the three maps.
const MAP_BYTES: usize = 16 << 20;
/// The approximate size of a pointer in memory.
const POINTER_BYTES: usize = 128;
/// The batch size of git-lfs, which every server accepts.
const BATCH_OBJECTS: usize = 100;
/// The number of batches that are remembered for one repository.
const BATCHES_MAX: usize = 100;
const BATCH_TTL: Duration = Duration::from_secs(60 * 60);
const CONFIRMED_TTL: Duration = Duration::from_secs(24 * 60 * 60);
/// A link that expires sooner costs one failed request, after which it is replaced.
const LINK_TTL: Duration = Duration::from_secs(5 * 60);

/// Objects that a client requested together.
pub(super) type Batch = Arc<[Pointer]>;

pub(super) struct BatchCache {
    /// Newest first.
    batches: TtlMap<Key, VecDeque<Batch>, Instant>,
    /// Objects that the origin is known to have.
    confirmed: TtlMap<(Key, Pointer), (), Instant>,
    links: TtlMap<(Key, Pointer), Download, Instant>,
}

impl Default for BatchCache {
    fn default() -> Self {
        Self {
            batches: TtlMap::new(memory::scaled(MAP_BYTES)),
            confirmed: TtlMap::new(memory::scaled(MAP_BYTES)),
            links: TtlMap::new(memory::scaled(MAP_BYTES)),
        }
    }
}

impl BatchCache {
    /// Records that a client is about to download `objects`.
    pub(super) fn insert_batch(&mut self, repository: &Key, objects: &[Pointer], now: Instant) {
        let mut batches = self.batches.remove(repository).unwrap_or_default();
        for batch in objects.chunks(BATCH_OBJECTS) {
            batches.retain(|known| **known != *batch);
            batches.push_front(batch.into());
        }
        batches.truncate(BATCHES_MAX);
        let bytes = entry_bytes(repository) + batches.iter().map(|batch| batch.len() * POINTER_BYTES).sum::<usize>();
        self.batches.insert_weighted(repository.clone(), batches, bytes, now, BATCH_TTL);
    }

    /// Returns the latest batch that contains `object`.
    pub(super) fn batch_of(&self, repository: &Key, object: &Pointer, now: Instant) -> Option<Batch> {
        self.batches.get(repository, now)?.iter().find(|batch| batch.contains(object)).cloned()
    }

    /// Returns those of `objects` that the origin is not known to have.
    pub(super) fn unconfirmed(&self, repository: &Key, objects: &[Pointer], now: Instant) -> Batch {
        let is_unknown = |object: &Pointer| self.confirmed.get(&(repository.clone(), object.clone()), now).is_none();
        objects.iter().filter(|object| is_unknown(object)).cloned().collect()
    }

    pub(super) fn insert_link(&mut self, repository: &Key, object: &Pointer, link: &Download, now: Instant) {
        let key = (repository.clone(), object.clone());
        let bytes = entry_bytes(repository);
        self.confirmed.insert_weighted(key.clone(), (), bytes, now, CONFIRMED_TTL);
        let headers: usize = link.header.iter().flatten().map(|(name, value)| name.len() + value.len()).sum();
        self.links.insert_weighted(key, link.clone(), bytes + link.href.len() + headers, now, LINK_TTL);
    }

    /// Removes and returns a link, so that a retry gets a new one.
    pub(super) fn take_link(&mut self, repository: &Key, object: &Pointer, now: Instant) -> Option<Download> {
        let key = (repository.clone(), object.clone());
        self.links.get(&key, now)?;
        self.links.remove(&key)
    }
}

/// A map stores each key twice.
fn entry_bytes(repository: &Key) -> usize {
    2 * POINTER_BYTES + repository.as_str().len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::providers::testing::key;

    #[test]
    fn an_entry_belongs_to_one_repository_and_a_link_is_used_once() {
        let objects: Vec<_> = (0..=100).map(|size| Pointer { oid: "a".repeat(64), size }).collect();
        let mut cache = BatchCache::default();
        let now = Instant::now();
        let own = key("a");
        let other = key("b");
        let link = Download { href: "https://host/a".to_owned(), header: None };
        cache.insert_batch(&own, &objects, now);
        cache.insert_link(&own, &objects[0], &link, now);

        assert_eq!(cache.batch_of(&other, &objects[0], now), None);
        assert_eq!(*cache.unconfirmed(&other, &objects, now), objects[..]);
        assert_eq!(cache.take_link(&other, &objects[0], now), None);

        assert_eq!(cache.batch_of(&own, &objects[7], now).as_deref(), Some(&objects[..100]));
        assert_eq!(*cache.unconfirmed(&own, &objects, now), objects[1..]);
        assert_eq!(cache.take_link(&own, &objects[0], now + LINK_TTL), None);
        assert_eq!(cache.take_link(&own, &objects[0], now), Some(link));
        assert_eq!(cache.take_link(&own, &objects[0], now), None);
    }
}
