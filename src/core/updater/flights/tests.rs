//! Which callers join which flight, and which failures are remembered.

use super::*;

const NOW: Duration = Duration::from_secs(100);
const ENSURE: Work = Work::Ensure { origin: OriginAccess::Cached };

fn key(text: &str) -> Key {
    Key::new(text).unwrap()
}

fn admit(flights: &mut Flights<u32>, text: &str, reason: UpdateReason, waiter: u32) -> Admission {
    flights.admit(NOW, &key(text), ENSURE, reason, Some(waiter)).0
}

#[test]
fn a_key_has_one_flight_and_every_waiter_is_handed_back() {
    let mut flights = Flights::new(10);
    assert_eq!(admit(&mut flights, "a", UpdateReason::Repair, 1), Admission::Start);
    assert_eq!(admit(&mut flights, "a", UpdateReason::Request, 2), Admission::Reprioritize);
    assert_eq!(flights.start_next(&key("a")), Some((ENSURE, UpdateReason::Request)));
    assert_eq!(flights.start_next(&key("a")), None, "the copy of lower priority finds it gone");
    assert_eq!(admit(&mut flights, "a", UpdateReason::Request, 3), Admission::Joined);
    assert_eq!(flights.finish_flight(&key("a")), (vec![1, 2, 3], None));
    assert_eq!(flights.counts(), (0, 0));
}

#[test]
fn refreshes_that_are_requested_while_one_runs_become_one_more_after_it() {
    let mut flights = Flights::new(1);
    let refresh = |flights: &mut Flights<u32>, from: &[&str], waiter| {
        let from = from.iter().map(|name| crate::key::NodeName::new(name).unwrap()).collect();
        flights.admit(NOW, &key("a"), Work::Refresh { from }, UpdateReason::Refresh, Some(waiter))
    };
    assert_eq!(refresh(&mut flights, &[], 1), (Admission::Start, None));
    assert_eq!(refresh(&mut flights, &[], 2), (Admission::Joined, None), "it has not begun");
    flights.start_next(&key("a")).unwrap();
    assert_eq!(refresh(&mut flights, &["n1"], 3), (Admission::Joined, None));
    assert_eq!(refresh(&mut flights, &[], 4), (Admission::Joined, None));
    assert_eq!(admit(&mut flights, "a", UpdateReason::Request, 5), Admission::Joined);
    assert_eq!((flights.counts(), admit(&mut flights, "b", UpdateReason::Repair, 6)), ((1, 1), Admission::Full));
    assert_eq!(flights.finish_flight(&key("a")), (vec![1, 2, 5], Some(UpdateReason::Refresh)));
    assert_eq!(flights.start_next(&key("a")), Some((Work::Refresh { from: vec![] }, UpdateReason::Refresh)));
    assert_eq!(flights.finish_flight(&key("a")), (vec![3, 4], None));
    assert_eq!(flights.counts(), (0, 0));
}

#[test]
fn a_flight_without_waiting_requests_is_abandoned_unless_it_is_kept() {
    let mut flights = Flights::new(10);
    for (waiter, text) in ["left", "stays", "pinned", "runs"].iter().enumerate() {
        admit(&mut flights, text, UpdateReason::Request, u32::try_from(waiter).unwrap());
    }
    flights.admit(NOW, &key("pinned"), ENSURE, UpdateReason::Repair, None);
    flights.admit(NOW, &key("refreshed"), Work::Refresh { from: vec![] }, UpdateReason::Refresh, Some(9));
    flights.start_next(&key("runs")).unwrap();
    let is_there = |waiter: &u32| *waiter == 1;
    let expected = vec![(key("left"), false), (key("runs"), true)];
    assert_eq!(flights.abandoned(is_there), expected);
    assert_eq!(admit(&mut flights, "left", UpdateReason::Request, 1), Admission::Joined);
    assert_eq!(flights.abandoned(is_there), expected[1..]);
    flights.put_back(&key("runs"));
    assert_eq!(flights.abandoned(is_there), [(key("runs"), false)]);
    assert_eq!(flights.finish_flight(&key("runs")), (vec![], None));
    assert_eq!(flights.counts(), (4, 0));
}

#[test]
fn a_flight_that_is_put_back_does_the_work_of_the_one_that_was_to_follow() {
    let mut flights = Flights::new(10);
    admit(&mut flights, "a", UpdateReason::Request, 1);
    flights.start_next(&key("a")).unwrap();
    let afresh = Work::Ensure { origin: OriginAccess::Bypass };
    flights.admit(NOW, &key("a"), afresh.clone(), UpdateReason::Request, Some(2));
    flights.put_back(&key("a"));
    assert_eq!(flights.abandoned(|waiter| *waiter == 2), [], "one caller still waits");
    assert_eq!(flights.counts(), (1, 0));
    assert_eq!(flights.start_next(&key("a")), Some((afresh, UpdateReason::Request)));
    assert_eq!(flights.finish_flight(&key("a")), (vec![2], None));
}

#[test]
fn a_refresh_is_not_answered_with_a_copy_that_may_be_old() {
    let mut flights = Flights::new(10);
    admit(&mut flights, "a", UpdateReason::Request, 1);
    let refresh = Work::Refresh { from: vec![] };
    flights.admit(NOW, &key("a"), refresh.clone(), UpdateReason::Refresh, Some(2));
    assert_eq!(flights.start_next(&key("a")), Some((refresh, UpdateReason::Request)));
}

#[test]
fn a_full_queue_gives_the_waiter_back() {
    let mut flights = Flights::new(1);
    assert_eq!(admit(&mut flights, "a", UpdateReason::Repair, 1), Admission::Start);
    let (admission, waiter) = flights.admit(NOW, &key("b"), ENSURE, UpdateReason::Request, Some(2));
    assert_eq!((admission, waiter), (Admission::Full, Some(2)));
    flights.start_next(&key("a")).unwrap();
    assert_eq!(admit(&mut flights, "b", UpdateReason::Request, 2), Admission::Start);
}

#[test]
fn failures_are_remembered_longer_each_time_and_forgotten_on_success() {
    let mut flights = Flights::<u32>::new(10);
    let failed = Ensured::NotFound;
    let first = flights.remember_failure(NOW, &key("a"), &ENSURE, failed.clone(), 0.0);
    let second = flights.remember_failure(NOW, &key("a"), &ENSURE, failed.clone(), 0.0);
    assert_eq!(second, first * 2);
    assert_eq!(admit(&mut flights, "a", UpdateReason::Request, 1), Admission::Known(failed));
    let later = NOW + second;
    let (admission, _) = flights.admit(later, &key("a"), ENSURE, UpdateReason::Request, Some(1));
    assert_eq!(admission, Admission::Start);
    flights.forget(&key("a"));
    assert!(flights.expiries.is_empty());
}

#[test]
fn failed_copies_from_peers_do_not_refuse_callers_that_may_ask_the_origin() {
    let mut flights = Flights::<u32>::new(10);
    let copy = Work::Ensure { origin: OriginAccess::PeersOnly };
    flights.remember_failure(NOW, &key("a"), &copy, Ensured::Pending, 0.0);
    let (admission, _) = flights.admit(NOW, &key("a"), copy, UpdateReason::Repair, None);
    assert_eq!(admission, Admission::Known(Ensured::Pending));
    assert_eq!(admit(&mut flights, "a", UpdateReason::Request, 1), Admission::Start);
}

#[test]
fn an_origin_that_wants_to_be_left_alone_is_not_asked_because_a_copy_or_a_removal_is_planned() {
    let mut flights = Flights::new(10);
    let (copy, later) = (Work::Ensure { origin: OriginAccess::PeersOnly }, Duration::from_secs(30));
    for (name, planned) in [("a", Work::Remove), ("b", copy.clone())] {
        flights.remember_later(NOW, &key(name), Ensured::Pending, later);
        assert_eq!(flights.admit(NOW, &key(name), planned, UpdateReason::Repair, None).0, Admission::Start);
        admit(&mut flights, name, UpdateReason::Request, 1);
        assert_eq!(flights.start_next(&key(name)).unwrap().0, copy);
        flights.finish_flight(&key(name));
        flights.remember_failure(NOW, &key(name), &copy, Ensured::NotFound, 0.5);
        assert_eq!(admit(&mut flights, name, UpdateReason::Request, 1), Admission::Known(Ensured::Pending));
    }
}

#[test]
fn an_origin_is_not_asked_during_its_wait_unless_the_caller_asks_afresh() {
    let mut flights = Flights::<u32>::new(10);
    let known = Ensured::Pending;
    flights.remember_later(NOW, &key("a"), known.clone(), Duration::from_secs(30));
    let later = NOW + Duration::from_secs(29);
    let (admission, _) = flights.admit(later, &key("a"), ENSURE, UpdateReason::Request, None);
    assert_eq!(admission, Admission::Known(known));
    let afresh = Work::Ensure { origin: OriginAccess::Bypass };
    let (admission, _) = flights.admit(later, &key("a"), afresh, UpdateReason::Request, Some(1));
    assert_eq!(admission, Admission::Start);
    flights.finish_flight(&key("a"));
    flights.remember_later(NOW, &key("a"), Ensured::Pending, LATER_MAX * 9);
    let (admission, _) = flights.admit(NOW + LATER_MAX, &key("a"), ENSURE, UpdateReason::Request, Some(1));
    assert_eq!(admission, Admission::Start, "no origin imposes a longer wait than that");
}

#[test]
fn a_copy_from_a_peer_does_not_end_a_wait_that_the_origin_has_imposed() {
    let mut flights = Flights::<u32>::new(10);
    let (copy, wait) = (Work::Ensure { origin: OriginAccess::PeersOnly }, Duration::from_secs(30));
    flights.remember_later(NOW, &key("a"), Ensured::Pending, wait);
    let later = NOW + Duration::from_secs(10);
    assert_eq!(flights.succeeded(later, &key("a"), &copy), Some(Duration::from_secs(20)));
    assert_eq!(flights.succeeded(later, &key("a"), &ENSURE), None, "the origin itself has sent it");
    assert!(flights.last_failure(&key("a")).is_none());
    flights.remember_absence(NOW, &key("b"), wait);
    assert_eq!(flights.succeeded(later, &key("b"), &copy), None, "it is there now");
}

#[test]
fn a_caller_that_asks_afresh_does_not_join_an_earlier_fetch() {
    let mut flights = Flights::new(10);
    admit(&mut flights, "a", UpdateReason::Request, 1);
    flights.start_next(&key("a")).unwrap();
    let afresh = Work::Ensure { origin: OriginAccess::Bypass };
    let (admission, _) = flights.admit(NOW, &key("a"), afresh.clone(), UpdateReason::Request, Some(2));
    assert_eq!(admission, Admission::Joined);
    flights.remember_absence(NOW, &key("a"), PAUSE_MAX);
    assert_eq!(flights.finish_flight(&key("a")), (vec![1], Some(UpdateReason::Request)));
    assert_eq!(flights.start_next(&key("a")), Some((afresh, UpdateReason::Request)));
    assert_eq!(flights.finish_flight(&key("a")), (vec![2], None));
}

#[test]
fn the_pause_has_a_ceiling() {
    let mut flights = Flights::<u32>::new(10);
    for _ in 0..100 {
        assert!(flights.remember_failure(NOW, &key("a"), &ENSURE, Ensured::NotFound, 0.999) <= PAUSE_MAX);
    }
}

#[test]
fn requests_are_put_off_for_a_few_seconds_at_most() {
    let mut flights = Flights::<u32>::new(10);
    for _ in 0..100 {
        flights.remember_failure(NOW, &key("a"), &ENSURE, Ensured::Pending, 0.5);
    }
    let later = NOW + REQUEST_PAUSE_MAX;
    let (admission, _) = flights.admit(later, &key("a"), ENSURE, UpdateReason::Repair, None);
    assert_eq!(admission, Admission::Known(Ensured::Pending), "no caller waits for a repair");
    let (admission, _) = flights.admit(later, &key("a"), ENSURE, UpdateReason::Request, Some(1));
    assert_eq!(admission, Admission::Start);
}

#[test]
fn a_removal_gives_way_to_a_caller_that_wants_the_key() {
    let mut flights = Flights::<u32>::new(10);
    flights.admit(NOW, &key("a"), Work::Remove, UpdateReason::Rebalance, None);
    admit(&mut flights, "a", UpdateReason::Request, 1);
    assert_eq!(flights.start_next(&key("a")), Some((ENSURE, UpdateReason::Request)));
}

#[test]
fn a_removal_that_is_requested_during_a_fetch_follows_it() {
    let mut flights = Flights::new(10);
    admit(&mut flights, "a", UpdateReason::Request, 1);
    flights.start_next(&key("a")).unwrap();
    flights.admit(NOW, &key("a"), Work::Remove, UpdateReason::Rebalance, None);
    admit(&mut flights, "a", UpdateReason::Request, 2);
    assert_eq!(flights.finish_flight(&key("a")), (vec![1, 2], Some(UpdateReason::Rebalance)));
    assert_eq!(flights.start_next(&key("a")), Some((Work::Remove, UpdateReason::Rebalance)));
}

#[test]
fn an_update_gets_its_answer_from_a_later_request_to_the_origin_whatever_else_is_to_be_done() {
    let updates = [Work::Ensure { origin: OriginAccess::Bypass }, Work::Refresh { from: Vec::new() }];
    let renewal = Work::Refresh { from: vec![crate::key::NodeName::new("peer").unwrap()] };
    let all =
        [&updates[..], &[ENSURE, Work::Ensure { origin: OriginAccess::PeersOnly }, renewal, Work::Remove]].concat();
    let orders = all.iter().flat_map(|before| all.iter().map(move |after| (before, after)));
    for ((before, after), runs) in orders.flat_map(|order| [(order, false), (order, true)]) {
        for update in &updates {
            let (mut flights, key) = (Flights::new(10), key("a"));
            flights.admit(NOW, &key, before.clone(), UpdateReason::Repair, None);
            if runs {
                flights.start_next(&key);
            }
            flights.admit(NOW, &key, update.clone(), UpdateReason::Refresh, Some(1));
            flights.admit(NOW, &key, after.clone(), UpdateReason::Repair, None);
            if runs {
                assert_eq!(flights.finish_flight(&key).0, [0; 0], "{update:?} has joined {before:?}");
            }
            let (work, _) = flights.start_next(&key).unwrap();
            assert!(updates.contains(&work), "{before:?}, {update:?} and {after:?} become {work:?}");
        }
    }
}

#[test]
fn memory_of_failures_is_bounded() {
    let mut flights = Flights::<u32>::new(10);
    for number in 0..MEMORIES_MAX + 10 {
        flights.remember_absence(NOW + Duration::from_millis(number as u64), &key(&number.to_string()), NOW);
    }
    assert_eq!(flights.memories.len(), MEMORIES_MAX);
    assert!(!flights.memories.contains_key(&key("0")), "the one that expires first went first");
}

#[test]
fn the_last_failure_is_known_with_the_time_of_the_first_until_a_success() {
    let mut flights = Flights::<u32>::new(10);
    let (second, refused) = (Duration::from_secs(1), Ensured::Forbidden("rule".into()));
    flights.remember_failure(NOW, &key("a"), &ENSURE, Ensured::Pending, 0.0);
    flights.remember_refusal(NOW + second, &key("a"), refused.clone(), second);
    assert_eq!(flights.last_failure(&key("a")), Some((&refused, NOW)));
    let (admission, _) = flights.admit(NOW + second, &key("a"), ENSURE, UpdateReason::Request, Some(1));
    assert_eq!(admission, Admission::Known(refused), "the origin is not asked again so soon");
    let (admission, _) = flights.admit(NOW + 2 * second, &key("a"), ENSURE, UpdateReason::Request, Some(1));
    assert_eq!(admission, Admission::Start);
    flights.forget(&key("a"));
    assert_eq!(flights.last_failure(&key("a")), None);
}

#[test]
fn refreshes_that_wait_together_copy_from_the_node_that_was_named_last() {
    let mut flights = Flights::new(10);
    let from = |names: &[&str]| Work::Refresh {
        from: names.iter().map(|name| crate::key::NodeName::new(name).unwrap()).collect(),
    };
    for (waiter, (named, planned)) in
        (0..).zip([(&["n1"][..], &["n1"][..]), (&["n2"], &["n2"]), (&[], &[]), (&["n3"], &[])])
    {
        flights.admit(NOW, &key("a"), from(named), UpdateReason::Refresh, Some(waiter));
        assert_eq!(flights.start_next(&key("a")).unwrap().0, from(planned), "an origin has the newest");
        flights.put_back(&key("a"));
    }
}
