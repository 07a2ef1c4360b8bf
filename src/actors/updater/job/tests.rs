use super::*;
use crate::{
    node::fixtures::{config, nodes},
    providers::Memory,
};

#[tokio::test]
async fn what_a_node_did_not_claim_counts_as_older_than_what_others_got_meanwhile() {
    let name = NodeName::new("a").unwrap();
    let key = Key::new("k").unwrap();
    let data = Memory::default();
    let [node] = nodes(config(1), [data.clone()]).await;
    let shared = node.shared();
    let scanned = async {
        while !shared.disk.scanned.load(Ordering::Acquire) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), scanned).await.expect("the disk is read soon");
    let of_a_clock_that_is_ahead = DataVersion::of(b"data", AskedAt::after(1 << 47, DataVersion::UNKNOWN));
    data.insert_version(key.clone(), "data", of_a_clock_that_is_ahead);
    shared.ports.updater.ensure(key.clone(), OriginAccess::PeersOnly, UpdateReason::Request).await.unwrap();
    let claimed = shared.ports.registry.versions(key, vec![name]).await.unwrap().copied;
    assert_eq!(claimed, DataVersion::of_unknown_age("data"));
}

#[tokio::test(start_paused = true)]
async fn an_update_that_makes_progress_may_take_long_and_one_that_stands_still_may_not() {
    let progress = Progress::default();
    let limit = Duration::from_secs(600);
    let moves = async {
        for _ in 0..20 {
            tokio::time::sleep(limit / 2).await;
            progress.note(1);
        }
        Instant::now()
    };
    let (moved, ()) = tokio::join!(moves, stall_timeout(&progress, limit));
    assert!(moved.elapsed() >= limit && moved.elapsed() <= limit + limit / 4, "{:?}", moved.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_very_slow_update_ends_after_a_day() {
    let progress = Progress::default();
    let begun = Instant::now();
    let crawls = async {
        loop {
            tokio::time::sleep(Duration::from_secs(60)).await;
            progress.note(1);
        }
    };
    tokio::select! {
        () = stall_timeout(&progress, Duration::from_secs(600)) => {}
        () = crawls => {}
    }
    assert!(begun.elapsed() >= FETCH_MAX && begun.elapsed() < FETCH_MAX + Duration::from_secs(600));
}
