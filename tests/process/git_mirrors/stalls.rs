//! A pack or an LFS object that stalls once gets a second attempt beside it, and a listing that has hung costs no second wait.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use axum::body::Body;
use futures::{future::join_all, stream};

use super::*;
use crate::origins::mock::{Mock, response};

/// The size of a file, and the bytes of its download that arrive before the stall.
const FILE_BYTES: u32 = 300_000;
const SENT: usize = 100_000;

async fn origin(protocol: u8) -> Upstream {
    let upstream = Upstream::start().await;
    upstream.create(REPO, &[("file", &noise(FILE_BYTES))]).await;
    if protocol == 0 {
        upstream.set_only_protocol_0();
    }
    upstream
}

async fn cluster_of(template: &str) -> Cluster {
    let cluster = Cluster::start(2, &QUICK.replace("25s", "60s"), &["--git", template]).await;
    cluster.until_converged().await;
    cluster
}

async fn assert_intact(checkout: &Checkout, upstream: &Upstream) {
    assert_eq!(checkout.git(&["rev-parse", "HEAD"]).await.unwrap(), upstream.head(REPO).await);
    checkout.git(&["fsck"]).await.unwrap();
}

#[tokio::test]
#[ignore = "it waits for 20 s; tests/long runs it"]
async fn the_jobs_for_a_branch_share_a_second_attempt_of_its_pack() {
    join_all([0, 2].map(async |protocol| {
        let upstream = origin(protocol).await;
        let cluster = cluster_of(&upstream.git_template()).await;
        cluster.nodes[0].ask(&["update", REPO, "--wait"]).await.unwrap();
        let jobs = join_all(cluster.nodes.iter().chain(&cluster.nodes).map(|node| clone(node, &[]))).await;
        upstream.commit(REPO, &[("more", &noise(FILE_BYTES))]).await;
        upstream.stall_once(SENT);
        join_all(jobs.iter().map(async |job| {
            job.git(&["pull", "--ff-only"]).await.unwrap();
            assert_intact(job, &upstream).await;
        }))
        .await;
        assert_eq!(upstream.downloads_beside_stall(), 1, "protocol {protocol}");
    }))
    .await;
}

#[tokio::test]
#[ignore = "it waits for 20 s; tests/long runs it"]
async fn cold_clones_share_a_second_attempt_of_the_first_pack() {
    join_all([0, 2].map(async |protocol| {
        let upstream = origin(protocol).await;
        let cluster = cluster_of(&upstream.git_template()).await;
        upstream.stall_once(SENT);
        for job in join_all(cluster.nodes.iter().chain(&cluster.nodes).map(|node| clone(node, &[]))).await {
            assert_intact(&job, &upstream).await;
        }
        assert_eq!(upstream.downloads_beside_stall(), 1, "protocol {protocol}");
    }))
    .await;
}

#[tokio::test]
#[ignore = "it waits for 20 s; tests/long runs it"]
async fn a_relayed_pack_continues_from_a_second_attempt() {
    let upstream = origin(2).await;
    let cluster = cluster_of(&upstream.git_template()).await;
    upstream.stall_once(SENT);
    assert_intact(&clone(&cluster.nodes[0], &["--depth=1"]).await, &upstream).await;
    assert!(upstream.downloads_beside_stall() >= 1);
}

#[tokio::test]
#[ignore = "it waits for 20 s; tests/long runs it"]
async fn the_clients_of_an_lfs_object_share_a_second_attempt() {
    let upstream = Upstream::start().await;
    upstream.create(REPO, &[("README", b"hello")]).await;
    let content = "large ".repeat(FILE_BYTES as usize / 6);
    upstream.commit_large(REPO, &[("a.bin", content.as_bytes())]).await;
    let cluster = cluster_of(&upstream.git_template()).await;
    upstream.stall_once(SENT);
    let path = format!("/{REPO}");
    for job in join_all(cluster.nodes.iter().map(|node| Checkout::clone_large(node.http, &path, &[]))).await {
        assert!(job.unwrap().read("a.bin") == content);
    }
    assert_eq!(upstream.downloads_beside_stall(), 1);
}

#[tokio::test]
#[ignore = "it waits for over a minute; tests/long runs it"]
async fn a_repository_whose_listing_hangs_alone_is_probed_until_it_answers() {
    let upstream = origin(2).await;
    upstream.create("org/other", &[("file", b"other")]).await;
    let hangs = Arc::new(AtomicBool::new(false));
    let shared = hangs.clone();
    let forge = Mock::start(Some(&upstream), move |request| {
        let silent = Body::from_stream(stream::pending::<Result<String, Infallible>>());
        let advertisement = [("content-type", "application/x-git-upload-pack-advertisement")];
        (shared.load(SeqCst) && request.path().contains(REPO)).then(|| response(200, &advertisement, silent))
    })
    .await;
    let cluster = Cluster::start(1, &QUICK.replace("25s", "60s"), &["--git", &forge.git_template()]).await;
    let node = &cluster.nodes[0];
    for key in [REPO, "org/other"] {
        node.ask(&["update", key, "--wait"]).await.unwrap();
    }
    hangs.store(true, SeqCst);
    assert_eq!(listing(node, REPO).await.header("x-datad-validation"), "unavailable");
    assert_eq!(listing(node, "org/other").await.header("x-datad-validation"), "fresh");
    // Only probes ask from here on. The third begins after an unconfirmed failure would have expired.
    let asked = || forge.count(|request| request.path().contains(REPO));
    for _ in 0..3 {
        let before = asked();
        eventually("another probe begins", || async { asked() > before }).await;
    }
    hangs.store(false, SeqCst);
    eventually("it is current", || async { listing(node, REPO).await.header("x-datad-validation") == "fresh" }).await;
}
