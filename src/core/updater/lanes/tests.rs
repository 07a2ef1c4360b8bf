//! What may start beside what, on a machine with two cores.

use proptest::prelude::*;

use super::*;
use crate::{
    core::updater::{Consumer, OriginAccess, Signal},
    provider::UpdateReason,
};

const NOW: Duration = Duration::from_secs(100);
const ALICE: Consumer = Consumer::Client(1);
const BOB: Consumer = Consumer::Client(2);

fn lanes() -> Lanes {
    Lanes::new(&NodeConfig::default(), Resources { memory_bytes: 8 << 30, ..Resources::default() })
}

/// Queues `count` keys, and returns all keys that start.
fn offer(lanes: &mut Lanes, lane: Lane, origin: &str, consumer: Consumer, count: usize) -> Vec<Key> {
    for number in 0..count {
        let key = Key::new(format!("{lane}/{origin}/{consumer:?}/{count}/{number}")).unwrap();
        lanes.queue(NOW, &key, lane, Some(origin.to_owned()), Priority { reason: UpdateReason::Request, consumer });
    }
    fill(lanes, NOW)
}

fn fill(lanes: &mut Lanes, now: Duration) -> Vec<Key> {
    std::iter::from_fn(|| lanes.next(now).inspect(|key| lanes.start(now, key, NOW))).collect()
}

#[test]
fn the_scarcest_resource_sizes_a_lane() {
    let slots = |cores, memory_bytes, descriptors| {
        let lanes = Lanes::new(&NodeConfig::default(), Resources { cores, memory_bytes, descriptors });
        lanes.statuses().iter().map(|status| status.slots).collect::<Vec<_>>()
    };
    assert_eq!(slots(2, 8 << 30, 1 << 20), [4, 256, 64, 8, 8, 16]);
    assert_eq!(slots(64, 512 << 20, 1 << 20), [4, 64, 16, 4, 4, 8]);
    assert_eq!(slots(64, 256 << 30, 256), [4, 32, 8, 4, 4, 8]);
    assert_eq!(slots(64, 256 << 30, u64::MAX), [4, 1_024, 256, 64, 64, 64]);
}

#[test]
fn neither_a_client_nor_an_origin_fills_a_lane() {
    let lanes = &mut lanes();
    assert_eq!(offer(lanes, Lane::Small, "a", ALICE, 500).len(), 96);
    assert_eq!(offer(lanes, Lane::Small, "a", BOB, 500).len(), 32);
    assert_eq!(offer(lanes, Lane::Small, "b", ALICE, 500).len(), 64);
    assert_eq!(offer(lanes, Lane::Small, "c", ALICE, 500).len(), 16);
    assert_eq!(offer(lanes, Lane::Small, "c", BOB, 1).len(), 1);
}

#[test]
fn first_clones_leave_the_slots_of_updates_and_copies_free() {
    let lanes = &mut lanes();
    let lane = |work| lane_for(Lane::Process, &work);
    assert_eq!(offer(lanes, lane(Work::Ensure { origin: OriginAccess::Cached }), "a", Consumer::Node, 50).len(), 6);
    assert_eq!(offer(lanes, lane(Work::Refresh { from: Vec::new() }), "a", Consumer::Node, 1).len(), 1);
    assert_eq!(lane(Work::Ensure { origin: OriginAccess::PeersOnly }), Lane::Copy);
    assert_eq!(lane_for(Lane::Updaters, &Work::Remove), Lane::Updaters);
}

#[test]
fn large_downloads_leave_the_small_lane_as_far_as_the_large_one_has_room() {
    let lanes = &mut lanes();
    let started = offer(lanes, Lane::Small, "a", ALICE, 500);
    for key in started.iter() {
        lanes.sized(NOW, key, SMALL_BYTES_MAX);
    }
    assert_eq!(fill(lanes, NOW), []);
    for key in started.iter() {
        lanes.sized(NOW, key, SMALL_BYTES_MAX + 1);
    }
    assert_eq!(fill(lanes, NOW).len(), 36);
}

#[test]
fn clients_go_first_and_background_work_keeps_one_slot() {
    let lanes = &mut lanes();
    let background = offer(lanes, Lane::Large, "a", Consumer::Background, 500);
    assert_eq!((background.len(), offer(lanes, Lane::Large, "a", Consumer::Node, 500).len()), (24, 24));
    for key in background.iter() {
        lanes.leave(NOW, key);
    }
    let next = fill(lanes, NOW);
    assert_eq!((next.len(), next.iter().filter(|key| key.as_str().contains("Background")).count()), (24, 1));
}

#[test]
fn refusals_lower_the_concurrency_of_their_origin_for_a_moment() {
    let lanes = &mut lanes();
    let later = NOW + NOTABLE_WAIT;
    for key in offer(lanes, Lane::Small, "a", ALICE, 500) {
        lanes.of(&key).record(later, &key, Signal::Refused);
        lanes.leave(later, &key);
    }
    assert_eq!(fill(lanes, later).len(), 4);
    let waiting = Key::new(format!("small/a/{ALICE:?}/500/499")).unwrap();
    lanes.note_waits(later, [(&waiting, NOW)].into_iter());
    assert_eq!(lanes.bottlenecks()[0].limit, Limit::Refusals(4));
    assert_eq!(lanes.statuses()[Lane::Small as usize].queued_ms, 4_000);
    assert_eq!(fill(lanes, later + Duration::from_secs(5)).len(), 92);
}

proptest! {
    #[test]
    fn no_lane_exceeds_its_slots_and_every_key_runs(offers in prop::collection::vec((0..6usize, 0..4u8, 0..4usize, 1..30usize), 1..12)) {
        let lanes = &mut lanes();
        let mut running = Vec::new();
        for (lane, origin, consumer, count) in offers {
            let consumer = [ALICE, BOB, Consumer::Node, Consumer::Background][consumer];
            running.extend(offer(lanes, Lane::ALL[lane], &origin.to_string(), consumer, count));
        }
        for key in running.iter() {
            lanes.sized(NOW, key, u64::MAX);
        }
        while let Some(key) = running.pop() {
            prop_assert!(lanes.statuses().iter().all(|lane| lane.running <= lane.slots));
            lanes.leave(NOW, &key);
            running.extend(fill(lanes, NOW));
        }
        prop_assert!(lanes.keys.is_empty());
    }
}
