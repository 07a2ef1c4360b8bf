//! Blocks follow their file through pins, updates and forgets.

use serde_json::Value;

use super::{
    MIB, Origin, assert_serves, blocks_of,
    harness::{Cluster, QUICK, eventually},
    request, until_stored, use_small_blocks,
};

#[tokio::test]
async fn blocks_follow_their_file() {
    let origin = Origin::start().await;
    // The allow list names only the file.
    let cluster = Cluster::start_with(3, QUICK, &["--files", &origin.url, "--allow", "model"], use_small_blocks).await;
    let node = &cluster.nodes[0];
    origin.put("model", 6 * MIB);
    request(node, "GET", "model", &[("range", "bytes=0-9")]).await;
    until_stored(&cluster, "model", 1, 2).await;
    let block = blocks_of(node, "model").await.remove(0);
    for spelling in [block.replace('%', "%25"), block] {
        assert!(request(node, "GET", &spelling, &[]).await.status.is_client_error(), "{spelling}");
    }

    node.ask(&["pin", "model", "--replicas", "3"]).await.unwrap();
    until_stored(&cluster, "model", 6, 3).await;
    let listed: Vec<Value> = serde_json::from_str(&node.ask(&["keys", "--sizes", "--json"]).await.unwrap()).unwrap();
    assert_eq!((listed.len(), listed[0]["bytes"].as_u64().unwrap() >> 20), (1, 6), "{listed:?}");

    let content = origin.put("model", 5 * MIB);
    node.ask(&["update", "model", "--wait"]).await.unwrap();
    until_stored(&cluster, "model", 5, 3).await;

    for node in &cluster.nodes {
        node.ask(&["forget", "model"]).await.unwrap();
        for other in &cluster.nodes {
            eventually("no key is left", || async { other.ask(&["keys", "--json"]).await.unwrap().trim() == "[]" })
                .await;
        }
        node.ask(&["update", "model", "--wait"]).await.unwrap();
        until_stored(&cluster, "model", 5, 2).await;
    }
    origin.set_down(true);
    assert_serves(node, "model", &content).await;
}

#[tokio::test]
async fn a_pinned_file_is_completed_after_a_crash() {
    let origin = Origin::start().await;
    let mut cluster = super::cluster(1, &origin).await;
    origin.put("model", 8 * MIB);
    origin.stall(0..8 * MIB);
    cluster.nodes[0].ask(&["pin", "model", "--replicas", "1"]).await.unwrap();
    eventually("the first blocks are requested", || async { !origin.ranges("model").is_empty() }).await;
    cluster.nodes[0].kill9();
    origin.resume();
    cluster.nodes[0].restart().await;
    until_stored(&cluster, "model", 8, 1).await;
}
