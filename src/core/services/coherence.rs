//! Finds out whether a member has missed an invalidation of a cache (pure).
//!
//! An invalidation reaches all members that are alive, and each of them notes who else took part. Whenever two members
//! meet again, each tells the other the number of its latest invalidation that skipped the other. A member that learns
//! a new number empties its cache. So the state grows with the members, not with the invalidations, and a false
//! suspicion costs nothing unless something was invalidated while it lasted.

use std::collections::{BTreeMap, BTreeSet};

use super::group::Participant;

/// One member's knowledge of who has missed what.
#[derive(Debug, Default)]
pub(crate) struct Coherence {
    /// The number of invalidations that this member has applied.
    applied: u64,
    /// The participants of the latest one, each with the number of the last one that skipped it.
    included: BTreeMap<Participant, u64>,
    /// The highest number that each peer has reported.
    reported: BTreeMap<Participant, u64>,
    /// The live peers, as last observed.
    peers: BTreeSet<Participant>,
    /// Those with which this member has yet to compare numbers.
    unverified: BTreeSet<Participant>,
    /// Changes when comparisons in progress become worthless.
    epoch: u64,
}

impl Coherence {
    /// Records an invalidation among `participants`.
    pub(crate) fn apply(&mut self, participants: &[Participant]) {
        self.included = participants.iter().map(|peer| (peer.clone(), self.missed_by(peer))).collect();
        self.applied += 1;
    }

    /// Returns the number of the last invalidation that skipped `peer`, or 0.
    pub(crate) fn missed_by(&self, peer: &Participant) -> u64 {
        self.included.get(peer).copied().unwrap_or(self.applied)
    }

    /// Takes in the number that `peer` reports. Returns whether this member has to empty its cache.
    #[must_use]
    pub(crate) fn learn(&mut self, peer: &Participant, missed: u64) -> bool {
        let known = self.reported.entry(peer.clone()).or_default();
        let is_news = missed > *known;
        *known = missed.max(*known);
        is_news
    }

    /// Updates the live peers. `may_return` tells which of the others are worth remembering.
    pub(crate) fn observe(&mut self, peers: BTreeSet<Participant>, may_return: impl Fn(&Participant) -> bool) {
        self.epoch += u64::from(!self.peers.is_subset(&peers));
        self.unverified.retain(|peer| peers.contains(peer));
        self.unverified.extend(peers.difference(&self.peers).cloned());
        self.reported.retain(|peer, _| may_return(peer));
        self.peers = peers;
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::NodeName;

    fn members() -> [Participant; 2] {
        ["a", "b"].map(|name| Participant { node: NodeName::new(name).unwrap(), incarnation: 1, version: 1 })
    }

    #[test]
    fn a_member_empties_its_cache_once_and_only_if_it_was_skipped() {
        let both = members();
        let mut at_a = Coherence::default();
        let mut at_b = Coherence::default();
        let [a, b] = &both;
        at_a.apply(&both);
        assert!(!at_b.learn(a, at_a.missed_by(b)));
        at_a.apply(&both[..1]);
        for _ in 0..1_000 {
            at_a.apply(&both);
        }
        assert!(at_b.learn(a, at_a.missed_by(b)), "later invalidations do not hide the gap");
        assert!(!at_b.learn(a, at_a.missed_by(b)));
    }

    #[test]
    fn a_comparison_does_not_count_across_a_pause_or_a_suspicion() {
        let [peer, _] = members();
        let mut coherence = Coherence::default();
        let interruptions: [fn(&mut Coherence); 2] = [Coherence::paused, |it| it.observe([].into(), |_| true)];
        for interrupt in interruptions {
            coherence.observe([peer.clone()].into(), |_| true);
            let before = coherence.unverified().1;
            interrupt(&mut coherence);
            coherence.observe([peer.clone()].into(), |_| true);
            coherence.verified(&peer, before);
            assert!(coherence.unverified().0.contains(&peer));
            coherence.verified(&peer, coherence.unverified().1);
            assert!(coherence.unverified().0.is_empty());
        }
    }
}
