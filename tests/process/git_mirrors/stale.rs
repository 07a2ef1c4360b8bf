//! git cannot show that a listing is stale, so it waits for a slow origin, and learns of a failing one in its own ways.

use std::{sync::Arc, time::Duration};

use datad_gossip::{
    config::{NodeConfig, Profile},
    gateway::Gateway,
    providers::{Git, GitConfig},
    testing,
};
use futures::future::join_all;

use super::*;

/// Returns what a successful clone prints.
async fn clone_output(url: &str, protocol: u8) -> String {
    let folder = tempfile::tempdir().unwrap();
    let mut git = tokio::process::Command::new("git");
    git.args(["-c", &format!("protocol.version={protocol}"), "clone", url]).current_dir(&folder);
    let output = git.output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[tokio::test]
async fn a_listing_waits_for_a_slow_origin() {
    let lab = Mirrored::start(3, "").await;
    lab.cluster.until_converged().await;
    // The mirror has this commit, so the only slow request is the check.
    lab.at_origin(&["branch", "pushed", "main"]).await;
    lab.upstream.set_delay(Duration::from_secs(8));
    for response in join_all(lab.cluster.nodes.iter().map(|node| listing(node, REPO))).await {
        assert_eq!(response.header("x-datad-validation"), "fresh");
        assert!(response.text().contains("refs/heads/pushed"));
    }
}

#[tokio::test]
async fn a_listing_is_stale_after_a_hang_until_the_origin_responds() {
    let upstream = Upstream::start().await;
    upstream.create(REPO, &[("file", b"first")]).await;
    let cluster = Cluster::start(1, &QUICK.replace("25s", "60s"), &["--git", &upstream.git_template()]).await;
    let node = &cluster.nodes[0];
    node.ask(&["update", REPO, "--wait"]).await.unwrap();
    upstream.set_delay(Duration::from_secs(600));
    for _ in 0..2 {
        assert_eq!(listing(node, REPO).await.header("x-datad-validation"), "unavailable");
    }
    upstream.set_delay(Duration::ZERO);
    eventually("the outage ends", || async { listing(node, REPO).await.header("x-datad-validation") == "fresh" }).await;
}

#[tokio::test]
async fn a_pack_has_a_warning_only_while_checks_fail() {
    let lab = Mirrored::start(3, "").await;
    lab.cluster.until_converged().await;
    for is_down in [false, true, false] {
        lab.upstream.set_down(is_down);
        for (node, protocol) in lab.cluster.nodes.iter().flat_map(|node| [(node, 0), (node, 2)]) {
            let output = clone_output(&url(node), protocol).await;
            assert_eq!(
                output.matches("remote: warning: this mirror may be stale").count(),
                usize::from(is_down),
                "{output}"
            );
        }
    }
}

#[tokio::test]
async fn a_clone_of_a_deleted_repository_has_the_warning() {
    let lab = Mirrored::start(3, "").await;
    lab.cluster.until_converged().await;
    std::fs::remove_dir_all(lab.upstream.bare(REPO)).unwrap();
    for (node, protocol) in lab.cluster.nodes.iter().zip([2, 0, 2]) {
        let output = clone_output(&url(node), protocol).await;
        assert!(output.contains("may be stale") && output.contains("the origin has deleted it"), "{output}");
    }
}

#[tokio::test]
async fn git_prints_why_a_request_has_failed_and_a_lower_tier_gets_the_status() {
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("access.log");
    let lab = Mirrored::start(1, &format!("access_log = {log:?}")).await;
    let node = &lab.cluster.nodes[0];
    let lower = Cluster::start(1, QUICK, &["--git", &url(node).replace(REPO, "{key}")]).await;
    lower.nodes[0].ask(&["update", REPO, "--wait"]).await.unwrap();
    let unheld = lab.push("refs/heads/main").await;
    lab.upstream.set_down(true);
    for (node, protocol) in [(node, 2), (node, 0), (&lower.nodes[0], 2)] {
        let error = relay::job(node, protocol, &unheld).await.unwrap_err();
        assert!(error.contains("remote error: org/repo is unavailable") && error.contains("HTTP 502"), "{error}");
        let error = ls_remote(&url(node).replace(REPO, "org/cold"), protocol).await.unwrap_err();
        assert!(error.contains("remote: org/cold is unavailable"), "{error}");
    }
    let is_failed_fetch = |line: &str| line.contains("git-upload-pack") && line.contains(r#""status":502"#);
    eventually("the log has it", || async { std::fs::read_to_string(&log).unwrap().lines().any(is_failed_fetch) })
        .await;
    let metrics = get(node.http, "/-/metrics").await.unwrap().text();
    let failures = metrics.lines().find(|line| line.contains(r#"http_requests_total{kind="data",status="5xx"}"#));
    assert!(failures.unwrap().rsplit(' ').next().unwrap().parse::<u32>().unwrap() >= 4, "{failures:?}");
}

#[tokio::test]
async fn listings_fail_once_all_holders_stay_denied() {
    let upstream = Upstream::start().await;
    upstream.create(REPO, &[("file", b"first")]).await;
    let forges = [Forge::start(&upstream).await, Forge::start(&upstream).await];
    let templates = forges.each_ref().map(Forge::template);
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().to_owned();
    let config = NodeConfig { profile: Profile::local(), disk_high: 1.0, disk_low: 0.999, ..NodeConfig::default() };
    let cluster = testing::Cluster::with_config(2, config, move |number, node| {
        let git = Git::open(GitConfig::new(&templates[number % 2], root.join(number.to_string()))).unwrap();
        node.provider(Arc::new(git.with_denial_grace(Duration::ZERO)))
    });
    let cluster = cluster.await.unwrap();
    let clients = cluster.clients();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = format!("http://{}", listener.local_addr().unwrap());
    let router = axum::Router::new().fallback_service(Gateway::builder(clients[0].clone()).build().into_service());
    tokio::spawn(axum::serve(listener, router).into_future());
    let lower = Cluster::start(1, QUICK, &["--git", &format!("{gateway}/{{key}}")]).await;
    let urls = [format!("{gateway}/{REPO}"), url(&lower.nodes[0])];
    lower.nodes[0].ask(&["update", REPO, "--wait"]).await.unwrap();
    let key = REPO.parse().unwrap();
    eventually("both hold it", || async { clients.iter().all(|client| client.nodes_for_key(&key).len() == 2) }).await;

    for forge in &forges {
        forge.show_strangers(401, &[], "");
        upstream.commit(REPO, &[("file", &forge.port.to_be_bytes())]).await;
        assert!(ls_remote(&urls[0], 2).await.unwrap().contains(&upstream.head(REPO).await));
        forge.admit_strangers();
    }
    for forge in &forges {
        forge.show_strangers(401, &[], "");
    }
    for (url, protocol) in urls.iter().flat_map(|url| [(url, 0), (url, 2)]) {
        let error = ls_remote(url, protocol).await.unwrap_err();
        assert!(error.contains("keeps rejecting this cache's credentials"), "{error}");
    }
    for forge in &forges {
        forge.show_strangers(500, &[], "");
    }
    assert!(ls_remote(&urls[0], 2).await.is_err(), "an outage does not end the refusal");
    for forge in &forges {
        forge.admit_strangers();
    }
    assert!(!clone_output(&urls[0], 2).await.contains("warning"));
}
