use tokio::time::Instant;

use super::*;
use crate::{
    core::updater::FETCH_MAX,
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

/// What happens to a key between its export in a batch and the job that copies it.
#[cfg(feature = "files")]
#[derive(Debug, Clone, Copy, PartialEq)]
enum Interim {
    Nothing,
    Change,
    Forget,
}

#[cfg(feature = "files")]
#[tokio::test]
async fn a_job_uses_the_export_of_a_batch_unless_a_change_or_a_forget_has_overtaken_it() {
    use crate::{
        operations::pull::sync,
        providers::{Files, FilesConfig},
        request::export_batch,
    };

    let folder = tempfile::tempdir().unwrap();
    let origin = folder.path().join("origin");
    std::fs::create_dir(&origin).unwrap();
    let open = |name| Files::open(FilesConfig::new(origin.to_str().unwrap(), folder.path().join(name))).unwrap();
    let [holder, copier] = nodes(config(1), ["a", "b"].map(open)).await;
    let [a, b] = [holder.shared(), copier.shared()];
    let keys = (0..).map(|number| Key::new(format!("k{number}")).unwrap());
    // The balancer of `b` leaves these alone.
    let keys = keys.filter(|key| a.lookup.leader(key).as_ref() == Some(holder.name()));
    for (key, interim) in keys.zip([Interim::Nothing, Interim::Change, Interim::Forget]) {
        let fetch = async |content: &str| {
            std::fs::write(origin.join(key.as_str()), content).unwrap();
            a.ports.updater.ensure(key.clone(), OriginAccess::Bypass, UpdateReason::Request).await.unwrap();
        };
        fetch("old").await;
        let export = export_batch(a, copier.name(), std::slice::from_ref(&key)).await.unwrap().remove(0).unwrap();
        match interim {
            Interim::Nothing => {}
            Interim::Change => fetch("changed").await,
            Interim::Forget => {
                copier.client().forget(&key).await.unwrap();
                fetch("old").await;
            }
        }
        sync(b).await;
        let path = b.context.provider.as_ref().unwrap().small_export(&key).unwrap();
        let batched = BatchedExport { key: key.clone(), peer: holder.name().clone(), path, export };
        b.routing.batched_exports.insert(batched, Duration::from_secs(3_600));
        let sent = a.traffic.copied.load(Ordering::Relaxed);
        b.ports.updater.ensure(key.clone(), OriginAccess::PeersOnly, UpdateReason::Request).await.unwrap();
        let has_asked = a.traffic.copied.load(Ordering::Relaxed) > sent;
        assert_eq!(has_asked, interim != Interim::Nothing, "{interim:?}");
        let original = a.context.provider.as_ref().unwrap().version(&key).await.unwrap().unwrap();
        let copy = b.context.provider.as_ref().unwrap().version(&key).await.unwrap().unwrap();
        assert!(copy.is_same_data(original), "{interim:?}");
    }
}
