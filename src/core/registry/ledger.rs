//! A ledger: all claims of one node. Only that node writes it
//! ([`LedgerWriter`](super::LedgerWriter)). Every other node holds a copy, follows it by version,
//! and may pass it on.
//!
//! ```text
//!   follower                                   sender: the writer, or another follower
//!      | -- Position { incarnation, version, base } ->|
//!      | <- Delta (from, to], at most `limit` --------|   repeated until `None`,
//!      | <- Delta (from, to] -------------------------|   then again whenever it changes
//! ```
//!
//! A delta `(from, to]` has every key whose *latest* change lies in that range, removals as
//! tombstones. This is anti-entropy by version as in van Renesse et al., *Efficient Reconciliation
//! and Flow Control for Anti-Entropy Protocols* (LADIS 2008), section 3 (precise reconciliation,
//! ordered by version), for one writer and with tombstones that are dropped as in its section on
//! deletion: bounded here, so a floor tells from where on they are complete.
//!
//! # The numbers of a copy
//!
//! - `version`: the copy has seen all changes up to here.
//! - `base`: the writer's version when this copy began from nothing. A copy that began late never
//!   saw claims that were removed before, so it does not need those tombstones, even while its
//!   `version` is still small.
//! - `reach` = max(`version`, `base`). *No claim in the copy was removed by the writer at or below
//!   its reach*, or its key changed again above it, and that change will follow. So a follower
//!   needs tombstones above its reach only. It must not take claims from a sender with a smaller
//!   reach, because that sender may still have claims that were removed before the follower began.
//! - `floor`: tombstones at or below it may be missing. A follower whose reach is below a sender's
//!   floor starts over.
//! - `head`: the latest known version of the writer. A copy below its head has gaps, because later
//!   changes were left out of earlier deltas; at its head it is equal to the ledger as written, and
//!   its digest is too.
//!
//! `floor <= reach <= head` always, and `(incarnation, reach)` of a copy never goes back. A node
//! may relay a copy that is still catching up: it passes on the copy's own numbers, so no follower
//! overestimates the copy. Starting over needs no message of its own: a delta from 0 continues the
//! copies that it can continue, and replaces the others.

use std::{collections::BTreeSet, hash::Hasher};

use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use super::{
    claim::{ClaimState, HolderState, Incarnation, Version},
    hash::KeyHasher,
    log::ClaimLog,
};
use crate::key::Key;

/// Bounds and hashing of a ledger.
#[derive(Debug, Clone)]
pub struct LedgerOptions {
    /// The number of tombstones that are kept in any case; beyond it, one for every eight live
    /// claims. Default 1024. With more, followers can be away longer without starting over, at
    /// about 50 bytes each.
    pub tombstones_kept_min: usize,
    /// How keys are hashed in memory.
    pub hasher: KeyHasher,
}

impl Default for LedgerOptions {
    fn default() -> Self {
        Self { tombstones_kept_min: 1024, hasher: KeyHasher::default() }
    }
}

/// What a follower has, which it sends when it subscribes or resumes. The default is: nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Position {
    /// The incarnation followed, 0 for none.
    pub incarnation: Incarnation,
    /// All changes up to here were seen.
    pub version: Version,
    /// The writer's version when this copy began.
    pub base: Version,
}

impl Position {
    /// Returns the version up to which this position reflects all removals. It never decreases.
    #[must_use]
    pub fn reach(&self) -> Version {
        self.version.max(self.base)
    }
}

/// The latest change of one key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The version it made.
    pub version: Version,
    /// The key.
    pub key: Key,
    /// Its new state; `None` if the claim was removed.
    pub state: Option<ClaimState>,
}

/// A step from one version to a later one, as feeds and pulls carry it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delta {
    /// The incarnation of the writer.
    pub incarnation: Incarnation,
    /// For followers that are at this version, or beyond it but below `to`. From 0 it also starts a
    /// follower over.
    pub from: Version,
    /// The version at which they are afterwards.
    pub to: Version,
    /// The sender's reach: no claim in here was removed at or below it. A follower that starts over
    /// uses it as its base.
    pub reach: Version,
    /// The latest version of the writer that the sender knows. Below it, more changes follow, from
    /// this sender or another.
    pub head: Version,
    /// Tombstones at or below this may be missing.
    pub floor: Version,
    /// The version at which the writer's first scan of its disk ended, if it has.
    pub scanned: Option<Version>,
    /// The changes by version, each key at most once.
    pub changes: Vec<Change>,
}

/// Why a delta was not applied. The ledger is as it was before.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ApplyError {
    /// Deltas in between are missing, were reordered, or start from tombstones that this copy
    /// lacks. Ask again from [`Ledger::position`].
    #[error("the delta continues version {from} of incarnation {incarnation}, which does not match the local replica")]
    Gap {
        /// Its incarnation.
        incarnation: Incarnation,
        /// The version at which it starts.
        from: Version,
    },
    /// The sender violated the protocol. Retrying does not help.
    #[error("the delta is malformed: {0}")]
    Malformed(&'static str),
}

/// The result of applying a delta.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// Nothing: the copy has it already, or something newer. A late or repeated delivery, not an
    /// error.
    Stale,
    /// The copy continued.
    Continued,
    /// The copy's former content was discarded first.
    StartedOver,
}

/// One key whose claim has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Changed {
    /// The key.
    pub key: Key,
    /// Its state before, `None` if there was no claim.
    pub before: Option<HolderState>,
    /// Its state now.
    pub after: Option<HolderState>,
}

/// The effect of a delta.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// What happened.
    pub outcome: Outcome,
    /// After [`Outcome::StartedOver`]: all former claims that were discarded, by version. Some may
    /// be back in `changed`.
    pub discarded: Vec<(Key, ClaimState)>,
    /// The effects of the delta's changes, by version: each key at most once, even if its state is
    /// unchanged.
    pub changed: Vec<Changed>,
}

/// A replica of one node's claims, with the versions that describe how complete it is.
#[derive(Debug, Clone)]
pub struct Ledger {
    pub(crate) incarnation: Incarnation,
    pub(crate) version: Version,
    base: Version,
    pub(crate) head: Version,
    floor: Version,
    pub(crate) scanned: Option<Version>,
    log: ClaimLog,
    tombstones: BTreeSet<Version>,
    tombstones_kept_min: usize,
    counts: [usize; 3],
    digest: u64,
}

impl Default for Ledger {
    fn default() -> Self {
        Self::new(LedgerOptions::default())
    }
}

impl Ledger {
    /// Creates an empty replica, which accepts a delta from version 0 of any incarnation.
    #[must_use]
    pub fn new(options: LedgerOptions) -> Self {
        let LedgerOptions { tombstones_kept_min, hasher } = options;
        Self {
            incarnation: Incarnation(0),
            version: Version(0),
            base: Version(0),
            head: Version(0),
            floor: Version(0),
            scanned: None,
            log: ClaimLog::new(hasher),
            tombstones: BTreeSet::new(),
            tombstones_kept_min,
            counts: [0; 3],
            digest: 0,
        }
    }

    /// Returns the incarnation of the copied ledger; 0 for an empty copy.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Returns the version up to which all changes have been applied.
    #[must_use]
    pub fn version(&self) -> Version {
        self.version
    }

    /// Returns the position to send when asking for more.
    #[must_use]
    pub fn position(&self) -> Position {
        Position { incarnation: self.incarnation, version: self.version, base: self.base }
    }

    /// Returns whether the copy is equal to the ledger as written at this version. While it catches up, it is not.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.incarnation != Incarnation(0) && self.version == self.head
    }

    /// Returns whether the copy is complete and the writer had scanned its whole disk by then: a key that is not
    /// claimed is not held.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.is_complete() && self.scanned.is_some()
    }

    /// A hash of all claims (key, version, state without details), kept up to date by every change.
    /// Complete copies of the same incarnation and version have the same digest, on every platform.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// Returns the claim on `key` and the version that made it.
    #[must_use]
    pub fn claim(&self, key: &Key) -> Option<(Version, ClaimState)> {
        self.log.find(key).and_then(|entry| Some((entry.version, entry.state?)))
    }

    /// Returns all claims, in the order they were made.
    pub fn claims(&self) -> impl Iterator<Item = (&Key, Version, ClaimState)> {
        self.log.after(Version(0)).filter_map(|entry| Some((entry.key, entry.version, entry.state?)))
    }

    /// Number of claims.
    #[must_use]
    pub fn len(&self) -> usize {
        self.log.len() - self.tombstones.len()
    }

    /// Returns whether there is no claim.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Number of claims in this state; none is [`HolderState::Presumed`].
    #[must_use]
    pub fn count(&self, state: HolderState) -> usize {
        self.counts.get(state as usize).copied().unwrap_or(0)
    }

    /// Returns the next step for a follower that is at `position`, with at most `limit` changes (at least one). `None`
    /// if the follower has all of this, or more. Repeat until then.
    #[must_use]
    pub fn delta_since(&self, position: &Position, limit: usize) -> Option<Delta> {
        let from = self.start_for(position)?;
        let mut rest = self.log.after(from);
        let change = |entry: crate::core::registry::log::LogEntry<'_>| Change {
            version: entry.version,
            key: entry.key.clone(),
            state: entry.state,
        };
        let changes: Vec<_> = rest.by_ref().take(limit.max(1)).map(change).collect();
        let to = match (rest.next(), changes.last()) {
            (Some(_), Some(last)) => last.version,
            _ => self.version,
        };
        let reach = self.position().reach();
        let head = self.head;
        let floor = self.floor;
        Some(Delta { incarnation: self.incarnation, from, to, reach, head, floor, scanned: self.scanned, changes })
    }

    /// Returns the version from which a follower at `position` can be served, if it can and needs to be.
    fn start_for(&self, position: &Position) -> Option<Version> {
        if self.incarnation == Incarnation(0) || self.incarnation < position.incarnation {
            return None;
        }
        if self.incarnation > position.incarnation {
            return Some(Version(0));
        }
        let ahead = self.version > position.version && self.position().reach() >= position.reach();
        let tombstones_suffice = self.floor <= position.reach();
        ahead.then_some(if tombstones_suffice { position.version } else { Version(0) })
    }

    /// Applies a delta. Late and repeated deltas do nothing, whichever node sent them.
    ///
    /// # Errors
    /// [`ApplyError`]; the ledger is then unchanged.
    pub fn apply(&mut self, delta: Delta) -> Result<Applied, ApplyError> {
        delta.check()?;
        let outcome = self.outcome_of(&delta)?;
        if outcome == Outcome::Stale {
            return Ok(Applied { outcome, discarded: Vec::new(), changed: Vec::new() });
        }
        let discarded = if outcome == Outcome::StartedOver { self.start_over(&delta) } else { Vec::new() };
        let seen = self.version;
        let mut changed = Vec::with_capacity(delta.changes.len());
        for Change { version, key, state } in delta.changes.into_iter().filter(|change| change.version > seen) {
            let after = state.as_ref().map(ClaimState::tag);
            let before = self.record(version, &key, state);
            changed.push(Changed { key, before, after });
        }
        self.version = delta.to;
        self.head = self.head.max(delta.head);
        self.scanned = self.scanned.max(delta.scanned);
        self.raise_floor(delta.floor);
        self.prune();
        assert!(
            self.floor <= self.position().reach() && self.position().reach() <= self.head,
            "see the head of this file"
        );
        Ok(Applied { outcome, discarded, changed })
    }

    fn outcome_of(&self, delta: &Delta) -> Result<Outcome, ApplyError> {
        let gap = ApplyError::Gap { incarnation: delta.incarnation, from: delta.from };
        let reach = self.position().reach();
        let from_start = delta.from == Version(0);
        if delta.incarnation != self.incarnation {
            return match delta.incarnation > self.incarnation {
                true if from_start => Ok(Outcome::StartedOver),
                true => Err(gap),
                false => Ok(Outcome::Stale),
            };
        }
        if delta.reach < reach {
            return Ok(Outcome::Stale);
        }
        if delta.floor > reach {
            return if from_start { Ok(Outcome::StartedOver) } else { Err(gap) };
        }
        if delta.to <= self.version {
            return Ok(Outcome::Stale);
        }
        if delta.from <= self.version { Ok(Outcome::Continued) } else { Err(gap) }
    }

    fn start_over(&mut self, delta: &Delta) -> Vec<(Key, ClaimState)> {
        let former = self.log.emptied();
        self.tombstones.clear();
        self.counts = [0; 3];
        self.digest = 0;
        self.incarnation = delta.incarnation;
        self.version = Version(0);
        self.base = delta.reach;
        self.head = delta.head;
        self.floor = Version(0);
        self.scanned = None;
        former.after(Version(0)).filter_map(|entry| Some((entry.key.clone(), entry.state?))).collect()
    }

    /// Writes the latest entry of `key` and returns its former state.
    pub(crate) fn record(&mut self, version: Version, key: &Key, state: Option<ClaimState>) -> Option<HolderState> {
        match state.as_ref().map(ClaimState::tag) {
            Some(tag) => {
                self.counts[tag as usize] += 1;
                self.digest = self.digest.wrapping_add(claim_hash(key, version, tag));
            }
            None => {
                self.tombstones.insert(version);
            }
        }
        let (old_version, old_state) = self.log.push(version, key, state)?;
        let Some(old) = old_state else {
            self.tombstones.remove(&old_version);
            return None;
        };
        self.counts[old.tag() as usize] -= 1;
        self.digest = self.digest.wrapping_sub(claim_hash(key, old_version, old.tag()));
        Some(old.tag())
    }

    /// Drops the oldest tombstones beyond the bound; the floor rises to the last one dropped.
    pub(crate) fn prune(&mut self) {
        while self.tombstones.len() > self.tombstones_kept_min.max(self.len() / 8) {
            if let Some(oldest) = self.tombstones.pop_first() {
                self.log.remove(oldest);
                self.floor = self.floor.max(oldest);
            }
        }
    }

    /// Drops the tombstones that a sender has dropped.
    fn raise_floor(&mut self, floor: Version) {
        self.floor = self.floor.max(floor);
        while self.tombstones.first().is_some_and(|&oldest| oldest <= floor) {
            if let Some(oldest) = self.tombstones.pop_first() {
                self.log.remove(oldest);
            }
        }
    }
}

impl Delta {
    /// Checks that the delta is well-formed.
    fn check(&self) -> Result<(), ApplyError> {
        let numbers = [
            (self.incarnation > Incarnation(0), "incarnation 0"),
            (self.from <= self.to, "it goes backwards"),
            (self.to <= self.reach && self.reach <= self.head, "it goes beyond what its sender has"),
            (self.floor <= self.reach, "its floor is beyond what its sender has"),
            (self.scanned <= Some(self.head), "its scan ended in the future"),
        ];
        let mut last = self.from;
        let ordered = self.changes.iter().all(|change| std::mem::replace(&mut last, change.version) < change.version);
        let versions = [(ordered, "versions out of order"), (last <= self.to, "a version beyond its end")];
        match numbers.into_iter().chain(versions).find(|(holds, _)| !holds) {
            Some((_, broken)) => Err(ApplyError::Malformed(broken)),
            None => Ok(()),
        }
    }
}

/// Returns a claim's contribution to the digest, which is the same on every node.
fn claim_hash(key: &Key, version: Version, tag: HolderState) -> u64 {
    let mut state = SipHasher13::new();
    state.write(key.as_str().as_bytes());
    state.write(&[0xff, tag as u8]);
    state.write(&version.0.to_le_bytes());
    state.finish()
}
