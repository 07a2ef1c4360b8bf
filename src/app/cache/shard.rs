//! A part of a cache's entries, with a table for each [role](CopyRole). Each table evicts by use, and the roles decide their capacities.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use foldhash::fast::FixedState;
use quick_cache::{Lifecycle, OptionsBuilder, Weighter};

use super::entry::Entry;
use crate::core::app::{CopyRole, RoleBudget, RoleBytes};

/// The memory of an entry beside its key and value: its slot, with the spare capacity of the table, and the headers of its allocations.
const ENTRY_BYTES: u64 = 256;
/// Weights are bytes times this factor. A table recomputes its [`HotShare`] whenever its capacity changes, and in these units the result
/// has no rounding error.
const UNITS_PER_BYTE: u64 = 32;
/// More than any machine has, and exact as a float.
const BYTES_MAX: u64 = 1 << 47;

/// One insertion in this many counts as a use (bimodal insertion; Qureshi et al., 2007). Otherwise many small values that are read in a
/// cycle would never displace a few large ones that nobody reads, because a table remembers only as many evicted keys as it has entries.
const INSERTIONS_PER_USE: u64 = 32;

type Table = quick_cache::unsync::Cache<Bytes, Box<Held>, ByBytes, FixedState, Displaced>;

pub(super) struct Shard {
    tables: [Table; 3],
    max_bytes: u64,
    insertions: u64,
}

/// The part of a table's capacity for *hot* entries, which have been used again since their insertion. It also limits
/// the size of an entry.
#[derive(Clone, Copy)]
pub(super) enum HotShare {
    /// New entries have the rest, so that a scan does not displace hot ones.
    Most,
    All,
}

/// It is boxed, because a table keeps its slots when its capacity shrinks.
struct Held {
    entry: Entry,
    /// Whether this node's application has read it.
    is_read: AtomicBool,
}

struct ByBytes;

impl Weighter<Bytes, Box<Held>> for ByBytes {
    fn weight(&self, id: &Bytes, held: &Box<Held>) -> u64 {
        weight(id, &held.entry).min(BYTES_MAX + 1) * UNITS_PER_BYTE
    }
}

/// Collects the displaced entries that the application has read.
struct Displaced;

impl Lifecycle<Bytes, Box<Held>> for Displaced {
    type RequestState = Vec<(Bytes, Box<Held>)>;

    fn on_evict(&self, displaced: &mut Self::RequestState, id: Bytes, held: Box<Held>) {
        if held.is_read.load(Relaxed) {
            displaced.push((id, held));
        }
    }
}

/// Returns what an entry counts towards the capacity.
pub(super) fn weight(id: &Bytes, entry: &Entry) -> u64 {
    entry.value_bytes.saturating_add(id.len() as u64 + ENTRY_BYTES)
}

impl Shard {
    pub(super) fn new(max_bytes: u64, hot_share: HotShare, seed: u64) -> Self {
        let hot_allocation = match hot_share {
            HotShare::Most => 1.0 - 1.0 / UNITS_PER_BYTE as f64,
            HotShare::All => 1.0,
        };
        // A table remembers evicted keys (ghost entries), and treats a key as hot if it is inserted again while it is remembered.
        let mut options = OptionsBuilder::new();
        options.weight_capacity(UNITS_PER_BYTE).hot_allocation(hot_allocation).ghost_allocation(1.0);
        let table = |_| {
            let options = options.build().expect("the capacity is set");
            Table::with_options(options, ByBytes, FixedState::with_seed(seed), Displaced)
        };
        Self { tables: CopyRole::ALL.map(table), max_bytes: max_bytes.min(BYTES_MAX), insertions: 0 }
    }

    /// Like [`Shard::get`], for the application.
    #[inline]
    pub(super) fn read(&self, id: &[u8]) -> Option<&Entry> {
        let held = self.tables.iter().find_map(|table| table.get(id))?;
        if !held.is_read.load(Relaxed) {
            held.is_read.store(true, Relaxed);
        }
        Some(&held.entry)
    }

    pub(super) fn get(&self, id: &[u8]) -> Option<&Entry> {
        self.tables.iter().find_map(|table| table.get(id)).map(|held| &held.entry)
    }

    /// Like [`Shard::get`], without counting as a use.
    pub(super) fn peek(&self, id: &[u8]) -> Option<&Entry> {
        self.tables.iter().find_map(|table| table.peek(id)).map(|held| &held.entry)
    }

    /// Changes an entry, but not its weight.
    pub(super) fn update<T>(&mut self, id: &[u8], change: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        let mut held = self.tables.iter_mut().find_map(|table| table.peek_mut(id))?;
        Some(change(&mut held.entry))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Bytes, &Entry, CopyRole)> {
        let tables = self.tables.iter().zip(CopyRole::ALL);
        tables.flat_map(|(table, role)| table.iter().map(move |(id, held)| (id, &held.entry, role)))
    }

    pub(super) fn count(&self) -> usize {
        self.tables.iter().map(Table::len).sum()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.used().0.iter().sum()
    }

    /// Returns whether `count` entries of the usual size would displace none in their `role`.
    pub(super) fn has_room(&self, role: CopyRole, count: usize) -> bool {
        let used = self.used();
        let usual_bytes = self.bytes().checked_div(self.count() as u64).unwrap_or(ENTRY_BYTES);
        used[role].saturating_add(usual_bytes.saturating_mul(count as u64))
            <= RoleBudget::new(self.max_bytes).limit(role, used)
    }

    /// Stores `entry` if it fits. Returns the number of evictions, which may include this entry.
    pub(super) fn insert(&mut self, id: Bytes, entry: Entry, role: CopyRole) -> usize {
        let earlier = self.role_of(&id);
        let expected = self.count() + usize::from(earlier.is_none());
        if let Some(earlier) = earlier.filter(|earlier| *earlier != role) {
            self.tables[earlier as usize].remove(&id);
        }
        self.place(id.clone(), Box::new(Held { entry, is_read: AtomicBool::new(false) }), role);
        self.insertions += 1;
        if self.insertions.is_multiple_of(INSERTIONS_PER_USE) {
            self.get(&id);
        }
        expected - self.count()
    }

    /// Changes the role of an entry, if it is still held. Returns the number of evictions.
    pub(super) fn reassign(&mut self, id: &[u8], choose: impl FnOnce(CopyRole) -> CopyRole) -> usize {
        let Some(present) = self.role_of(id) else { return 0 };
        let role = choose(present);
        let expected = self.count();
        if role != present
            && let Some((id, held)) = self.tables[present as usize].remove(id)
        {
            self.place(id, held, role);
        }
        expected - self.count()
    }

    pub(super) fn remove_if(&mut self, id: &[u8], is_due: impl Fn(&Entry) -> bool) {
        for table in &mut self.tables {
            table.remove_if(id, |held| is_due(&held.entry));
        }
    }

    pub(super) fn clear(&mut self) {
        self.tables.iter_mut().for_each(Table::clear);
    }

    fn place(&mut self, id: Bytes, held: Box<Held>, role: CopyRole) {
        let mut budget = RoleBudget::new(self.max_bytes);
        if role == CopyRole::Leader {
            budget = budget.admitting(weight(&id, &held.entry));
        }
        let mut displaced = Vec::new();
        self.limit(role, budget);
        // A leader's copy displaces an old one at once, because its second use would otherwise cost a load.
        let is_used = role == CopyRole::Leader || held.is_read.load(Relaxed);
        let table = &mut self.tables[role as usize];
        // A replacement is no sign of use: a replica that reads a cold key gets its value twice.
        if let Err((id, held)) = table.replace_with_lifecycle(id.clone(), held, true, &mut displaced) {
            table.insert_with_lifecycle(id, held, &mut displaced);
        }
        if is_used {
            table.get(&id);
        }
        for other in CopyRole::ALL {
            if self.bytes() > self.max_bytes {
                self.limit(other, budget);
            }
        }
        if role == CopyRole::Reader {
            return;
        }
        // An evicted value that the application has read gets a second chance as a reader's copy.
        // The earlier value of `id` must not come back that way.
        for (other_id, held) in displaced.into_iter().filter(|(other_id, _)| *other_id != id) {
            self.place(other_id, held, CopyRole::Reader);
        }
    }

    /// Sets the capacity of a table, which evicts what exceeds that.
    fn limit(&mut self, role: CopyRole, budget: RoleBudget) {
        // With a capacity of 0, the table would forget its hot share.
        let capacity = budget.limit(role, self.used()).max(1) * UNITS_PER_BYTE;
        let table = &mut self.tables[role as usize];
        if table.capacity() != capacity {
            table.set_capacity(capacity);
        }
    }

    fn role_of(&self, id: &[u8]) -> Option<CopyRole> {
        CopyRole::ALL.into_iter().find(|role| self.tables[*role as usize].contains_key(id))
    }

    fn used(&self) -> RoleBytes {
        RoleBytes(self.tables.each_ref().map(|table| table.weight() / UNITS_PER_BYTE))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::{CopyRole::*, *};

    fn id(key: u32) -> Bytes {
        Bytes::copy_from_slice(&key.to_be_bytes())
    }

    fn entry(bytes: u64) -> Entry {
        Entry { value_bytes: bytes - ENTRY_BYTES - 4, ..Entry::new(None, &[], None, Duration::MAX) }
    }

    fn fill(shard: &mut Shard, keys: std::ops::Range<u32>, role: CopyRole) -> [u64; 3] {
        for key in keys {
            shard.insert(id(key), entry(1_000), role);
        }
        shard.used().0.map(|bytes| bytes / 1_000)
    }

    #[test]
    fn readers_copies_go_first_then_replicas_and_each_keeps_a_share() {
        let mut shard = Shard::new(100_000, HotShare::Most, 0);
        assert_eq!(fill(&mut shard, 0..200, Reader), [100, 0, 0]);
        assert_eq!(fill(&mut shard, 200..260, Replica), [40, 60, 0]);
        assert_eq!(fill(&mut shard, 300..330, Leader), [10, 60, 30]);
        assert_eq!(fill(&mut shard, 330..380, Leader), [5, 15, 80]);
        assert!(shard.has_room(Leader, 10) && !shard.has_room(Leader, 11) && !shard.has_room(Replica, 1));
        assert_eq!(fill(&mut shard, 400..900, Leader), [5, 5, 90]);
        shard.clear();
        assert_eq!(fill(&mut shard, 0..200, Leader), [0, 0, 100]);
        assert_eq!(fill(&mut shard, 200..300, Replica), [0, 5, 95]);
    }

    #[test]
    fn replicas_that_the_application_reads_use_the_share_of_readers_too() {
        let mut shard = Shard::new(1_000_000, HotShare::Most, 0);
        fill(&mut shard, 1_000..2_000, Leader);
        let mut read_all = || {
            let missing = Vec::from_iter((0..90).filter(|key| shard.read(&id(*key)).is_none()));
            for key in &missing {
                shard.insert(id(*key), entry(1_000), Replica);
            }
            missing.len()
        };
        assert_eq!([(); 20].map(|()| read_all())[19], 0);
    }

    #[test]
    fn a_leader_keeps_new_keys_in_place_of_old_ones() {
        let mut shard = Shard::new(100_000, HotShare::Most, 0);
        fill(&mut shard, 0..200, Leader);
        fill(&mut shard, 200..280, Leader);
        assert!((200..280).all(|key| shard.peek(&id(key)).is_some()));
    }

    #[test]
    fn a_scan_that_inserts_each_replica_twice_displaces_no_hot_one() {
        let mut shard = Shard::new(4_000_000, HotShare::Most, 0);
        fill(&mut shard, 10_000..14_000, Leader);
        fill(&mut shard, 0..50, Replica);
        for key in (0..50).cycle().take(500) {
            shard.read(&id(key));
        }
        for key in 1_000..4_000 {
            fill(&mut shard, key..key + 1, Replica);
            fill(&mut shard, key..key + 1, Replica);
        }
        assert!((0..50).all(|key| shard.role_of(&id(key)) == Some(Replica)));
    }

    #[test]
    fn a_replaced_or_removed_entry_never_comes_back_and_the_capacity_holds() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut shard = Shard::new(50_000, HotShare::Most, 0);
        let mut latest = [None; 200];
        for _ in 0..100_000 {
            let key = rng.random_range(0..200);
            let role = CopyRole::ALL[rng.random_range(0..3)];
            match rng.random_range(0..8) {
                0 => {
                    shard.remove_if(&id(key), |_| true);
                    latest[key as usize] = None;
                }
                1 => drop(shard.reassign(&id(key), |_| role)),
                2..5 => {
                    let new = entry(if rng.random_ratio(1, 100) {
                        rng.random_range(300..60_000)
                    } else {
                        rng.random_range(300..900)
                    });
                    latest[key as usize] = Some(new.value_bytes);
                    shard.insert(id(key), new, role);
                }
                _ => assert!(shard.read(&id(key)).is_none_or(|held| Some(held.value_bytes) == latest[key as usize])),
            }
            assert!(shard.bytes() <= 50_000);
        }
        for role in CopyRole::ALL {
            shard.clear();
            shard.insert(id(0), entry(50_000 * 31 / 32), role);
            assert_eq!(shard.count(), 1, "the hot share has drifted");
        }
    }
}
