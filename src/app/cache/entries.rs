//! The table of a cache's entries on one node, bounded by their weight. Reads take no lock of ours; [`Store`](super::store::Store)
//! serializes all changes.

use std::sync::OnceLock;

use bytes::Bytes;
use foldhash::fast::FixedState;
use quick_cache::{Lifecycle, OptionsBuilder, Weighter};

use super::entry::Entry;

/// The memory of an entry beside its key and value: its slot, with the spare capacity of the table, and the headers of its allocations.
const ENTRY_BYTES: u64 = 256;
/// Each shard has an equal part of the capacity.
const SHARD_BYTES_MIN: u64 = 32 << 20;
const SHARDS_MAX: u64 = 64;

pub(super) type Table = quick_cache::sync::Cache<Bytes, Entry, ByBytes, FixedState, Displaced>;

pub(super) struct Entries {
    sharded: Table,
    /// Replaces `sharded` for good once an entry fits the capacity, but not a shard.
    whole: OnceLock<Table>,
    max_bytes: u64,
    seed: u64,
}

#[derive(Clone)]
pub(super) struct ByBytes;

impl Weighter<Bytes, Entry> for ByBytes {
    fn weight(&self, id: &Bytes, entry: &Entry) -> u64 {
        weight(id, entry)
    }
}

/// Counts the entries that an insertion displaces.
#[derive(Clone)]
pub(super) struct Displaced;

impl Lifecycle<Bytes, Entry> for Displaced {
    type RequestState = u64;

    fn begin_request(&self) -> u64 {
        0
    }

    fn on_evict(&self, count: &mut u64, _: Bytes, _: Entry) {
        *count += 1;
    }
}

/// Returns what an entry counts towards the capacity.
pub(super) fn weight(id: &Bytes, entry: &Entry) -> u64 {
    entry.value_bytes.saturating_add(id.len() as u64 + ENTRY_BYTES)
}

impl Entries {
    pub(super) fn new(max_bytes: u64, seed: u64) -> Self {
        let shards = 1 << (max_bytes / SHARD_BYTES_MIN).clamp(1, SHARDS_MAX).ilog2();
        Self {
            sharded: table(OptionsBuilder::new().shards(shards), max_bytes, seed),
            whole: OnceLock::new(),
            max_bytes,
            seed,
        }
    }

    #[inline]
    pub(super) fn table(&self) -> &Table {
        self.whole.get().unwrap_or(&self.sharded)
    }

    /// Stores `entry` if it fits the capacity. Returns how many entries have gone, including an earlier one of `id`, or this one.
    pub(super) fn insert(&self, id: Bytes, entry: Entry) -> u64 {
        let weight = weight(&id, &entry);
        // A shard admits nothing above the share of its frequently used entries, which is 97 %.
        let fits_shard = weight <= self.sharded.shard_capacity() / 10 * 9;
        if !fits_shard && weight <= self.max_bytes && self.whole.get().is_none() {
            self.merge_shards();
        }
        self.table().insert_with_lifecycle(id, entry)
    }

    fn merge_shards(&self) {
        let whole = table(OptionsBuilder::new().shards(1).hot_allocation(1.0), self.max_bytes, self.seed);
        for (id, entry) in self.sharded.iter() {
            whole.insert(id, entry);
        }
        self.whole.get_or_init(|| whole);
        self.sharded.clear();
    }
}

fn table(options: &mut OptionsBuilder, max_bytes: u64, seed: u64) -> Table {
    let expected = (max_bytes >> 10).clamp(32, 1 << 20) as usize;
    // The table remembers that many evicted keys, and keeps one that returns in time. Each takes a slot of about 150 bytes.
    let options = options.ghost_allocation(1.0);
    let options = options.weight_capacity(max_bytes).estimated_items_capacity(expected).build();
    Table::with_options(options.expect("all required options are set"), ByBytes, FixedState::with_seed(seed), Displaced)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn keys_that_are_read_in_a_cycle_displace_values_that_were_read_once() {
        let entry = |value_bytes| Entry { value_bytes, ..Entry::new(None, &[], None, Duration::MAX) };
        let entries = Entries::new(8 << 20, 0);
        for key in 0..1_500 {
            entries.insert(format!("large {key}").into(), entry(10_000));
        }
        let read_all = || {
            let mut misses = 0;
            for id in (0..7_000).map(|key| Bytes::from(key.to_string())) {
                if entries.table().get(&id).is_none() {
                    entries.insert(id, entry(20));
                    misses += 1;
                }
            }
            misses
        };
        assert_eq!([(); 4].map(|()| read_all())[3], 0);
    }

    #[test]
    fn an_entry_is_kept_exactly_if_it_fits_the_capacity() {
        let entry = |value_bytes| Entry { value_bytes, ..Entry::new(None, &[], None, Duration::MAX) };
        for max_bytes in [10_000, 64 << 20, 8 << 30] {
            let entries = Entries::new(max_bytes, 0);
            entries.insert("s".into(), entry(1));
            entries.insert("x".into(), entry(max_bytes));
            entries.insert("m".into(), entry(max_bytes * 3 / 4));
            assert_eq!(["s", "x", "m"].map(|id| entries.table().contains_key(id.as_bytes())), [true, false, true]);
            entries.insert("l".into(), entry(max_bytes - ENTRY_BYTES - 1));
            assert!(entries.table().contains_key(&b"l"[..]));
            assert_eq!(entries.table().weight(), max_bytes);
        }
    }
}
