//! One member, as the roster knows it.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use crate::{
    core::membership::{
        node_info::LedgerDigest,
        view::{Member, MemberState},
    },
    key::{Key, NodeName},
};

/// The most unlisted members that are probed. One from the other side is enough to heal a partition.
pub(crate) const UNLISTED_MAX: usize = 64;

/// A disposable member that fell silent long ago.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Unlisted {
    pub(crate) name: NodeName,
    pub(crate) address: SocketAddr,
    pub(super) since: Duration,
}

/// What is known about one member.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) member: Member,
    pub(crate) ledger: LedgerDigest,
    pub(crate) catalog: Option<u64>,
    pub(crate) hot: BTreeMap<Key, u8>,
    pub(crate) gone: Option<u64>,
    pub(crate) remembers_since: Option<u64>,
    /// Whether it has a place on the ring, if it may have one at all.
    pub(crate) settled: bool,
    /// When it was found to be gone.
    pub(crate) gone_at: Option<Duration>,
    /// How long it had been gone by then, as others reported.
    pub(crate) gone_before: Duration,
    /// How much of the mass-failure pause its absence had used before this node's restart.
    pub(crate) paused_before: Duration,
    /// Whether this node knows it only from before its restart.
    pub(crate) is_only_remembered: bool,
    /// The incarnation that this node knew then.
    pub(crate) saved_incarnation: Option<u64>,
    /// Whether the last witness did not list it as gone.
    pub(crate) was_unlisted: bool,
}

impl Entry {
    pub(crate) fn mark_gone(&mut self, now: Duration, state: MemberState) {
        if self.member.state.is_alive() {
            self.member.state = state;
            self.gone_at = Some(now);
            self.gone_before = Duration::ZERO;
        }
    }

    /// Returns how long it has been gone, if it is.
    pub(crate) fn gone_for(&self, now: Duration) -> Option<Duration> {
        Some(self.gone_before.saturating_add(now.saturating_sub(self.gone_at?)))
    }

    /// Returns how much of the mass-failure pause its absence has used, if it is gone.
    pub(crate) fn paused_for(&self, now: Duration) -> Option<Duration> {
        Some(self.paused_before.saturating_add(now.saturating_sub(self.gone_at?)))
    }

    /// Returns when its loss no longer counts for a mass failure, if it is gone.
    pub(crate) fn pause_end(&self, pause: Duration) -> Option<Duration> {
        Some(self.gone_at? + pause.saturating_sub(self.paused_before))
    }

    /// Returns whether it is gone without having announced that it leaves for good.
    pub(crate) fn is_missed(&self) -> bool {
        matches!(self.member.state, MemberState::Dead | MemberState::Away)
    }

    /// Returns whether its absence is worth saving, and reporting to others.
    pub(crate) fn is_lasting(&self) -> bool {
        !self.member.observer && !self.member.is_disposable()
    }

    pub(crate) fn is_on_ring(&self) -> bool {
        use MemberState::{Joining, Leaving, Serving};
        let present = matches!(self.member.state, Serving | Joining | Leaving) || self.is_missed();
        self.settled && present && self.member.is_eligible()
    }
}
