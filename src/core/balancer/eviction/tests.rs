//! Tests of the eviction policy.

use proptest::prelude::*;

use super::{EvictionReason::*, *};
use crate::{
    core::balancer::{Backoff, DiskPressure},
    key::NodeName,
};

const NOW: Duration = Duration::from_secs(100_000);

fn name(number: usize) -> NodeName {
    NodeName::new(format!("n{number}")).unwrap()
}

/// Decides for node `me`, if nodes 1 and 2 are the owners.
fn decide(
    me: usize,
    claims: &[(usize, HolderState)],
    is_pinned: bool,
    rule: LastCopyRule,
    promised: Option<PromisedTo>,
) -> Option<EvictionReason> {
    let holders: Vec<_> = claims.iter().map(|(number, state)| (name(*number), *state)).collect();
    let input = PlanInput {
        me: &name(me),
        owners: &[name(1), name(2)],
        owners_wanted: 2,
        holders: &holders,
        known: true,
        leader: None,
        backoff: Backoff::Nothing,
        scanned: true,
        room: DiskPressure::High,
    };
    input.eviction_reason(is_pinned, rule, promised)
}

fn ready(numbers: &[usize]) -> Vec<(usize, HolderState)> {
    numbers.iter().map(|number| (*number, HolderState::Ready)).collect()
}

fn reads(count: u32, age_seconds: u64) -> Reads {
    Reads::new(NOW, count, Duration::from_secs(age_seconds))
}

fn candidate(key: &str, reason: EvictionReason, reads: Reads) -> Candidate {
    Candidate { key: Key::new(key).unwrap(), reason, reads }
}

#[test]
fn each_setting_protects_its_last_copies() {
    use LastCopyRule::{Confirm, Drop, Keep};
    let rules = |input: LastCopyInput| {
        [LastCopies::Auto, LastCopies::Evict, LastCopies::Keep, LastCopies::Drop].map(|setting| input.rule(setting))
    };
    let mirror = LastCopyInput { is_disposable: true, ..LastCopyInput::default() };
    assert_eq!(rules(LastCopyInput::default()), [Confirm, Confirm, Keep, Drop]);
    assert_eq!(rules(mirror), [Drop, Confirm, Keep, Drop]);
    assert_eq!(rules(LastCopyInput { is_origin_failing: true, ..mirror }), [Keep, Keep, Keep, Drop]);
    assert_eq!(rules(LastCopyInput { dead_have_it: true, ..mirror }), [Drop, Keep, Keep, Drop]);
    assert_eq!(rules(LastCopyInput { is_pinned: true, ..mirror }), [Keep; 4]);
}

#[test]
fn a_pinned_key_loses_only_surplus_copies() {
    let reasons = |is_pinned| {
        [&[1, 2, 3][..], &[1, 3], &[3]].map(|held| decide(3, &ready(held), is_pinned, LastCopyRule::Drop, None))
    };
    assert_eq!(reasons(false), [Some(Surplus), Some(Replica), Some(LastCopy)]);
    assert_eq!(reasons(true), [Some(Surplus), None, None]);
}

#[test]
fn a_last_copy_stays_while_another_node_needs_it() {
    use HolderState::{Failed, Fetching, Presumed, Ready, Stale};
    let beside = |state| decide(1, &[(1, Ready), (2, state)], false, LastCopyRule::Drop, None);
    assert_eq!([Failed, Fetching, Presumed, Stale].map(beside), [Some(LastCopy), None, None, None]);
}

#[test]
fn a_promise_to_a_surplus_holder_is_kept_while_another_copy_exists() {
    let promised = |held: &[usize]| decide(2, &ready(held), false, LastCopyRule::Drop, Some(PromisedTo::SurplusHolder));
    assert_eq!([&[1, 2][..], &[2, 3], &[2]].map(promised), [None, None, Some(LastCopy)]);
}

#[test]
fn copies_go_in_one_order_of_value() {
    let order = [
        candidate("surplus", Surplus, reads(30, 10)),
        candidate("cold-replica", Replica, reads(2, 10)),
        candidate("once-long-ago", LastCopy, reads(1, 9_000)),
        candidate("scanned", LastCopy, reads(1, 5)),
        candidate("twice-long-ago", LastCopy, reads(2, 9_000)),
        candidate("popular-replica", Replica, reads(30, 900)),
        candidate("popular", LastCopy, reads(30, 900)),
        candidate("newest", LastCopy, reads(1, 1)),
    ];
    for count in 0..=order.len() {
        assert_eq!(victims(NOW, order.iter().rev().cloned().collect(), 10, count), order[..count]);
    }
}

#[test]
fn a_copy_is_admitted_only_if_it_is_worth_more_than_what_was_evicted() {
    let mut evicted = Evicted::default();
    evicted.record(NOW, &candidate("once", LastCopy, reads(1, 60)));
    assert_eq!([1, 2, 3].map(|count| evicted.admits_replica(NOW, reads(count, 600))), [false, false, true]);
    assert_eq!([30, 90].map(|age| evicted.admits_handoff(NOW, reads(1, age))), [true, false]);
    evicted.record(NOW, &candidate("replica", Replica, reads(8, 600)));
    assert_eq!([8, 9, 16].map(|count| evicted.admits_replica(NOW, reads(count, 600))), [false, false, true]);
    assert_eq!(evicted.retention(), Some(Duration::from_secs(60)));
}

proptest! {
    /// All holders try to evict at once, so each owner has promised its copy to the others.
    #[test]
    fn a_protected_key_survives_concurrent_evictions(held in proptest::collection::btree_set(0..5usize, 1..5)) {
        let claims = ready(&Vec::from_iter(held.iter().copied()));
        let promised = |me| (1..=2).contains(&me).then_some(PromisedTo::Owner);
        prop_assert!(held.iter().any(|me| decide(*me, &claims, false, LastCopyRule::Keep, promised(*me)).is_none()));
    }
}
