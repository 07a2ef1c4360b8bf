//! A read-only disk and a small one, on real mounts.

use std::{path::Path, process::Command};

use futures::future::join_all;

use super::{
    super::{
        full::SmallDisk,
        harness::{Cluster, QUICK, Upstream, eventually, get},
    },
    cloned, led_by_n1, repositories,
};

/// A read-only mount over a directory. A remount would fail, because the node has files open for writing.
struct ReadOnly<'a>(&'a Path);

impl<'a> ReadOnly<'a> {
    fn mount(path: &'a Path) -> Self {
        assert!(Command::new("mount").args(["--bind", "-o", "ro"]).args([path, path]).status().unwrap().success());
        Self(path)
    }
}

impl Drop for ReadOnly<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.0).status();
    }
}

/// Starts three nodes, with `n1` on `disk`.
async fn cluster(disk: &SmallDisk, provider: &[&str]) -> Cluster {
    Cluster::start_with(3, QUICK, provider, |node| {
        if node.name == "n1" {
            node.use_data(disk.path());
        }
    })
    .await
}

async fn until_on_healthy_nodes(cluster: &Cluster, keys: &[String]) {
    for key in keys {
        eventually(&format!("n2 and n3 hold {key}"), async || {
            let mut holders = cluster.nodes[1].ready_holders(key).await;
            holders.sort();
            holders == ["n2", "n3"]
        })
        .await;
    }
}

async fn n1_accepts(cluster: &Cluster) -> bool {
    let members = cluster.nodes[1].ask(&["members", "--json"]).await.unwrap();
    serde_json::from_str::<serde_json::Value>(&members).unwrap()[0]["accepting"] == true
}

#[tokio::test]
async fn a_read_only_disk_fails_no_request_and_its_node_recovers() {
    let Some(disk) = SmallDisk::mount() else { return };
    let upstream = Upstream::start().await;
    let cluster = cluster(&disk, &["--git", &upstream.git_template()]).await;
    let keys = repositories(&cluster, &upstream, 4).await;
    upstream.commit(&keys[0], &[("file", b"second")]).await;

    let read_only = ReadOnly::mount(disk.path());
    assert_eq!(join_all(keys.iter().map(|key| cloned(&cluster, key))).await, ["second", "first", "first", "first"]);
    eventually("n1 stops taking keys", async || !n1_accepts(&cluster).await).await;
    assert!(cluster.nodes[0].log().contains("cannot write to the data directory: Read-only file system"));
    until_on_healthy_nodes(&cluster, &keys).await;

    drop(read_only);
    for key in &keys {
        eventually("n1 gets its key back", async || cluster.nodes[1].ready_holders(key).await.contains(&"n1".into()))
            .await;
    }
    assert!(n1_accepts(&cluster).await);
}

#[tokio::test]
async fn files_that_are_too_large_for_one_disk_go_to_the_next_nodes() {
    let Some(disk) = SmallDisk::mount() else { return };
    let upstream = Upstream::start().await;
    let cluster = cluster(&disk, &["--files", &upstream.files_url()]).await;
    let (keys, content) = (led_by_n1(&cluster, 2).await, bytes::Bytes::from(vec![7; 36 << 20]));
    for (key, node) in keys.iter().zip(&cluster.nodes) {
        upstream.put_file(key, content.clone(), "application/octet-stream");
        let response = get(node.http, &format!("/{key}")).await.unwrap();
        assert!(response.body == content, "{} with {} bytes", response.status, response.body.len());
    }
    until_on_healthy_nodes(&cluster, &keys).await;
    eventually("n1 still takes smaller keys", async || n1_accepts(&cluster).await).await;
}
