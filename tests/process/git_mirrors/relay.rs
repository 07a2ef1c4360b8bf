//! Requests that need no history are served while there is no mirror.

use super::*;
use crate::harness::Cloning;

const PULL: &str = "refs/pull/1/head";
const HISTORY_BYTES: u32 = 6 << 20;

impl Mirrored {
    /// Starts an empty cluster. The origin has a small tip on a large history, and holds back the end of that.
    pub(super) async fn cold(nodes: usize, settings: &str) -> Self {
        let upstream = Upstream::start().await;
        upstream.create(REPO, &[("file", &noise(HISTORY_BYTES))]).await;
        upstream.commit(REPO, &[("file", b"tip")]).await;
        git(&upstream.bare(REPO), ["config", "uploadpack.allowFilter", "true"]).await.unwrap();
        upstream.let_through(100_000);
        let forge = Forge::start(&upstream).await;
        // The forge would hold back the start of a pack as well.
        let cluster = Cluster::start(nodes, &format!("{QUICK}{settings}"), &["--git", &upstream.git_template()]).await;
        Self { cluster, forge, upstream }
    }
}

/// Fetches one commit into an empty repository, as a CI job does.
pub(super) async fn job(node: &Serve, protocol: u8, revision: &str) -> Result<String, String> {
    let folder = tempfile::tempdir().unwrap();
    let version = format!("protocol.version={protocol}");
    git(folder.path(), ["init", "--quiet"]).await?;
    git(folder.path(), ["-c", &version, "fetch", "--quiet", "--depth=1", &stale_url(node), revision]).await?;
    git(folder.path(), ["rev-parse", "FETCH_HEAD"]).await
}

#[tokio::test]
async fn small_requests_share_one_pack_each_and_work_in_a_later_outage() {
    let lab = Mirrored::cold(3, "").await;
    let nodes = &lab.cluster.nodes;
    let head = lab.upstream.head(REPO).await;
    for node in nodes {
        assert_eq!(job(node, 2, "main").await.unwrap(), head);
    }
    lab.until_packs(2).await;
    assert_eq!(lab.upstream.packs(REPO), 2, "the history and the tip");
    for node in nodes {
        assert_eq!(get(node.http, &format!("/{REPO}/-/raw/main/file")).await.unwrap().text(), "tip");
    }
    assert_eq!(lab.upstream.packs(REPO), 3);
    for missing in ["main/other", "other/file"] {
        assert_eq!(get(nodes[0].http, &format!("/{REPO}/-/raw/{missing}")).await.unwrap().status, 404);
    }
    assert_eq!(clone(&nodes[0], &["--filter=blob:none"]).await.read("file"), "tip");

    let pushed = lab.push("refs/heads/main").await;
    let pull = lab.push(PULL).await;
    let rewritten = lab.push("refs/heads/topic").await;
    for protocol in [2, 0] {
        for (revision, id) in [("main", &pushed), (PULL, &pull), ("topic", &rewritten)] {
            assert_eq!(job(&nodes[1], protocol, revision).await.unwrap(), *id);
        }
    }
    lab.at_origin(&["branch", "-D", "topic"]).await;
    lab.upstream.let_through(usize::MAX);
    lab.until_mirrored().await;
    lab.upstream.set_down(true);
    for (node, protocol) in nodes.iter().zip([0, 2, 2]) {
        for (revision, id) in [("main", &pushed), (PULL, &pull), (&rewritten, &rewritten)] {
            assert_eq!(job(node, protocol, revision).await.unwrap(), *id);
        }
    }
}

#[tokio::test]
async fn full_clones_read_the_first_pack_while_it_arrives_or_wait_with_progress() {
    let lab = Mirrored::cold(2, "").await;
    lab.push("refs/heads/topic").await;
    let start = |node: usize, protocol: &str, options: &[&str]| {
        // git shows no progress while it unpacks a few objects.
        let settings = ["-c", protocol, "-c", "transfer.unpackLimit=1"];
        Cloning::start(lab.cluster.nodes[node].http, &format!("/{REPO}"), &settings, options)
    };
    let clones = [
        (start(0, "protocol.version=0", &[]), "Receiving objects"),
        (start(1, "protocol.version=2", &[]), "Receiving objects"),
        (start(0, "protocol.version=0", &["--single-branch"]), "Waiting for the mirror"),
    ];
    for (cloning, progress) in &clones {
        eventually(progress, || async { cloning.words().contains(progress) }).await;
    }
    lab.upstream.let_through(usize::MAX);
    for (cloning, _) in clones {
        assert_eq!(cloning.end().await.unwrap().read("file"), "tip");
    }
    lab.until_mirrored().await;
    assert_eq!(lab.upstream.packs(REPO), 1);
}

#[tokio::test]
async fn a_restricted_mirror_relays_only_its_own_tips() {
    let lab = Mirrored::cold(1, "git_exclude_refs = ['refs/pull/']\ngit_fetch_by_id = false\n").await;
    let node = &lab.cluster.nodes[0];
    let excluded = lab.push(PULL).await;
    job(node, 2, "main").await.unwrap();
    assert!(!ls_remote(&url(node), 0).await.unwrap().contains(PULL));
    lab.until_packs(2).await;
    let listings = lab.upstream.advertised(REPO);
    let release = async {
        eventually("the node has looked for it", || async { lab.upstream.advertised(REPO) > listings }).await;
        lab.upstream.let_through(usize::MAX);
    };
    let (refused, ()) = tokio::join!(job(node, 2, &excluded), release);
    assert!(refused.unwrap_err().contains("not our ref"));
    assert_eq!(lab.upstream.packs(REPO), 2);
}

#[tokio::test]
async fn a_relayed_fetch_waits_for_the_limit_of_its_origin() {
    let lab = Mirrored::cold(1, "origin_limits = ['org/=1']\n").await;
    ls_remote(&url(&lab.cluster.nodes[0]), 2).await.unwrap();
    lab.until_packs(1).await;
    let cloning = Cloning::start(lab.cluster.nodes[0].http, &format!("/{REPO}"), &[], &["--filter=blob:none"]);
    eventually("it shows progress", || async { cloning.words().contains("received") }).await;
    assert_eq!(lab.upstream.packs(REPO), 1);
    lab.upstream.let_through(usize::MAX);
    assert_eq!(cloning.end().await.unwrap().read("file"), "tip");
}

#[tokio::test]
async fn a_full_listing_does_not_wait_for_the_pull_requests_of_a_new_mirror() {
    let lab = Mirrored::cold(2, "").await;
    let root = lab.at_origin(&["commit-tree", "-m", "root", "main^{tree}"]).await;
    lab.at_origin(&["update-ref", PULL, "main"]).await;
    lab.at_origin(&["update-ref", "refs/heads/main", &root]).await;
    clone(&lab.cluster.nodes[0], &[]).await;
    for node in &lab.cluster.nodes {
        assert_eq!(job(node, 0, "main").await.unwrap(), root);
    }
}

#[tokio::test]
async fn a_repository_that_fits_on_no_node_is_downloaded_once_and_then_relayed() {
    let lab = Mirrored::cold(3, "cache_size = '3MB'\n").await;
    let nodes = &lab.cluster.nodes;
    lab.upstream.let_through(usize::MAX);
    assert_eq!(clone(&nodes[0], &[]).await.read("file"), "tip");
    eventually("its size is known", || async { nodes[0].doctor().await.contains("relayed") }).await;
    let packs = lab.upstream.packs(REPO);
    assert!(packs <= 2, "the client reads the cluster's pack, or gets another if that ends first");
    for node in nodes {
        let pushed = lab.push("refs/heads/main").await;
        assert_eq!(job(node, 2, "main").await.unwrap(), pushed);
    }
    assert_eq!(lab.upstream.packs(REPO), packs + 3);
    job(&nodes[1], 0, "main").await.unwrap();
    assert_eq!(get(nodes[2].http, &format!("/{REPO}/-/raw/main/file")).await.unwrap().text(), "tip");
    let report = nodes[0].doctor().await;
    assert!(report.contains(REPO) && report.contains("relayed"), "{report}");
}
