//! For what it lacks or has to check, a lower tier gives what its upstream gives.

use std::time::Duration;

use axum::{Router, body::Body, middleware::map_response, response::Response};
use serde_json::json;

use super::nodes::{Node, Nodes};
use crate::packages::{
    get,
    hub::{Hub, content, pull},
    registry::{Registry, sha256},
};

const MIRRORS: &str = "pypi=URL,npm=URL/npm,cargo=URL/cargo";
const LOWER_MIRRORS: &str = "pypi=URL/pypi,npm=URL/npm,cargo=URL/cargo";
const WHEEL: &str = "demo-1.0-py3-none-any.whl";
const LOCKED: &str = "/pypi/packages/ab/cd/demo-1.0-py3-none-any.whl";
const INDEXES: [&str; 3] = ["/pypi/simple/demo/", "/npm/demo", "/cargo/de/mo/demo"];

/// Publishes one version of `demo` for each kind, with the content `release`. Returns their URLs at a mirror.
fn publish(origin: &Registry, version: &str) -> [String; 3] {
    let hash = sha256("release");
    let wheel = WHEEL.replace("1.0", version);
    let tarball = format!("/npm/demo/-/demo-{version}.0.tgz");
    let download = format!("/cargo/crates/demo/{version}.0/download");
    origin.put("/simple/demo/", format!("<a href='/packages/ab/cd/{wheel}#sha256={hash}'>demo</a>"));
    origin.put(
        "/npm/demo",
        json!({ "versions": { format!("{version}.0"): { "dist": { "tarball": tarball } } } }).to_string(),
    );
    origin.put("/cargo/config.json", json!({ "dl": "http://origin.test/cargo/crates" }).to_string());
    origin
        .put("/cargo/de/mo/demo", json!({ "name": "demo", "vers": format!("{version}.0"), "cksum": hash }).to_string());
    for path in [&format!("/packages/ab/cd/{wheel}"), &tarball, &download] {
        origin.put(path, "release");
    }
    [format!("/pypi/files/demo/{}/{wheel}", &hash[..16]), tarball, download]
}

async fn assert_serves(node: &Node, path: &str) {
    let found = get(node, path).await;
    assert_eq!((found.status.as_u16(), &*found.text()), (200, "release"), "{path}");
}

/// Returns an upstream that holds version 1.0, which has left its indexes or gone together with them.
async fn holding_unlisted(is_removed: bool) -> (Registry, Nodes, [String; 3]) {
    let origin = Registry::start().await;
    let upper = Nodes::start(1, &origin.router, MIRRORS).await;
    let node = &upper.nodes[0];
    let artifacts = publish(&origin, "1.0");
    for path in INDEXES.into_iter().chain(artifacts.iter().map(String::as_str)) {
        assert_eq!(get(node, path).await.status, 200, "{path}");
    }
    upper.until_stored().await;
    origin.state().files.retain(|path, _| path.ends_with("config.json"));
    if !is_removed {
        publish(&origin, "2.0");
    }
    for package in ["pypi/demo", "npm/demo", "cargo/demo"] {
        node.client.update(&package.parse().unwrap()).await.unwrap();
    }
    (origin, upper, artifacts)
}

#[tokio::test(start_paused = true)]
async fn a_rewritten_lock_file_outlives_the_listing_of_its_release() {
    let (origin, upper, _) = holding_unlisted(false).await;
    let node = &upper.nodes[0];
    assert_serves(node, LOCKED).await;
    assert_serves(node, &LOCKED.replace("1.0", "2.0")).await;
    assert_eq!(get(node, "/pypi/packages/other/demo-2.0-py3-none-any.whl").await.status, 404);
    origin.state().outage = Some(500);
    assert_serves(node, LOCKED).await;
}

#[tokio::test(start_paused = true)]
async fn a_rewritten_lock_file_works_through_two_lower_tiers_and_in_their_outage() {
    let origin = Registry::start().await;
    let upper = Nodes::start(1, &origin.router, MIRRORS).await;
    let middle = Nodes::start(2, &upper.router(), LOWER_MIRRORS).await;
    let lower = Nodes::start(2, &middle.router(), LOWER_MIRRORS).await;
    let [wheel, ..] = publish(&origin, "1.0");
    for node in &lower.nodes {
        assert_serves(node, LOCKED).await;
        assert_serves(node, &wheel).await;
        assert_eq!(get(node, &LOCKED.replace("/ab/", "/other/")).await.status, 404);
    }
    assert_eq!(origin.take_log().iter().filter(|line| line.starts_with("GET /packages/")).count(), 1);
    lower.until_stored().await;
    origin.state().outage = Some(500);
    for tier in [&middle, &upper] {
        tier.nodes[0].client.forget(&"pypi/demo".parse().unwrap()).await.unwrap();
    }
    assert_serves(&lower.nodes[1], LOCKED).await;
}

#[tokio::test(start_paused = true)]
async fn a_lower_tier_gets_the_unlisted_releases_that_its_upstream_holds() {
    for is_removed in [true, false] {
        let (_origin, upper, artifacts) = holding_unlisted(is_removed).await;
        let lower = Nodes::start(2, &upper.router(), LOWER_MIRRORS).await;
        for path in INDEXES {
            assert_eq!(get(&lower.nodes[0], path).await.status, if is_removed { 404 } else { 200 }, "{path}");
        }
        for path in [LOCKED].into_iter().chain(artifacts.iter().map(String::as_str)) {
            assert_serves(&lower.nodes[1], path).await;
            assert_eq!(get(&lower.nodes[1], &path.replace("1.0", "0.9")).await.status, 404, "{path}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_unlisted_release_needs_the_mark_the_digest_and_the_lower_tiers_own_rules() {
    let (_origin, upper, artifacts) = holding_unlisted(true).await;
    let changed = |change: fn(&mut Response)| -> Router {
        upper.router().layer(map_response(move |mut response: Response| async move {
            change(&mut response);
            response
        }))
    };
    let unmarked = changed(|response| drop(response.headers_mut().remove("x-datad-tier")));
    let corrupt = changed(|response| {
        if response.headers().contains_key("x-datad-digest") {
            *response.body_mut() = Body::from("corrupt");
        }
    });
    for (upstream, status) in [(unmarked, 404), (corrupt, 502)] {
        let lower = Nodes::start(1, &upstream, LOWER_MIRRORS).await;
        for path in &artifacts {
            assert_eq!(get(&lower.nodes[0], path).await.status, status, "{path}");
        }
    }
    let lower = Nodes::start(1, &upper.router(), "pypi=URL/pypi min-age=1d,npm=URL/npm").await;
    let node = &lower.nodes[0];
    node.client.deny(&"npm/demo@1.0.0".parse().unwrap(), "bad").await.unwrap();
    for (path, status) in [(&*artifacts[0], 404), (LOCKED, 404), (&artifacts[1], 403)] {
        assert_eq!(get(node, path).await.status, status, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_rate_limit_that_the_upstream_relays_leaves_its_images_available() {
    let hub = Hub::start().await;
    let upper = Nodes::start(1, &hub.mock.router, "oci=URL").await;
    let lower = Nodes::start(1, &upper.router(), "oci=URL/oci").await;
    let digest = hub.push("held", &[&content(0, 10)]);
    pull(&upper.nodes[0], "held", "latest").await;
    upper.until_stored().await;
    hub.state().limits_gets = true;
    for name in ["a", "b", "c", "d"] {
        hub.push(name, &[&content(1, 10)]);
        let limited = get(&lower.nodes[0], &format!("/v2/{name}/manifests/latest")).await;
        assert!(limited.status == 503 && limited.text().contains("429 Too Many Requests"), "{limited:?}");
    }
    assert_eq!(pull(&lower.nodes[0], "held", "latest").await, digest);
}

#[tokio::test(start_paused = true)]
async fn a_lower_tier_passes_on_reasons_and_refusals() {
    let origin = Registry::start().await;
    let upper = Nodes::start(1, &origin.router, "npm=URL,files=URL").await;
    let lower = Nodes::start(1, &upper.router(), "npm=URL/npm,files=URL/files").await;
    origin.respond("/broken", 500, "");
    origin.respond("/blocked", 451, "by court order");
    for mirror in ["npm", "files"] {
        let failed = get(&lower.nodes[0], &format!("/{mirror}/broken")).await;
        assert!(failed.status == 502 && failed.text().contains("500 Internal Server Error"), "{failed:?}");
        let refused = get(&lower.nodes[0], &format!("/{mirror}/blocked")).await;
        assert_eq!((refused.status.as_u16(), &*refused.text()), (451, "by court order\n"));
    }
}

#[tokio::test(start_paused = true)]
async fn an_update_ends_the_cached_absences_of_a_package_in_every_tier() {
    let hub = Hub::start().await;
    let long_absences =
        |config: &mut datad_gossip::config::NodeConfig| config.not_found_ttl = Some(Duration::from_secs(200));
    let upper = Nodes::start_with(3, &hub.mock.router, "oci=URL", long_absences).await;
    let lower = Nodes::start_with(2, &upper.router(), "oci=URL/oci", long_absences).await;
    let digest = hub.push("app", &[&content(0, 10)]);
    pull(&lower.nodes[0], "app", "latest").await;
    lower.until_stored().await;
    for (tier, tag, key) in [(&upper, "v2", "oci/app"), (&lower, "v3", "oci/app/@tags/v3"), (&lower, "v4", "oci/app")] {
        let path = format!("/v2/app/manifests/{tag}");
        assert_eq!(get(&tier.nodes[0], &path).await.status, 404);
        let manifest = hub.state().images["/v2/app/manifests/latest"].clone();
        hub.state().images.insert(path.clone(), manifest);
        assert_eq!(get(&tier.nodes[0], &path).await.status, 404, "the absence is cached");
        tier.nodes[1].client.update(&key.parse().unwrap()).await.unwrap();
        assert_eq!(pull(&tier.nodes[0], "app", tag).await, digest);
    }
}

#[tokio::test(start_paused = true)]
async fn a_lower_tier_reports_that_its_upstream_is_stale() {
    let origin = Registry::start().await;
    let upper = Nodes::start(1, &origin.router, "npm=URL max-age=1s").await;
    let lower = Nodes::start(1, &upper.router(), "npm=URL/npm max-age=1s").await;
    let node = &lower.nodes[0];
    origin.publish("demo", "1.0.0", "one");
    assert_eq!(get(node, "/npm/demo").await.status, 200);
    lower.until_stored().await;
    origin.state().outage = Some(500);
    assert_eq!(get(node, "/npm/demo").await.header("x-datad-validation"), "unavailable");
    // The report outlasts the probes that the upstream answers from its copy.
    tokio::time::sleep(Duration::from_secs(45)).await;
    let problems = node.client.status().await.origin_problems;
    assert!(problems.iter().any(|problem| problem.reason.contains("only a stale copy")), "{problems:?}");
    origin.state().outage = None;
    tokio::time::sleep(Duration::from_secs(45)).await;
    assert_eq!(node.client.status().await.origin_problems, []);
}
