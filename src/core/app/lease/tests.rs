use super::*;
use crate::core::app::Invalidated;
use crate::core::membership::{
    MemberState::{Dead, Joining, Left, Serving},
    ServiceId, View,
};

const ROUND: Duration = Duration::from_millis(200);

/// The member `n0` of a cache.
struct Node {
    standing: Standing,
    group: Group,
    now: Duration,
    registered_until: Option<Duration>,
    drops: u32,
}

impl Node {
    /// Returns a member that has compared numbers with peers in these states.
    fn beside(peers: &[MemberState]) -> Self {
        let standing = Standing::new(Duration::ZERO, &Profile::lan(), 1 << 20);
        let mut node = Self { standing, group: group(peers), now: Duration::ZERO, registered_until: None, drops: 0 };
        node.renew();
        node.compare();
        node
    }

    fn renew(&mut self) -> Access {
        let lease = self.standing.renew(self.now, &self.group, self.registered_until);
        self.drops += u32::from(lease.must_drop_values);
        let access = self.standing.access(&self.group);
        assert_eq!(lease.until.is_some(), access == Access::Granted);
        access
    }

    fn see(&mut self, peers: &[MemberState]) -> Access {
        self.group = group(peers);
        self.renew()
    }

    fn compare(&mut self) -> Access {
        let (_, epoch) = self.standing.coherence.unverified();
        for peer in self.standing.awaited() {
            self.standing.verified(&peer, epoch);
        }
        self.renew()
    }

    fn stand_still(&mut self, millis: u64) -> Access {
        self.now += Duration::from_millis(millis);
        self.renew()
    }

    fn run(&mut self, millis: u64) -> Access {
        let end = self.now + Duration::from_millis(millis);
        while self.now < end {
            self.now += ROUND;
            self.renew();
        }
        self.renew()
    }
}

fn group(peers: &[MemberState]) -> Group {
    group_announcing("", peers)
}

fn group_announcing(own: &str, peers: &[MemberState]) -> Group {
    let own = format!("absences,cache/a/1,{own}");
    let mut members = vec![(Serving, own.as_str())];
    members.extend(peers.iter().map(|state| (*state, "absences,cache/a/1")));
    Group::new(View::example(&members).into(), &ServiceId { name: "cache/a".to_owned(), version: 1 })
}

#[test]
fn a_gap_ends_the_lease_until_numbers_are_compared_but_a_late_round_does_not() {
    let mut node = Node::beside(&[Serving]);
    assert_eq!(node.stand_still(700), Access::Granted);
    assert_eq!(node.stand_still(800), Access::Wait);
    assert_eq!(node.compare(), Access::Granted);
}

#[test]
fn a_peer_that_appears_ends_the_lease_unless_it_is_joining() {
    let mut node = Node::beside(&[Dead]);
    assert_eq!(node.see(&[Joining]), Access::Granted);
    assert_eq!(node.see(&[Serving]), Access::Wait);
    assert_eq!(node.run(5_800), Access::Wait);
    assert_eq!(node.run(200), Access::Bypass);
}

#[test]
fn an_unregistered_member_has_a_lease_only_while_its_group_has_promised() {
    let mut node = Node::beside(&[Serving]);
    node.registered_until = Some(Duration::from_secs(1));
    assert_eq!(node.run(1_000), Access::Wait);
    node.standing.registration.confirm(&node.group, Duration::from_secs(4));
    assert_eq!(node.run(2_800), Access::Granted);
    assert_eq!(node.see(&[Dead]), Access::Wait);
    assert_eq!(node.see(&[Serving]), Access::Wait);
    assert_eq!(node.compare(), Access::Granted);
    assert_eq!(node.run(200), Access::Wait);

    node.registered_until = Some(Duration::MAX);
    assert_eq!(node.renew(), Access::Wait);
    assert_eq!(node.compare(), Access::Granted);
}

#[test]
fn a_promise_forbids_skipping_its_peer_until_it_ends() {
    let mut node = Node::beside(&[Serving]);
    let peer = node.group.peers().next().unwrap().clone();
    node.standing.registration.promise(peer, Duration::from_secs(3));
    assert!(node.standing.registration.keeps_promises(&node.group));
    node.see(&[Dead]);
    assert!(!node.standing.registration.keeps_promises(&node.group));
    node.run(3_000);
    assert!(node.standing.registration.keeps_promises(&node.group));
}

#[test]
fn losing_all_peers_after_a_gap_causes_doubt_until_ten_seconds_have_no_gap() {
    let mut node = Node::beside(&[Serving, Serving]);
    node.stand_still(2_000);
    node.see(&[Serving, Dead]);
    assert!(node.standing.is_in_doubt(&node.group));
    assert_eq!(node.see(&[Dead, Dead]), Access::Wait);
    assert_eq!(node.stand_still(60_000), Access::Bypass);
    node.run(9_800);
    assert!(node.standing.is_in_doubt(&node.group));
    assert_eq!(node.run(200), Access::Granted);
    assert_eq!(node.stand_still(2_000), Access::Granted);
}

#[test]
fn a_long_gap_causes_doubt_about_earlier_deaths_too() {
    let mut node = Node::beside(&[Serving]);
    node.see(&[Dead]);
    assert_eq!([2_000, 3_000].map(|gap_ms| node.stand_still(gap_ms)), [Access::Granted, Access::Wait]);
}

#[test]
fn meeting_a_peer_ends_the_doubt() {
    let mut node = Node::beside(&[Serving]);
    node.stand_still(2_000);
    node.see(&[Dead]);
    assert!(node.standing.is_in_doubt(&node.group));
    node.see(&[Serving]);
    assert!(!node.standing.is_in_doubt(&node.group));
    node.compare();
    assert_eq!(node.see(&[Dead]), Access::Granted);
}

#[test]
fn late_rounds_earlier_deaths_goodbyes_and_etcd_cause_no_doubt() {
    let after = |peers: &[MemberState], gap_ms, later: &[MemberState], registered_until| {
        let mut node = Node::beside(peers);
        node.registered_until = registered_until;
        node.stand_still(gap_ms);
        node.see(later)
    };
    assert_eq!(after(&[Serving], 700, &[Dead], None), Access::Granted);
    assert_eq!(after(&[Dead], 2_000, &[Dead], None), Access::Granted);
    assert_eq!(after(&[], 2_000, &[], None), Access::Granted);
    assert_eq!(after(&[Serving], 2_000, &[Left], None), Access::Granted);
    assert_eq!(after(&[Serving], 2_000, &[Dead], Some(Duration::MAX)), Access::Granted);
}

#[test]
fn a_member_that_steps_aside_serves_nothing_and_drops_its_values_when_it_returns() {
    let mut node = Node::beside(&[Serving]);
    for announced in ["aside", "aside,absent:cache:a:1:"] {
        node.group = group_announcing(announced, &[Serving]);
        assert_eq!(node.compare(), Access::Bypass);
        assert!(node.standing.is_absent(&node.group) && node.drops == 0);
    }
    assert_eq!(node.see(&[Serving]), Access::Wait);
    assert_eq!(node.compare(), Access::Granted);
    assert!(!node.standing.is_absent(&node.group) && node.drops == 1);
}

#[test]
fn a_member_that_returns_alone_is_in_doubt_for_ten_seconds() {
    let mut node = Node::beside(&[Serving]);
    node.group = group_announcing("aside", &[Dead]);
    node.run(20_000);
    node.see(&[Dead]);
    assert_eq!(node.run(9_800), Access::Bypass);
    assert_eq!(node.run(200), Access::Granted);
}

#[test]
fn a_member_asks_an_absent_one_only_after_a_gap_of_its_own() {
    let mut node = Node::beside(&[Serving]);
    let view = View::example(&[(Serving, "cache/a/1"), (Serving, "cache/a/1,aside,absent:cache:a:1:")]);
    node.group = Group::new(view.into(), &ServiceId { name: "cache/a".to_owned(), version: 1 });
    assert_eq!(node.run(1_000), Access::Granted);
    assert!(node.standing.awaited().is_empty());
    assert_eq!(node.stand_still(2_000), Access::Wait);
    assert!(node.standing.is_in_doubt(&node.group));
    assert_eq!(node.compare(), Access::Granted);
}

#[test]
fn a_member_stays_until_all_peers_have_what_it_has_applied_alone() {
    let mut node = Node::beside(&[Dead, Dead]);
    node.standing.coherence.apply(&Invalidated::All);
    node.group = group_announcing("aside", &[Serving, Serving]);
    node.renew();
    for peer in node.group.peers() {
        node.standing.coherence.told(peer, 0);
        assert!(!node.standing.is_absent(&node.group));
        let missed = node.standing.coherence.missed_by(peer);
        node.standing.coherence.told(peer, missed);
    }
    assert!(node.standing.is_absent(&node.group));
}

#[test]
fn two_short_gaps_in_a_row_end_the_lease_once() {
    let mut node = Node::beside(&[Serving]);
    assert_eq!(node.stand_still(500), Access::Granted);
    assert_eq!(node.standing.renew(node.now, &node.group, None).until, Some(node.now + Duration::from_millis(400)));
    assert_eq!(node.stand_still(500), Access::Wait);
    node.compare();
    assert_eq!(node.stand_still(500), Access::Granted);
    node.run(11_000);
    node.stand_still(500);
    assert_eq!(node.stand_still(500), Access::Wait);
}

#[test]
fn a_returned_peer_that_does_not_reply_holds_up_only_a_member_that_has_stalled_too() {
    for (gap_ms, access) in [(0, Access::Granted), (1_000, Access::Wait)] {
        let mut node = Node::beside(&[Dead]);
        assert_eq!(node.see(&[Serving]), Access::Wait);
        node.stand_still(gap_ms);
        let peer = node.group.peers().next().unwrap().clone();
        node.standing.note_silence(&peer);
        assert_eq!(node.renew(), access);
        assert!(!node.standing.is_complete(&node.group));
        node.compare();
        assert!(node.standing.is_complete(&node.group));
    }
}

#[test]
fn a_member_drops_its_values_if_those_that_may_have_skipped_it_are_gone() {
    let drops = |gap_ms, later: &[MemberState]| {
        let mut node = Node::beside(&[Serving, Serving]);
        node.stand_still(gap_ms);
        node.see(later);
        node.compare();
        assert_eq!(node.run(20_000), Access::Granted);
        node.drops
    };
    for gone in [Dead, Left] {
        assert_eq!([700, 2_000, 3_000].map(|gap_ms| drops(gap_ms, &[gone, gone])), [0, 1, 1]);
        assert_eq!([700, 2_000, 3_000].map(|gap_ms| drops(gap_ms, &[Serving, gone])), [0, 0, 1]);
    }
    assert_eq!(drops(60_000, &[Serving, Serving]), 0);
}

#[test]
fn a_peer_that_appears_after_a_gap_is_no_witness_of_it() {
    let mut node = Node::beside(&[Serving]);
    node.stand_still(2_000);
    node.see(&[Left, Serving]);
    node.stand_still(2_000);
    assert_eq!((node.compare(), node.drops), (Access::Granted, 1));
}

#[test]
fn with_etcd_only_a_gap_beyond_the_record_needs_witnesses() {
    for (registered_ms, drops) in [(10_000, 0), (4_000, 1)] {
        let mut node = Node::beside(&[Serving]);
        node.registered_until = Some(Duration::from_millis(registered_ms));
        node.stand_still(5_000);
        node.registered_until = Some(Duration::MAX);
        assert_eq!((node.see(&[Dead]), node.drops), (Access::Granted, drops));
    }
}
