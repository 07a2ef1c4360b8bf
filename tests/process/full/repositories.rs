//! A git client does not wait for disk space, and the mirror follows when there is some.

use std::path::Path;

use super::{SmallDisk, noise};
use crate::harness::{Checkout, Cluster, QUICK, Serve, Upstream, eventually, git};

async fn cluster(disk: &SmallDisk, nodes: usize, upstream: &Upstream) -> Cluster {
    let on_disk = |node: &mut Serve| {
        node.use_data(&disk.path().join(&node.name));
        node.with("--disk-high", "0.9");
        node.with("--disk-low", "0.8");
    };
    Cluster::start_with(nodes, QUICK, &["--git", &upstream.git_template()], on_disk).await
}

async fn clone(node: &Serve, options: &[&str]) -> Checkout {
    // Git gives up after a silence that is shorter than the wait for an eviction.
    let impatient = ["-c", "http.lowSpeedLimit=1", "-c", "http.lowSpeedTime=7"];
    Checkout::clone(node.http, "/-/stale/repo", &[&impatient, options].concat()).await.unwrap()
}

async fn until_mirrored(cluster: &Cluster) {
    for node in &cluster.nodes {
        eventually("no fetch is pending", || async { node.status().await.unwrap()["pending_fetches"] == 0 }).await;
    }
}

#[tokio::test]
async fn full_nodes_relay_one_pack_for_all_and_mirror_it_later() {
    let upstream = Upstream::start().await;
    upstream.create("repo", &[("file", b"first")]).await;
    for nodes in [1, 2] {
        let Some(disk) = SmallDisk::mount() else { return };
        let cluster = cluster(&disk, nodes, &upstream).await;
        disk.fill_but(1_500);
        for node in &cluster.nodes {
            eventually("doctor names the disks", || async {
                node.doctor().await.matches("takes no new keys").count() == nodes
            })
            .await;
        }
        let packs = upstream.packs("repo");
        for node in cluster.nodes.iter().cycle().take(3) {
            assert_eq!(clone(node, &[]).await.read("file"), "first");
        }
        assert_eq!(upstream.packs("repo"), packs + 1);

        disk.make_room();
        until_mirrored(&cluster).await;
        upstream.set_down(true);
        assert_eq!(clone(&cluster.nodes[0], &[]).await.read("file"), "first");
        upstream.set_down(false);
    }
}

#[tokio::test]
async fn a_push_that_does_not_fit_into_the_mirror_is_relayed() {
    let Some(disk) = SmallDisk::mount() else { return };
    let upstream = Upstream::start().await;
    upstream.create("repo", &[("file", b"first")]).await;
    let cluster = cluster(&disk, 1, &upstream).await;
    let node = &cluster.nodes[0];
    node.ask(&["pin", "repo"]).await.unwrap();
    cluster.until_held("repo", 1).await;
    let work = clone(node, &[]).await;
    disk.fill_but(200);

    upstream.commit("repo", &[("file", b"second"), ("large", &noise(1, 1 << 20))]).await;
    let pushed = upstream.head("repo").await;
    work.git(&["fetch", "origin", &pushed]).await.unwrap();
    for options in [&[][..], &["--depth=1"], &["-c", "protocol.version=0"]] {
        assert_eq!(clone(node, options).await.read("file"), "second");
    }
    let negotiated = work.git(&["fetch", "--negotiate-only", &format!("--negotiation-tip={pushed}"), "origin"]).await;
    assert!(negotiated.unwrap().contains(&pushed));
    eventually("doctor has the cause", || async { node.doctor().await.contains("its fetch fails") }).await;

    disk.make_room();
    until_mirrored(&cluster).await;
    upstream.set_down(true);
    let listed =
        git(Path::new("/"), ["ls-remote", &format!("http://127.0.0.1:{}/-/stale/repo", node.http)]).await.unwrap();
    assert!(listed.contains(&pushed), "{listed}");
}

#[tokio::test]
async fn a_relayed_branch_does_not_go_back_after_a_restart_on_a_full_disk() {
    let Some(disk) = SmallDisk::mount() else { return };
    let upstream = Upstream::start().await;
    upstream.create("repo", &[("file", b"first")]).await;
    let mut cluster = cluster(&disk, 1, &upstream).await;
    cluster.nodes[0].ask(&["pin", "repo"]).await.unwrap();
    cluster.until_held("repo", 1).await;
    let work = clone(&cluster.nodes[0], &[]).await;
    until_mirrored(&cluster).await;
    disk.fill_but(0);

    upstream.commit("repo", &[("large", &noise(1, 1 << 20))]).await;
    work.git(&["fetch"]).await.unwrap();
    upstream.set_down(true);
    cluster.nodes[0].kill9();
    cluster.nodes[0].restart().await;
    let refused = work.git(&["fetch"]).await.unwrap_err();
    assert!(refused.contains("a newer refs/heads/main"), "{refused}");
}
