//! The origin changes a file of which the cluster holds some blocks, or all.

use super::{
    Answer, Cluster, MIB, Origin, Serve, assert_serves, eventually, full::SmallDisk, request, until_stored,
    use_small_blocks,
};

const FILE: &str = "table.parquet";
const RELOAD: &[(&str, &str)] = &[("cache-control", "no-cache")];

/// Unlike `QUICK`, this sets no refresh, which would give all files a lifetime.
const DEFAULTS: &str = "profile = 'local'\ndisk_high = 1.0\ndisk_low = 0.999\n";

async fn start(origin: &Origin, nodes: usize, options: &[&str]) -> Cluster {
    Cluster::start_with(nodes, DEFAULTS, &[&["--files", &origin.url], options].concat(), use_small_blocks).await
}

async fn read_block(node: &Serve, number: usize) -> Answer {
    let range = format!("bytes={}-{}", number * MIB, (number + 1) * MIB - 1);
    request(node, "GET", FILE, &[("range", &range)]).await
}

#[tokio::test]
async fn a_partly_held_file_follows_its_origin_at_once() {
    let origin = Origin::start().await;
    let cluster = start(&origin, 3, &[]).await;
    origin.put(FILE, 6 * MIB);
    for (node, size) in cluster.nodes.iter().zip([7, 8, 9]) {
        read_block(node, 0).await;
        origin.put(FILE, size * MIB);
        let head = request(node, "HEAD", FILE, &[]).await;
        assert_eq!([head.header("content-length"), head.header("x-datad-split")], [&*(size * MIB).to_string(), ""]);
        read_block(node, 0).await;
        until_stored(&cluster, FILE, 1, 2).await;
        let content = origin.put(FILE, size * MIB);
        assert!(read_block(node, 0).await.body == content[..MIB], "the held block is outdated");
    }
    until_stored(&cluster, FILE, 1, 2).await;
    let content = origin.put(FILE, 6 * MIB);
    assert_serves(&cluster.nodes[0], FILE, &content).await;
}

#[tokio::test]
async fn a_lower_tier_does_not_mix_its_upstreams_old_copy_with_the_new_version() {
    let origin = Origin::start().await;
    let upper = start(&origin, 1, &[]).await;
    let url = format!("http://127.0.0.1:{}", upper.nodes[0].http);
    let lower = Cluster::start_with(1, DEFAULTS, &["--files", &url], use_small_blocks).await;
    let mut content = origin.put(FILE, 6 * MIB);
    assert_serves(&upper.nodes[0], FILE, &content).await;
    until_refilled(&upper, content.len()).await;
    content = origin.put(FILE, 5 * MIB);
    assert_eq!(request(&lower.nodes[0], "HEAD", FILE, &[]).await.header("content-length"), content.len().to_string());
    // A query begins with an unknown file, with the start of a missing block, and with the end of one.
    for start in [0, 2 * MIB, 4 * MIB - 100] {
        assert_serves(&upper.nodes[0], FILE, &content).await;
        until_refilled(&upper, content.len()).await;
        lower.until_stored().await;
        content = origin.put(FILE, 6 * MIB);
        for range in [start..(start / MIB + 1) * MIB, 0..MIB] {
            let bytes = format!("bytes={}-{}", range.start, range.end - 1);
            let found = request(&lower.nodes[0], "GET", FILE, &[("range", &bytes)]).await;
            assert!(found.body == content[range], "{bytes} is outdated: {:?}", found.headers);
        }
    }
}

#[tokio::test]
async fn a_full_node_follows_a_partly_held_file_that_is_overwritten_or_deleted() {
    let Some(disk) = SmallDisk::mount() else { return };
    let origin = Origin::start().await;
    let options = ["--files", &origin.url, "--disk-high", "0.5", "--disk-low", "0.4", "--last-copies", "keep"];
    let cluster = Cluster::start_with(1, DEFAULTS, &options, |node| {
        use_small_blocks(node);
        node.use_data(disk.path());
    })
    .await;
    let node = &cluster.nodes[0];
    origin.put(FILE, 6 * MIB);
    // The first range of an unknown file may bypass the cache.
    for _ in 0..2 {
        read_block(node, 0).await;
        cluster.until_held(FILE, 1).await;
    }
    until_stored(&cluster, FILE, 1, 1).await;
    disk.fill();
    eventually("new keys are refused", || async {
        let members = node.ask(&["members", "--json"]).await.unwrap();
        serde_json::from_str::<serde_json::Value>(&members).unwrap()[0]["accepting"] == false
    })
    .await;
    for block in [3, 0] {
        let content = origin.put(FILE, 6 * MIB);
        let found = read_block(node, block).await;
        assert!(found.body == content[block * MIB..][..MIB], "block {block}: {} {:.300}", found.status, found.text());
    }
    origin.delete(FILE);
    for block in [3, 0] {
        assert_eq!(read_block(node, block).await.status, 404, "block {block}");
    }
}

#[tokio::test]
async fn a_partly_held_file_is_stale_in_an_outage_and_gone_after_its_deletion() {
    let origin = Origin::start().await;
    let cluster = start(&origin, 3, &[]).await;
    let content = origin.put(FILE, 6 * MIB);
    read_block(&cluster.nodes[0], 0).await;
    until_stored(&cluster, FILE, 1, 2).await;
    origin.set_down(true);
    for node in &cluster.nodes {
        let held = read_block(node, 0).await;
        assert!(held.body == content[..MIB] && held.header("cache-status").contains("stale"), "{:?}", held.headers);
    }
    origin.delete(FILE);
    for node in &cluster.nodes {
        assert_eq!(request(node, "GET", FILE, &[]).await.status, 404);
        assert_eq!(request(node, "HEAD", FILE, &[]).await.status, 404);
        assert_eq!(read_block(node, 3).await.status, 404);
    }
    // The mock fails only for the files that it has.
    origin.put(FILE, MIB);
    assert_eq!(read_block(&cluster.nodes[0], 0).await.status, 404, "an outage does not bring it back");
}

#[tokio::test]
async fn a_block_fetch_a_rule_or_a_complete_copy_spares_the_check() {
    for (options, checks) in [(&[][..], 1), (&["--cache-rule", "* max-age=1h"], 0)] {
        let origin = Origin::start().await;
        let cluster = start(&origin, 1, options).await;
        let node = &cluster.nodes[0];
        let cost = async |block| {
            let before = origin.requests();
            assert_eq!(read_block(node, block).await.status, 206);
            origin.requests() - before
        };
        let content = origin.put(FILE, 6 * MIB);
        cost(0).await;
        until_stored(&cluster, FILE, 1, 1).await;
        assert_eq!([cost(0).await, cost(1).await], [checks, 1]);
        assert_serves(node, FILE, &content).await;
        until_stored(&cluster, FILE, 6, 1).await;
        assert_eq!(cost(0).await, 0);
    }
}

#[tokio::test]
async fn a_complete_file_becomes_complete_again_after_one_head() {
    let origin = Origin::start().await;
    let cluster = start(&origin, 3, &[]).await;
    // The first version is too small to be split.
    let mut content = origin.put(FILE, MIB);
    assert_serves(&cluster.nodes[0], FILE, &content).await;
    cluster.until_held(FILE, 2).await;
    for (node, blocks) in cluster.nodes.iter().zip([8, 6, 4]) {
        content = origin.put(FILE, blocks * MIB);
        assert_eq!(request(node, "HEAD", FILE, RELOAD).await.header("content-length"), content.len().to_string());
        until_refilled(&cluster, content.len()).await;
    }
    origin.set_down(true);
    assert_serves(&cluster.nodes[1], FILE, &content).await;
}

#[tokio::test]
async fn a_refill_survives_a_crash_and_another_change() {
    let origin = Origin::start().await;
    let mut cluster = start(&origin, 1, &[]).await;
    assert_serves(&cluster.nodes[0], FILE, &origin.put(FILE, 4 * MIB)).await;
    until_stored(&cluster, FILE, 4, 1).await;
    origin.put(FILE, 8 * MIB);
    origin.stall(4 * MIB..8 * MIB);
    request(&cluster.nodes[0], "HEAD", FILE, RELOAD).await;
    eventually("the refill runs", || async { origin.ranges(FILE).iter().any(|range| range.start >= 4 * MIB) }).await;
    cluster.nodes[0].kill9();
    origin.resume();
    let content = origin.put(FILE, 6 * MIB);
    cluster.nodes[0].restart().await;
    until_refilled(&cluster, content.len()).await;
    origin.set_down(true);
    assert_serves(&cluster.nodes[0], FILE, &content).await;
}

/// Waits until the file has the blocks of its version with this size, and no other key.
async fn until_refilled(cluster: &Cluster, size: usize) {
    eventually("the refill has ended", || async {
        let blocks = super::blocks_of(&cluster.nodes[0], FILE).await;
        blocks.len() == size / MIB && blocks.iter().all(|block| block.contains(&format!("/{size}.")))
    })
    .await;
}
