//! The part of the roster about [disposable](crate::Member::is_disposable) members, which are not expected back.
//!
//! Only the nodes that saw one alive list it after its death, and they neither save nor report it. Its silence may be a partition, so
//! its address stays in a bounded list after it is unlisted.

use std::time::Duration;

use crate::{
    core::membership::{
        roster::{
            Roster,
            entry::{UNLISTED_MAX, Unlisted},
        },
        view::MemberState,
    },
    key::NodeName,
};

/// How long a crashed member stays listed, for operators.
const DEAD_LISTED: Duration = Duration::from_secs(600);
/// The same after a goodbye. It outlasts the gossip about that member, and the calls that wait for its restart.
const LEFT_LISTED: Duration = Duration::from_secs(90);
/// How long the address of an unlisted member is probed. A partition that is shorter than this heals.
const PROBED_FOR: Duration = Duration::from_secs(7 * 24 * 3600);

impl Roster {
    /// Returns the unlisted members, the oldest first.
    pub(crate) fn unlisted(&self) -> &[Unlisted] {
        &self.unlisted
    }

    pub(super) fn unlist_disposable(&mut self, now: Duration) {
        self.entries.retain(|name, entry| {
            let member = &entry.member;
            let has_left = member.state == MemberState::Left;
            let listed = if has_left { LEFT_LISTED } else { DEAD_LISTED };
            if entry.gone_for(now) < Some(listed) || !member.is_disposable() || *name == self.me {
                return true;
            }
            if !has_left {
                // Gossip must not bring it back.
                self.removals.learn(now, name, member.incarnation, Duration::ZERO);
                self.unlisted.push(Unlisted { name: name.clone(), address: member.address, since: now });
            }
            false
        });
        self.unlisted
            .retain(|unlisted| now < unlisted.since + PROBED_FOR && !self.entries.contains_key(&unlisted.name));
        self.unlisted.drain(..self.unlisted.len().saturating_sub(UNLISTED_MAX));
    }

    /// Keeps probing a dead disposable member that another node has unlisted first.
    pub(super) fn remember_address(&mut self, now: Duration, name: &NodeName) {
        if let Some(entry) = self.entries.get(name).filter(|entry| entry.is_missed() && entry.member.is_disposable()) {
            self.unlisted.push(Unlisted { name: name.clone(), address: entry.member.address, since: now });
        }
    }
}
