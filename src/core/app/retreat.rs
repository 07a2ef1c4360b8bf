//! Decides when a host that has stepped aside leaves the group of an actor type (pure).
//!
//! It leaves once it has handed over all its actors. But one that runs too rarely to keep a connection may never get there. Each of its
//! brief returns would start the others' grace period again, and their claims would wait for its vote. So it declares itself paused after a
//! grace period without progress. It keeps its states, and offers them when its stalls have ended.
//!
//! It says so also while it hears nobody, so that the others learn it as soon as they hear of it again.

use std::{collections::BTreeSet, time::Duration};

use super::group::{Group, Participant};
use crate::core::membership::Absence;

/// What a host knows about its handover.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Handover {
    /// Whether it still has an instance, parked state or a claim.
    pub(crate) holds_any: bool,
    /// How many states the other hosts have taken so far.
    pub(crate) taken: u64,
    /// Whether it has a connection to any of them.
    pub(crate) is_connected: bool,
    pub(crate) is_stalling: bool,
}

/// One host's progress since it has stepped aside.
#[derive(Debug, Default)]
pub(crate) struct Retreat {
    /// The number of states that were taken, and since when that is so.
    progress: Option<(u64, Duration)>,
    /// The peers since then that are still listed. If all are new, they get a grace period of their own.
    peers: BTreeSet<Participant>,
    /// The fingerprint of the one that it has seen last.
    witness: Option<u64>,
    was_disconnected: bool,
}

impl Retreat {
    /// Returns what the host announces.
    pub(crate) fn review(
        &mut self,
        now: Duration,
        grace: Duration,
        group: &Group,
        handover: Handover,
    ) -> Option<Absence> {
        let has_peers = group.peers().next().is_some();
        // Without peers, it has probably just been too slow to hear them.
        let is_best_host = has_peers && !group.is_relieved();
        if !handover.is_stalling || is_best_host {
            *self = Self::default();
        }
        self.was_disconnected |= !handover.is_connected;
        let are_all_new = has_peers && group.peers().all(|peer| !self.peers.contains(peer));
        self.progress.take_if(|(taken, _)| *taken != handover.taken || are_all_new);
        let (_, since) = *self.progress.get_or_insert((handover.taken, now));
        self.peers.retain(|peer| group.view.member(&peer.node).is_some_and(|it| it.incarnation == peer.incarnation));
        self.peers.extend(group.peers().cloned());
        self.witness = group.peers().next().map(Participant::fingerprint).or(self.witness);
        if !handover.holds_any {
            return group.is_relieved().then_some(Absence::Clean);
        }
        let is_paused = handover.is_stalling && self.was_disconnected && now >= since + grace;
        self.witness.filter(|_| is_paused).map(|witness| Absence::Paused { witness })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::membership::{MemberState::Serving, ServiceId, View};

    const STUCK: Handover = Handover { holds_any: true, taken: 0, is_connected: true, is_stalling: true };

    fn paused() -> Absence {
        let peer = Participant { node: crate::key::NodeName::new("n1").unwrap(), incarnation: 1, version: 1 };
        Absence::Paused { witness: peer.fingerprint() }
    }

    fn review(retreat: &mut Retreat, second: u64, handover: Handover) -> Option<Absence> {
        review_beside(retreat, second, &[""], handover)
    }

    fn review_beside(retreat: &mut Retreat, second: u64, peers: &[&str], handover: Handover) -> Option<Absence> {
        let announced = ["no-actors,aside,would-host"].iter().chain(peers);
        let all = Vec::from_iter(announced.map(|more| format!("absences,actor/a/1,{more}")));
        let view = View::example(&Vec::from_iter(all.iter().map(|capabilities| (Serving, capabilities.as_str()))));
        let group = Group::new(view.into(), &ServiceId { name: "actor/a".to_owned(), version: 1 });
        retreat.review(Duration::from_secs(second), Duration::from_secs(15), &group, handover)
    }

    #[test]
    fn a_host_that_had_no_taker_tries_for_a_whole_grace_period() {
        for before in [&[][..], &["no-actors"]] {
            let retreat = &mut Retreat::default();
            let disconnected = Handover { is_connected: false, ..STUCK };
            review_beside(retreat, 0, before, disconnected);
            review_beside(retreat, 100, before, disconnected);
            assert_eq!([101, 116].map(|second| review(retreat, second, disconnected)), [None, Some(paused())]);
        }
    }

    #[test]
    fn a_connected_host_stays_until_it_holds_nothing() {
        let retreat = &mut Retreat::default();
        assert_eq!([0, 600].map(|second| review(retreat, second, STUCK)), [None, None]);
        assert_eq!(review(retreat, 601, Handover { holds_any: false, ..STUCK }), Some(Absence::Clean));
    }

    #[test]
    fn a_host_that_loses_its_connections_is_paused_from_a_grace_period_without_progress_until_its_stalls_end() {
        let retreat = &mut Retreat::default();
        assert_eq!(review(retreat, 0, Handover { is_connected: false, ..STUCK }), None);
        let later = Handover { taken: 1, ..STUCK };
        assert_eq!([10, 24, 25].map(|second| review(retreat, second, later)), [None, None, Some(paused())]);
        assert_eq!(review_beside(retreat, 25, &[], later), Some(paused()));
        assert_eq!(review(retreat, 26, Handover { is_stalling: false, ..later }), None);
    }
}
