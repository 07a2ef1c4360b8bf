//! Limits a lease to the life of the member's record in etcd.
//!
//! A member whose record has expired is dropped by the others, but sees no change. It then serves values only while all peers confirm
//! its group. With each confirmation, a peer promises that for a short time it accepts no invalidation that skips this member.

use std::{collections::BTreeMap, time::Duration};

use crate::core::app::group::{Group, Participant};

#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(crate) struct Registration {
    has_expired: bool,
    /// The digest of the group that all peers have confirmed while the record was expired, and the end of their promises.
    confirmed: Option<(u64, Duration)>,
    /// Until when this member has promised each peer that no invalidation skips it.
    promises: BTreeMap<Participant, Duration>,
}

impl Registration {
    /// Updates the record's state for the time `now`. Returns whether the record exists again, after it may have expired.
    pub(super) fn notice(&mut self, now: Duration, registered_until: Option<Duration>) -> bool {
        self.promises.retain(|_, until| now < *until);
        let has_expired = registered_until.is_some_and(|until| until <= now);
        std::mem::replace(&mut self.has_expired, has_expired) && !has_expired
    }

    /// Limits a lease that would end at `until` to the life of the record, or of the peers' promises if those last longer.
    pub(super) fn limit(&self, until: Duration, group: &Group, registered_until: Option<Duration>) -> Duration {
        let Some(registered_until) = registered_until else { return until };
        match self.confirmed {
            Some((digest, promised)) if digest == group.digest => until.min(promised.max(registered_until)),
            _ => until.min(registered_until),
        }
    }

    /// Returns whether the lease needs the promises of all peers.
    pub(crate) fn has_expired(&self) -> bool {
        self.has_expired
    }

    /// Records that all peers of `group` have promised to accept no invalidation that skips this member.
    pub(crate) fn confirm(&mut self, group: &Group, until: Duration) {
        self.confirmed = Some((group.digest, until));
    }

    /// Records this member's promise to `peer`.
    pub(crate) fn promise(&mut self, peer: Participant, until: Duration) {
        self.promises.insert(peer, until);
    }

    /// Returns whether an invalidation among `group` skips no peer that has a promise.
    pub(crate) fn keeps_promises(&self, group: &Group) -> bool {
        self.promises.keys().all(|peer| group.participants.contains(peer))
    }
}
