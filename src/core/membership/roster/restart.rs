//! The part of the roster that outlives a restart.
//!
//! - A remembered member is dead until it shows a heartbeat. It keeps its place on the ring for `repair_delay` from this
//!   node's start, so machines need not boot together.
//! - The time since a member's death includes this node's downtime, so a restart renews neither the mass-failure pause
//!   nor `dead_member_ttl`.
//! - A member that was lost just before this node stopped has probably stopped with it. The downtime then does not use
//!   up the pause.
//! - A remembered member may have been drained or removed while this node was down. So this node first compares its
//!   list with those of the others, and reports the member to them only later.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    core::membership::{
        gone::{GoneMember, digest_of},
        node_info::LedgerDigest,
        roster::{Roster, entry::Entry},
        saved::{Absence, SavedMember, SavedRoster},
        view::MemberState,
    },
    key::NodeName,
};

/// The least time for comparing lists, if `repair_delay` is shorter.
const WITHHOLD_MIN: Duration = Duration::from_secs(10);

impl Roster {
    /// Lists the members of `saved` as dead. `unix_ms` is the wall clock at `now`.
    pub(crate) fn restore(&mut self, now: Duration, unix_ms: u64, saved: &SavedRoster) {
        let downtime = Duration::from_millis(unix_ms.saturating_sub(saved.unix_ms));
        let age = |seconds| Duration::from_secs(seconds).saturating_add(downtime);
        self.remembers_since = saved.since;
        for removed in &saved.removed {
            self.removals.learn(now, &removed.name, removed.incarnation, age(removed.age_s));
        }
        for remembered in &saved.members {
            let paused_before = match remembered.absence.map(|absence| absence.paused_seconds) {
                None => Duration::ZERO,
                Some(seconds) if seconds < self.repair_delay.as_secs() => age(seconds).min(self.repair_delay),
                Some(seconds) => age(seconds),
            };
            let entry = Entry {
                member: remembered.to_dead_member(),
                ledger: LedgerDigest::default(),
                catalog: None,
                hot: BTreeMap::new(),
                gone: None,
                remembers_since: None,
                settled: !remembered.is_off_ring,
                gone_at: Some(now),
                gone_before: remembered.absence.map_or(Duration::ZERO, |absence| age(absence.seconds)),
                paused_before,
                is_only_remembered: true,
                was_unlisted: false,
                saved_incarnation: Some(remembered.to_dead_member().incarnation),
            };
            self.entries.insert(remembered.name.clone(), entry);
        }
    }

    /// Returns what to save, if that differs from the last call. `was_member` is saved with it.
    pub(crate) fn take_unsaved(&mut self, now: Duration, unix_ms: u64, was_member: bool) -> Option<SavedRoster> {
        let me = &self.entries.get(&self.me)?.member;
        let mut saved = SavedRoster {
            node: self.me.clone(),
            unix_ms,
            since: None,
            was_member: false,
            members: Vec::new(),
            removed: Vec::new(),
        };
        let digest = match me.state {
            // A drained node no longer belongs to the cluster.
            MemberState::Left => 0,
            MemberState::Serving | MemberState::Draining => self.digest_to_save(now) ^ u64::from(was_member),
            // Others may be starting or stopping with it.
            _ => return None,
        };
        if self.saved_digest.replace(digest) == Some(digest) {
            return None;
        }
        if me.state != MemberState::Left {
            saved.since = self.remembers_since.or(Some(me.incarnation));
            saved.was_member = was_member;
            saved.members = self.members_to_save(now);
            saved.removed = self.departed(now).removed;
        }
        Some(saved)
    }

    fn entries_to_save(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values().filter(|entry| entry.is_lasting()).filter(|Entry { member, .. }| {
            member.name != self.me && !member.serves_other && member.state != MemberState::Left
        })
    }

    /// Hashes what is saved, except for ages.
    fn digest_to_save(&self, now: Duration) -> u64 {
        let mut digest = self.gone_digest(now);
        for entry in self.entries_to_save() {
            let is_recent = entry.paused_for(now).is_some_and(|paused| paused < self.repair_delay);
            let flags = u64::from(entry.settled) << 1 | u64::from(is_recent);
            digest ^= digest_of(flags, &entry.member.name, entry.member.incarnation);
        }
        digest
    }

    fn members_to_save(&self, now: Duration) -> Vec<SavedMember> {
        let absence =
            |gone: Duration, paused: Duration| Absence { seconds: gone.as_secs(), paused_seconds: paused.as_secs() };
        let mut members = Vec::new();
        for entry in self.entries_to_save() {
            let absence = entry.gone_for(now).zip(entry.paused_for(now)).map(|(gone, paused)| absence(gone, paused));
            members.push(SavedMember::of(&entry.member, !entry.settled, absence));
        }
        for (heard, reported) in self.unconfirmed.values() {
            let gone = reported.age.saturating_add(now.saturating_sub(*heard));
            let member = self.member_of(&reported.seen, MemberState::Dead);
            members.push(SavedMember::of(&member, true, Some(absence(gone, gone))));
        }
        members
    }

    /// Returns whether it is too early to report a remembered member to others.
    pub(super) fn withholds(&self, now: Duration, entry: &Entry) -> bool {
        let delay = self.repair_delay.max(WITHHOLD_MIN);
        entry.is_only_remembered && entry.gone_at.is_some_and(|restored| now < restored + delay)
    }

    /// Returns the value to announce: the incarnation since which this node's list has had no gap. It is the highest
    /// number while the node withholds a member, and `None` if the list began with this incarnation.
    pub(crate) fn remembers_since(&self, now: Duration) -> Option<u64> {
        if self.entries.values().any(|entry| self.withholds(now, entry)) {
            Some(u64::MAX)
        } else {
            self.remembers_since
        }
    }

    /// Returns whether `peer` has kept its list ever since this node saved its own, and so knows who has been removed.
    pub(crate) fn is_witness(&self, peer: &NodeName) -> bool {
        // A joining node may not have heard from all live members.
        let is_serving = self.entries.get(&self.me).is_some_and(|me| me.member.state == MemberState::Serving);
        let Some(peer) = self.entries.get(peer).filter(|_| is_serving) else { return false };
        let since = peer.remembers_since.unwrap_or(peer.member.incarnation);
        peer.saved_incarnation.is_some_and(|saved| since <= saved)
    }

    /// Forgets the remembered members that have not returned, and that a [witness](Self::is_witness) does not list as `gone`.
    ///
    /// That takes two replies in a row, because a witness may also be the first to see a member return.
    pub(crate) fn forget_removed_meanwhile(&mut self, gone: &[GoneMember]) {
        let is_unlisted = |entry: &Entry| gone.iter().all(|listed| listed.name != entry.member.name);
        self.forget_remembered(|entry| entry.was_unlisted && is_unlisted(entry));
        for entry in self.entries.values_mut() {
            entry.was_unlisted = entry.is_only_remembered && is_unlisted(entry);
        }
    }

    /// Forgets the remembered members that have lost their place. For etcd, where nothing else would remove them.
    #[cfg(feature = "etcd-coordination")]
    pub(crate) fn forget_replaced(&mut self) {
        self.forget_remembered(|entry| !entry.settled);
    }

    fn forget_remembered(&mut self, is_obsolete: impl Fn(&Entry) -> bool) {
        let before = self.entries.len();
        self.entries.retain(|_, entry| !(entry.is_only_remembered && is_obsolete(entry)));
        self.is_stale |= self.entries.len() < before;
    }
}
