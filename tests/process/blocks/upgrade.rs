//! Peers that know nothing about blocks.

use super::{MIB, Origin, assert_serves, blocks_of, cluster, harness::Cluster, until_stored, use_small_blocks};

/// Adds a node of the last release.
async fn join_old_node(cluster: &mut Cluster, name: &str) {
    let release = std::env::var("DATAD_RELEASE").expect("the path of the last release's program");
    let mut node = cluster.node(name);
    node.wrap(&["sh", "-c", "shift; exec \"$0\" \"$@\"", &release]);
    node.restart().await;
    cluster.nodes.push(node);
    cluster.until_members_are(cluster.nodes.len()).await;
}

#[tokio::test]
#[ignore = "it needs the program of a release before 0.3.0: tests/long old-upgrades"]
async fn files_are_split_only_once_all_members_are_upgraded() {
    let origin = Origin::start().await;
    let mut cluster = cluster(2, &origin).await;
    join_old_node(&mut cluster, "n3").await;
    for (file, node) in ["a", "b", "c", "d"].into_iter().zip(cluster.nodes.iter().cycle()) {
        assert_serves(node, file, &origin.put(file, 5 * MIB)).await;
        assert_eq!(blocks_of(node, file).await, [""; 0]);
    }

    let old = cluster.by_name_mut("n3");
    old.sigterm().await;
    old.wrap(&[]);
    use_small_blocks(old);
    old.restart().await;
    cluster.until_members_are(3).await;
    let files = ["e", "f", "g", "h"].map(|file| (file, origin.put(file, 5 * MIB)));
    for (file, content) in &files {
        assert_serves(&cluster.nodes[0], file, content).await;
        until_stored(&cluster, file, 5, 2).await;
    }

    // An old node that joins later must not take a stub for the file.
    join_old_node(&mut cluster, "n4").await;
    for (file, content) in &files {
        assert_serves(cluster.by_name("n4"), file, content).await;
    }
}
