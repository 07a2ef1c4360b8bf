//! Examples of the handoff, and a model in which nodes disagree about the host and lose or repeat messages.

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;

const NODES: usize = 3;

fn state(fence: u64, count: u64) -> Handoff {
    Handoff { fence, version: 1, is_blank: false, memory: Some(count.to_string().into()) }
}

fn start(slot: &mut Slot, votes: &[Vote], unix_ms: u64) -> Grant {
    assert_eq!(slot.next(&Place::Here, true), Step::Claim);
    slot.claimed(votes, unix_ms, 0).unwrap()
}

enum Activity {
    Idle,
    /// The votes so far, and the round.
    Claiming(Vec<Vote>, u8),
    Releasing(Grant, usize),
    Running(u64),
}

#[test]
fn any_interleaving_has_one_instance_with_the_latest_state() {
    let mut starts = 0;
    for seed in 0..500 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut slots: [Slot; NODES] = Default::default();
        let mut activities = [const { Activity::Idle }; NODES];
        let mut count = 0;
        let mut last_fence = 0;
        let mut releases = vec![0];
        for _ in 0..1_000 {
            let me = rng.random_range(0..NODES);
            let other = |index: usize| (me + 1 + index) % NODES;
            slots[me].release(releases[rng.random_range(0..releases.len())]);
            activities[me] = match std::mem::replace(&mut activities[me], Activity::Idle) {
                Activity::Idle if rng.random_bool(0.85) => Activity::Idle,
                Activity::Idle => {
                    assert_eq!(slots[me].next(&Place::Here, true), Step::Claim);
                    Activity::Claiming(Vec::new(), 1)
                }
                Activity::Claiming(mut votes, round) if votes.len() < NODES - 1 => {
                    votes.push(if rng.random_bool(0.1) { Vote::Busy } else { slots[other(votes.len())].vote(false) });
                    Activity::Claiming(votes, round)
                }
                Activity::Claiming(votes, 1) if needs_second_round(&votes) => Activity::Claiming(Vec::new(), 2),
                Activity::Claiming(votes, _) => {
                    slots[me].claimed(&votes, 0, 0).map_or(Activity::Idle, |grant| Activity::Releasing(grant, 0))
                }
                Activity::Releasing(grant, done) if done < NODES - 1 => {
                    let fence = grant.predecessor.as_ref().map_or(0, |handoff| handoff.fence);
                    slots[other(done)].release(fence);
                    releases.push(fence);
                    Activity::Releasing(grant, done + 1)
                }
                Activity::Releasing(grant, _) if rng.random_bool(0.2) => {
                    assert_eq!(slots[me].start_failed(grant), None);
                    Activity::Idle
                }
                Activity::Releasing(grant, _) => {
                    assert!(!activities.iter().any(|other| matches!(other, Activity::Running(_))), "seed {seed}");
                    let expected = state(0, count).memory.filter(|_| count > 0);
                    assert_eq!(grant.predecessor.and_then(|handoff| handoff.memory), expected, "seed {seed}");
                    assert!(grant.fence > last_fence && grant.rivals.is_empty(), "seed {seed}");
                    count += 1;
                    last_fence = grant.fence;
                    starts += 1;
                    Activity::Running(grant.fence)
                }
                Activity::Running(fence) => {
                    assert_eq!(slots[me].stopped(Some(state(fence, count))), None);
                    Activity::Idle
                }
            };
        }
    }
    assert!(starts > 5_000, "only {starts} instances started");
}

#[test]
fn after_a_partition_the_higher_fence_survives() {
    let mut host = Slot::default();
    let own = start(&mut host, &[], 10).fence;
    assert_eq!(host.offered(own - 1, MeetingRule::HigherFence), Verdict::Superseded);
    assert!(!host.has_rival());

    assert_eq!(host.offered(own + 1, MeetingRule::HigherFence), Verdict::Keep);
    assert!(host.has_rival());
    host.stopped(Some(state(own, 1)));
    let grant = start(&mut host, &[Vote::Parked(state(own + 1, 2))], 0);
    assert_eq!((grant.predecessor, grant.rivals), (Some(state(own + 1, 2)), vec![state(own, 1)]));
    assert_eq!(host.offered(own + 1, MeetingRule::HigherFence), Verdict::Taken);
}

#[test]
fn a_failed_start_keeps_the_state_and_waits_for_a_caller() {
    let mut host = Slot::default();
    let grant = start(&mut host, &[Vote::Parked(state(7, 3))], 10);
    let kept = state(grant.fence, 3);
    host.start_failed(grant);
    assert_eq!(host.next(&Place::Here, false), Step::Wait);
    assert_eq!(host.vote(true), Vote::OtherVersion);
    assert_eq!(host.next(&Place::Nowhere, false), Step::Abandon(kept));
}

#[test]
fn a_stand_in_waits_for_the_grace_period_and_loses_while_it_is_blank() {
    let mut host = Slot::default();
    assert_eq!(host.claimed(&[Vote::GivenUp, Vote::Awaited], 10, 0), None);
    let stand_in = start(&mut host, &[Vote::GivenUp], 10);
    assert!(stand_in.is_stand_in);
    assert_eq!(host.offered(7, MeetingRule::BothStates), Verdict::Keep);
    host.stopped(Some(Handoff { is_blank: true, ..state(stand_in.fence, 0) }));
    let grant = start(&mut host, &[Vote::Parked(state(7, 5)), Vote::Awaited], 0);
    assert_eq!(grant.predecessor, Some(state(7, 5)));
    assert!(grant.fence > stand_in.fence);
}
