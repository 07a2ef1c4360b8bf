//! Names without a copy, while the origin fails or is slow.

use std::time::Duration;

use serde_json::json;
use tokio::time::timeout;

use super::nodes::Nodes;
use crate::packages::{
    answers::is_stale,
    get,
    harness::eventually,
    registry::{ABBREVIATED, RELOAD, Registry, sha256},
    request,
};

#[tokio::test(start_paused = true)]
async fn known_names_are_answered_while_the_origin_hangs() {
    let origin = Registry::start().await;
    origin.publish("a", "1.0.0", "code");
    let cluster = Nodes::start(1, &origin.router, "npm=URL").await;
    for (delay, headers) in [(0, ABBREVIATED), (3_600, &[])] {
        origin.state().delay = Duration::from_secs(delay);
        for (path, status) in [("/npm/absent", 404), ("/npm/a", 200)] {
            let answer = request(&cluster.nodes[0], "GET", path, headers).await;
            assert!(
                answer.status == status && (delay == 0 || answer.header("cache-status").ends_with("unavailable")),
                "{answer:?}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn variants_stand_in_for_each_other_in_an_outage() {
    let origin = Registry::start().await;
    ["short", "full"].iter().for_each(|name| origin.publish(name, "1.0.0", "code"));
    origin.put("/simple/a/", "<a href=a-1.whl>");
    let cluster = Nodes::start(1, &origin.router, "npm=URL,pypi=URL").await;
    let (node, json) = (&cluster.nodes[0], "application/vnd.pypi.simple.v1+json");
    request(node, "GET", "/npm/short", ABBREVIATED).await;
    for path in ["/npm/full", "/npm/absent", "/pypi/simple/a/"] {
        get(node, path).await;
    }
    cluster.until_stored().await;
    origin.state().outage = Some(503);
    for (path, accept, status) in [
        ("/npm/short", "application/json", 200),
        ("/npm/full", ABBREVIATED[0].1, 200),
        ("/npm/absent", ABBREVIATED[0].1, 404),
        ("/pypi/simple/a/", &format!("{json}, text/html;q=0.01"), 200),
    ] {
        let answer = request(node, "GET", path, &[("accept", accept)]).await;
        assert!(answer.status == status && is_stale(&answer), "{path}: {answer:?}");
    }
    assert_eq!(request(node, "GET", "/pypi/simple/a/", &[("accept", json)]).await.status, 502);
}

#[tokio::test(start_paused = true)]
async fn a_change_that_one_variant_has_shown_is_not_undone_by_another_in_an_outage() {
    for (first, second) in [(ABBREVIATED, &[][..]), (&[], ABBREVIATED)] {
        let origin = Registry::start().await;
        origin.publish("a", "1.0.0", "code");
        let cluster = Nodes::start(1, &origin.router, "npm=URL").await;
        let node = &cluster.nodes[0];
        request(node, "GET", "/npm/a", first).await;
        tokio::time::sleep(Duration::from_secs(70)).await;
        origin.publish("a", "2.0.0", "code");
        assert!(request(node, "GET", "/npm/a", second).await.text().contains("2.0.0"));
        tokio::time::sleep(Duration::from_secs(70)).await;
        origin.state().outage = Some(503);
        let answer = request(node, "GET", "/npm/a", first).await;
        assert!(is_stale(&answer) && answer.text().contains("2.0.0"), "{answer:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_index_is_updated_after_its_client_has_left() {
    let origin = Registry::start().await;
    origin.publish("a", "1.0.0", "code");
    let cluster = Nodes::start(1, &origin.router, "npm=URL").await;
    let node = &cluster.nodes[0];
    get(node, "/npm/a").await;
    cluster.until_stored().await;
    origin.publish("a", "2.0.0", "code");
    origin.state().delay = Duration::from_secs(5);
    assert!(timeout(Duration::from_secs(1), request(node, "GET", "/npm/a", RELOAD)).await.is_err());
    eventually("the new version is listed", || async { get(node, "/npm/a").await.text().contains("2.0.0") }).await;
    assert_eq!(origin.take_log(), ["GET /a 200"; 2]);
}

#[tokio::test(start_paused = true)]
async fn one_slow_name_does_not_shorten_the_wait_for_others() {
    let origin = Registry::start().await;
    let cluster = Nodes::start(1, &origin.router, "npm=URL").await;
    let node = &cluster.nodes[0];
    for path in ["/npm/slow", "/npm/new"] {
        assert_eq!(get(node, path).await.status, 404);
    }
    cluster.until_stored().await;
    origin.state().delay = Duration::from_secs(30);
    for headers in [&[], ABBREVIATED] {
        assert!(is_stale(&request(node, "GET", "/npm/slow", headers).await));
    }
    origin.state().delay = Duration::from_secs(1);
    origin.publish("new", "1.0.0", "code");
    assert_eq!(get(node, "/npm/new").await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn a_tag_serves_each_client_that_accepts_its_manifest() {
    const OCI: &str = "application/vnd.oci.image.manifest.v1+json";
    const DOCKER: &str = "application/vnd.docker.distribution.manifest.v2+json";
    let both = format!("{DOCKER}, {OCI}");
    for (first, second) in [("*/*", OCI), (OCI, "*/*"), (OCI, &both)] {
        let origin = Registry::start().await;
        let manifest = json!({ "schemaVersion": 2, "mediaType": OCI }).to_string();
        origin.put("/v2/app/manifests/1", manifest.clone());
        origin.put(&format!("/v2/app/manifests/sha256:{}", sha256(&manifest)), manifest.clone());
        let cluster = Nodes::start(1, &origin.router, "oci=URL").await;
        let ask =
            async |accept: &str| request(&cluster.nodes[0], "GET", "/v2/app/manifests/1", &[("accept", accept)]).await;
        assert_eq!(ask(first).await.status, 200);
        cluster.until_stored().await;
        origin.state().outage = Some(503);
        let found = ask(second).await;
        assert!(found.text() == manifest && is_stale(&found), "{found:?}");
        assert_eq!(ask(DOCKER).await.status, 502);
    }
}

const INDEX: &str = "application/vnd.oci.image.index.v1+json";

/// Moves the tag `app:1` to an index, and returns that.
fn push_index(origin: &Registry, version: u32) -> String {
    let index = json!({ "schemaVersion": 2, "mediaType": INDEX, "annotations": { "version": version } }).to_string();
    origin.put("/v2/app/manifests/1", index.clone());
    origin.put(&format!("/v2/app/manifests/sha256:{}", sha256(&index)), index.clone());
    index
}

#[tokio::test(start_paused = true)]
async fn in_an_outage_all_clients_get_the_image_that_a_tag_had_last() {
    let origin = Registry::start().await;
    let cluster = Nodes::start(2, &origin.router, "oci=URL max-age=1s").await;
    let ask = async |accept| request(&cluster.nodes[0], "GET", "/v2/app/manifests/1", &[("accept", accept)]).await;
    let mut last = String::new();
    for (version, accept) in [(1, "*/*"), (2, INDEX)] {
        last = push_index(&origin, version);
        assert_eq!(ask(accept).await.text(), last);
        cluster.until_stored().await;
    }
    origin.state().outage = Some(503);
    let unseen = format!("{INDEX}, application/vnd.oci.image.manifest.v1+json");
    for accept in ["*/*", INDEX, &unseen] {
        let found = ask(accept).await;
        assert!(found.text() == last && is_stale(&found), "{accept}: {found:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_kept_tag_serves_a_client_that_accepts_only_an_index_after_its_repository_is_deleted() {
    let origin = Registry::start().await;
    let cluster = Nodes::start(1, &origin.router, "oci=URL max-age=1s deleted=keep").await;
    let index = push_index(&origin, 1);
    get(&cluster.nodes[0], "/v2/app/manifests/1").await;
    cluster.until_stored().await;
    origin.state().files.clear();
    for _ in 0..2 {
        let found = request(&cluster.nodes[0], "GET", "/v2/app/manifests/1", &[("accept", INDEX)]).await;
        assert!(found.text() == index && is_stale(&found), "{found:?}");
    }
}
