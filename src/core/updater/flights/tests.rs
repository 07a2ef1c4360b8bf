//! Which callers join which flight.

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
fn a_caller_that_asks_afresh_does_not_join_an_earlier_fetch() {
    let mut flights = Flights::new(10);
    admit(&mut flights, "a", UpdateReason::Request, 1);
    flights.start_next(&key("a")).unwrap();
    let afresh = Work::Ensure { origin: OriginAccess::Bypass };
    let (admission, _) = flights.admit(NOW, &key("a"), afresh.clone(), UpdateReason::Request, Some(2));
    assert_eq!(admission, Admission::Joined);
    assert_eq!(flights.finish_flight(&key("a")), (vec![1], Some(UpdateReason::Request)));
    assert_eq!(flights.start_next(&key("a")), Some((afresh, UpdateReason::Request)));
    assert_eq!(flights.finish_flight(&key("a")), (vec![2], None));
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
            let mut flights = Flights::new(10);
            let key = key("a");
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

#[test]
fn a_refresh_in_backoff_joins_only_a_flight_that_will_ask_the_origin() {
    let mut flights = Flights::new(10);
    let refresh = Work::Refresh { from: Vec::new() };
    let request = |flights: &mut Flights<u32>| {
        flights.admit_in_backoff(&key("a"), &refresh, Ensured::Pending, UpdateReason::Request, Some(1))
    };
    let refused = (Admission::Known(Ensured::Pending), Some(1));
    let from_peer = Work::Refresh { from: vec![crate::key::NodeName::new("n1").unwrap()] };
    for planned in [Work::Remove, ENSURE, from_peer] {
        flights.admit(NOW, &key("a"), planned, UpdateReason::Repair, None);
        assert_eq!(request(&mut flights), refused);
        flights.finish_flight(&key("a"));
    }
    flights.admit(NOW, &key("a"), refresh.clone(), UpdateReason::Refresh, None);
    assert_eq!(request(&mut flights), (Admission::Reprioritize, None));
    assert_eq!(flights.start_next(&key("a")).unwrap().0, refresh);
    assert_eq!(request(&mut flights), refused);
}

#[test]
fn a_caller_in_backoff_does_not_turn_a_planned_copy_or_removal_into_a_fetch() {
    let mut flights = Flights::new(10);
    let copy = Work::Ensure { origin: OriginAccess::PeersOnly };
    let request = |flights: &mut Flights<u32>| {
        flights.admit_in_backoff(&key("a"), &ENSURE, Ensured::NotFound, UpdateReason::Request, Some(1))
    };
    for planned in [Work::Remove, copy.clone()] {
        assert_eq!(request(&mut flights), (Admission::Known(Ensured::NotFound), Some(1)));
        flights.admit(NOW, &key("a"), planned, UpdateReason::Repair, None);
        assert_eq!(request(&mut flights), (Admission::Reprioritize, None));
        assert_eq!(flights.start_next(&key("a")).unwrap().0, copy);
        flights.finish_flight(&key("a"));
    }
}
