//! Gossip in, members and ring out.

use proptest::prelude::*;

use super::*;
use crate::core::membership::{gone::GoneMembers, node_info::tests::facts, removals::RemoveError};

const DELAY: Duration = Duration::from_secs(60);
const BRAKE: MassFailurePolicy = MassFailurePolicy { share: 0.5, pause: Duration::from_secs(600) };

fn name(text: &str) -> NodeName {
    NodeName::new(text).unwrap()
}

fn seen(who: &str, incarnation: u64, alive: bool, state: AdvertisedState) -> Observation {
    Observation { name: name(who), incarnation, address: "127.0.0.1:1".parse().unwrap(), alive, facts: facts(state) }
}

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn ring_of(view: &View) -> Vec<&str> {
    view.ring().nodes().iter().map(NodeName::as_str).collect()
}

#[test]
fn a_member_is_on_the_ring_when_it_serves() {
    let mut roster = Roster::new(name("a"), DELAY, BRAKE);
    let view = roster.observe(
        at(0),
        vec![seen("a", 1, true, AdvertisedState::Serving), seen("b", 1, true, AdvertisedState::Joining)],
    );
    assert_eq!(ring_of(&view.unwrap()), ["a"]);
    let both = vec![seen("a", 1, true, AdvertisedState::Serving), seen("b", 1, true, AdvertisedState::Serving)];
    assert_eq!(ring_of(&roster.observe(at(1), both.clone()).unwrap()), ["a", "b"]);
    assert!(roster.observe(at(2), both).is_none(), "nothing changed");
}

#[test]
fn the_ring_has_as_many_points_as_the_world_asks_for() {
    let fingerprint = |virtual_nodes| {
        let mut roster = Roster::of(&name("a"), &NodeConfig::default(), virtual_nodes);
        roster.observe(at(0), vec![seen("a", 1, true, AdvertisedState::Serving)]).unwrap().ring().fingerprint()
    };
    let expected = |options| Ring::build([(name("a"), facts(AdvertisedState::Serving).weight)], options).fingerprint();
    assert_eq!(fingerprint(None), expected(RingOptions::default()));
    assert_eq!(fingerprint(Some(1)), expected(RingOptions { virtual_nodes: 1, ..RingOptions::default() }));
}

#[test]
fn members_that_begin_to_serve_keep_a_joining_node_waiting_only_for_a_while() {
    let mut roster = Roster::new(name("a"), DELAY, BRAKE);
    let mut complete_at = |second: u64, others: u64| {
        let state = |number| if number < second { AdvertisedState::Serving } else { AdvertisedState::Joining };
        let others = (0..others).map(|number| seen(&format!("n{number}"), 1, true, state(number)));
        let all = others.chain([seen("a", 1, true, AdvertisedState::Joining)]).collect();
        roster.observe(at(second), all).unwrap().complete_at(at(1))
    };
    assert_eq!([0, 1, 2, 3, 4].map(|second| complete_at(second, 9)), [1, 2, 3, 3, 3].map(at));
    assert_eq!(complete_at(5, 10), at(6), "another member has come");
}

#[test]
fn a_member_that_restarts_as_announced_is_dead_only_if_its_next_start_stays_silent() {
    let mut roster = Roster::new(name("a"), DELAY, BRAKE);
    let mut observe = |seconds, incarnation, alive, state| {
        let seen = vec![seen("a", 1, true, AdvertisedState::Serving), seen("b", incarnation, alive, state)];
        roster.observe(at(seconds), seen);
        roster.view().member(&name("b")).unwrap().state
    };
    observe(0, 1, true, AdvertisedState::Serving);
    assert_eq!(observe(10, 1, true, AdvertisedState::Away), MemberState::Away);
    let silent = [15, 74, 75].map(|seconds| observe(seconds, 2, false, AdvertisedState::Joining));
    assert_eq!(silent, [MemberState::Away, MemberState::Away, MemberState::Dead]);
}

#[test]
fn the_dead_keep_their_place_until_the_repair_delay_is_over() {
    let mut roster = Roster::new(name("a"), DELAY, BRAKE);
    let b = |alive| vec![seen("a", 1, true, AdvertisedState::Serving), seen("b", 1, alive, AdvertisedState::Serving)];
    roster.observe(at(0), b(true));
    let view = roster.observe(at(10), b(false)).unwrap();
    assert!(!view.is_alive(&name("b")));
    assert_eq!(ring_of(&view), ["a", "b"]);
    assert!(roster.observe(at(69), b(false)).is_none());
    assert_eq!(ring_of(&roster.observe(at(70), b(false)).unwrap()), ["a"]);
}

#[test]
fn a_restart_within_the_delay_never_leaves_the_ring() {
    let mut roster = Roster::new(name("a"), DELAY, BRAKE);
    let a = seen("a", 1, true, AdvertisedState::Serving);
    roster.observe(at(0), vec![a.clone(), seen("b", 1, true, AdvertisedState::Serving)]);
    roster.observe(at(1), vec![a.clone(), seen("b", 1, false, AdvertisedState::Serving)]);
    let back = roster.observe(at(2), vec![a, seen("b", 2, true, AdvertisedState::Joining)]).unwrap();
    assert_eq!(ring_of(&back), ["a", "b"]);
}

#[test]
fn a_member_without_a_sign_of_life_is_listed_as_dead_only_after_the_repair_delay() {
    let mut roster = Roster::new(name("a"), DELAY, BRAKE);
    let b = |alive| vec![seen("b", 1, alive, AdvertisedState::Serving)];
    assert!(roster.observe(at(0), b(false)).unwrap().member(&name("b")).is_none());
    let view = roster.observe(at(3), b(true)).unwrap();
    assert_eq!(view.since(), at(3));

    let mut roster = Roster::new(name("a"), DELAY, BRAKE);
    assert!(roster.observe(at(0), b(false)).unwrap().member(&name("b")).is_none());
    assert!(roster.observe(at(59), b(false)).is_none());
    let view = roster.observe(at(60), b(false)).unwrap();
    assert_eq!(view.member(&name("b")).unwrap().state, MemberState::Dead);
    assert!(ring_of(&view).is_empty());
    assert_eq!(view.brake(), None, "it was not lost now");
    assert!(roster.observe(at(61), b(false)).is_none(), "nothing changed");
}

fn remembered(who: &str, incarnation: u64, left: bool) -> Departed {
    let seen = seen(who, incarnation, false, if left { AdvertisedState::Left } else { AdvertisedState::Serving });
    Departed { seen, age: Duration::ZERO }
}

#[test]
fn a_member_that_others_remember_as_dead_is_a_dead_member_here_after_the_repair_delay() {
    let mut roster = Roster::new(name("a"), DELAY, BRAKE);
    let a = || vec![seen("a", 1, true, AdvertisedState::Serving)];
    roster.observe(at(0), a());
    let nothing = roster.gone_digest(at(0));
    roster.learn_gone(at(1), vec![remembered("b", 4, false), remembered("c", 1, true), remembered("a", 9, false)]);
    let heard = roster.gone_digest(at(1));
    assert_ne!(heard, nothing, "it counts as remembered, so that the others are not asked again");
    assert!(roster.observe(at(60), a()).unwrap().member(&name("b")).is_none());
    let view = roster.observe(at(61), a()).unwrap();
    assert_eq!(view.member(&name("b")).map(|member| member.state), Some(MemberState::Dead));
    assert!(view.member(&name("c")).is_none(), "a goodbye of an unknown node has no effect");
    assert_eq!((view.brake(), roster.gone_digest(at(61))), (None, heard));
    // A member that shows a heartbeat meanwhile is alive.
    roster.learn_gone(at(62), vec![remembered("d", 1, false)]);
    let d = [a(), vec![seen("d", 1, true, AdvertisedState::Serving)]].concat();
    roster.observe(at(63), d.clone());
    assert!(roster.observe(at(200), d).is_none(), "nothing changed");
    assert!(roster.view().is_alive(&name("d")));
}

#[test]
fn members_that_remember_the_same_dead_do_not_ask_each_other() {
    let mut here = Roster::new(name("a"), DELAY, BRAKE);
    let mut there = Roster::new(name("b"), DELAY, BRAKE);
    let pair = |digest| {
        let mut other = seen("b", 1, true, AdvertisedState::Serving);
        other.facts.gone = Some(digest);
        vec![seen("a", 1, true, AdvertisedState::Serving), other]
    };
    there.observe(at(0), vec![seen("c", 1, true, AdvertisedState::Serving)]);
    there.observe(at(1), vec![seen("c", 1, false, AdvertisedState::Serving)]);
    here.observe(at(1), pair(there.gone_digest(at(1))));
    assert_eq!(here.remembering_others(at(2)), [name("b")]);
    here.learn_gone(at(2), vec![remembered("c", 1, false)]);
    assert!(here.remembering_others(at(2)).is_empty());
    // One member has learned a goodbye, which corrects the other.
    there.learn_gone(at(3), vec![remembered("c", 1, true)]);
    assert_eq!(there.view().member(&name("c")).unwrap().state, MemberState::Left);
}

#[test]
fn an_observer_forgets_a_dead_member_only_if_all_members_have() {
    let is_kept = |digests: [u64; 2], second, is_told: bool| {
        let mut roster = Roster::new(name("o"), DELAY, BRAKE);
        let mut all = ["a", "b", "c"].map(|who| seen(who, 1, true, AdvertisedState::Serving));
        for (member, digest) in all.iter_mut().zip(digests) {
            member.facts.gone = Some(digest);
        }
        roster.observe(at(0), all.to_vec());
        roster.observe(at(1), all[..2].to_vec());
        let told = if is_told { roster.departed(at(1)).gone } else { Vec::new() };
        roster.forget_unremembered(at(second), at(5), &told);
        roster.view().member(&name("c")).is_some()
    };
    assert!(!is_kept([0, 0], 9, false));
    assert!(is_kept([7, 7], 9, true));
    assert!(is_kept([0, 7], 9, false), "the member that answers has just restarted");
    assert!(is_kept([0, 0], 2, false), "the answer may be older than the death");
}

#[test]
fn a_removed_member_is_not_listed_until_it_shows_a_sign_of_life() {
    let mut roster = Roster::new(name("a"), DELAY, BRAKE);
    let with = |incarnation, alive| {
        vec![seen("a", 1, true, AdvertisedState::Serving), seen("b", incarnation, alive, AdvertisedState::Serving)]
    };
    roster.observe(at(0), with(5, true));
    assert_eq!(roster.remove(at(1), &name("b")), Err(RemoveError::Alive(name("b"))));
    assert_eq!(roster.remove(at(1), &name("c")), Err(RemoveError::Unknown(name("c"))));
    roster.observe(at(2), with(5, false));
    roster.remove(at(3), &name("b")).unwrap();
    let view = roster.observe(at(4), with(5, false)).unwrap();
    assert!(view.member(&name("b")).is_none() && ring_of(&view) == ["a"], "although gossip still carries it");
    roster.learn_gone(at(5), vec![remembered("b", 5, false), remembered("b", 4, false)]);
    assert!(roster.observe(at(5 + 2 * DELAY.as_secs()), with(5, false)).is_none(), "nor if others remember it");
    // A heartbeat counts for more, even of the same start: the member was cut off.
    for incarnation in [5, 6] {
        assert!(roster.observe(at(300), with(incarnation, true)).unwrap().is_alive(&name("b")));
        roster.learn_removals(at(301), vec![(name("b"), incarnation, at(9))]);
        assert!(roster.observe(at(302), with(incarnation, true)).is_none(), "while it lives, no removal counts");
    }
    // It died again: the removal covers an earlier start.
    let view = roster.observe(at(303), with(6, false)).unwrap();
    roster.learn_removals(at(304), vec![(name("b"), 5, at(9))]);
    assert_eq!(view.member(&name("b")).unwrap().state, MemberState::Dead);
    assert!(roster.observe(at(304), with(6, false)).is_none());
}

#[test]
fn a_node_that_is_only_reported_dead_is_named_and_reported_on_but_not_listed() {
    let mut roster = Roster::new(name("a"), DELAY, BRAKE);
    let a = || vec![seen("a", 1, true, AdvertisedState::Serving)];
    roster.observe(at(0), a());
    roster.learn_gone(at(1), vec![remembered("b", 1, false)]);
    let view = roster.observe(at(1), a()).unwrap();
    assert!(view.member(&name("b")).is_none() && view.reported_dead().contains(&name("b")));
    assert_eq!(roster.departed(at(2)).gone.into_iter().map(|gone| gone.name).collect::<Vec<_>>(), [name("b")]);
    assert!(roster.observe(at(3), a()).is_none(), "nothing has changed");
    let view = roster.observe(at(1 + DELAY.as_secs()), a()).unwrap();
    assert!(view.member(&name("b")).is_some() && view.reported_dead().is_empty());
}

#[test]
fn a_death_is_as_old_here_as_where_it_was_seen() {
    let mut there = Roster::new(name("b"), DELAY, BRAKE);
    there.observe(at(0), vec![seen("c", 1, true, AdvertisedState::Serving)]);
    there.observe(at(1), vec![seen("c", 1, false, AdvertisedState::Serving)]);
    let GoneMembers { gone, .. } = there.departed(at(1_001));
    assert_eq!(gone.iter().map(|gone| (gone.name.as_str(), gone.age_s)).collect::<Vec<_>>(), [("c", 1_000)]);
    let mut here = Roster::new(name("a"), DELAY, BRAKE);
    let a = || vec![seen("a", 1, true, AdvertisedState::Serving)];
    here.observe(at(0), a());
    here.learn_gone(at(0), vec![Departed { seen: remembered("c", 1, false).seen, age: at(1_000) }]);
    here.observe(at(60), a());
    assert_eq!(here.dead_for(at(60), at(1_060)), [name("c")].into());
    assert!(here.dead_for(at(60), at(1_061)).is_empty());
    here.observe(at(61), [a(), vec![seen("c", 1, true, AdvertisedState::Serving)]].concat());
    here.observe(at(62), a());
    assert!(here.dead_for(at(63), at(2)).is_empty(), "it was alive meanwhile");
    here.learn_gone(at(100), vec![Departed { seen: remembered("c", 2, false).seen, age: at(5) }]);
    let listed = |age| here.dead_for(at(110), at(age)).into_iter().collect::<Vec<_>>();
    assert_eq!(listed(0), [], "it still has its place on the ring");
    here.observe(at(200), a());
    assert_eq!(here.dead_for(at(200), at(105)), [name("c")].into(), "it was restarted meanwhile");
    assert!(here.dead_for(at(200), at(106)).is_empty());
}

proptest! {
    /// Members that see a few others live and die, remove the dead, and report to each other at
    /// random, agree in the end about which members are dead, list no member that was removed and
    /// not seen since, and then do not ask each other any more.
    #[test]
    fn members_agree_about_the_dead_and_the_removed(
        steps in proptest::collection::vec((0..4u8, 0..3usize, 0..3usize, 0..4u8), 0..60),
    ) {
        let mut rosters: Vec<Roster> = ["a", "b", "c"].map(|who| Roster::new(name(who), DELAY, BRAKE)).into();
        let mut others = [(1, true); 4];
        let shown = |others: &[(u64, bool); 4]| -> Vec<Observation> {
            let live = others.iter().enumerate().filter(|(_, (_, alive))| *alive);
            live.map(|(at, (start, _))| seen(&format!("x{at}"), *start, true, AdvertisedState::Serving)).collect()
        };
        let tell = |rosters: &mut Vec<Roster>, from: usize, to: usize, now| {
            let GoneMembers { gone, removed } = rosters[from].departed(now);
            let removed = removed.into_iter().map(|gone| (gone.name, gone.incarnation, at(gone.age_s)));
            let removed = removed.collect();
            let gone = gone.into_iter().map(|gone| Departed {
                seen: seen(gone.name.as_str(), gone.incarnation, false, AdvertisedState::Serving),
                age: at(gone.age_s),
            });
            let gone = gone.collect();
            rosters[to].learn_removals(now, removed);
            rosters[to].learn_gone(now, gone);
        };
        let mut now = at(0);
        let mut removed = [0; 4];
        for (what, one, other, which) in steps {
            now += at(1);
            let (start, alive) = &mut others[usize::from(which)];
            match what {
                0 if *alive => *alive = false,
                0 => {
                    *start += 1;
                    *alive = true;
                }
                1 => {
                    let who = name(&format!("x{which}"));
                    let known = rosters[one].view().member(&who).map(|member| member.incarnation);
                    if rosters[one].remove(now, &who).is_ok() {
                        let removed = &mut removed[usize::from(which)];
                        *removed = known.unwrap().max(*removed);
                    }
                }
                2 => tell(&mut rosters, one, other, now),
                _ => drop(rosters[one].observe(now, shown(&others))),
            }
        }
        for _ in 0..3 {
            now += DELAY;
            for one in 0..3 {
                rosters[one].observe(now, shown(&others));
                for other in 0..3 {
                    tell(&mut rosters, one, other, now);
                }
            }
        }
        let digests: Vec<u64> = rosters.iter().map(|roster| roster.gone_digest(now)).collect();
        prop_assert!(digests.iter().all(|digest| *digest == digests[0]), "{digests:?}");
        for (which, (start, alive)) in others.into_iter().enumerate() {
            let who = name(&format!("x{which}"));
            let listed: Vec<_> = rosters.iter().map(|roster| roster.view().is_alive(&who)).collect();
            prop_assert_eq!(listed, vec![alive; 3]);
            let dead: Vec<bool> = rosters.iter().map(|roster| roster.view().member(&who).is_some()).collect();
            prop_assert!(dead.iter().all(|one| *one == dead[0]), "{dead:?}");
            prop_assert!(alive || removed[which] < start || !dead[0], "{who} was removed and never seen since");
        }
    }
}

#[test]
fn observers_that_are_gone_are_forgotten_after_a_minute() {
    let mut roster = Roster::new(name("a"), DELAY, BRAKE);
    let mut observer = seen("o", 1, true, AdvertisedState::Serving);
    observer.facts.role = Role::Observer;
    let a = || vec![seen("a", 1, true, AdvertisedState::Serving)];
    roster.observe(at(0), [a(), vec![observer]].concat());
    assert!(roster.observe(at(1), a()).unwrap().member(&name("o")).is_some());
    assert!(roster.observe(at(1 + OBSERVER_GRACE.as_secs()), a()).unwrap().member(&name("o")).is_none());
}

#[test]
fn a_member_that_left_is_forgotten_after_a_day_unless_gossip_still_carries_it() {
    let mut roster = Roster::new(name("a"), DELAY, BRAKE);
    let a = || vec![seen("a", 1, true, AdvertisedState::Serving)];
    let both = |says| [a(), vec![seen("b", 1, true, says)]].concat();
    roster.observe(at(0), both(AdvertisedState::Serving));
    let view = roster.observe(at(1), both(AdvertisedState::Left)).unwrap();
    assert_eq!(view.member(&name("b")).unwrap().state, MemberState::Left);
    let day = GONE_GRACE.as_secs();
    assert!(roster.observe(at(day), a()).is_none());
    assert!(roster.observe(at(day + 1), both(AdvertisedState::Left)).is_none());
    assert!(roster.observe(at(day + 2), a()).unwrap().member(&name("b")).is_none());
}

#[test]
fn a_dead_member_is_remembered_after_gossip_has_forgotten_it_but_not_an_observer() {
    let mut roster = Roster::new(name("a"), DELAY, BRAKE);
    let a = || vec![seen("a", 1, true, AdvertisedState::Serving)];
    let mut observer = seen("o", 1, true, AdvertisedState::Serving);
    observer.facts.role = Role::Observer;
    roster.observe(at(0), [a(), vec![seen("b", 1, true, AdvertisedState::Serving), observer.clone()]].concat());
    roster.observe(at(1), a()).unwrap();
    let month = 30 * GONE_GRACE.as_secs();
    let view = roster.observe(at(month), a()).unwrap();
    assert_eq!(view.member(&name("b")).unwrap().state, MemberState::Dead);
    assert!(view.member(&name("o")).is_none());
    assert_eq!(ring_of(&view), ["a"]);
    // Nor is an observer listed that was gone before.
    observer.alive = false;
    for later in [month, 2 * month] {
        assert!(roster.observe(at(later), [a(), vec![observer.clone()]].concat()).is_none());
    }
}

#[test]
fn members_lost_with_too_many_others_keep_their_place_until_enough_return() {
    let mut roster = Roster::new(name("a"), DELAY, BRAKE);
    let members = |alive: &str| -> Vec<Observation> {
        let seen = |who: &str| seen(who, 1, alive.contains(who), AdvertisedState::Serving);
        ["a", "b", "c"].map(seen).into()
    };
    roster.observe(at(0), members("abc"));
    let view = roster.observe(at(1), members("a")).unwrap();
    assert_eq!(view.brake().map(|brake| (brake.lost, brake.members)), Some((2, 3)));
    assert_eq!(roster.observe(at(61), members("a")).unwrap().overdue().len(), 2);
    assert!(roster.observe(at(300), members("a")).is_none(), "long after the repair delay");
    let view = roster.observe(at(301), members("ab")).unwrap();
    assert_eq!((ring_of(&view), view.brake()), (vec!["a", "b", "c"], None), "one of three is an ordinary loss");
    assert!(roster.observe(at(359), members("ab")).is_none());
    assert_eq!(ring_of(&roster.observe(at(361), members("ab")).unwrap()), ["a", "b"]);
    let view = roster.observe(at(362), members("a")).unwrap();
    assert_eq!(view.brake(), None, "the loss of c was handled before");
    assert_eq!(ring_of(&roster.observe(at(500), members("a")).unwrap()), ["a"]);
}

#[test]
fn members_lost_with_too_many_others_lose_their_place_in_the_end() {
    let mut roster = Roster::new(name("a"), DELAY, BRAKE);
    let all = |alive| ["a", "b", "c"].map(|who| seen(who, 1, alive || who == "a", AdvertisedState::Serving)).into();
    roster.observe(at(0), all(true));
    roster.observe(at(1), all(false));
    assert_eq!(ring_of(&roster.observe(at(600), all(false)).unwrap()), ["a", "b", "c"]);
    let view = roster.observe(at(601), all(false)).unwrap();
    assert_eq!((ring_of(&view), view.brake()), (vec!["a"], None));
}

#[test]
fn goodbye_takes_effect_at_once() {
    let mut roster = Roster::new(name("a"), DELAY, BRAKE);
    roster.observe(at(0), vec![seen("b", 1, true, AdvertisedState::Serving)]);
    let view = roster.observe(at(1), vec![seen("b", 1, true, AdvertisedState::Left)]).unwrap();
    assert_eq!(view.member(&name("b")).unwrap().state, MemberState::Left);
    assert!(ring_of(&view).is_empty());
}

#[test]
fn an_older_incarnation_never_replaces_a_newer_one() {
    let mut roster = Roster::new(name("a"), DELAY, BRAKE);
    roster.observe(
        at(0),
        vec![seen("b", 5, true, AdvertisedState::Serving), seen("b", 4, true, AdvertisedState::Serving)],
    );
    roster.observe(at(1), vec![seen("b", 4, true, AdvertisedState::Serving)]);
    assert_eq!(roster.view().member(&name("b")).unwrap().incarnation, 5);
}

#[test]
fn the_largest_announced_number_of_extra_replicas_counts() {
    let mut roster = Roster::new(name("a"), DELAY, BRAKE);
    let says = |who, alive, extra| {
        let mut seen = seen(who, 1, alive, AdvertisedState::Serving);
        seen.facts.hot = [(Key::new("k").unwrap(), extra)].into();
        seen
    };
    let k = Key::new("k").unwrap();
    let view = roster.observe(at(0), vec![says("a", true, 1), says("b", true, 2)]).unwrap();
    assert_eq!((view.extra(&k), view.extra(&Key::new("j").unwrap())), (2, 0));
    let view = roster.observe(at(10), vec![says("a", true, 1), says("b", false, 2)]).unwrap();
    assert_eq!((view.extra(&k), view.since()), (1, at(10)));
    let view = roster.observe(at(20), vec![says("a", true, 3), says("b", false, 2)]).unwrap();
    assert_eq!((view.extra(&k), view.since()), (3, at(10)), "the members are the same");
}

#[test]
fn a_full_member_stays_on_the_ring_and_the_members_have_to_settle_again() {
    let mut roster = Roster::new(name("a"), DELAY, BRAKE);
    let b = |accepting| {
        let mut b = seen("b", 1, true, AdvertisedState::Serving);
        b.facts.accepting = accepting;
        vec![seen("a", 1, true, AdvertisedState::Serving), b]
    };
    roster.observe(at(0), b(true));
    let view = roster.observe(at(10), b(false)).unwrap();
    assert_eq!(ring_of(&view), ["a", "b"]);
    assert_eq!((view.since(), view.accepting().collect::<Vec<_>>()), (at(10), vec![&name("a")]));
    assert!(roster.observe(at(11), b(false)).is_none(), "nothing changed");
    let view = roster.observe(at(20), b(true)).unwrap();
    assert_eq!((view.since(), view.accepting().count()), (at(20), 2));
}

#[test]
fn a_member_that_serves_other_data_never_owns_and_one_that_does_not_tell_may() {
    for (serves, expected) in [
        (Some(Serves::everywhere("files")), &["a"][..]),
        (Some(Serves::everywhere("git")), &["a", "b"]),
        (None, &["a", "b"]),
    ] {
        let mut roster = Roster::new(name("a"), DELAY, BRAKE).serving(facts(AdvertisedState::Serving).serves);
        let mut other = seen("b", 1, true, AdvertisedState::Serving);
        other.facts.serves = serves;
        let view = roster.observe(at(0), vec![seen("a", 1, true, AdvertisedState::Serving), other]).unwrap();
        assert_eq!(ring_of(&view), expected);
        assert_eq!(view.member(&name("b")).unwrap().serves_other, expected.len() == 1);
    }
}

#[test]
fn observers_and_the_weightless_never_own() {
    let mut roster = Roster::new(name("a"), DELAY, BRAKE);
    let mut observer = seen("o", 1, true, AdvertisedState::Serving);
    observer.facts.role = Role::Observer;
    let mut light = seen("w", 1, true, AdvertisedState::Serving);
    light.facts.weight = 0;
    let view = roster.observe(at(0), vec![observer, light, seen("a", 1, true, AdvertisedState::Serving)]).unwrap();
    assert_eq!(ring_of(&view), ["a"]);
    let marks: Vec<_> = roster.ledger_marks().map(|(name, ..)| name.as_str()).collect();
    assert_eq!(marks, ["w"], "no node waits for the ledger of an observer");
}

/// Observes live members whose zone is the first letter of their name, except for `none`.
fn observe_zones(roster: &mut Roster, second: u64, names: &str) -> View {
    let zoned = |who: &str| {
        let mut member = seen(who, 1, true, AdvertisedState::Serving);
        member.facts.zone = Zone::new(&who[..1]).ok().filter(|_| who != "none");
        member
    };
    roster.observe(at(second), names.split(' ').map(zoned).collect());
    roster.view()
}

#[test]
fn zones_are_in_effect_while_every_member_on_the_ring_has_one() {
    let mut roster = Roster::new(name("a1"), DELAY, BRAKE);
    let steps = [(0, "a1 b1"), (1, "a1 b1 none"), (2, "a1 b1"), (62, "a1 b1")];
    let has_zones = steps.map(|(second, names)| observe_zones(&mut roster, second, names).ring().has_zones());
    assert_eq!(has_zones, [true, false, false, true]);
}

#[test]
fn a_lost_zone_keeps_its_place_for_the_pause_however_small_it_is() {
    let ring_sizes = |policy, survivors| {
        let mut roster = Roster::new(name("a1"), DELAY, policy);
        observe_zones(&mut roster, 0, "a1 a2 a3 b1 b2 c1");
        [1, 600, 601].map(|second| observe_zones(&mut roster, second, survivors).ring().nodes().len())
    };
    assert_eq!(ring_sizes(BRAKE, "a1 a2 a3 b1 b2"), [6, 6, 5]);
    assert_eq!(ring_sizes(BRAKE, "a1 a2 a3 c1"), [6, 6, 4]);
    assert_eq!(ring_sizes(BRAKE, "a1 a2 b1 c1"), [6, 4, 4], "every zone has a survivor");
    assert_eq!(ring_sizes(MassFailurePolicy { share: 1.0, ..BRAKE }, "a1 a2 a3 c1"), [6, 4, 4]);
}

#[test]
fn a_report_about_a_later_incarnation_keeps_the_zone() {
    let mut roster = Roster::new(name("a1"), DELAY, BRAKE);
    observe_zones(&mut roster, 0, "a1 b1");
    observe_zones(&mut roster, 1, "a1");
    roster.learn_gone(at(2), vec![Departed { seen: seen("b1", 2, false, AdvertisedState::Serving), age: at(0) }]);
    assert_eq!(observe_zones(&mut roster, 3, "a1").ring().zones().len(), 2);
}

#[test]
fn a_zone_that_stops_is_lost_only_after_the_repair_delay_and_a_drained_one_never() {
    for (state, expected) in [(AdvertisedState::Away, [false, true]), (AdvertisedState::Left, [false, false])] {
        let mut roster = Roster::new(name("a1"), DELAY, BRAKE);
        observe_zones(&mut roster, 0, "a1 b1 c1");
        let mut goodbye = seen("c1", 1, true, state);
        goodbye.facts.zone = Zone::new("c").ok();
        roster.take_in(at(1), goodbye);
        assert_eq!([2, 61].map(|second| observe_zones(&mut roster, second, "a1 b1").brake().is_some()), expected);
    }
}

/// Observes these members as serving, in their given incarnation.
fn serving(roster: &mut Roster, second: u64, members: &[(&str, u64)]) -> View {
    let all = members.iter().map(|(who, incarnation)| seen(who, *incarnation, true, AdvertisedState::Serving));
    roster.observe(at(second), all.collect());
    roster.view()
}

fn three() -> Roster {
    let mut roster = Roster::new(name("a"), DELAY, BRAKE);
    serving(&mut roster, 0, &[("a", 1), ("b", 1), ("c", 1)]);
    roster
}

/// Stops `a` at `second`, and starts it after `downtime` seconds.
fn restart(mut roster: Roster, second: u64, downtime: u64) -> Roster {
    let saved = roster.take_unsaved(at(second), 0, true).unwrap();
    assert_eq!(roster.take_unsaved(at(second + 1), 1_000, true), None, "time alone causes no write");
    let mut restarted = Roster::new(name("a"), DELAY, BRAKE);
    restarted.restore(at(0), downtime * 1_000, &serde_json::from_value(serde_json::json!(saved)).unwrap());
    restarted
}

#[test]
fn members_that_do_not_return_from_a_power_failure_pause_repairs() {
    let mut roster = restart(three(), 10, 100_000);
    assert!(serving(&mut roster, 59, &[("a", 2)]).overdue().is_empty());
    let view = serving(&mut roster, 599, &[("a", 2)]);
    assert_eq!(ring_of(&view), ["a", "b", "c"]);
    assert_eq!(view.overdue().len(), 2);
    assert_eq!(ring_of(&serving(&mut roster, 600, &[("a", 2)])), ["a"]);
}

#[test]
fn a_restart_renews_neither_the_pause_nor_the_time_of_death() {
    let mut roster = three();
    serving(&mut roster, 100, &[("a", 1)]);
    let mut roster = restart(roster, 300, 50);
    assert_eq!(serving(&mut roster, 0, &[("a", 2)]).brake().unwrap().until, at(350));
    serving(&mut roster, 350, &[("a", 2)]);
    assert_eq!([600, 601].map(|ttl| roster.dead_for(at(350), at(ttl)).len()), [2, 0]);
}

#[test]
fn the_node_that_was_switched_off_last_waits_for_the_others_too() {
    let mut roster = three();
    serving(&mut roster, 100, &[("a", 1)]);
    let mut roster = restart(roster, 105, 100_000);
    assert_eq!(serving(&mut roster, 0, &[("a", 2)]).brake().unwrap().until, BRAKE.pause - DELAY);
}

#[test]
fn a_member_that_was_removed_meanwhile_is_not_reported_and_only_a_witness_can_tell() {
    let mut roster = restart(three(), 10, 100_000);
    serving(&mut roster, 1, &[("a", 2), ("b", 2)]);
    assert!(roster.departed(at(1)).gone.is_empty());
    assert!(!roster.is_witness(&name("b")), "it may have lost its disk");
    let mut witness = seen("b", 2, true, AdvertisedState::Serving);
    witness.facts.remembers_since = Some(1);
    roster.observe(at(2), vec![seen("a", 2, true, AdvertisedState::Serving), witness]);
    assert!(roster.is_witness(&name("b")));
    roster.forget_removed_meanwhile(&[]);
    assert_eq!(roster.view().members().count(), 3, "it may just have returned");
    roster.forget_removed_meanwhile(&[]);
    assert_eq!(serving(&mut roster, 3, &[("a", 2), ("b", 2)]).members().count(), 2);
}

#[test]
fn the_ring_that_release_0_4_saved_is_restored() {
    use crate::core::membership::SavedRoster;
    let ring = || {
        serde_json::from_str(r#"[{"name":"a","weight":100,"zone":null},{"name":"b","weight":50,"zone":"z"}]"#).unwrap()
    };
    assert_eq!(SavedRoster::from_ring(&name("c"), ring()), None);
    let mut roster = Roster::new(name("a"), DELAY, BRAKE);
    roster.restore(at(0), 1_000_000, &SavedRoster::from_ring(&name("a"), ring()).unwrap());
    let view = serving(&mut roster, 1, &[("a", 2)]);
    assert_eq!(ring_of(&view), ["a", "b"]);
}

fn pod(who: &str, incarnation: u64, alive: bool, state: AdvertisedState) -> Observation {
    let mut seen = seen(who, incarnation, alive, state);
    seen.facts.settings = seen.facts.settings.with_capabilities([Capability::DISPOSABLE.0.to_owned()].into_iter());
    seen
}

#[test]
fn crashed_pods_are_no_mass_failure_and_are_unlisted_but_probed() {
    let mut roster = Roster::new(name("a"), DELAY, BRAKE);
    let serving = |who: &str| pod(who, 1, true, AdvertisedState::Serving);
    roster.observe(at(0), (0..100).map(|number| serving(&format!("p{number}"))).chain([serving("a")]).collect());
    let view = roster.observe(at(1), vec![serving("a")]).unwrap();
    assert_eq!((view.members().count(), view.brake()), (101, None));
    assert!(roster.departed(at(1)).gone.is_empty());

    assert_eq!(roster.observe(at(601), vec![serving("a")]).unwrap().members().count(), 1);
    assert_eq!(roster.unlisted().len(), UNLISTED_MAX);
    assert!(roster.observe(at(602), vec![serving("a"), serving("p99")]).unwrap().is_alive(&name("p99")));
    assert_eq!(roster.unlisted().len(), UNLISTED_MAX - 1);
}

#[test]
fn a_pod_that_has_left_may_return_and_is_otherwise_forgotten() {
    let mut roster = Roster::new(name("a"), DELAY, BRAKE);
    let mut observe = |seconds, other: Option<Observation>| {
        roster.observe(at(seconds), other.into_iter().chain([pod("a", 1, true, AdvertisedState::Serving)]).collect());
        assert!(roster.unlisted().is_empty());
        roster.view().member(&name("b")).map(|member| member.state)
    };
    observe(0, Some(pod("b", 1, true, AdvertisedState::Serving)));
    observe(1, Some(pod("b", 1, true, AdvertisedState::Left)));
    assert_eq!(observe(5, Some(pod("b", 2, false, AdvertisedState::Joining))), Some(MemberState::Left));
    assert_eq!(observe(6, Some(pod("b", 2, true, AdvertisedState::Serving))), Some(MemberState::Serving));
    observe(7, Some(pod("b", 2, true, AdvertisedState::Left)));
    assert_eq!(observe(97, None), None);
}
