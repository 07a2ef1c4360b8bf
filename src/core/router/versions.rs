//! The version of each key that this node served last, so that responses do not go back in time.

use std::collections::HashMap;

use crate::{core::registry::KeyHasher, key::Key, provider::DataVersion, util::sharded::Sharded};

/// Keys per generation. Each shard has two generations.
const SEEN_MAX: usize = 512;

/// The hasher needs no secret seed, because [`SEEN_MAX`] bounds the cost of collisions.
type Generation = HashMap<Key, DataVersion, KeyHasher>;

/// The last served version of each recently requested key. The next response must not be older while a holder has a
/// newer one.
#[derive(Debug, Default)]
pub(crate) struct SeenVersions(Sharded<[Generation; 2]>);

impl SeenVersions {
    /// Returns whether `version` is older than the last served one.
    pub(crate) fn is_older(&self, key: &Key, version: DataVersion) -> bool {
        let [recent, before] = &*self.0.of(key);
        recent.get(key).or_else(|| before.get(key)).is_some_and(|seen| version.is_older_than(*seen))
    }

    /// Records a served version. An older one replaces the entry only if `was_sought`: the other holders had nothing
    /// newer. Returns whether it was recorded.
    pub(crate) fn note(&self, key: &Key, version: DataVersion, was_sought: bool) -> bool {
        let [recent, before] = &mut *self.0.of(key);
        let stays = |seen: &DataVersion| !was_sought && version.is_older_than(*seen);
        match recent.get_mut(key) {
            Some(seen) if stays(seen) => return false,
            Some(seen) => *seen = version,
            None if before.get(key).is_some_and(stays) => return false,
            None => {
                recent.insert(key.clone(), version);
            }
        }
        if recent.len() >= SEEN_MAX {
            std::mem::swap(recent, before);
            recent.clear();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::provider::AskedAt;
    use crate::util::sharded::SHARDS;

    fn key(number: usize) -> Key {
        Key::new(format!("k{number}")).unwrap()
    }

    fn version(ms: u64) -> DataVersion {
        DataVersion::of(&ms.to_be_bytes(), AskedAt::after(ms, DataVersion::UNKNOWN))
    }

    #[test]
    fn an_older_version_than_the_last_one_is_noticed_until_many_other_keys_were_requested() {
        let seen = SeenVersions::default();
        seen.note(&key(0), version(2), true);
        assert!(seen.is_older(&key(0), version(1)));
        seen.note(&key(0), version(1), false);
        assert!(seen.is_older(&key(0), version(1)), "no holder was asked for the newer one");
        for other in [version(2), version(3), DataVersion::UNKNOWN] {
            assert!(!seen.is_older(&key(0), other), "{other}");
        }
        for number in 1..SEEN_MAX {
            seen.note(&key(number), version(1), true);
        }
        assert!(seen.is_older(&key(0), version(1)));
        for number in 1..=4 * SHARDS * SEEN_MAX {
            seen.note(&key(number), version(1), true);
        }
        assert!(!seen.is_older(&key(0), version(1)));
        assert!(seen.0.each().all(|shard| shard.iter().all(|seen| seen.len() <= SEEN_MAX)));
    }
}
