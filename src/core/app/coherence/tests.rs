use proptest::prelude::*;

use super::*;
use crate::key::NodeName;

fn member(name: &str) -> Participant {
    Participant { node: NodeName::new(name).unwrap(), incarnation: 1, version: 1 }
}

fn keys(names: &[&'static str]) -> Invalidated {
    Invalidated::Keys(names.iter().map(|name| Bytes::from(*name)).collect())
}

fn meet(coherence: &mut Coherence, peers: &[&Participant]) {
    coherence.observe(peers.iter().copied().cloned().collect(), |_| true);
}

#[test]
fn a_member_drops_only_the_keys_that_it_has_missed_and_only_once() {
    let [a, b] = ["a", "b"].map(member);
    let mut at_a = Coherence::new(1 << 20);
    let mut at_b = Coherence::new(1 << 20);
    meet(&mut at_a, &[&b]);
    at_a.apply(&keys(&["before"]));
    assert_eq!(at_b.reported(&a, at_a.missed_by(&b)), None);
    meet(&mut at_a, &[]);
    at_a.apply(&keys(&["during"]));
    meet(&mut at_a, &[&b]);
    at_a.apply(&keys(&["after"]));
    at_a.apply(&Invalidated::All);

    let learned = at_b.reported(&a, at_a.missed_by(&b)).expect("later invalidations do not hide the gap");
    assert!(at_b.is_behind());
    let replay = at_a.replay_for(&b, learned);
    assert_eq!(replay.keys, keys(&["during"]));
    assert!(at_b.learn(&a, &replay));
    assert!(!at_b.is_behind() && !at_b.learn(&a, &replay));
    assert_eq!(at_b.reported(&a, at_a.missed_by(&b)), None);
}

#[test]
fn a_new_or_forgotten_peer_and_a_missed_invalidate_all_empty_the_cache() {
    let [peer, other] = ["a", "b"].map(member);
    let separations: [fn(&mut Coherence, &Participant); 2] = [
        |coherence, _| coherence.apply(&Invalidated::All),
        |coherence, peer| coherence.observe([].into(), |it| it != peer),
    ];
    for separation in separations {
        let mut coherence = Coherence::new(1 << 20);
        meet(&mut coherence, &[&peer]);
        meet(&mut coherence, &[]);
        separation(&mut coherence, &peer);
        coherence.apply(&keys(&["key"]));
        meet(&mut coherence, &[&peer, &other]);
        assert_eq!(coherence.replay_for(&peer, 0).keys, Invalidated::All);
        assert_eq!(coherence.replay_for(&other, 0).keys, Invalidated::All);
    }
}

#[test]
fn an_overflow_for_one_peer_does_not_cost_another_its_next_replay() {
    let [peer, dead] = ["a", "b"].map(member);
    let mut coherence = Coherence::new(1 << 10);
    meet(&mut coherence, &[&peer, &dead]);
    meet(&mut coherence, &[]);
    coherence.apply(&keys(&["first"]));
    meet(&mut coherence, &[&peer]);
    let learned = coherence.replay_for(&peer, 0).up_to;
    for key in 0..100 {
        coherence.apply(&Invalidated::Keys(vec![vec![key].into()]));
    }
    meet(&mut coherence, &[]);
    coherence.apply(&keys(&["second"]));
    assert_eq!(coherence.replay_for(&peer, learned).keys, keys(&["second"]));
    assert_eq!(coherence.replay_for(&dead, 0).keys, Invalidated::All);
}

#[test]
fn replayed_keys_are_passed_on_to_a_peer_that_is_still_absent() {
    let [source, absent] = ["a", "b"].map(member);
    let mut coherence = Coherence::new(1 << 20);
    meet(&mut coherence, &[&source, &absent]);
    meet(&mut coherence, &[&source]);
    assert!(coherence.learn(&source, &Replay { up_to: 7, keys: keys(&["key"]) }));
    assert_eq!(coherence.replay_for(&absent, 0), Replay { up_to: 1, keys: keys(&["key"]) });
    assert_eq!(coherence.missed_by(&source), 0);
}

#[test]
fn a_comparison_does_not_count_across_a_pause_or_a_suspicion() {
    let peer = member("a");
    let mut coherence = Coherence::new(0);
    let interruptions: [fn(&mut Coherence); 2] = [Coherence::paused, |it| meet(it, &[])];
    for interrupt in interruptions {
        meet(&mut coherence, &[&peer]);
        let before = coherence.unverified().1;
        interrupt(&mut coherence);
        meet(&mut coherence, &[&peer]);
        coherence.verified(&peer, before);
        assert!(coherence.unverified().0.contains(&peer));
        coherence.verified(&peer, coherence.unverified().1);
        assert!(coherence.unverified().0.is_empty());
    }
}

proptest! {
    /// Two peers come, go and are forgotten, while the log overflows.
    #[test]
    fn a_replay_has_every_missed_key(steps in proptest::collection::vec((0..20_u8, 0..2_usize, 0..12_u8), 0..300)) {
        let peers = ["a", "b"].map(member);
        let mut coherence = Coherence::new(1 << 10);
        let mut alive = BTreeSet::new();
        let mut missed = [BTreeSet::new(), BTreeSet::new()];
        let mut learned = [0; 2];
        for (step, which, key) in steps {
            let peer = &peers[which];
            match step {
                0..4 => drop(alive.insert(peer.clone())),
                4..8 => drop(alive.remove(peer)),
                8 => coherence.observe(alive.clone(), |it| alive.contains(it)),
                9 => {
                    let replay = coherence.replay_for(peer, learned[which]);
                    prop_assert!(replay.up_to > learned[which] || missed[which].is_empty());
                    if let Invalidated::Keys(keys) = replay.keys {
                        prop_assert!(missed[which].is_subset(&keys.into_iter().collect()));
                    }
                    learned[which] = replay.up_to;
                    missed[which].clear();
                }
                _ => {
                    let key = Bytes::from(vec![key]);
                    coherence.apply(&Invalidated::Keys(vec![key.clone()]));
                    for (peer, missed) in peers.iter().zip(&mut missed) {
                        missed.extend((!alive.contains(peer)).then(|| key.clone()));
                    }
                }
            }
            coherence.observe(alive.clone(), |_| true);
        }
    }
}
