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
async fn a_listing_waits_for_a_check_that_outlasts_the_request_timeout() {
    let upstream = Upstream::start().await;
    upstream.create(REPO, &[("file", b"first")]).await;
    let settings = QUICK.replace("25s", "6s") + "replicas = 1\n";
    let cluster = Cluster::start(2, &settings, &["--git", &upstream.git_template()]).await;
    cluster.nodes[0].ask(&["update", REPO, "--wait"]).await.unwrap();
    upstream.set_delay(Duration::from_secs(8));
    // One node is the holder, and the other has to ask it.
    for response in join_all(cluster.nodes.iter().map(|node| listing(node, REPO))).await {
        assert_eq!(response.header("x-datad-validation"), "fresh", "{}", response.text());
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
            let output = clone_output(&stale_url(node), protocol).await;
            assert_eq!(
                output.matches("remote: warning: this mirror may be stale").count(),
                usize::from(is_down),
                "{output}"
            );
        }
    }
}

#[tokio::test]
async fn a_pull_in_an_outage_fails_and_keeps_the_pushed_commit() {
    let lab = Mirrored::start(3, "").await;
    lab.cluster.until_converged().await;
    let head = lab.upstream.head(REPO).await;
    let developer = clone(&lab.cluster.nodes[0], &[]).await;
    developer.git(&["config", "remote.origin.pushurl", lab.upstream.bare(REPO).to_str().unwrap()]).await.unwrap();
    developer.git(&["commit", "--allow-empty", "--message", "pushed"]).await.unwrap();
    developer.git(&["push"]).await.unwrap();
    lab.upstream.set_down(true);
    for (node, protocol) in lab.cluster.nodes.iter().zip(["2", "0", "2"]) {
        developer.git(&["remote", "set-url", "origin", &url(node)]).await.unwrap();
        developer.git(&["config", "protocol.version", protocol]).await.unwrap();
        let error = developer.git(&["pull", "--rebase"]).await.unwrap_err();
        for part in
            ["the origin is unavailable", "was last current", &stale_url(node).replace(REPO, ""), "--git-stale serve"]
        {
            assert!(error.contains(part), "{error}");
        }
        assert_eq!(developer.git(&["log", "-1", "--format=%s"]).await.unwrap(), "pushed");

        let job = tempfile::tempdir().unwrap();
        git(job.path(), ["init"]).await.unwrap();
        git(
            job.path(),
            ["fetch", "--no-tags", "--prune", "--depth=1", &url(node), &format!("+{head}:refs/remotes/origin/main")],
        )
        .await
        .unwrap();
        let file = get(node.http, &format!("/{REPO}/-/raw/main/file")).await.unwrap();
        assert_eq!((file.text().as_str(), file.header("x-datad-validation")), ("first", "unavailable"));
    }
}

#[tokio::test]
async fn submodules_lfs_and_pushes_work_through_the_prefix_and_it_grants_no_right() {
    let upstream = Upstream::start().await;
    for key in [REPO, "org/library", "secret/repo"] {
        upstream.create(key, &[("file", b"first")]).await;
    }
    upstream.commit_large("org/library", &[("large.bin", b"large")]).await;
    let folder = tempfile::tempdir().unwrap();
    let run = async |args: &[&str]| git(folder.path(), args).await;
    run(&["clone", upstream.bare(REPO).to_str().unwrap(), "."]).await.unwrap();
    std::fs::write(
        folder.path().join(".gitmodules"),
        "[submodule \"library\"]\npath = library\nurl = ../library.git\n",
    )
    .unwrap();
    let link = format!("160000,{},library", upstream.head("org/library").await);
    run(&["update-index", "--add", "--cacheinfo", &link]).await.unwrap();
    run(&["add", ".gitmodules"]).await.unwrap();
    run(&["commit", "--message", "a submodule"]).await.unwrap();
    run(&["push"]).await.unwrap();
    let rules = folder.path().join("rules");
    std::fs::write(&rules, "anyone read org/*\nanyone monitor *\n").unwrap();
    let options = ["--git", &upstream.git_template(), "--auth", "tokens", "--rules", rules.to_str().unwrap()];
    let cluster = Cluster::start(1, QUICK, &options).await;
    let node = &cluster.nodes[0];
    let prefix = stale_url(node).replace(REPO, "");

    for is_down in [false, true] {
        upstream.set_down(is_down);
        let job = tempfile::tempdir().unwrap();
        let settings = format!(
            "[url \"{prefix}\"]\ninsteadOf = https://forge.example/\n[filter \"lfs\"]\nprocess = git-lfs filter-process\nrequired = true\n"
        );
        std::fs::write(job.path().join(".gitconfig"), settings).unwrap();
        git(job.path(), ["clone", "--recurse-submodules", "https://forge.example/org/repo.git"]).await.unwrap();
        assert_eq!(std::fs::read_to_string(job.path().join("repo/library/large.bin")).unwrap(), "large");
        eventually("no fetch is pending", || async { pending_fetches(node).await == Some(0) }).await;
    }
    let push = get(node.http, &format!("/-/stale/{REPO}/info/refs?service=git-receive-pack")).await.unwrap();
    assert!(push.header("location").starts_with(&upstream.git_template().replace("{key}", REPO)), "{push:?}");
    assert_eq!(listing(node, "secret/repo").await.status, 401);
    assert_eq!(get(node.http, "/-/stale/-/status").await.unwrap().status, 400);
}

#[tokio::test]
async fn the_tier_that_faces_the_client_decides_and_its_policy_is_reloadable() {
    let lab = Mirrored::start(1, "").await;
    let lower = Cluster::start(1, QUICK, &["--git", &url(&lab.cluster.nodes[0]).replace(REPO, "{key}")]).await;
    let node = &lower.nodes[0];
    let set_policy = async |cluster: &Cluster, policy: &str| {
        std::fs::write(cluster.folder().join("config.toml"), format!("git_stale = '{policy}'\n{QUICK}")).unwrap();
        cluster.nodes[0].signal(rustix::process::Signal::HUP);
        let is_applied = async || ls_remote(&url(&cluster.nodes[0]), 2).await.is_ok() == (policy == "serve");
        eventually("the policy applies", is_applied).await;
    };
    lab.upstream.set_down(true);
    // The first request finds no mirror at the lower tier.
    for protocol in [2, 0, 2] {
        assert!(ls_remote(&url(node), protocol).await.unwrap_err().contains("--git-stale serve"));
    }
    assert!(clone_output(&stale_url(node), 2).await.contains("may be stale"));
    set_policy(&lower, "serve").await;
    set_policy(&lower, "refuse").await;
    set_policy(&lab.cluster, "serve").await;
    assert!(ls_remote(&url(node), 2).await.is_err());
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
