//! Decides whether a member of a cache may serve its values, and confirm an invalidation (pure).
//!
//! An invalidation skips members that are dead or absent. A member is *absent* when it has
//! [stepped aside](crate::core::membership::Stalls) because it keeps stalling, and the others leave it out of the group.
//!
//! To find out what it has missed, a member *compares numbers* with a peer: each tells the other the sequence number of its latest
//! invalidation that skipped the other (see [`Coherence`]). It does so with each peer that appears, and after each *gap*, which is a pause
//! of its own process that is long enough for its peers to declare it dead.
//!
//! ```text
//!                 a gap in its running
//!     Steady  --------------------------->  Interrupted  <---- comes back, without values ----  Absent
//!             <---------------------------                                           (from any phase, by stepping aside)
//!                 has compared numbers
//! ```
//!
//! **An interrupted member distrusts its own view.** Peers that seem dead may only have gone unheard, and peers that seem absent may have
//! come back. It is *in doubt* until another member has confirmed those deaths, and each absent peer has confirmed its own absence.
//! If the peers that could have invalidated without it [are gone](witnesses), it drops its values.

mod gaps;
mod registration;
#[cfg(test)]
mod tests;
mod witnesses;

use std::{collections::BTreeSet, time::Duration};

use self::{gaps::Gaps, registration::Registration, witnesses::Witnesses};
use super::{
    coherence::Coherence,
    group::{Group, Participant},
};
use crate::{config::Profile, core::membership::MemberState};

/// How long reads wait for a lease, in idle timeouts. That covers the detection of a peer's death.
const WAIT_TIMEOUTS: u32 = 2;

/// How long a member stays in doubt at most. After running for this long without a gap, it has heard from every peer that it can reach.
const DOUBT_MAX: Duration = Duration::from_secs(10);

/// What a read does about the local values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Granted,
    /// A lease is likely to come soon.
    Wait,
    /// It asks the owners or the loader instead.
    Bypass,
}

/// The result of [`Standing::renew`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Renewal {
    /// The end of the lease, if there is one.
    pub(crate) until: Option<Duration>,
    /// Whether the values have to be dropped before the lease is used: an absence has ended, or nobody can tell what a gap has hidden.
    pub(crate) must_drop_values: bool,
}

/// What a member's lease is based on. Times are on any monotonic clock.
#[derive(Debug)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(crate) struct Standing {
    pub(crate) coherence: Coherence,
    pub(crate) registration: Registration,
    phase: Phase,
    gaps: Gaps,
    witnesses: Witnesses,
    /// The other members of the group as last seen, with the absent ones.
    others: BTreeSet<Participant>,
    idle_timeout: Duration,
    without_lease_since: Option<Duration>,
}

#[derive(Debug)]
#[cfg_attr(test, derive(Clone, Hash))]
enum Phase {
    /// The member has had no gap. `silent` are the new peers that have not replied to a comparison. It keeps serving beside them, as it
    /// did while they counted as dead. Otherwise one slow peer would make all others load their values again.
    Steady { silent: BTreeSet<Participant> },
    /// The others may have invalidated without this member. `unmet` are its peers from before the gap whose state is not confirmed yet.
    Interrupted { since: Duration, unmet: BTreeSet<Participant> },
    /// The member has stepped aside, and reads as an observer does. `unmet` are all peers that may be leaving it out.
    Absent { unmet: BTreeSet<Participant> },
}

impl Standing {
    pub(crate) fn new(now: Duration, profile: &Profile, log_bytes_max: usize) -> Self {
        Self {
            coherence: Coherence::new(log_bytes_max),
            registration: Registration::default(),
            phase: Phase::Steady { silent: BTreeSet::new() },
            gaps: Gaps::new(now, profile),
            witnesses: Witnesses::default(),
            others: BTreeSet::new(),
            idle_timeout: profile.idle_timeout,
            without_lease_since: None,
        }
    }

    /// Renews the lease from the current group and time. With etcd, this member's record is certain to exist until `registered_until`.
    pub(crate) fn renew(&mut self, now: Duration, group: &Group, registered_until: Option<Duration>) -> Renewal {
        let has_etcd = registered_until.is_some();
        let was_long_away = now >= self.gaps.last_run() + self.idle_timeout;
        let has_had_gap = self.gaps.notice(now, has_etcd);
        let has_registered_again = self.registration.notice(now, registered_until);
        let is_absent = self.is_absent(group) || group.absent_self().is_some();
        let has_returned = !is_absent && matches!(self.phase, Phase::Absent { .. });
        // With etcd, nobody skips a member whose record exists.
        if has_had_gap && (!has_etcd || has_registered_again || self.registration.has_expired()) {
            self.witnesses.note_gap(self.coherence.peers(), was_long_away);
        }
        if is_absent {
            self.phase = Phase::Absent { unmet: self.take_unmet() };
        } else if has_had_gap || has_registered_again || has_returned {
            let mut unmet = self.take_unmet();
            // During a long gap, a dead member can have come back and found this one dead.
            unmet.extend(self.coherence.known().filter(|_| was_long_away).cloned());
            self.phase = Phase::Interrupted { since: now, unmet };
            self.coherence.paused();
        }
        self.observe(now, group, has_etcd);
        let until = self.registration.limit(self.gaps.lease_end(now), group, registered_until);
        let until = (now < until && self.is_up_to_date(group)).then_some(until);
        self.without_lease_since = until.is_none().then(|| self.without_lease_since.unwrap_or(now));
        let has_lost_witness = until.is_some() && self.dismiss_witnesses(group);
        Renewal { until, must_drop_values: has_returned || has_lost_witness }
    }

    /// Returns what a read does, as of the last renewal.
    pub(crate) fn access(&self, group: &Group) -> Access {
        match self.without_lease_since {
            None => Access::Granted,
            Some(_) if matches!(self.phase, Phase::Absent { .. }) || group.on(group.view.me()).is_none() => {
                Access::Bypass
            }
            Some(since) if self.gaps.last_run() >= since + self.idle_timeout * WAIT_TIMEOUTS => Access::Bypass,
            Some(_) => Access::Wait,
        }
    }

    /// Returns whether `group` may lack a member that serves values, as of the last renewal. No invalidation counts then.
    pub(crate) fn is_in_doubt(&self, group: &Group) -> bool {
        match &self.phase {
            Phase::Steady { .. } => false,
            Phase::Interrupted { unmet, .. } => !unmet.is_subset(self.coherence.peers()),
            // Its own view does not leave it out, because it sees no member that can replace it.
            Phase::Absent { .. } => group.absent_self().is_none(),
        }
    }

    /// Returns whether this member announces its absence from `group`. It does not while it has invalidations that the others lack.
    pub(crate) fn is_absent(&self, group: &Group) -> bool {
        group.view.is_aside() && !self.coherence.has_unshared()
    }

    /// Returns whether this member has compared numbers with every peer. Otherwise no other member stores its values.
    pub(crate) fn is_complete(&self, group: &Group) -> bool {
        self.unverified(group).next().is_none()
    }

    /// Returns the members to compare numbers with.
    pub(crate) fn awaited(&self) -> BTreeSet<Participant> {
        let mut awaited = self.coherence.unverified().0.clone();
        if let Phase::Interrupted { unmet, .. } = &self.phase {
            awaited.extend(unmet.intersection(&self.others).cloned());
            if !unmet.is_subset(&self.others) {
                // Any of them can confirm a death.
                awaited.extend(self.coherence.peers().iter().cloned());
            }
        }
        awaited
    }

    /// Records that `peer` has not replied to a comparison.
    pub(crate) fn note_silence(&mut self, peer: &Participant) {
        if let Phase::Steady { silent } = &mut self.phase {
            silent.insert(peer.clone());
        }
    }

    /// Records the end of a comparison that began in `epoch`. `peer` has agreed on who is dead.
    pub(crate) fn verified(&mut self, peer: &Participant, epoch: u64) {
        self.coherence.verified(peer, epoch);
        if epoch != self.coherence.unverified().1 {
            return;
        }
        self.witnesses.note_comparison(peer);
        if let Phase::Interrupted { unmet, .. } = &mut self.phase {
            unmet.retain(|other| other != peer && self.others.contains(other));
        }
    }

    /// Stops waiting for [`Witnesses`]. Returns whether a missing one may have invalidated. A member that is still joining cannot have.
    fn dismiss_witnesses(&mut self, group: &Group) -> bool {
        let is_joining = |peer: &Participant| self.others.contains(peer) && group.is(&peer.node, MemberState::Joining);
        !std::mem::take(&mut self.witnesses).missing().all(is_joining)
    }

    /// Returns the peers that are still `unmet`, together with all other members of the group as last seen.
    fn take_unmet(&mut self) -> BTreeSet<Participant> {
        let mut all = self.others.clone();
        if let Phase::Interrupted { unmet, .. } | Phase::Absent { unmet } = &mut self.phase {
            all.append(unmet);
        }
        all
    }

    fn observe(&mut self, now: Duration, group: &Group, has_etcd: bool) {
        let view = &group.view;
        let may_return =
            |peer: &Participant| view.member(&peer.node).is_some_and(|it| it.incarnation == peer.incarnation);
        self.coherence.observe(group.peers().cloned().collect(), may_return);
        self.others = group.peers().chain(group.absent.keys()).filter(|it| it.node != *view.me()).cloned().collect();
        let (unverified, _) = self.coherence.unverified();
        let is_silent = |other: &Participant| view.member(&other.node).is_none_or(|it| it.state == MemberState::Dead);
        let may_be_running = |other: &Participant| is_silent(other) || self.others.contains(other);
        match &mut self.phase {
            Phase::Steady { silent } => silent.retain(|peer| !has_etcd && unverified.contains(peer)),
            Phase::Absent { unmet } => unmet.retain(may_be_running),
            Phase::Interrupted { since, unmet } => {
                // With etcd, a member's view does not depend on its own speed.
                unmet.retain(|other| !has_etcd && now < *since + DOUBT_MAX && may_be_running(other));
                if unmet.is_empty() && unverified.is_empty() {
                    self.phase = Phase::Steady { silent: BTreeSet::new() };
                }
            }
        }
    }

    fn is_up_to_date(&self, group: &Group) -> bool {
        let me = group.view.me();
        let has_compared = match &self.phase {
            Phase::Steady { silent } => self.unverified(group).all(|peer| silent.contains(peer)),
            Phase::Interrupted { .. } => self.is_complete(group) && !self.is_in_doubt(group),
            Phase::Absent { .. } => false,
        };
        has_compared && group.on(me).is_some() && !group.is(me, MemberState::Joining) && !self.coherence.is_behind()
    }

    /// A joining member has not completed any invalidation without the others.
    fn unverified<'a>(&'a self, group: &'a Group) -> impl Iterator<Item = &'a Participant> {
        let (unverified, _) = self.coherence.unverified();
        unverified.iter().filter(|peer| !group.is(&peer.node, MemberState::Joining))
    }
}
