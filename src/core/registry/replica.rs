//! What one node knows about another's ledger, across that node's restarts.
//!
//! A node that restarts begins an empty ledger and fills it as it scans its disk. If its peers
//! forgot the old claims at once, every restart would look like the loss of all replicas. So the
//! `Ready` claims that a copy had when it started over stay as *presumed* until the key is claimed
//! or withdrawn in the new ledger, or until the new ledger is settled (complete, its first scan
//! ended): a key that it does not claim by then is gone. The same applies to a copy that has to
//! start over in the middle of an incarnation, because its tombstones were dropped meanwhile.
//!
//! A node that dies before its new ledger is settled leaves presumed keys for good, and a node that came later has
//! never seen them. So copies at the same position pass them on ([`Presumption`]): otherwise no owner may know to fetch
//! them.
//!
//! Invariants: a presumed key was claimed `Ready` by that node; it is never also claimed; a settled
//! copy presumes nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use serde::{Deserialize, Serialize};

use super::{
    claim::{ClaimState, HolderState, Incarnation, Version},
    freshness::Copied,
    ledger::{ApplyError, Changed, Delta, Ledger, LedgerOptions, Outcome},
};
use crate::{key::Key, provider::DataVersion};

/// The new state of a node for a key, for the index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IndexChange {
    /// The key.
    pub key: Key,
    /// `None` if the node has no state for it.
    pub after: Option<HolderState>,
}

/// How much a copy presumes, and at which point of the ledger. Copies at other points know of other claims and
/// withdrawals, so their presumed keys do not fit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Presumption {
    pub(crate) at: (Incarnation, Version),
    /// The number of presumed keys.
    pub(crate) keys: u64,
}

/// Presumed keys in their order, each with the version of its data.
pub(crate) type Presumed = Vec<(Key, DataVersion)>;

/// The followed ledger of one node, and its presumed keys.
#[derive(Debug, Clone, Default)]
pub struct Replica {
    ledger: Ledger,
    presumed: BTreeMap<Key, DataVersion>,
}

impl Replica {
    /// Creates an empty replica.
    #[must_use]
    pub fn new(options: LedgerOptions) -> Self {
        Self { ledger: Ledger::new(options), presumed: BTreeMap::new() }
    }

    /// Returns the copy of the ledger, to read and to relay.
    #[must_use]
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Applies a delta and returns the node's state for every key that it concerned, each key once.
    ///
    /// # Errors
    /// [`ApplyError`]; the replica is then unchanged.
    pub fn apply(&mut self, delta: Delta) -> Result<Vec<IndexChange>, ApplyError> {
        let applied = self.ledger.apply(delta)?;
        if applied.outcome == Outcome::Stale {
            return Ok(Vec::new());
        }
        let ready = |(key, state): &(Key, ClaimState)| Some((key.clone(), state.version()?));
        self.presumed.extend(applied.discarded.iter().filter_map(ready));
        if !self.presumed.is_empty() {
            for changed in &applied.changed {
                self.presumed.remove(&changed.key);
            }
        }
        let given_up = if self.ledger.is_settled() { std::mem::take(&mut self.presumed) } else { BTreeMap::new() };
        Ok(self.index_changes(applied.discarded, applied.changed, given_up))
    }

    fn index_changes(
        &self,
        discarded: Vec<(Key, ClaimState)>,
        changed: Vec<Changed>,
        given_up: BTreeMap<Key, DataVersion>,
    ) -> Vec<IndexChange> {
        let mut mentioned: BTreeSet<&Key> = BTreeSet::new();
        let mut changes = Vec::with_capacity(changed.len() + discarded.len() + given_up.len());
        if !discarded.is_empty() {
            mentioned.extend(changed.iter().map(|changed| &changed.key));
            let gone = |key: &Key| IndexChange { key: key.clone(), after: self.state(key) };
            changes.extend(discarded.iter().map(|(key, _)| key).filter(|key| !mentioned.contains(key)).map(gone));
            mentioned.extend(discarded.iter().map(|(key, _)| key));
        }
        let unmentioned = given_up.keys().filter(|key| !mentioned.contains(key)).cloned();
        changes.extend(unmentioned.map(|key| IndexChange { key, after: None }));
        changes.extend(changed.into_iter().map(|Changed { key, after, .. }| IndexChange { key, after }));
        changes
    }

    /// Returns what this copy presumes; `None` if it is settled.
    pub(crate) fn presumption(&self) -> Option<Presumption> {
        let at = (self.ledger.incarnation(), self.ledger.version());
        (!self.ledger.is_settled()).then_some(Presumption { at, keys: self.presumed.len() as u64 })
    }

    /// Returns at most `limit` presumed keys after `after`, for a copy that presumes fewer at the same point.
    pub(crate) fn presumed_for(&self, other: Presumption, after: Option<&Key>, limit: usize) -> Presumed {
        if !self.presumption().is_some_and(|own| own.at == other.at && own.keys > other.keys) {
            return Vec::new();
        }
        let rest = self.presumed.range::<Key, _>((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        rest.take(limit.max(1)).map(|(key, version)| (key.clone(), *version)).collect()
    }

    /// Presumes the keys that another copy has sent for `asked`, unless this one has advanced since.
    pub(crate) fn presume(&mut self, asked: Presumption, mut keys: Presumed) -> Vec<IndexChange> {
        let fits = self.presumption().is_some_and(|own| own.at == asked.at);
        keys.retain(|(key, _)| fits && self.state(key).is_none());
        self.presumed.extend(keys.iter().cloned());
        keys.into_iter().map(|(key, _)| IndexChange { key, after: Some(HolderState::Presumed) }).collect()
    }

    /// Returns the state of the node for `key`.
    #[must_use]
    pub fn state(&self, key: &Key) -> Option<HolderState> {
        match self.ledger.claim(key) {
            Some((_, state)) => Some(state.tag()),
            None => self.presumed.contains_key(key).then_some(HolderState::Presumed),
        }
    }

    /// Returns what the node has of `key` by its claim, or had before it started again.
    pub(crate) fn copy(&self, key: &Key) -> Option<Copied> {
        match self.ledger.claim(key) {
            Some((_, state)) => state.version().map(|version| (HolderState::Ready, version)),
            None => self.presumed.get(key).map(|version| (HolderState::Presumed, *version)),
        }
    }

    /// Returns all keys with a state: the claims in the order they were made, then the presumed keys, by key.
    pub fn states(&self) -> impl Iterator<Item = (&Key, HolderState)> {
        let claims = self.ledger.claims().map(|(key, _, state)| (key, state.tag()));
        claims.chain(self.presumed.keys().map(|key| (key, HolderState::Presumed)))
    }

    /// Returns the number of keys in this state.
    #[must_use]
    pub fn count(&self, state: HolderState) -> usize {
        if state == HolderState::Presumed { self.presumed.len() } else { self.ledger.count(state) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::registry::LedgerWriter;

    fn read(replica: &mut Replica, writer: &LedgerWriter) {
        replica.apply(writer.ledger().delta_since(&replica.ledger().position(), 9).unwrap()).unwrap();
    }

    /// A node had `a`, `b` and `c`, restarted, and has claimed `a` again. Returns its ledger, a copy that has followed
    /// it all the time, and one that came after the restart.
    fn restarted() -> (LedgerWriter, Replica, Replica) {
        let mut early = Replica::default();
        let mut late = Replica::default();
        let mut writer = LedgerWriter::new(Incarnation(1), LedgerOptions::default());
        for name in ["a", "b", "c"] {
            writer.set(&key(name), ClaimState::READY);
        }
        read(&mut early, &writer);
        writer = LedgerWriter::new(Incarnation(2), LedgerOptions::default());
        writer.set(&key("a"), ClaimState::READY);
        read(&mut early, &writer);
        read(&mut late, &writer);
        (writer, early, late)
    }

    fn key(name: &str) -> Key {
        Key::new(name).unwrap()
    }

    #[test]
    fn a_copy_that_came_after_a_restart_gets_the_presumed_keys_once() {
        let (_, early, mut late) = restarted();
        let asked = late.presumption().unwrap();
        for (after, next) in [(None, "b"), (Some(key("b")), "c")] {
            let changes = late.presume(asked, early.presumed_for(asked, after.as_ref(), 1));
            assert_eq!(changes, [IndexChange { key: key(next), after: Some(HolderState::Presumed) }]);
        }
        assert!(late.states().eq(early.states()));
        assert_eq!(early.presumed_for(late.presumption().unwrap(), None, 9), []);
    }

    #[test]
    fn a_key_that_was_withdrawn_is_not_presumed_on_the_word_of_a_copy_that_is_behind() {
        let (mut writer, early, mut late) = restarted();
        let asked = late.presumption().unwrap();
        let in_flight = early.presumed_for(asked, None, 9);
        writer.set(&key("b"), ClaimState::READY);
        writer.remove(&key("b"));
        read(&mut late, &writer);
        assert_eq!(late.presume(asked, in_flight), []);
        assert_eq!(early.presumed_for(late.presumption().unwrap(), None, 9), []);
        writer.mark_scanned();
        read(&mut late, &writer);
        assert_eq!(late.presumption(), None, "a settled copy asks for nothing");
    }
}
