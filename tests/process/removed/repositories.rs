//! Repositories, with their routes and LFS objects.

use std::path::Path;

use super::*;
use crate::harness::{Checkout, QUICK, eventually, git};

/// A cluster that holds `repo` and its LFS object.
struct Held {
    cluster: Cluster,
    gate: Gate,
    commit: String,
    object: String,
    _upstream: Upstream,
}

impl Held {
    async fn start(nodes: usize, options: &[&str]) -> Self {
        let upstream = Upstream::start().await;
        upstream.create("repo", &[("file", b"first")]).await;
        let oids = upstream.commit_large("repo", &[("large.bin", b"large")]).await;
        let gate = Gate::start(&upstream).await;
        let cluster = Cluster::start(nodes, QUICK, &[&["--git", &gate.mock.git_template()], options].concat()).await;
        Checkout::clone_large(cluster.nodes[0].http, "/repo", &[]).await.unwrap();
        cluster.nodes[0].ask(&["update", "repo", "--wait"]).await.unwrap();
        cluster.until_stored().await;
        let object = format!("/repo/info/lfs/objects/{}/5", oids[0]);
        Self { cluster, gate, commit: upstream.head("repo").await, object, _upstream: upstream }
    }

    /// Checks the reads that need no check while the repository exists, and a stale listing.
    async fn assert_reads(&self, status: u16) {
        assert_status(&self.cluster, &self.object, status).await;
        assert_status(&self.cluster, &format!("/repo/-/raw/{}/file", self.commit), status).await;
        assert_status(&self.cluster, "/-/stale/repo/info/refs?service=git-upload-pack", status).await;
        let folder = tempfile::tempdir().unwrap();
        git(folder.path(), ["init", "--quiet"]).await.unwrap();
        let fetched = git(folder.path(), ["fetch", "--no-tags", &self.url(), &self.commit]).await;
        assert_eq!(fetched.is_ok(), status == 200, "{fetched:?}");
    }

    fn url(&self) -> String {
        format!("http://127.0.0.1:{}/repo", self.cluster.nodes[0].http)
    }

    async fn list(&self) -> Result<String, String> {
        git(Path::new("/"), ["ls-remote", &self.url()]).await
    }
}

#[tokio::test]
async fn a_deletion_ends_all_reads_until_the_origin_has_the_repository_again() {
    let mut held = Held::start(3, &["--git-stale", "serve", "--not-found-ttl", "1s"]).await;
    held.assert_reads(200).await;
    held.gate.answer("repo", 404);
    let error = held.list().await.unwrap_err();
    assert!(error.contains("there is no key repo"), "{error}");
    held.assert_reads(404).await;
    held.gate.answer("", 503);
    if restart_later(&mut held.cluster, "+0").await {
        held.assert_reads(404).await;
    }
    held.gate.open();
    let port = held.cluster.nodes[0].http;
    eventually("it is back", async || get(port, &held.object).await.unwrap().status == 200).await;
    held.assert_reads(200).await;
}

#[tokio::test]
async fn a_repository_that_became_private_is_bridged_for_the_grace_period() {
    let mut held = Held::start(2, &[]).await;
    held.gate.answer("repo", 401);
    let error = held.list().await.unwrap_err();
    assert!(error.contains("access to the origin is denied") && error.contains("/-/stale/"), "{error}");
    held.assert_reads(200).await;
    if restart_later(&mut held.cluster, AFTER_GRACE).await {
        held.assert_reads(403).await;
        held.gate.open();
        assert!(held.list().await.unwrap().contains(&held.commit));
        held.assert_reads(200).await;
    }
}

#[tokio::test]
async fn a_kept_repository_can_be_cloned_after_its_deletion_with_a_warning() {
    let held = Held::start(1, &["--cache-rule", "repo deleted=keep"]).await;
    held.gate.answer("repo", 404);
    let folder = tempfile::tempdir().unwrap();
    let mut clone = tokio::process::Command::new("git");
    let output = clone.args(["clone", "--bare", &held.url()]).current_dir(&folder).output().await.unwrap();
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && printed.contains("the origin has deleted it"), "{printed}");
    held.assert_reads(200).await;
}
