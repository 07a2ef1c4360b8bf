//! Decides whether a member of a cache may serve its values (pure).
//!
//! An invalidation skips members that are considered dead. So a member holds back its values when a peer appears, and after a gap in
//! its own running, until it has [compared numbers](Coherence) with its peers, and has dropped the keys that it has missed.
//!
//! **A member that has stalled distrusts its own view.** If it has lost all its peers since a gap, it has probably just been too slow to
//! hear them. It is then *in doubt*: it has no lease, and completes no invalidation.
//!
//! A member that runs only for moments may get no heartbeat out. So two shorter gaps in a row end its lease too, but only once: its peers
//! then hear that it is late, and give it more time.
//!
//! **A peer that returns but does not reply is not met yet.** A member that has run all the time keeps serving, as it did while the peer was
//! dead. Otherwise one slow peer would make all others load their values again. Its values are not *complete*, so no other member stores them.
//!
//! **A member that has stepped aside is absent**, unless it has applied invalidations that the others lack. It then reads as an observer does.
//! It keeps its values only if a *witness* has taken part all the time. Otherwise all members that knew what it has missed may be gone.
//!
//! With etcd, a member whose record has expired is dropped by the others, but sees no change. It then serves values only while all peers
//! confirm its group. Each confirmation is a promise to count no invalidation without it for a short time.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{
    coherence::Coherence,
    group::{Group, Participant},
};
use crate::{
    config::Profile,
    core::membership::{Member, MemberState},
};

/// How long reads wait for a lease, in idle timeouts. That covers the detection of a peer's death.
const WAIT_TIMEOUTS: u32 = 2;

/// A member that runs for this long without a gap, and still hears no peer, is cut off or alone.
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

/// What a member's lease is based on. Times are on any monotonic clock.
#[derive(Debug)]
pub(crate) struct Standing {
    pub(crate) coherence: Coherence,
    length: Duration,
    wait_max: Duration,
    /// When the process was last known to run.
    checked: Duration,
    without_lease_since: Option<Duration>,
    /// When the latest gap ended.
    resumed: Duration,
    /// The peers from before the recent gaps. It is empty once this member has met any peer since.
    unmet: BTreeSet<Participant>,
    /// When the latest gap of half a lease ended.
    woke: Option<Duration>,
    /// Whether its recent gaps have already made this member compare numbers.
    is_known_late: bool,
    /// Whether it has yet to compare numbers because of an interruption of its own.
    is_interrupted: bool,
    /// The unverified peers that have failed to reply.
    unanswered: BTreeSet<Participant>,
    /// Whether the peers may be invalidating without this member, although it is alive.
    is_skipped: bool,
    /// Whether that has ended, but it has yet to compare numbers.
    is_returning: bool,
    /// The peers of its latest lease that have taken part ever since, each with the number of its own returns.
    witnesses: BTreeMap<Participant, u64>,
    /// Whether it has returned without a witness, and still has its values.
    has_outdated_values: bool,
    /// Whether this member's record in etcd may have expired.
    is_unregistered: bool,
    /// The digest of the group that all peers have confirmed meanwhile, and the end of their promises.
    confirmed: Option<(u64, Duration)>,
    /// Until when this member has promised each such peer that no invalidation skips it.
    promises: BTreeMap<Participant, Duration>,
}

impl Standing {
    pub(crate) fn new(now: Duration, profile: &Profile, log_bytes_max: usize) -> Self {
        Self {
            coherence: Coherence::new(log_bytes_max),
            // Half the silence after which a member is declared dead, but longer than the time between renewals.
            length: profile.gossip_interval * (profile.phi_threshold as u32 / 2).max(2),
            wait_max: profile.idle_timeout * WAIT_TIMEOUTS,
            checked: now,
            without_lease_since: None,
            resumed: now,
            unmet: BTreeSet::new(),
            woke: None,
            is_known_late: false,
            is_interrupted: false,
            unanswered: BTreeSet::new(),
            is_skipped: false,
            is_returning: false,
            witnesses: BTreeMap::new(),
            has_outdated_values: false,
            is_unregistered: false,
            confirmed: None,
            promises: BTreeMap::new(),
        }
    }

    /// Takes in the group and the clock. Returns the end of the lease, if there is one. With etcd, this member's record is certain to
    /// exist until `registered_until`.
    pub(crate) fn renew(
        &mut self,
        now: Duration,
        group: &Group,
        registered_until: Option<Duration>,
    ) -> Option<Duration> {
        if registered_until.is_none() {
            self.notice_lateness(now);
        }
        self.notice_gap(now);
        self.notice_registration(now, registered_until);
        self.promises.retain(|_, until| now < *until);
        let view = &group.view;
        let may_return =
            |peer: &Participant| view.member(&peer.node).is_some_and(|it| it.incarnation == peer.incarnation);
        self.coherence.observe(group.peers().cloned().collect(), may_return);
        // With etcd, a member's view does not depend on its own speed.
        self.unmet.retain(|peer| registered_until.is_none() && may_be_running(peer, group));
        self.notice_absence(group);
        let (unverified, _) = self.coherence.unverified();
        self.is_interrupted &= !unverified.is_empty();
        self.unanswered.retain(|peer| registered_until.is_none() && unverified.contains(peer));
        let until = self.lease_end(now, group, registered_until);
        if now < until && self.is_up_to_date(group) {
            self.without_lease_since = None;
            self.is_returning = false;
            self.witnesses = self.verified_peers(group);
            return Some(until);
        }
        self.without_lease_since.get_or_insert(now);
        None
    }

    /// Returns what a read does, as of the last renewal.
    pub(crate) fn access(&self, group: &Group) -> Access {
        match self.without_lease_since {
            None => Access::Granted,
            Some(_) if self.is_skipped || group.on(group.view.me()).is_none() => Access::Bypass,
            Some(since) if self.checked >= since + self.wait_max => Access::Bypass,
            Some(_) => Access::Wait,
        }
    }

    /// Returns whether this member has lost all its peers since a recent gap, as of the last renewal.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.coherence.peers().is_empty() && !self.unmet.is_empty()
    }

    /// Returns whether this member announces its absence from `group`.
    pub(crate) fn is_absent(&self, group: &Group) -> bool {
        group.view.is_aside() && !self.coherence.has_unshared()
    }

    /// Returns true once after each return from an absence without a witness. The values have to be dropped before the lease is used.
    pub(crate) fn take_outdated_values(&mut self) -> bool {
        std::mem::take(&mut self.has_outdated_values)
    }

    /// Returns whether this member has compared numbers with every peer that may have invalidated without it.
    pub(crate) fn is_complete(&self, group: &Group) -> bool {
        self.unverified(group).next().is_none()
    }

    /// Records that `peer` has not replied to a comparison.
    pub(crate) fn note_silence(&mut self, peer: &Participant) {
        self.unanswered.insert(peer.clone());
    }

    /// Records the end of a comparison that began in `epoch`.
    pub(crate) fn verified(&mut self, peer: &Participant, epoch: u64) {
        self.coherence.verified(peer, epoch);
        if epoch == self.coherence.unverified().1 {
            self.unmet.clear();
        }
    }

    /// Returns whether the lease needs the promises of all peers.
    pub(crate) fn is_unregistered(&self) -> bool {
        self.is_unregistered
    }

    /// Records that all peers of `group` have promised to count no invalidation without this member.
    pub(crate) fn confirm(&mut self, group: &Group, until: Duration) {
        self.confirmed = Some((group.digest, until));
    }

    /// Records this member's promise to `peer`.
    pub(crate) fn promise(&mut self, peer: Participant, length: Duration) {
        if let Some(until) = self.checked.checked_add(length) {
            self.promises.insert(peer, until);
        }
    }

    /// Returns whether an invalidation among `group` skips no peer that has a promise.
    pub(crate) fn keeps_promises(&self, group: &Group) -> bool {
        self.promises.keys().all(|peer| group.participants.contains(peer))
    }

    fn interrupt(&mut self) {
        self.coherence.paused();
        self.is_interrupted = true;
    }

    fn notice_lateness(&mut self, now: Duration) {
        if now < self.checked + self.length / 2 {
            self.is_known_late &= self.woke.is_some_and(|woke| now < woke + DOUBT_MAX);
            return;
        }
        if self.has_just_woken(self.checked) && !self.is_known_late {
            self.interrupt();
            self.is_known_late = true;
        }
        self.woke = Some(now);
    }

    /// Returns whether this member has hardly run between its latest gap and `time`.
    fn has_just_woken(&self, time: Duration) -> bool {
        self.woke.is_some_and(|woke| time < woke + self.length / 8)
    }

    fn notice_gap(&mut self, now: Duration) {
        if now >= self.checked + self.length {
            self.interrupt();
            self.unmet.extend(self.coherence.peers().iter().cloned());
            self.resumed = now;
        } else if now >= self.resumed + DOUBT_MAX {
            self.unmet.clear();
        }
        self.checked = now;
    }

    fn notice_registration(&mut self, now: Duration, registered_until: Option<Duration>) {
        let is_unregistered = registered_until.is_some_and(|until| until <= now);
        if self.is_unregistered && !is_unregistered {
            self.interrupt();
        }
        self.is_unregistered = is_unregistered;
    }

    fn notice_absence(&mut self, group: &Group) {
        let is_left_out = group.absent_self().is_some();
        let is_skipped = is_left_out || (self.is_absent(group) && !self.coherence.peers().is_empty());
        if self.is_skipped && !is_skipped {
            self.interrupt();
            self.is_returning = true;
        }
        self.is_skipped = is_skipped;
        if is_skipped || self.is_returning {
            self.witnesses
                .retain(|peer, returns| group.participants.contains(peer) && returns_of(peer, group) == *returns);
        }
        if self.is_returning && self.witnesses.is_empty() {
            self.is_returning = false;
            self.has_outdated_values = true;
        }
    }

    fn verified_peers(&self, group: &Group) -> BTreeMap<Participant, u64> {
        let (unverified, _) = self.coherence.unverified();
        let verified = group.peers().filter(|peer| !unverified.contains(peer));
        verified.map(|peer| (peer.clone(), returns_of(peer, group))).collect()
    }

    fn lease_end(&self, now: Duration, group: &Group, registered_until: Option<Duration>) -> Duration {
        let until = now + if self.has_just_woken(now) { self.length / 2 } else { self.length };
        let Some(registered_until) = registered_until else { return until };
        match self.confirmed {
            Some((digest, promised)) if digest == group.digest => until.min(promised.max(registered_until)),
            _ => until.min(registered_until),
        }
    }

    fn is_up_to_date(&self, group: &Group) -> bool {
        let me = group.view.me();
        let takes_part = !self.is_skipped && group.on(me).is_some() && !group.is(me, MemberState::Joining);
        let is_verified = self.unverified(group).all(|peer| self.unanswered.contains(peer) && !self.is_interrupted);
        takes_part && is_verified && !self.coherence.is_behind() && !self.is_in_doubt()
    }

    /// A joining member has not completed any invalidation without the others.
    fn unverified<'a>(&'a self, group: &'a Group) -> impl Iterator<Item = &'a Participant> {
        let (unverified, _) = self.coherence.unverified();
        unverified.iter().filter(|peer| !group.is(&peer.node, MemberState::Joining))
    }
}

fn returns_of(peer: &Participant, group: &Group) -> u64 {
    group.view.member(&peer.node).map_or(0, Member::returns)
}

/// Returns false if `peer` is known to have stopped, or to have left the group.
fn may_be_running(peer: &Participant, group: &Group) -> bool {
    let is_silent = group.view.member(&peer.node).is_none_or(|member| member.state == MemberState::Dead);
    is_silent || group.participants.contains(peer)
}
