//! Lets a leader send a value to a replica in one message (pure).
//!
//! ```text
//!   leader                             replica
//!     | <------------- stamp ----------- |   in the reply to an earlier push
//!     | loads the value                  |
//!     | ------- value, that stamp -----> |   stores it, if the stamp is still current
//! ```
//!
//! A value may only be stored if no invalidation has reached the node since its load began. A [`Stamp`] is a snapshot of the replica's
//! count of invalidations, so one from before the load proves this if the count is unchanged. A stamp also has the replica's uptime, which
//! bounds the time that the push has spent in transit.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use crate::key::NodeName;

/// The clocks of two nodes drift apart by less than one part in this many.
const DRIFT_DIVISOR: u32 = 1_000;
/// A stamp with the same count replaces the known one only if it improves the estimate of the peer's uptime by more than this.
const CLOCK_STEP: Duration = Duration::from_millis(1);

/// The state of a cache on one node at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub(crate) incarnation: u64,
    /// Counts each round of an invalidation, each replay of missed invalidations, and each removal of all values.
    pub(crate) invalidations: u64,
    pub(crate) uptime_us: u64,
}

/// The latest stamp of each peer, and this node's uptime when that arrived.
#[derive(Debug, Clone, Default)]
pub(crate) struct Stamps(BTreeMap<NodeName, (Stamp, Duration)>);

impl Stamp {
    /// Returns whether nothing has been invalidated between this stamp and a `later` one.
    pub(crate) fn is_current(&self, later: &Self) -> bool {
        self.incarnation == later.incarnation && self.invalidations == later.invalidations
    }

    pub(crate) fn uptime(&self) -> Duration {
        Duration::from_micros(self.uptime_us)
    }
}

impl Stamps {
    /// Returns the stamp of `node`, with the least uptime that it can have `now`.
    pub(crate) fn of(&self, node: &NodeName, now: Duration) -> Option<Stamp> {
        let (stamp, arrived) = self.0.get(node)?;
        let elapsed = now.saturating_sub(*arrived);
        let uptime = stamp.uptime() + elapsed - elapsed / DRIFT_DIVISOR;
        Some(Stamp { uptime_us: uptime.as_micros() as u64, ..*stamp })
    }

    /// Returns whether a `stamp` that has just arrived is worth recording.
    pub(crate) fn is_news(&self, node: &NodeName, stamp: &Stamp, now: Duration) -> bool {
        self.of(node, now).is_none_or(|known| !known.is_current(stamp) || stamp.uptime() > known.uptime() + CLOCK_STEP)
    }

    /// Returns these stamps with a new one, and without those of former peers.
    pub(crate) fn with(
        &self,
        node: &NodeName,
        stamp: Stamp,
        now: Duration,
        is_peer: impl Fn(&NodeName) -> bool,
    ) -> Self {
        let mut stamps = self.0.clone();
        stamps.retain(|other, _| is_peer(other));
        stamps.insert(node.clone(), (stamp, now));
        Self(stamps)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAMP: Stamp = Stamp { incarnation: 1, invalidations: 7, uptime_us: 5_000_000 };

    #[test]
    fn a_restart_or_an_invalidation_outdates_a_stamp() {
        assert!(STAMP.is_current(&Stamp { uptime_us: 6_000_000, ..STAMP }));
        assert!(!STAMP.is_current(&Stamp { incarnation: 2, ..STAMP }));
        assert!(!STAMP.is_current(&Stamp { invalidations: 8, ..STAMP }));
    }

    #[test]
    fn a_peers_clock_is_never_overestimated_and_a_late_reply_is_no_news() {
        let node = NodeName::new("n").unwrap();
        let seconds = Duration::from_secs;
        let stamps = Stamps::default().with(&node, STAMP, seconds(100), |_| true);
        assert_eq!(stamps.of(&node, seconds(110)).unwrap().uptime_us, 14_990_000);
        assert!(!stamps.is_news(&node, &Stamp { uptime_us: 14_000_000, ..STAMP }, seconds(110)));
        assert!(stamps.is_news(&node, &Stamp { uptime_us: 15_000_000, ..STAMP }, seconds(110)));
        assert!(stamps.is_news(&node, &Stamp { invalidations: 8, ..STAMP }, seconds(110)));
    }
}
