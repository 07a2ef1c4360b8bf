//! Takes a node that has [stepped aside](crate::core::membership::Stalls) out of an actor type's group, after the
//! handoff of all its actors.
//!
//! Nobody asks an absent node for its vote. So it starts no instance until it has announced its return.

use std::sync::Arc;

use super::host::Host;
use crate::core::app::Group;

impl Host {
    pub(super) async fn keep_absence(self: Arc<Self>) {
        self.home.while_aside(|| self.review_absence()).await;
    }

    fn review_absence(&self) {
        // No claim begins while this lock is held.
        let entries = self.entries();
        if entries.is_empty() && self.group().is_relieved() {
            self.home.announce_absence(&self.protocol.service_id(), true);
        }
    }

    /// Ends an absence because work has arrived, unless a better host stays.
    pub(super) fn return_if_needed(&self) {
        let group = self.group();
        if !group.is_relieved() && self.may_be_skipped(&group) {
            self.home.announce_absence(&self.protocol.service_id(), false);
        }
    }

    /// Returns whether the members that agree about `group` may stop asking this node.
    pub(super) fn may_be_skipped(&self, group: &Group) -> bool {
        let Some(me) = group.view.member(group.view.me()).filter(|me| me.is_aside()) else { return false };
        let service = self.protocol.service_id();
        me.absence(&service).is_some() || self.home.shared.context.services.absences().is_absent(&service)
    }
}
