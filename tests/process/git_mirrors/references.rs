//! A client waits for, and fails by, only the references that it asks for.

use std::fs;

use super::*;

const PULL: &str = "refs/pull/1/head";

impl Mirrored {
    async fn push_broken(&self, reference: &str) {
        let blob = &self.push_files(reference, 1, 10).await[0];
        fs::remove_file(self.upstream.bare(REPO).join(format!("objects/{}/{}", &blob[..2], &blob[2..]))).unwrap();
    }

    async fn assert_clones_are_current(&self) {
        for node in &self.cluster.nodes {
            let id = self.push("refs/heads/main").await;
            assert_eq!(clone(node, &[]).await.git(&["rev-parse", "HEAD"]).await.unwrap(), id);
        }
    }
}

#[tokio::test]
async fn a_pull_request_that_never_arrives_delays_no_clone() {
    let lab = Mirrored::start(3, "").await;
    lab.push_files(PULL, 1, 2 << 20).await;
    lab.upstream.let_through(100_000);
    let (node, packs) = (&lab.cluster.nodes[0], lab.upstream.packs(REPO));
    node.ask(&["update", REPO]).await.unwrap();
    eventually("the download has begun", || async { lab.upstream.packs(REPO) > packs }).await;
    lab.assert_clones_are_current().await;
}

#[tokio::test]
async fn a_first_mirror_serves_its_branches_but_no_incomplete_listing() {
    let lab = Mirrored::start(1, "").await;
    let node = &lab.cluster.nodes[0];
    node.ask(&["forget", REPO]).await.unwrap();
    eventually("it is gone", || async { node.ready_holders(REPO).await.is_empty() }).await;
    lab.push_files(PULL, 1, 2 << 20).await;
    lab.upstream.let_through(100_000);
    lab.assert_clones_are_current().await;
    lab.upstream.set_down(true);
    stale_clone(node).await;
    for protocol in [0, 2] {
        ls_remote(&stale_url(node), protocol).await.unwrap_err();
    }
}

#[tokio::test]
async fn a_broken_reference_is_left_out_if_new_and_fails_only_its_listings_if_it_has_moved() {
    let lab = Mirrored::start(2, "").await;
    let node = &lab.cluster.nodes[0];
    lab.push(PULL).await;
    lab.push_broken("refs/pull/2/head").await;
    assert!(ls_remote(&url(node), 2).await.unwrap().contains("pull/2"), "as at the origin");
    eventually("it is reported", || async {
        get(node.http, "/-/status?check=true").await.unwrap().text().contains("refs/pull/2/head")
    })
    .await;
    let listed = ls_remote(&url(node), 2).await.unwrap();
    assert!(listed.contains(PULL) && !listed.contains("pull/2"), "{listed}");
    lab.push_broken(PULL).await;
    eventually("the mirror has found it broken", || async { ls_remote(&url(node), 2).await.is_err() }).await;
    lab.assert_clones_are_current().await;
}

#[tokio::test]
async fn branches_that_git_cannot_store_are_skipped_without_a_new_clone() {
    let lab = Mirrored::start(1, "").await;
    let (id, packs) = (lab.at_origin(&["rev-parse", "main"]).await, lab.upstream.packs(REPO));
    lab.at_origin(&["pack-refs", "--all"]).await;
    let lines = ["a", "a/b", "main", &"x".repeat(254)].map(|name| format!("{id} refs/heads/{name}\n"));
    fs::write(lab.upstream.bare(REPO).join("packed-refs"), lines.concat()).unwrap();
    let listed = ls_remote(&url(&lab.cluster.nodes[0]), 2).await.unwrap();
    assert!(listed.contains("heads/a") && !listed.contains("a/b") && !listed.contains("xxx"), "{listed}");
    assert_eq!(lab.upstream.packs(REPO), packs);
    lab.assert_clones_are_current().await;
}

#[tokio::test]
async fn a_partial_clone_gets_all_blobs_of_a_deleted_branch() {
    let lab = Mirrored::start(1, "").await;
    lab.push_files("refs/heads/gone", 12, 10).await;
    let work = Checkout::clone(lab.forge.port, &format!("/git/{REPO}.git"), &["--filter=blob:none"]).await.unwrap();
    lab.at_origin(&["update-ref", "-d", "refs/heads/gone"]).await;
    work.git(&["remote", "set-url", "origin", &url(&lab.cluster.nodes[0])]).await.unwrap();
    work.git(&["checkout", "gone"]).await.unwrap();
    assert!(work.path.join("f11").exists());
}

#[tokio::test]
async fn an_origin_that_crashes_on_ls_refs_gets_the_full_listing() {
    let mut lab = Mirrored::start(1, "").await;
    lab.forge.downgrade();
    lab.cluster.nodes[0].kill9();
    lab.cluster.nodes[0].restart().await;
    lab.assert_clones_are_current().await;
}
