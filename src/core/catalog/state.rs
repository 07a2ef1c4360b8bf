//! The catalog itself, pure: a map of last-writer-wins registers that merges in any order to the
//! same state.
//!
//! A key has four registers: its *pin* (on a number of nodes, or not at all), its *forget*, its *deny rule* and its *removal*.
//! They are apart because a later pin must not make a node that was away miss a forget. A register holds
//! the record with the largest stamp, so merging is commutative, associative and idempotent
//! (Shapiro et al., *Conflict-free Replicated Data Types*, 2011, section 3). A pin counts if it is
//! later than the forget of the same key.
//!
//! **Garbage.** An unpin or a forget is a tombstone: dropped too early, a member that was away
//! would bring the old pin back. It is dropped when it is older than a *floor*, and the floor is
//! raised only while all known members are alive and agree. The floor means: "a record that is
//! older and not here is obsolete". So if a member that was away has records that are older than
//! the floor of others and missing there, the others ignore them; and it drops them too, when it
//! pulls.
//!
//! **Pending work.** A forget is *pending* on a node until its own copy is gone. That state is
//! local, not merged, but as durable as the rest.
//!
//! Invariants: the digest depends on the registers and the floor, not on the order in which they
//! came; a register's stamp never goes back.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::Hasher,
    ops::Bound,
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use super::{
    hlc::HlcTimestamp,
    intent::{Intent, Record, Register, Stamp, is_pattern},
    removal::Removal,
};
use crate::key::Key;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Entry([Option<(Stamp, Intent)>; 4]);

impl Entry {
    fn records(&self, key: &Key) -> impl Iterator<Item = Record> {
        self.0.clone().into_iter().flatten().map(|(stamp, intent)| Record { key: key.clone(), stamp, intent })
    }

    fn get(&self, register: Register) -> Option<&(Stamp, Intent)> {
        self.0[register as usize].as_ref()
    }

    fn pinned(&self) -> Option<u8> {
        let (stamp, Intent::Pin { replicas }) = self.get(Register::Pin)? else { return None };
        self.get(Register::Forget).is_none_or(|(forget, _)| forget < stamp).then_some(*replicas)
    }
}

/// The policy for a key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct KeyPolicy {
    /// The number of nodes in a pin of the key itself, not of a pattern.
    pub(crate) pinned: Option<u8>,
    /// Whether there is a record of a forget.
    pub(crate) forgotten: bool,
    /// Whether a copy older than the forget may still be on this machine.
    pub(crate) pending: bool,
}

/// A part of a node's catalog: all records of the keys between two keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Page {
    /// A record that is older and not in here is obsolete.
    pub(crate) floor: HlcTimestamp,
    pub(crate) records: Vec<Record>,
    /// Where the next page begins; `None` on the last.
    pub(crate) next: Option<Key>,
}

/// What a step changed.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Merged {
    /// Records that were new.
    pub(crate) news: Vec<Record>,
    /// Keys with a record that was dropped as garbage.
    pub(crate) dropped: Vec<Key>,
}

/// All intents that one node knows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Catalog {
    entries: BTreeMap<Key, Entry>,
    pending: BTreeMap<Key, Stamp>,
    floor: HlcTimestamp,
    sum: u64,
    records: usize,
    /// How many of them are in the register of removals.
    removal_records: usize,
}

impl Catalog {
    /// Applies a record. Returns whether it was new.
    pub(crate) fn apply(&mut self, record: &Record) -> bool {
        let register = record.intent.register();
        let superseded = self.get(&record.key, register).cloned();
        let news = match &superseded {
            Some((stamp, intent)) => (&record.stamp, &record.intent) > (stamp, intent),
            None => !record.is_below(self.floor),
        };
        if !news || !record.intent.is_valid() {
            return false;
        }
        if let Some((stamp, intent)) = superseded {
            self.account(&Record { key: record.key.clone(), stamp, intent }, false);
        }
        self.account(record, true);
        let entry = self.entries.entry(record.key.clone()).or_default();
        entry.0[register as usize] = Some((record.stamp.clone(), record.intent.clone()));
        true
    }

    fn get(&self, key: &Key, register: Register) -> Option<&(Stamp, Intent)> {
        self.entries.get(key)?.get(register)
    }

    /// Returns the reason for which `pattern` is denied, if it is.
    pub(crate) fn denial(&self, pattern: &Key) -> Option<&Arc<str>> {
        if let (_, Intent::Deny { reason }) = self.get(pattern, Register::Deny)? { Some(reason) } else { None }
    }

    /// Returns why the origin no longer serves `key`, if that is recorded.
    pub(crate) fn removal(&self, key: &Key) -> Option<Removal> {
        if let (_, Intent::Remove(removal)) = self.get(key, Register::Removal)? { Some(*removal) } else { None }
    }

    /// Returns the records that are not among another node's records of the keys after `after`. Once those are merged,
    /// these are the ones that the node lacks.
    pub(crate) fn not_in(&self, after: Option<&Key>, page: &Page) -> Vec<Record> {
        let there: BTreeSet<&Record> = page.records.iter().collect();
        let begin = after.map_or(Bound::Unbounded, Bound::Excluded);
        let end = page.next.as_ref().map_or(Bound::Unbounded, Bound::Included);
        match (begin, end) {
            (Bound::Excluded(begin), Bound::Included(end)) if begin >= end => Vec::new(),
            range => {
                let records = self.entries.range::<Key, _>(range).flat_map(|(key, entry)| entry.records(key));
                records.filter(|record| !there.contains(record)).collect()
            }
        }
    }

    /// Merges another node's records of the keys after `after`.
    pub(crate) fn merge(&mut self, after: Option<&Key>, page: &Page) -> Merged {
        let register = |record: &Record| (record.key.clone(), record.intent.register());
        let registers: BTreeSet<_> = page.records.iter().map(register).collect();
        let mut over = self.not_in(after, page);
        over.retain(|record| record.is_below(page.floor) && !registers.contains(&register(record)));
        for record in &over {
            self.drop_record(record);
        }
        let news = page.records.iter().filter(|record| self.apply(record)).cloned().collect();
        Merged { news, dropped: over.into_iter().map(|record| record.key).collect() }
    }

    /// Raises the floor. Older records that are absent here count as obsolete.
    pub(crate) fn raise_floor(&mut self, floor: HlcTimestamp) {
        self.floor = self.floor.max(floor);
    }

    /// Drops the tombstones below `floor`, and the pins that they undo, which would count again
    /// without them. Only while all members are alive and agree.
    pub(crate) fn collect(&mut self, floor: HlcTimestamp) -> Vec<Key> {
        self.raise_floor(floor);
        let counts = |record: &Record, entry: &Entry| match record.intent {
            Intent::Pin { .. } => entry.pinned().is_some(),
            Intent::Remove(_) => true,
            _ => false,
        };
        let over: Vec<Record> = self
            .entries
            .iter()
            .flat_map(|(key, entry)| entry.records(key).filter(move |record| !counts(record, entry)))
            .filter(|record| record.is_below(self.floor))
            .collect();
        for record in over.iter() {
            self.drop_record(record);
        }
        over.into_iter().map(|record| record.key).collect()
    }

    /// Returns the part after `after`, of `size` records or one more.
    pub(crate) fn page(&self, after: Option<&Key>, size: usize) -> Page {
        let begin = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut page = Page { floor: self.floor, records: Vec::new(), next: None };
        for (key, entry) in self.entries.range::<Key, _>((begin, Bound::Unbounded)) {
            if page.records.len() >= size {
                page.next = page.records.last().map(|last| last.key.clone());
                break;
            }
            page.records.extend(entry.records(key));
        }
        page
    }

    /// Returns all records.
    pub(crate) fn records(&self) -> impl Iterator<Item = Record> {
        self.entries.iter().flat_map(|(key, entry)| entry.records(key))
    }

    /// Returns the number of records.
    pub(crate) fn len(&self) -> usize {
        self.records
    }

    /// Returns the number of records that share a limit with `intent`. Removals have their own, so they leave space for pins.
    pub(crate) fn len_beside(&self, intent: &Intent) -> usize {
        if intent.register() == Register::Removal { self.removal_records } else { self.records - self.removal_records }
    }

    /// Returns the latest time of a record for `key`.
    pub(crate) fn latest(&self, key: &Key) -> HlcTimestamp {
        let entry = self.entries.get(key);
        let times = entry.into_iter().flat_map(|entry| entry.records(key)).map(|record| record.stamp.time);
        times.max().unwrap_or_default().max(self.floor)
    }

    /// Returns the time of a record that supersedes `record`, if any. Node names break ties.
    pub(crate) fn later_than(&self, record: &Record) -> Option<HlcTimestamp> {
        let others = self.entries.get(&record.key).into_iter().flat_map(|entry| entry.records(&record.key));
        let floor = Some(self.floor).filter(|floor| *floor > record.stamp.time);
        others.filter(|other| other.stamp > record.stamp).map(|other| other.stamp.time).chain(floor).max()
    }

    /// Returns whether there is a record for `key`.
    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.entries.contains_key(key)
    }

    /// Returns the record of the forget of `key`.
    pub(crate) fn forget_of(&self, key: &Key) -> Option<Record> {
        let stamp = self.get(key, Register::Forget)?.0.clone();
        Some(Record { key: key.clone(), stamp, intent: Intent::Forget })
    }

    /// Returns the policy for `key`.
    pub(crate) fn standing(&self, key: &Key) -> KeyPolicy {
        let entry = self.entries.get(key);
        KeyPolicy {
            pinned: entry.filter(|_| !is_pattern(key)).and_then(Entry::pinned),
            forgotten: self.get(key, Register::Forget).is_some(),
            pending: self.pending.contains_key(key),
        }
    }

    /// Returns keys and patterns that are pinned, in order, with their counts.
    pub(crate) fn pins(&self) -> impl Iterator<Item = (&Key, u8)> {
        self.entries.iter().filter_map(|(key, entry)| Some((key, entry.pinned()?)))
    }

    /// Returns keys with a record or pending work.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.entries.keys().chain(self.pending.keys())
    }

    /// Records that the local copy from before `stamp` must be removed.
    pub(crate) fn set_pending(&mut self, key: &Key, stamp: &Stamp) {
        let latest = self.pending.entry(key.clone()).or_insert_with(|| stamp.clone());
        *latest = stamp.clone().max(latest.clone());
    }

    /// Records that the copy from before `stamp` is gone. Returns whether no forget is pending any more.
    pub(crate) fn set_executed(&mut self, key: &Key, stamp: &Stamp) -> bool {
        let done = self.pending.get(key).is_some_and(|latest| latest <= stamp);
        if done {
            self.pending.remove(key);
        }
        done
    }

    /// Returns the pending forget of `key` on this node.
    pub(crate) fn pending_of(&self, key: &Key) -> Option<&Stamp> {
        self.pending.get(key)
    }

    /// Returns the pending forgets on this node.
    pub(crate) fn pending(&self) -> impl Iterator<Item = (&Key, &Stamp)> {
        self.pending.iter()
    }

    pub(crate) fn floor(&self) -> HlcTimestamp {
        self.floor
    }

    /// Returns a hash of the registers and the floor. Different catalogs collide with probability 2^-64.
    pub(crate) fn digest(&self) -> u64 {
        self.sum.wrapping_add(self.floor.ms.wrapping_mul(0x9e37_79b9_7f4a_7c15)).wrapping_add(self.floor.count.into())
    }

    /// Returns whether this record or a later one for its register is known.
    pub(crate) fn knows(&self, record: &Record) -> bool {
        self.get(&record.key, record.intent.register()).is_some_and(|(stamp, _)| *stamp >= record.stamp)
    }

    fn drop_record(&mut self, record: &Record) {
        let Some(entry) = self.entries.get_mut(&record.key) else { return };
        entry.0[record.intent.register() as usize] = None;
        if *entry == Entry::default() {
            self.entries.remove(&record.key);
        }
        self.account(record, false);
    }

    /// Adds a record to the digest, or removes it. A sum of hashes is independent of order and reversible.
    fn account(&mut self, record: &Record, added: bool) {
        let hash = hash(record);
        let removals = usize::from(record.intent.register() == Register::Removal);
        if added {
            self.sum = self.sum.wrapping_add(hash);
            self.records += 1;
            self.removal_records += removals;
        } else {
            self.sum = self.sum.wrapping_sub(hash);
            self.records -= 1;
            self.removal_records -= removals;
        }
    }
}

/// Hashes with fixed keys and explicit bytes, because different releases and platforms compare the sums.
fn hash(record: &Record) -> u64 {
    let mut state = SipHasher13::new_with_keys(0x6461_7461_642d_6361, 0x7461_6c6f_672d_3031);
    for text in [record.key.as_str(), record.stamp.node.as_str()] {
        state.write(text.as_bytes());
        state.write(&[0xff]);
    }
    state.write(&record.stamp.time.ms.to_le_bytes());
    state.write(&record.stamp.time.count.to_le_bytes());
    state.write(&match record.intent {
        Intent::Pin { replicas } => [1, replicas],
        Intent::Unpin => [2, 0],
        Intent::Forget => [3, 0],
        Intent::Deny { .. } => [4, 0],
        Intent::Undeny => [5, 0],
        Intent::Remove(_) => [6, 0],
        Intent::Restore => [7, 0],
    });
    state.finish()
}

#[cfg(test)]
mod tests;
