//! A job that starts just before its push succeeds when it retries.

use std::time::Instant;

use futures::future::join_all;

use super::*;

const LATE: &str = "org/late";

/// Fetches a commit as actions/checkout does, which lists no references.
async fn job(node: &Serve, id: &str) -> Result<String, String> {
    let folder = tempfile::tempdir().unwrap();
    git(folder.path(), ["init", "--quiet"]).await?;
    git(folder.path(), ["fetch", "--quiet", "--no-tags", "--depth=1", &url(node), id]).await?;
    git(folder.path(), ["rev-parse", "FETCH_HEAD"]).await
}

impl Mirrored {
    /// Returns a commit that the origin lacks, and the command that pushes it.
    async fn unpushed(&self) -> (String, impl Future<Output = String>) {
        let work = Checkout::clone(self.forge.port, &format!("/git/{REPO}.git"), &[]).await.unwrap();
        work.git(&["commit", "--allow-empty", "--message=late"]).await.unwrap();
        let bare = self.upstream.bare(REPO).display().to_string();
        let id = work.git(&["rev-parse", "HEAD"]).await.unwrap();
        (id, async move { work.git(&["push", &bare, "main"]).await.unwrap() })
    }
}

#[tokio::test]
async fn a_missing_commit_is_asked_for_again_by_its_id_alone() {
    let lab = Mirrored::start(3, "").await;
    let nodes = &lab.cluster.nodes;
    let (id, push) = lab.unpushed().await;
    assert!(job(&nodes[0], &id).await.unwrap_err().contains("not our ref"));
    let began = Instant::now();
    let listings = lab.upstream.advertised(REPO);
    let packs = lab.upstream.packs(REPO);
    for _ in 0..2 {
        for refused in join_all(nodes.iter().cycle().take(9).map(|node| job(node, &id))).await {
            assert!(refused.unwrap_err().contains("not our ref"));
        }
    }
    assert!(lab.upstream.packs(REPO) - packs <= 1 + began.elapsed().as_secs() as usize);
    assert!(lab.upstream.advertised(REPO) - listings <= began.elapsed().as_secs() as usize / 25);
    push.await;
    for fetched in join_all(nodes.iter().map(|node| job(node, &id))).await {
        assert_eq!(fetched.unwrap(), id);
    }
}

#[tokio::test]
async fn a_missing_repository_is_asked_for_again() {
    let lab = Mirrored::start(3, "").await;
    let nodes = &lab.cluster.nodes;
    assert_eq!(listing(&nodes[0], LATE).await.status, 404);
    let began = Instant::now();
    let requests = lab.upstream.requests();
    for _ in 0..2 {
        for response in join_all(nodes.iter().cycle().take(12).map(|node| listing(node, LATE))).await {
            assert_eq!(response.status, 404);
        }
    }
    assert!(lab.upstream.requests() - requests <= 1 + began.elapsed().as_secs() as usize);
    lab.upstream.create(LATE, &[("file", b"late")]).await;
    let path = format!("/{LATE}");
    for work in join_all(nodes.iter().map(|node| Checkout::clone(node.http, &path, &[]))).await {
        assert_eq!(work.unwrap().read("file"), "late");
    }
}

#[tokio::test]
async fn an_explicit_ttl_or_a_maximum_age_keeps_an_absence() {
    for settings in ["not_found_ttl = '30s'", "git_max_age = ['1h']"] {
        let lab = Mirrored::start(1, settings).await;
        let node = &lab.cluster.nodes[0];
        let (id, push) = lab.unpushed().await;
        job(node, &id).await.unwrap_err();
        assert_eq!(listing(node, LATE).await.status, 404);
        push.await;
        lab.upstream.create(LATE, &[("file", b"late")]).await;
        let requests = lab.upstream.requests();
        job(node, &id).await.unwrap_err();
        assert_eq!(listing(node, LATE).await.status, 404);
        assert_eq!(lab.upstream.requests(), requests, "{settings}");
    }
}

#[tokio::test]
async fn a_denial_stays_cached_although_it_looks_like_an_absence() {
    let upstream = Upstream::start().await;
    upstream.set_authorization("Bearer secret");
    let cluster = Cluster::start(1, QUICK, &["--git", &upstream.git_template()]).await;
    assert_eq!(listing(&cluster.nodes[0], LATE).await.status, 404);
    let requests = upstream.requests();
    assert_eq!(listing(&cluster.nodes[0], LATE).await.status, 404);
    assert_eq!(upstream.requests(), requests);
}
