//! A full cache is a normal state.

use super::super::{
    harness::{Cluster, Serve, Upstream, eventually, get},
    memory::noise,
};
use super::SmallDisk;

const CONFIG: &str = "profile = \"local\"\ntrim_delay = \"1s\"\n";
const MIB: usize = 1 << 20;

/// Creates a file at the origin, reads it through `node`, and waits until it is stored.
async fn fetch(upstream: &Upstream, node: &Serve, key: &str, bytes: usize) {
    upstream.put_file(key, noise(1, bytes), "text/plain");
    let response = get(node.http, &format!("/{key}")).await.unwrap();
    assert!(response.status == 200, "{key}: {}", response.text());
    assert_eq!(response.body.len(), bytes);
    eventually("it is stored", async || is_held(node, key).await).await;
}

async fn is_held(node: &Serve, key: &str) -> bool {
    !node.ready_holders(key).await.is_empty()
}

#[tokio::test]
async fn a_warm_cache_evicts_until_a_large_file_fits_and_wait_accepts_that() {
    let [Some(first), Some(second)] = [SmallDisk::mount(), SmallDisk::mount()] else { return };
    let upstream = Upstream::start().await;
    let on_disk = |node: &mut Serve| {
        node.use_data(if node.name == "n1" { first.path() } else { second.path() });
        // The fetch that waits for space occupies the only updater.
        node.with("--updaters", "1");
    };
    let cluster = Cluster::start_with(2, CONFIG, &["--files", &upstream.files_url()], on_disk).await;
    let node = &cluster.nodes[0];
    for number in 0..24 {
        fetch(&upstream, node, &format!("warm/{number}"), MIB).await;
    }
    node.ask(&["pin", "warm/0"]).await.unwrap();
    node.ask(&["wait"]).await.unwrap();

    // This is smaller than a disk, but does not fit beside the pinned key.
    upstream.put_file("huge", noise(2, 31 * MIB + MIB / 2), "text/plain");
    assert_eq!(get(node.http, "/huge").await.unwrap().status, 200, "it streams from the origin");
    for number in 0..24 {
        assert_eq!(node.ready_holders(&format!("warm/{number}")).await.len(), 2, "nothing is evicted in vain");
    }

    for number in 0..5 {
        fetch(&upstream, node, &format!("large/{number}"), 12 * MIB).await;
    }
    for node in &cluster.nodes {
        let summary = node.ask(&["wait"]).await.unwrap();
        assert!(summary.contains("no space for all replicas"), "{summary}");
        assert_eq!(node.ready_holders("warm/0").await.len(), 2);
    }
}

#[tokio::test]
async fn a_pure_cache_stays_within_its_size_and_drops_the_keys_least_read_before_a_restart() {
    let upstream = Upstream::start().await;
    let config = format!("{CONFIG}replicas = 1\nlast_copies = \"drop\"\ncache_size = \"10MiB\"\n");
    let mut cluster = Cluster::start(1, &config, &["--files", &upstream.files_url()]).await;
    let node = &mut cluster.nodes[0];
    let old = ["a-used", "b-pinned", "c", "d", "e", "f", "g"];
    for key in old {
        fetch(&upstream, node, key, MIB).await;
    }
    node.ask(&["pin", "b-pinned"]).await.unwrap();
    // Each run counts as later than the one before, so the test need not wait for the clock.
    for _ in 0..2 {
        assert_eq!(get(node.http, "/a-used").await.unwrap().status, 200);
        node.sigterm().await;
        node.restart().await;
        node.ask(&["wait"]).await.unwrap();
    }
    old.iter().for_each(|key| upstream.remove_file(key));

    fetch(&upstream, node, "large", 4 * MIB).await;
    assert!(is_held(node, "a-used").await && !is_held(node, "c").await);
    for number in 0..12 {
        fetch(&upstream, node, &format!("new/{number}"), MIB).await;
    }
    node.ask(&["wait"]).await.unwrap();
    assert!(node.kept().iter().map(|(path, ..)| path.metadata().map_or(0, |file| file.len())).sum::<u64>() <= 10 << 20);
    assert!(is_held(node, "b-pinned").await && is_held(node, "a-used").await, "a scan displaces only itself");

    upstream.put_file("huge", noise(2, 11 * MIB), "text/plain");
    assert_eq!(get(node.http, "/huge").await.unwrap().status, 200, "it streams from the origin");
    let members = node.ask(&["members"]).await.unwrap();
    assert!(members.contains("n1 has too small a disk for `huge`"), "{members}");
}

#[tokio::test]
async fn a_cache_shrinks_to_a_lowered_size() {
    let upstream = Upstream::start().await;
    let config = format!("{CONFIG}replicas = 1\n");
    let mut cluster = Cluster::start(1, &config, &["--files", &upstream.files_url()]).await;
    let node = &mut cluster.nodes[0];
    for number in 0..100 {
        fetch(&upstream, node, &format!("old/{number}"), 40_000).await;
    }
    node.sigterm().await;
    node.with("--cache-size", "1MB");
    node.restart().await;
    let stored = || node.kept().iter().map(|(path, ..)| path.metadata().map_or(0, |file| file.len())).sum::<u64>();
    eventually("the cache is within its size", async || stored() <= 1_000_000).await;
}

#[tokio::test]
async fn a_replicated_pure_cache_serves_every_request_while_it_turns_over_and_then_converges() {
    let upstream = Upstream::start().await;
    let config = format!("{CONFIG}last_copies = \"drop\"\ncache_size = \"4MB\"\n");
    let cluster = Cluster::start(3, &config, &["--files", &upstream.files_url()]).await;
    let client = async |node: &Serve| {
        for number in 0..80 {
            let key = format!("{}/{number}", node.name);
            upstream.put_file(&key, vec![0; 100_000], "text/plain");
            let response = get(node.http, &format!("/{key}")).await.unwrap();
            assert!(response.status == 200, "{}", response.text());
        }
    };
    futures::future::join_all(cluster.nodes.iter().map(client)).await;
    for node in &cluster.nodes {
        node.ask(&["wait"]).await.unwrap();
    }
}
