use super::*;

const NOW: Duration = Duration::ZERO;
const QUICK: Duration = Duration::from_millis(1);

fn key(number: usize) -> Key {
    Key::new(number.to_string()).unwrap()
}

fn wake(deliveries: &mut Deliveries, actor: usize, lane: Lane, queues: usize) {
    for number in 0..queues {
        deliveries.wake(NOW, &key(actor), format!("{lane:?}/{number}"), lane);
    }
}

fn start_all(deliveries: &mut Deliveries) -> Vec<Delivery> {
    std::iter::from_fn(|| deliveries.start()).collect()
}

#[test]
fn a_queue_runs_once_at_a_time_and_again_after_a_wake_up() {
    let deliveries = &mut Deliveries::default();
    for wakes_again in [true, false] {
        wake(deliveries, 0, Lane::Messages, 1);
        let delivery = deliveries.start().unwrap();
        deliveries.succeeded(&key(0), QUICK);
        wake(deliveries, 0, Lane::Messages, usize::from(wakes_again));
        assert_eq!(deliveries.start(), None);
        deliveries.finished(NOW, delivery);
        assert_eq!(deliveries.actors.len(), usize::from(wakes_again));
    }
    assert_eq!((deliveries.room.firsts, deliveries.room.extras, deliveries.running), ([0; 3], 0, [0; 4]));
}

#[test]
fn only_an_actor_whose_handlers_succeed_quickly_runs_several_deliveries() {
    let further = |report: fn(&mut Deliveries)| {
        let deliveries = &mut Deliveries::default();
        wake(deliveries, 0, Lane::Messages, 100);
        assert_eq!(start_all(deliveries).len(), 1);
        report(deliveries);
        start_all(deliveries).len()
    };
    assert_eq!(further(|deliveries| deliveries.succeeded(&key(0), QUICK)), RUNNING_PER_ACTOR_MAX - 1);
    assert_eq!(further(|deliveries| deliveries.succeeded(&key(0), SLOW_AFTER)), 0);
    assert_eq!(further(|deliveries| deliveries.slowed(&key(0))), 0);
    assert_eq!(further(|deliveries| deliveries.failed(&key(0), "", NOW)), 0);
}

#[test]
fn hanging_actors_leave_the_table_to_a_burst_for_a_healthy_one() {
    let deliveries = &mut Deliveries::default();
    for actor in 1..=60 {
        wake(deliveries, actor, Lane::Messages, 1);
        deliveries.start().unwrap();
    }
    for actor in 1..=60 {
        deliveries.succeeded(&key(actor), QUICK);
        wake(deliveries, actor, Lane::Messages, 2_000);
    }
    for actor in 1..=60 {
        deliveries.slowed(&key(actor));
        assert!(deliveries.waiting(&key(actor)) <= 250);
        wake(deliveries, actor, Lane::Messages, 300);
        assert!(deliveries.is_full(&key(actor), Lane::Messages));
    }
    wake(deliveries, 0, Lane::Messages, 1_000);
    assert_eq!(deliveries.waiting(&key(0)), 1_000);
    assert_eq!(Vec::from_iter(start_all(deliveries).into_iter().map(|delivery| delivery.key)), [key(0)]);
}

#[test]
fn the_lanes_of_a_failing_actor_take_turns() {
    let deliveries = &mut Deliveries::default();
    deliveries.failed(&key(0), "", NOW);
    for lane in Lane::ALL {
        wake(deliveries, 0, lane, 5);
    }
    for lane in [Lane::ALL; 2].concat() {
        let delivery = deliveries.start().unwrap();
        assert_eq!(delivery.lane, lane);
        deliveries.finished(NOW, delivery);
    }
}

#[test]
fn failing_actors_get_half_of_the_host_and_timers_wait_for_no_message() {
    let deliveries = &mut Deliveries::default();
    for actor in 0..RUNNING_MAX {
        deliveries.failed(&key(actor), "", NOW);
        wake(deliveries, actor, Lane::Messages, 1);
    }
    assert_eq!(start_all(deliveries).len(), RUNNING_MAX / 2);
    let last = 2 * RUNNING_MAX;
    for actor in RUNNING_MAX..=last {
        wake(deliveries, actor, Lane::Messages, 1);
    }
    assert_eq!(start_all(deliveries).len(), RUNNING_MAX / 2);
    wake(deliveries, last, Lane::Timers, 1);
    let timer = deliveries.start().unwrap();
    assert_eq!((timer.key, timer.lane), (key(last), Lane::Timers));
}

#[test]
fn a_failure_is_remembered_until_its_retry_is_overdue() {
    let retry_at = Duration::from_secs(3_600);
    for (now, lane) in [(retry_at, Lane::Retries), (retry_at + REMEMBERED_FOR, Lane::Messages)] {
        let deliveries = &mut Deliveries::default();
        deliveries.failed(&key(0), "", retry_at);
        deliveries.prune(now);
        wake(deliveries, 0, Lane::Messages, 1);
        assert_eq!(deliveries.lane_at_host(&key(0), Lane::Messages), lane);
    }
}

#[test]
fn a_stored_failure_counts_until_an_attempt_succeeds_and_a_retry_always_does() {
    let deliveries = &mut Deliveries::default();
    deliveries.presume_failing(NOW, &key(0));
    wake(deliveries, 0, Lane::Messages, 1);
    assert_eq!(deliveries.lane_at_host(&key(0), Lane::Messages), Lane::Retries);
    deliveries.succeeded(&key(0), QUICK);
    deliveries.presume_failing(NOW, &key(0));
    assert_eq!(Lane::ALL.map(|lane| deliveries.lane_at_host(&key(0), lane)), Lane::ALL);
}

#[test]
fn the_backoff_doubles_up_to_a_minute() {
    let delays = [0, 1, 2, u32::MAX].map(|earlier| retry_delay(earlier, Duration::ZERO, None, 1.0).as_millis());
    assert_eq!(delays, [250, 500, 1_000, 60_000]);
    assert_eq!(retry_delay(0, Duration::from_secs(9), None, 0.0).as_secs(), 9);
}

#[test]
fn a_named_delay_is_kept_within_its_bounds() {
    let named = [Duration::ZERO, Duration::from_secs(7), Duration::MAX];
    let delays = named.map(|delay| retry_delay(9, BACKOFF_MAX, Some(delay), 0.5).as_millis());
    assert_eq!(delays, [250, 7_000, 86_400_000]);
}

#[test]
fn a_wake_up_during_a_failed_attempt_is_void() {
    let deliveries = &mut Deliveries::default();
    wake(deliveries, 0, Lane::Messages, 1);
    let delivery = deliveries.start().unwrap();
    wake(deliveries, 0, Lane::Messages, 1);
    deliveries.failed(&key(0), &delivery.queue, NOW);
    deliveries.finished(NOW, delivery);
    assert_eq!(deliveries.start(), None);
}

#[test]
fn retries_that_the_poll_cannot_tell_cost_their_lane_no_turn() {
    let deliveries = &mut Deliveries::default();
    wake(deliveries, 0, Lane::Timers, 10);
    wake(deliveries, 0, Lane::Retries, 10);
    for number in 0..10 {
        let delivery = deliveries.start().unwrap();
        assert_eq!(delivery.queue, format!("Timers/{number}"));
        assert_eq!(deliveries.move_to_retries(&delivery), number < 9);
        deliveries.finished(NOW, delivery);
    }
    assert_eq!((deliveries.waiting(&key(0)), deliveries.start().unwrap().lane), (19, Lane::Retries));
}

#[test]
fn a_retry_runs_in_another_lane_if_its_own_is_full() {
    let deliveries = &mut Deliveries::default();
    wake(deliveries, 0, Lane::Timers, 2);
    wake(deliveries, 0, Lane::Retries, 2_000);
    let delivery = deliveries.start().unwrap();
    assert!(!deliveries.move_to_retries(&delivery));
}

#[test]
fn an_actor_asks_for_one_permit_at_a_time_but_shares_its_saves() {
    let deliveries = &mut Deliveries::new(true);
    wake(deliveries, 0, Lane::Messages, 10);
    let first = start_all(deliveries).remove(0);
    deliveries.succeeded(&first.key, Duration::ZERO);
    assert_eq!(start_all(deliveries), []);
    deliveries.handled(&first);
    assert_eq!(start_all(deliveries).len(), 1);
    deliveries.finished(Duration::ZERO, first);
    assert_eq!(start_all(deliveries), []);
}
