//! Finds out which invalidations of a cache a member has missed (pure).
//!
//! An invalidation reaches all members that are alive. Each of them numbers it, and notes whom it has skipped. Whenever two members
//! meet again, each tells the other the number of its latest invalidation that skipped the other. A member that learns a new
//! number asks for the keys, and drops them. So a false suspicion costs only the keys that were invalidated while it lasted.
//!
//! The numbers decide whether something was missed, and the [log](super::key_log) only narrows down what. Unless the log
//! provably has all of it, the member empties its cache.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::RangeInclusive,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{group::Participant, key_log::KeyLog};

/// The separations that are told apart for each peer. Older ones are merged, which can only widen a replay.
const SEPARATIONS_MAX: usize = 8;

/// The keys of some invalidations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Invalidated {
    Keys(Vec<Bytes>),
    All,
}

/// What a member has to drop to be up to date with one peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Replay {
    /// The number of the peer's latest invalidation that has skipped the member.
    pub(crate) up_to: u64,
    pub(crate) keys: Invalidated,
}

/// One member's knowledge of who has missed what.
#[derive(Debug)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(crate) struct Coherence {
    /// The number of invalidations that this member has applied.
    applied: u64,
    /// The latest one that it has applied alone, until all its peers have that.
    unshared: Option<Unshared>,
    /// The peers that are alive or may return.
    skips: BTreeMap<Participant, Skips>,
    log: KeyLog,
    /// The highest number of each peer up to which this member is up to date.
    learned: BTreeMap<Participant, u64>,
    /// The higher numbers that peers have reported, until their keys are dropped.
    pending: BTreeMap<Participant, u64>,
    /// The live peers, as last observed.
    peers: BTreeSet<Participant>,
    /// Those with which this member has yet to compare numbers.
    unverified: BTreeSet<Participant>,
    /// Changes when comparisons in progress become worthless.
    epoch: u64,
}

#[derive(Debug)]
#[cfg_attr(test, derive(Clone, Hash))]
struct Unshared {
    number: u64,
    /// The peers that have it by now.
    told: BTreeSet<Participant>,
}

/// The invalidations that have skipped one peer.
#[derive(Debug)]
#[cfg_attr(test, derive(Clone, Hash))]
struct Skips {
    /// Those up to this number came before the peer was known, so their keys were not logged for it.
    known_after: u64,
    /// The later ones, the oldest first.
    separations: VecDeque<RangeInclusive<u64>>,
}

impl Coherence {
    pub(crate) fn new(log_bytes_max: usize) -> Self {
        Self {
            applied: 0,
            unshared: None,
            skips: BTreeMap::new(),
            log: KeyLog::new(log_bytes_max),
            learned: BTreeMap::new(),
            pending: BTreeMap::new(),
            peers: BTreeSet::new(),
            unverified: BTreeSet::new(),
            epoch: 0,
        }
    }

    /// Records an invalidation among the peers that were last observed.
    pub(crate) fn apply(&mut self, invalidated: &Invalidated) {
        self.applied += 1;
        if self.peers.is_empty() {
            self.unshared = Some(Unshared { number: self.applied, told: BTreeSet::new() });
        }
        let mut has_skipped = false;
        for (peer, skips) in &mut self.skips {
            if !self.peers.contains(peer) {
                skips.add(self.applied);
                has_skipped = true;
            }
        }
        match invalidated {
            Invalidated::Keys(keys) if has_skipped => self.log.record(self.applied, keys),
            Invalidated::All if has_skipped => self.log.reset(self.applied),
            _ => {}
        }
    }

    /// Returns the number of the last invalidation that skipped `peer`, or 0.
    pub(crate) fn missed_by(&self, peer: &Participant) -> u64 {
        self.skips.get(peer).map_or(self.applied, Skips::last)
    }

    /// Records that `peer` has caught up to the number `missed`.
    pub(crate) fn told(&mut self, peer: &Participant, missed: u64) {
        if let Some(unshared) = self.unshared.as_mut().filter(|unshared| missed >= unshared.number) {
            unshared.told.insert(peer.clone());
        }
        self.unshared.take_if(|unshared| !self.peers.is_empty() && unshared.told.is_superset(&self.peers));
    }

    /// Returns whether some peer may lack an invalidation that only this member has applied.
    pub(crate) fn has_unshared(&self) -> bool {
        self.unshared.is_some()
    }

    /// Returns what `peer` has to drop, if it is up to date up to the number `learned`.
    pub(crate) fn replay_for(&self, peer: &Participant, learned: u64) -> Replay {
        let keys = self.keys_missed_by(peer, learned).map_or(Invalidated::All, Invalidated::Keys);
        Replay { up_to: self.missed_by(peer), keys }
    }

    fn keys_missed_by(&self, peer: &Participant, learned: u64) -> Option<Vec<Bytes>> {
        let skips = self.skips.get(peer).filter(|skips| skips.known_after <= learned)?;
        match skips.separations.iter().find(|separation| *separation.end() > learned) {
            Some(separation) => self.log.since((learned + 1).max(*separation.start())),
            None => Some(Vec::new()),
        }
    }

    /// Takes in the number that `peer` reports. If that is new, returns the number to ask for a replay from. This member then
    /// [is behind](Coherence::is_behind) until [`Coherence::learn`] has got one.
    #[must_use]
    pub(crate) fn reported(&mut self, peer: &Participant, missed: u64) -> Option<u64> {
        let learned = self.learned.get(peer).copied().unwrap_or(0);
        if missed <= learned {
            return None;
        }
        let pending = self.pending.entry(peer.clone()).or_default();
        *pending = missed.max(*pending);
        Some(learned)
    }

    /// Records a replay of `peer`. Returns whether this member has to drop its keys, which it may have done already.
    #[must_use]
    pub(crate) fn learn(&mut self, peer: &Participant, replay: &Replay) -> bool {
        if self.pending.get(peer).is_some_and(|pending| *pending <= replay.up_to) {
            self.pending.remove(peer);
        }
        let learned = self.learned.entry(peer.clone()).or_default();
        let is_news = replay.up_to > *learned;
        *learned = replay.up_to.max(*learned);
        // Otherwise this member could copy an old value back from one that has missed it too, and meets it first.
        let has_absent_peers = self.skips.len() > self.peers.len();
        if is_news && has_absent_peers && replay.keys != Invalidated::All {
            self.apply(&replay.keys);
        }
        is_news
    }

    /// Returns whether this member knows that it has missed invalidations, but not yet which.
    pub(crate) fn is_behind(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Updates the live peers. `may_return` tells which of the others are worth remembering.
    pub(crate) fn observe(&mut self, peers: BTreeSet<Participant>, may_return: impl Fn(&Participant) -> bool) {
        self.epoch += u64::from(!self.peers.is_subset(&peers));
        self.unverified.retain(|peer| peers.contains(peer));
        for peer in peers.difference(&self.peers) {
            self.unverified.insert(peer.clone());
            let skips = Skips { known_after: self.applied, separations: VecDeque::new() };
            self.skips.entry(peer.clone()).or_insert(skips);
        }
        self.learned.retain(|peer, _| may_return(peer));
        self.skips.retain(|peer, _| may_return(peer));
        if self.skips.values().all(|skips| skips.separations.is_empty()) {
            self.log.reset(self.applied);
        }
        self.peers = peers;
    }

    /// Returns the live peers, as last observed.
    pub(crate) fn peers(&self) -> &BTreeSet<Participant> {
        &self.peers
    }

    /// Lists the peers that are alive or may return.
    pub(crate) fn known(&self) -> impl Iterator<Item = &Participant> {
        self.skips.keys()
    }

    /// Records that this member was paused for so long that its peers may have declared it dead.
    pub(crate) fn paused(&mut self) {
        self.epoch += 1;
        self.unverified.clone_from(&self.peers);
    }

    /// Returns the peers to compare numbers with, and the epoch to pass to [`Coherence::verified`].
    pub(crate) fn unverified(&self) -> (&BTreeSet<Participant>, u64) {
        (&self.unverified, self.epoch)
    }

    /// Records the end of a comparison that began in `epoch`.
    pub(crate) fn verified(&mut self, peer: &Participant, epoch: u64) {
        if epoch == self.epoch {
            self.unverified.remove(peer);
        }
    }
}

impl Skips {
    fn last(&self) -> u64 {
        self.separations.back().map_or(self.known_after, |separation| *separation.end())
    }

    fn add(&mut self, number: u64) {
        match self.separations.back_mut() {
            Some(latest) if *latest.end() + 1 == number => *latest = *latest.start()..=number,
            _ => self.separations.push_back(number..=number),
        }
        if self.separations.len() > SEPARATIONS_MAX
            && let Some(oldest) = self.separations.pop_front()
        {
            self.separations[0] = *oldest.start()..=*self.separations[0].end();
        }
    }
}

#[cfg(test)]
impl Coherence {
    /// Resets the epoch, so that a model treats states as equal that differ only in it.
    pub(super) fn forget_epoch(&mut self) {
        self.epoch = 0;
    }
}

#[cfg(test)]
mod tests;
