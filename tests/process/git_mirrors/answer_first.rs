//! A client waits only for what it wants, and the mirror follows by itself.

use std::{sync::Arc, time::Duration};

use datad_gossip::{
    config::{NodeConfig, Profile},
    gateway::Gateway,
    providers::{Git, GitConfig},
    testing,
};
use futures::future::join_all;

use super::{relay::job, *};
use crate::harness::Cloning;

const PAGES: &str = "refs/heads/gh-pages";

impl Mirrored {
    /// Starts a cluster whose mirror has an old `gh-pages`. The origin holds back the large pack of the new one.
    async fn behind(nodes: usize, settings: &str) -> (Self, String) {
        let lab = Self::start(nodes, settings).await;
        lab.push(PAGES).await;
        lab.cluster.nodes[0].ask(&["update", REPO, "--wait"]).await.unwrap();
        lab.push_files(PAGES, 1, 2 << 20).await;
        lab.upstream.let_through(100_000);
        let pages = lab.at_origin(&["rev-parse", PAGES]).await;
        (lab, pages)
    }

    /// Clones from the origin, and points the clone at `node`.
    async fn workspace(&self, node: &Serve) -> Checkout {
        let work = Checkout::clone(self.forge.port, &format!("/git/{REPO}.git"), &[]).await.unwrap();
        work.git(&["remote", "set-url", "origin", &url(node)]).await.unwrap();
        work
    }

    async fn restart_all(&mut self) {
        for node in &mut self.cluster.nodes {
            node.kill9();
            node.restart().await;
        }
    }
}

#[tokio::test]
async fn a_large_push_delays_neither_listings_nor_fetches_of_other_branches() {
    let (lab, pages) = Mirrored::behind(3, "").await;
    let packs = lab.upstream.packs(REPO);
    for (node, protocol) in lab.cluster.nodes.iter().zip([0, 2, 2]) {
        let direct = ls_remote(&format!("http://127.0.0.1:{}/git/{REPO}.git", lab.forge.port), protocol).await;
        assert_eq!(ls_remote(&url(node), protocol).await, direct);
        assert_eq!(clone(node, &["--depth=1"]).await.read("file"), "first");
    }
    lab.until_packs(packs + 1).await;
    for (number, node) in lab.cluster.nodes.iter().enumerate() {
        let pushed = lab.push("refs/heads/main").await;
        // A clone of one branch gets a tag only if the server sends it unasked.
        for tag in [format!("with-commit-{number}"), format!("after-commit-{number}")] {
            lab.at_origin(&["tag", "--message=release", &tag, "main"]).await;
            let work = clone(node, &["--depth=1"]).await;
            assert_eq!(work.git(&["rev-parse", &format!("{tag}^{{commit}}")]).await.unwrap(), pushed);
        }
    }
    assert!(lab.cluster.nodes[0].doctor().await.contains("lacks what clients were served"));

    lab.upstream.let_through(usize::MAX);
    lab.until_mirrored().await;
    lab.cluster.until_converged().await;
    lab.upstream.set_down(true);
    for node in &lab.cluster.nodes {
        assert_eq!(job(node, 2, "gh-pages").await.unwrap(), pages);
    }
}

#[tokio::test]
async fn a_filtered_fetch_is_relayed_and_its_branch_never_goes_back_in_an_outage() {
    let (mut lab, pages) = Mirrored::behind(2, "").await;
    let node = &lab.cluster.nodes[1];
    let work = clone(node, &["--filter=blob:none"]).await;
    assert_eq!(work.git(&["rev-parse", "origin/gh-pages"]).await.unwrap(), pages);

    lab.upstream.set_down(true);
    lab.upstream.break_off();
    lab.restart_all().await;
    lab.cluster.until_held(REPO, 2).await;
    for node in &lab.cluster.nodes {
        job(node, 2, "gh-pages").await.unwrap_err();
        job(node, 2, "main").await.unwrap();
        let error = job(node, 2, &pages).await.unwrap_err();
        assert!(!error.contains("not our ref"), "{error}");
    }
    eventually("doctor has the cause", || async { lab.cluster.nodes[0].doctor().await.contains("its fetch fails") })
        .await;

    lab.upstream.let_through(usize::MAX);
    lab.upstream.set_down(false);
    lab.until_mirrored().await;
    lab.upstream.set_down(true);
    assert_eq!(job(&lab.cluster.nodes[0], 2, "gh-pages").await.unwrap(), pages);
}

#[tokio::test]
async fn a_slow_origin_does_not_make_a_holder_give_up_its_own_relay() {
    let (lab, pages) = Mirrored::behind(2, "").await;
    lab.upstream.set_delay(Duration::from_secs(1));
    for node in &lab.cluster.nodes {
        let work = clone(node, &["--filter=blob:none", "--no-checkout"]).await;
        assert_eq!(work.git(&["rev-parse", "origin/gh-pages"]).await.unwrap(), pages);
    }
}

#[tokio::test]
async fn an_outage_lists_the_old_tip_of_a_branch_that_nobody_has_fetched() {
    let (lab, pages) = Mirrored::behind(1, "git_max_age = ['1h']\n").await;
    let node = &lab.cluster.nodes[0];
    let no_cache = ["-c", "http.extraHeader=Cache-Control: no-cache", "ls-remote", &url(node)];
    assert!(git(Path::new("/"), no_cache).await.unwrap().contains(&pages));
    assert!(ls_remote(&url(node), 2).await.unwrap().contains(&pages), "within the maximum age, no listing goes back");
    lab.upstream.set_down(true);
    let listed = ls_remote(&stale_url(node), 2).await.unwrap();
    assert!(listed.contains(PAGES) && !listed.contains(&pages), "{listed}");
}

#[tokio::test]
async fn one_push_crosses_the_link_once() {
    let lab = Mirrored::start(3, "").await;
    let nodes = &lab.cluster.nodes;
    let workspaces = join_all(nodes.iter().cycle().take(6).map(|node| lab.workspace(node))).await;
    let packs = lab.upstream.packs(REPO);
    let pushed = lab.push("refs/heads/main").await;
    for work in join_all(workspaces.iter().map(async |work| work.git(&["fetch"]).await.map(|_| work))).await {
        assert_eq!(work.unwrap().git(&["rev-parse", "origin/main"]).await.unwrap(), pushed);
    }
    lab.until_mirrored().await;
    assert_eq!(lab.upstream.packs(REPO), packs + 1);

    lab.push_files("refs/heads/main", 1, 1 << 20).await;
    let pushed = lab.upstream.head(REPO).await;
    lab.upstream.let_through(100_000);
    nodes[0].ask(&["update", REPO]).await.unwrap();
    lab.until_packs(packs + 2).await;
    let cloning = Cloning::start(nodes[1].http, &format!("/{REPO}"), &[], &[]);
    let release = async {
        eventually("it shows progress", || async { cloning.words().contains("Waiting for the mirror") }).await;
        lab.upstream.let_through(usize::MAX);
    };
    let (fetched, ()) = tokio::join!(job(&nodes[2], 2, &pushed), release);
    assert_eq!(fetched.unwrap(), pushed);
    cloning.end().await.unwrap();
    lab.until_mirrored().await;
    assert_eq!(lab.upstream.packs(REPO), packs + 2);
}

#[tokio::test]
async fn a_cold_workspace_and_large_files_need_neither_a_mirror_nor_a_slot() {
    let lab = Mirrored::cold(2, "").await;
    let node = &lab.cluster.nodes[0];
    lab.upstream.commit_large(REPO, &[("large.bin", b"large")]).await;
    lab.upstream.let_through(usize::MAX);
    let work = lab.workspace(node).await;
    lab.upstream.let_through(100_000);
    for protocol in [2, 0] {
        let pushed = lab.push("refs/heads/main").await;
        work.git(&["-c", &format!("protocol.version={protocol}"), "fetch"]).await.unwrap();
        assert_eq!(work.git(&["rev-parse", "origin/main"]).await.unwrap(), pushed);
    }
    // Their mirrors never finish, and take all slots of the origin.
    for number in 0..10 {
        let name = format!("org/module-{number}");
        std::os::unix::fs::symlink(lab.upstream.bare(REPO), lab.upstream.bare(&name)).unwrap();
        let work = Checkout::clone_large(node.http, &format!("/{name}"), &["--depth=1"]).await.unwrap();
        assert_eq!(work.read("large.bin"), "large");
    }
}

#[tokio::test]
async fn the_mirror_of_a_relayed_fetch_is_not_abandoned_and_survives_a_restart() {
    let mut lab = Mirrored::cold(1, "fetch_stall_timeout = '1s'\n").await;
    let head = job(&lab.cluster.nodes[0], 2, "main").await.unwrap();
    lab.until_packs(2).await;
    eventually("it has stalled for long", || async {
        lab.cluster.nodes[0].status().await.is_some_and(|status| status["updates"][0]["seconds"].as_u64() >= Some(4))
    })
    .await;
    lab.upstream.let_through(usize::MAX);
    lab.upstream.set_down(true);
    lab.cluster.nodes[0].kill9();
    lab.cluster.nodes[0].restart().await;
    lab.upstream.set_down(false);
    lab.until_mirrored().await;
    lab.upstream.set_down(true);
    assert_eq!(job(&lab.cluster.nodes[0], 2, "main").await.unwrap(), head);
}

#[tokio::test]
async fn a_pending_fetch_ends_with_a_forget_a_deny_rule_or_a_deletion() {
    let lab = Mirrored::cold(1, "").await;
    let node = &lab.cluster.nodes[0];
    for ending in ["forget", "deny", "delete"] {
        let name = format!("org/{ending}");
        std::os::unix::fs::symlink(lab.upstream.bare(REPO), lab.upstream.bare(&name)).unwrap();
        Checkout::clone(node.http, &format!("/{name}"), &["--depth=1"]).await.unwrap();
        eventually("the history is on its way", || async { lab.upstream.packs(&name) == 2 }).await;
        assert_eq!(pending_fetches(node).await, Some(1));
        if ending == "delete" {
            std::fs::remove_file(lab.upstream.bare(&name)).unwrap();
            lab.upstream.break_off();
        } else {
            node.ask(&[ending, &name]).await.unwrap();
        }
        eventually(ending, || async { pending_fetches(node).await == Some(0) }).await;
    }
}

#[tokio::test]
async fn a_pending_fetch_of_an_earlier_listing_does_not_hide_a_deletion() {
    let lab = Mirrored::start(1, "").await;
    let node = &lab.cluster.nodes[0];
    lab.at_origin(&["branch", "other", "main"]).await;
    assert!(ls_remote(&url(node), 2).await.unwrap().contains("refs/heads/other"));
    std::fs::remove_dir_all(lab.upstream.bare(REPO)).unwrap();
    assert!(ls_remote(&url(node), 2).await.unwrap_err().contains("HTTP 404"));
    lab.until_mirrored().await;
    assert!(node.ask(&["keys", "--deleted"]).await.unwrap().contains(REPO));
}

#[tokio::test]
async fn the_rest_of_a_first_mirror_is_fetched_after_an_outage() {
    let lab = Mirrored::start(1, "").await;
    let node = &lab.cluster.nodes[0];
    node.ask(&["forget", REPO]).await.unwrap();
    lab.cluster.until_held(REPO, 0).await;
    lab.push_files("refs/pull/1/head", 1, 2 << 20).await;
    lab.upstream.let_through(100_000);
    let packs = lab.upstream.packs(REPO);
    clone(node, &[]).await;
    lab.until_packs(packs + 2).await;
    lab.until_mirrored().await;

    lab.upstream.set_down(true);
    lab.upstream.break_off();
    eventually("doctor has the cause", || async { node.doctor().await.contains("its fetch fails") }).await;
    lab.upstream.let_through(usize::MAX);
    lab.upstream.set_down(false);
    lab.until_mirrored().await;
    lab.upstream.set_down(true);
    assert!(ls_remote(&stale_url(node), 0).await.unwrap().contains("refs/pull/1/head"));
}

#[tokio::test]
async fn a_listing_completes_a_partial_mirror_within_its_maximum_age() {
    let mut lab = Mirrored::start(1, "").await;
    lab.cluster.nodes[0].ask(&["forget", REPO]).await.unwrap();
    lab.cluster.until_held(REPO, 0).await;
    lab.push_files("refs/pull/1/head", 1, 2 << 20).await;
    lab.upstream.let_through(100_000);
    let packs = lab.upstream.packs(REPO);
    clone(&lab.cluster.nodes[0], &[]).await;
    lab.until_packs(packs + 2).await;
    lab.until_mirrored().await;

    let node = &mut lab.cluster.nodes[0];
    node.kill9();
    lab.upstream.break_off();
    lab.upstream.let_through(usize::MAX);
    node.with("--git-max-age", "1h");
    node.restart().await;
    for protocol in [0, 2] {
        assert!(ls_remote(&url(node), protocol).await.unwrap().contains("refs/pull/1/head"));
    }
}

#[tokio::test]
async fn a_node_without_a_provider_gets_a_commit_that_was_just_listed() {
    let upstream = Upstream::start().await;
    upstream.create(REPO, &[("file", b"first")]).await;
    let folder = tempfile::tempdir().unwrap();
    let git = Arc::new(Git::open(GitConfig::new(upstream.git_template(), folder.path())).unwrap());
    let config = NodeConfig { profile: Profile::local(), disk_high: 1.0, disk_low: 0.999, ..NodeConfig::default() };
    let cluster = testing::Cluster::with_config(
        2,
        config,
        move |number, node| if number == 0 { node.provider(git.clone()) } else { node },
    );
    let cluster = cluster.await.unwrap();
    let client = cluster.client(1).with_key_of(|_| REPO.parse());
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let router = axum::Router::new().fallback_service(Gateway::builder(client).build().into_service());
    tokio::spawn(axum::serve(listener, router).into_future());
    for content in ["second", "third"] {
        upstream.commit(REPO, &[("file", content.as_bytes())]).await;
        assert_eq!(Checkout::clone(port, &format!("/{REPO}"), &[]).await.unwrap().read("file"), content);
    }
}
