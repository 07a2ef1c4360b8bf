//! A listing at any node reflects every push that completed before it.

use std::{cell::RefCell, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use http::Request;
use http_body_util::Empty;

use super::*;
use crate::harness::{eventually, send};

#[tokio::test]
async fn git_commands_work_right_after_a_push_at_every_node() {
    let lab = Mirrored::start(3, "").await;
    let origin = lab.upstream.bare(REPO).display().to_string();
    for (node, protocol) in lab.cluster.nodes.iter().flat_map(|node| [(node, 0), (node, 2)]) {
        let (name, version) = (format!("{}v{protocol}", node.name), format!("protocol.version={protocol}"));
        let id = lab.push("refs/heads/main").await;
        let work = clone(node, &["-c", &version, "-c", &format!("remote.origin.pushurl={origin}")]).await;
        assert_eq!(work.git(&["rev-parse", "HEAD"]).await.unwrap(), id, "{name}: clone");

        std::fs::write(work.path.join("file"), &name).unwrap();
        for command in [&["commit", "-am", "work"][..], &["push"], &["pull", "--rebase"]] {
            work.git(command).await.unwrap();
        }
        assert_eq!(work.read("file"), name, "pull --rebase dropped the pushed commit");

        for kind in ["heads", "tags"] {
            let id = lab.push(&format!("refs/{kind}/{kind}-{name}")).await;
            let shallow = clone(node, &["-c", &version, "--depth=1", "-b", &format!("{kind}-{name}")]).await;
            assert_eq!(shallow.git(&["rev-parse", "HEAD"]).await.unwrap(), id, "{name}: {kind}");
        }
        for reference in ["refs/pull/N/merge", "refs/merge-requests/N/head", "refs/changes/01/N/1"] {
            let reference = reference.replace('N', &name);
            let id = lab.push(&reference).await;
            work.git(&["fetch", "origin", &reference]).await.unwrap();
            assert_eq!(work.git(&["rev-parse", "FETCH_HEAD"]).await.unwrap(), id, "{reference}");
        }
        // This restores an earlier state, whose digest the nodes have seen before.
        lab.at_origin(&["update-ref", "-d", &format!("refs/changes/01/{name}/1")]).await;
        assert_eq!(ls_remote(&url(node), protocol).await.unwrap(), ls_remote(&origin, protocol).await.unwrap());
    }
}

#[tokio::test]
async fn an_unchanged_repository_costs_one_request_on_an_open_connection_and_no_write() {
    let lab = Mirrored::start(3, "").await;
    let nodes = &lab.cluster.nodes;
    lab.cluster.until_converged().await;
    assert_eq!(listing(&nodes[0], REPO).await.header("x-datad-validation"), "fresh");
    let state =
        || (lab.forge.connections(), lab.upstream.packs(REPO), nodes.iter().map(Serve::kept).collect::<Vec<_>>());
    let before = state();
    for (node, protocol) in nodes.iter().flat_map(|node| [(node, 0), (node, 2)]) {
        let requests = lab.upstream.requests();
        clone(node, &["-c", &format!("protocol.version={protocol}")]).await;
        assert_eq!(lab.upstream.requests() - requests, 1, "{} with protocol {protocol}", node.name);
    }
    lab.upstream.set_delay(Duration::from_secs(1));
    let requests = lab.upstream.requests();
    for response in join_all(nodes.iter().cycle().take(60).map(|node| listing(node, REPO))).await {
        assert_eq!(response.header("x-datad-validation"), "fresh");
    }
    let checks = lab.upstream.requests() - requests;
    assert!(checks <= 6, "{checks} checks for 60 concurrent listings");
    assert_eq!(state(), before);
}

#[tokio::test]
async fn continuous_pushes_do_not_starve_listings() {
    let lab = Mirrored::start(3, "").await;
    let pushed = RefCell::new(lab.push("refs/heads/main").await);
    let write = async {
        loop {
            let id = lab.push("refs/heads/main").await;
            pushed.replace(id);
        }
    };
    let read = async |node| {
        for protocol in [0, 2, 0, 2] {
            let latest = pushed.borrow().clone();
            let work = clone(node, &["-c", &format!("protocol.version={protocol}")]).await;
            work.git(&["merge-base", "--is-ancestor", &latest, "HEAD"]).await.unwrap();
        }
    };
    tokio::select! {
        _ = join_all(lab.cluster.nodes.iter().map(read)) => {}
        () = write => {}
    }
}

#[tokio::test]
async fn a_listing_during_the_first_clone_includes_later_pushes() {
    let lab = Mirrored::start(2, "").await;
    lab.upstream.create("org/large", &[("file", &noise(50_000))]).await;
    lab.upstream.let_through(10_000);
    for node in lab.cluster.nodes.iter().cycle().take(3) {
        let listed = ls_remote(&url(node).replace(REPO, "org/large"), 2).await.unwrap();
        assert!(listed.contains(&lab.upstream.head("org/large").await), "{listed}");
        eventually("the clone has started", async || lab.upstream.packs("org/large") > 0).await;
        lab.upstream.commit("org/large", &[("more", &noise(8))]).await;
    }
    let release = async { lab.upstream.let_through(usize::MAX) };
    let (response, ()) = tokio::join!(listing(&lab.cluster.nodes[0], "org/large"), release);
    assert!(response.text().contains(&lab.upstream.head("org/large").await), "{}", response.text());
}

#[tokio::test]
async fn a_maximum_age_saves_checks_unless_the_client_demands_one() {
    let lab = Mirrored::start(3, "git_max_age = ['1h', 'live/=0s']").await;
    lab.upstream.create("live/repo", &[("file", b"first")]).await;
    for node in &lab.cluster.nodes {
        listing(node, REPO).await;
        let (id, requests) = (lab.push("refs/heads/main").await, lab.upstream.advertised(REPO));
        let with = async |cache_control: &str| {
            let request =
                Request::get("/org/repo/info/refs?service=git-upload-pack").header("cache-control", cache_control);
            send(node.http, request.body(Empty::<Bytes>::new()).unwrap()).await.unwrap().text()
        };
        assert!(!ls_remote(&url(node), 2).await.unwrap().contains(&id) && !with("max-age=0").await.contains(&id));
        assert_eq!(lab.upstream.advertised(REPO), requests);
        assert!(with("no-cache").await.contains(&id));
        lab.until_mirrored().await;

        lab.upstream.commit("live/repo", &[("file", node.name.as_bytes())]).await;
        assert!(listing(node, "live/repo").await.text().contains(&lab.upstream.head("live/repo").await));
    }
}

#[tokio::test]
async fn during_an_outage_listings_are_marked_stale_or_refused() {
    let (serving, refusing) = tokio::join!(Mirrored::start(3, "git_stale = 'serve'"), Mirrored::start(3, ""));
    serving.upstream.set_down(true);
    refusing.upstream.set_down(true);
    for node in &serving.cluster.nodes {
        assert_eq!(clone(node, &[]).await.read("file"), "first");
        let response = listing(node, REPO).await;
        assert_eq!((response.status.as_u16(), response.header("x-datad-validation")), (200, "unavailable"));
        assert!(response.header("cache-status").contains("stale"), "{:?}", response.headers);
    }
    for (node, protocol) in refusing.cluster.nodes.iter().flat_map(|node| [(node, 0), (node, 2)]) {
        let error = ls_remote(&url(node), protocol).await.unwrap_err();
        assert!(error.contains("503"), "{error}");
    }
    for lab in [&serving, &refusing] {
        let id = lab.push("refs/heads/main").await;
        lab.upstream.set_down(false);
        eventually("checks resume", async || listing(&lab.cluster.nodes[0], REPO).await.text().contains(&id)).await;
    }
    serving.until_mirrored().await;
    serving.upstream.ask_for_patience("/git/org/repo.git/info/refs", 429, 600);
    let requests = serving.upstream.requests();
    for node in &serving.cluster.nodes {
        assert_eq!(listing(node, REPO).await.header("x-datad-validation"), "rate-limited");
    }
    assert_eq!(serving.upstream.requests() - requests, 1);
}

#[tokio::test]
async fn the_timeout_covers_the_check_but_not_the_update() {
    let lab = Mirrored::start(3, "validation_timeout = '3s'").await;
    lab.upstream.commit(REPO, &[("file", &noise(50_000))]).await;
    lab.upstream.let_through(10_000);
    let mut commits =
        Box::pin(join_all(lab.cluster.nodes.iter().map(|node| get(node.http, "/org/repo/-/commit/main"))));
    assert!(tokio::time::timeout(Duration::from_secs(4), &mut commits).await.is_err(), "the pack is still held back");
    lab.upstream.let_through(usize::MAX);
    let head = lab.upstream.head(REPO).await;
    assert!(commits.await.into_iter().all(|response| response.unwrap().text().contains(&head)));

    lab.cluster.until_converged().await;
    lab.upstream.set_delay(Duration::from_secs(600));
    let requests = lab.upstream.requests();
    for node in lab.cluster.nodes.iter().cycle().take(9) {
        let response = listing(node, REPO).await;
        assert!(response.text().contains(&head) && response.header("cache-status").contains("stale"));
    }
    let checks = lab.upstream.requests() - requests;
    // Each of the two holders checks once, and then probes in the background.
    assert!(checks <= 2 * 3, "{checks} of 9 listings waited for an origin that hangs");
}
