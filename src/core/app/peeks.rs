//! Decides whether the leader of a key asks its neighbours before it loads (pure).
//!
//! Another member has a value that the leader lacks only if the owners have changed, or if the leader has dropped it. So the leader
//! asks until all members have reported that they have handed off their values, and again after it has emptied its cache.

use std::collections::BTreeSet;

use super::group::{Group, Participant};

/// After it has emptied its cache, a leader stops asking after as many misses in a row at its neighbours as it had values.
/// This is the minimum of that number.
const SEARCHES_MIN: usize = 1_024;

#[derive(Debug, Default)]
pub(crate) struct Peeks {
    /// The [`Group::ownership`] that the reports are about, unless they have been forgotten.
    ownership: Option<u64>,
    /// The members whose handoff may be incomplete, including this one.
    unreported: BTreeSet<Participant>,
    /// Increases whenever `unreported` is reset, so that the replies to earlier requests are ignored.
    epoch: u64,
    /// How many searches in a row may fail, and how many have.
    searches_max: usize,
    searches_in_vain: usize,
}

impl Peeks {
    /// Returns the members to ask for their reports, and the epoch to pass to [`Peeks::note_report`].
    pub(crate) fn unreported(&mut self, group: &Group) -> (&BTreeSet<Participant>, u64) {
        if self.ownership != Some(group.ownership) {
            self.ownership = Some(group.ownership);
            self.unreported = group.participants.iter().filter(|it| group.on(&it.node) == Some(it)).cloned().collect();
            self.epoch += 1;
        }
        (&self.unreported, self.epoch)
    }

    /// Records that `member` has completed its handoff to the owners with this digest.
    pub(crate) fn note_report(&mut self, member: &Participant, ownership: u64, epoch: u64) {
        if self.ownership == Some(ownership) && self.epoch == epoch {
            self.unreported.remove(member);
        }
    }

    /// Records that this member meets a peer again. The peer may have led this member's keys, although this member has seen no change.
    pub(crate) fn forget_reports(&mut self) {
        self.ownership = None;
    }

    /// Records that this member has dropped all its `values`, which the others may still have.
    pub(crate) fn note_emptying(&mut self, values: usize) {
        if values > 0 {
            self.searches_max = self.searches_max.max(values).max(SEARCHES_MIN);
            self.searches_in_vain = 0;
        }
    }

    /// Returns whether the neighbours may still have values that this member has dropped.
    pub(crate) fn is_refilling(&self) -> bool {
        self.searches_in_vain < self.searches_max
    }

    pub(crate) fn note_search(&mut self, has_found: bool) {
        self.searches_in_vain = if has_found { 0 } else { self.searches_in_vain + 1 };
        if !self.is_refilling() {
            self.searches_max = 0;
            self.searches_in_vain = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::membership::{
        MemberState::{self, Joining, Serving},
        ServiceId, View,
    };

    fn group(states: &[MemberState]) -> Group {
        let members = Vec::from_iter(states.iter().map(|state| (*state, "cache/a/1")));
        Group::new(View::example(&members).into(), &ServiceId { name: "cache/a".to_owned(), version: 1 })
    }

    fn report_all(peeks: &mut Peeks, group: &Group, ownership: u64, epoch: u64) -> usize {
        for member in &group.participants {
            peeks.note_report(member, ownership, epoch);
        }
        peeks.unreported(group).0.len()
    }

    #[test]
    fn only_reports_about_the_current_owners_count() {
        let before = group(&[Serving, Joining]);
        let after = group(&[Serving, Serving]);
        let mut peeks = Peeks::default();
        let (_, epoch) = peeks.unreported(&before);
        assert_eq!(report_all(&mut peeks, &before, before.ownership, epoch), 0);
        let (_, epoch) = peeks.unreported(&after);
        assert_eq!(report_all(&mut peeks, &after, before.ownership, epoch), 2);
        assert_eq!(report_all(&mut peeks, &after, after.ownership, epoch), 0);
        peeks.forget_reports();
        peeks.unreported(&after);
        assert_eq!(report_all(&mut peeks, &after, after.ownership, epoch), 2);
    }

    #[test]
    fn an_emptied_leader_asks_for_as_long_as_that_finds_values() {
        let mut peeks = Peeks::default();
        peeks.note_emptying(0);
        assert!(!peeks.is_refilling());
        peeks.note_emptying(2_000);
        for search in 1..=5_000 {
            assert!(peeks.is_refilling());
            peeks.note_search(search == 1_500 || search == 3_000);
        }
        assert!(!peeks.is_refilling());
        peeks.note_search(true);
        assert!(!peeks.is_refilling());
    }
}
