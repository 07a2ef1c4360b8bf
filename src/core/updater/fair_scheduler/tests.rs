//! The scheduler with the shares of a plain pool. `lanes` tests the reserves.

use proptest::prelude::*;

use super::*;

const NOW: Duration = Duration::from_secs(100);
const TIMEOUT: Duration = Duration::from_secs(30);

fn key(origin: u8, number: u32) -> Key {
    Key::new(format!("{origin}/{number}")).unwrap()
}

fn name(origin: u8) -> Origin {
    (origin > 0).then(|| origin.to_string())
}

fn queue(scheduler: &mut FairScheduler, origin: u8, numbers: std::ops::Range<u32>) {
    for number in numbers {
        scheduler.queue(&key(origin, number), name(origin), UpdateReason::Request.into());
    }
}

/// Lets free updaters take the next keys.
fn fill(scheduler: &mut FairScheduler, now: Duration) -> Vec<Key> {
    let mut started = Vec::new();
    while scheduler.running < scheduler.shares.slots {
        let Some(next) = scheduler.next(now).cloned() else { break };
        scheduler.start(now, &next);
        started.push(next);
    }
    started
}

fn running(scheduler: &FairScheduler, origin: u8) -> usize {
    scheduler.queues.get(&name(origin)).map_or(0, |queue| queue.running.len())
}

#[test]
fn one_origin_alone_has_all_updaters_and_a_second_one_half_of_them() {
    let mut scheduler = FairScheduler::new(Shares::pool(4), TIMEOUT);
    queue(&mut scheduler, 1, 0..40);
    assert_eq!(fill(&mut scheduler, NOW).len(), 4);
    queue(&mut scheduler, 2, 0..1);
    assert_eq!(scheduler.next(NOW), None, "no slot is free");
    scheduler.leave(NOW, &key(1, 0));
    queue(&mut scheduler, 2, 1..9);
    assert_eq!(fill(&mut scheduler, NOW), [key(2, 0)]);
    scheduler.leave(NOW, &key(1, 1));
    assert_eq!(fill(&mut scheduler, NOW), [key(2, 1)]);
    assert_eq!((running(&scheduler, 1), running(&scheduler, 2)), (2, 2));
    scheduler.leave(NOW, &key(2, 0));
    assert_eq!(fill(&mut scheduler, NOW), [key(2, 2)], "in the order of arrival, within the share");
}

#[test]
fn a_stalled_update_beyond_the_fair_share_gives_way_and_a_moving_one_does_not() {
    let mut scheduler = FairScheduler::new(Shares::pool(4), TIMEOUT);
    queue(&mut scheduler, 1, 0..40);
    fill(&mut scheduler, NOW);
    let later = NOW + SLOW_AFTER;
    assert_eq!(scheduler.to_preempt(later), None, "no other line waits");
    queue(&mut scheduler, 2, 0..9);
    assert_eq!(scheduler.to_preempt(later - Duration::from_millis(1)), None);
    for number in [1, 2, 3] {
        scheduler.moved(later, &key(1, number));
    }
    assert_eq!(scheduler.to_preempt(later), Some(&key(1, 0)));
    scheduler.leave(later, &key(1, 0));
    queue(&mut scheduler, 1, 0..1);
    assert_eq!(fill(&mut scheduler, later), [key(2, 0)]);
    assert_eq!(scheduler.to_preempt(later), None, "the others move");
    let later = later + TIMEOUT;
    scheduler.moved(later, &key(2, 0));
    scheduler.leave(later, &scheduler.to_preempt(later).unwrap().clone());
    assert_eq!(fill(&mut scheduler, later), [key(2, 1)]);
    assert_eq!(scheduler.to_preempt(later + TIMEOUT), None, "each has its share");
}

#[test]
fn copies_wait_for_requests_but_not_for_an_origin_that_hangs() {
    let mut scheduler = FairScheduler::new(Shares::pool(2), TIMEOUT);
    scheduler.queue(&key(0, 0), None, UpdateReason::Repair.into());
    queue(&mut scheduler, 1, 0..9);
    assert_eq!(fill(&mut scheduler, NOW), [key(1, 0), key(1, 1)]);
    scheduler.leave(NOW, &key(1, 0));
    assert_eq!(fill(&mut scheduler, NOW), [key(1, 2)]);
    let later = NOW + SLOW_AFTER;
    let gives_way = scheduler.to_preempt(later).unwrap().clone();
    scheduler.leave(later, &gives_way);
    assert_eq!(fill(&mut scheduler, later), [key(0, 0)]);
}

#[test]
fn with_more_origins_than_updaters_each_has_its_turn() {
    let mut scheduler = FairScheduler::new(Shares::pool(1), TIMEOUT);
    queue(&mut scheduler, 1, 0..9);
    fill(&mut scheduler, NOW);
    queue(&mut scheduler, 2, 0..1);
    assert_eq!(scheduler.to_preempt(NOW + SLOW_AFTER), None);
    let later = NOW + TIMEOUT;
    assert_eq!(scheduler.to_preempt(later), Some(&key(1, 0)));
    scheduler.leave(later, &key(1, 0));
    assert_eq!(fill(&mut scheduler, later), [key(2, 0)]);
}

#[derive(Debug, Clone)]
enum Step {
    Queue(u8, u32, bool),
    End(u8, u32),
    Move(u8, u32),
    Pass(u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        4 => (0..4u8, 0..8u32, any::<bool>()).prop_map(|(origin, number, urgent)| Step::Queue(origin, number, urgent)),
        2 => (0..4u8, 0..8u32).prop_map(|(origin, number)| Step::End(origin, number)),
        1 => (0..4u8, 0..8u32).prop_map(|(origin, number)| Step::Move(origin, number)),
        1 => (0..5_000u64).prop_map(Step::Pass),
    ];
    prop::collection::vec(step, 0..200)
}

proptest! {
    #[test]
    fn shares_are_kept_and_no_key_waits_for_ever(steps in steps(), updaters in 1..6usize) {
        let mut scheduler = FairScheduler::new(Shares::pool(updaters), TIMEOUT);
        let mut now = NOW;
        for step in steps {
            match step {
                Step::Queue(origin, number, urgent) => {
                    let reason = if urgent { UpdateReason::Request } else { UpdateReason::Repair };
                    scheduler.queue(&key(origin, number), name(origin), reason.into());
                }
                Step::End(origin, number) => scheduler.leave(now, &key(origin, number)),
                Step::Move(origin, number) => scheduler.moved(now, &key(origin, number)),
                Step::Pass(ms) => now += Duration::from_millis(ms),
            }
            while scheduler.running < updaters {
                let fair = scheduler.fair();
                let waits: Vec<u8> = (0..4).filter(|origin| scheduler.queues.get(&name(*origin)).is_some_and(|queue| {
                    !queue.waiting.is_empty() && queue.running.len() < fair
                })).collect();
                let Some(next) = scheduler.next(now).cloned() else { break };
                let origin: u8 = next.components().next().unwrap().parse().unwrap();
                let more_than_fair = origin > 0 && running(&scheduler, origin) >= fair;
                prop_assert!(!more_than_fair || !waits.iter().any(|other| *other > 0 && *other != origin));
                scheduler.start(now, &next);
            }
            prop_assert!(scheduler.running == updaters || scheduler.keys.len() == scheduler.running, "no updater is idle");
            if let Some(key) = scheduler.to_preempt(now).cloned() {
                prop_assert!(scheduler.stalled_for(now, &key) >= SLOW_AFTER);
                let origin = scheduler.keys[&key].origin.clone();
                scheduler.put_back(&key, Requeue::Last);
                let next = scheduler.next(now).cloned().unwrap();
                prop_assert!(scheduler.keys[&next].origin != origin, "another line gets its updater");
                scheduler.start(now, &next);
            }
        }
        // Everything hangs from now on, and each line still gets an updater.
        let mut seen = std::collections::BTreeSet::new();
        let all: Vec<Origin> = scheduler.queues.keys().cloned().collect();
        for _ in 0..40 {
            seen.extend(scheduler.queues.iter().filter(|(_, queue)| !queue.running.is_empty()).map(|(name, _)| name.clone()));
            now += TIMEOUT;
            if let Some(key) = scheduler.to_preempt(now).cloned() {
                scheduler.put_back(&key, Requeue::Last);
            }
            fill(&mut scheduler, now);
        }
        let waits_for_nothing = |origin: &Origin| seen.contains(origin);
        prop_assert!(all.iter().all(waits_for_nothing), "{all:?} {seen:?} {updaters}");
    }
}
