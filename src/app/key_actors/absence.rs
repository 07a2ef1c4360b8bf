//! Takes a node that has stepped aside out of an actor type's group. [`Retreat`] decides when.
//!
//! Nobody asks an absent node for its vote. So it starts no instance until it has announced its return, unless it is paused and alone.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use super::host::Host;
use crate::core::{
    app::{Group, Handover, Retreat},
    membership::{Absence, Member},
};

impl Host {
    pub(super) async fn keep_absence(self: Arc<Self>) {
        self.home.while_aside(|retreat| self.review_absence(retreat)).await;
    }

    fn review_absence(&self, retreat: &mut Retreat) {
        let shared = &self.home.shared;
        let service = self.protocol.service_id();
        // No claim begins while this lock is held.
        let entries = self.entries();
        let group = self.group();
        let me = group.view.member(group.view.me());
        let is_clean = shared.context.services.absences().of(&service) == Some(Absence::Clean);
        let handover = Handover {
            // The entries of an absent node are those of late calls, which it refuses.
            holds_any: !entries.is_empty() && !is_clean,
            taken: self.taken.load(Relaxed),
            is_connected: group.peers().any(|peer| shared.peers.is_connected(&peer.node)),
            // A node that stops has to try once more.
            is_stalling: me.is_some_and(Member::is_stalling) && !shared.context.services.departing.is_cancelled(),
        };
        let absence = retreat.review(shared.context.uptime(), self.grace, &group, handover);
        // An idle node stays absent until work arrives. The group takes it in anyway while it is the best host.
        if handover.holds_any || absence.is_some() {
            self.home.announce_absence(&service, absence);
        }
    }

    /// Ends an absence because work has arrived, unless a better host stays.
    pub(super) fn return_if_needed(&self) {
        let group = self.group();
        if !group.is_relieved() && self.may_be_skipped(&group) {
            self.home.announce_absence(&self.protocol.service_id(), None);
        }
    }

    /// Returns whether the members that agree about `group` may stop asking this node.
    pub(super) fn may_be_skipped(&self, group: &Group) -> bool {
        let Some(me) = group.view.member(group.view.me()).filter(|me| me.is_aside()) else { return false };
        let service = self.protocol.service_id();
        let decided = self.home.shared.context.services.absences().of(&service);
        let has_peers = group.peers().next().is_some();
        [me.absence(&service), decided].into_iter().flatten().any(|absence| absence == Absence::Clean || has_peers)
    }
}
