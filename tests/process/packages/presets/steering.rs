//! In an outage, and only with `fallback=held`, the indexes of npm and PyPI lead resolvers to held versions.

use std::time::Duration;

use serde_json::Value;

use super::nodes::{Node, Nodes};
use crate::packages::{
    control::{publish, wheel},
    get,
    registry::{RELOAD, Registry},
    request,
};

const HELD: &str = "npm=URL fallback=held,pypi=URL fallback=held";
const INDEXES: [&str; 2] = ["/npm/demo", "/pypi/simple/demo/"];

async fn assert_steered(node: &Node, is_steered: bool) {
    let mut documents = Vec::<Value>::new();
    for path in INDEXES {
        let index = request(node, "GET", path, RELOAD).await;
        assert_eq!(index.header("cache-control").contains("max-age=0"), is_steered, "{path}: {index:?}");
        assert!(!is_steered || index.header("x-datad-validation") == "unavailable", "{index:?}");
        documents.push(serde_json::from_slice(&index.body).unwrap());
    }
    assert_eq!(documents[0]["dist-tags"]["latest"], if is_steered { "1.0.0" } else { "1.0.1" });
    assert_eq!(documents[0]["dist-tags"]["next"], "1.0.1");
    assert_eq!(documents[0]["versions"].as_object().unwrap().len(), 2);
    let yanked = documents[1]["files"].as_array().unwrap().iter().map(|file| file["yanked"].is_string());
    assert_eq!(Vec::from_iter(yanked), [false, is_steered]);
}

#[tokio::test(start_paused = true)]
async fn an_index_is_steered_only_while_the_newer_version_cannot_be_fetched() {
    for mirrors in [HELD, "npm=URL min-age=1h fallback=held,pypi=URL min-age=1h fallback=held"] {
        let origin = Registry::start().await;
        publish(&origin, "demo", &[("1.0.0", 86_400), ("1.0.1", 86_400)]);
        let cluster = Nodes::start(1, &origin.router, mirrors).await;
        let node = &cluster.nodes[0];
        for path in [INDEXES[0], INDEXES[1], "/npm/demo/-/demo-1.0.0.tgz", &wheel("1.0.0")] {
            assert_eq!(get(node, path).await.status, 200, "{path}");
        }
        cluster.until_stored().await;
        assert_steered(node, false).await;
        let tag = get(node, INDEXES[0]).await.header("etag").to_owned();

        origin.respond("/demo", 500, "");
        origin.respond("/simple/demo/", 500, "");
        assert_steered(node, false).await;

        origin.state().outage = Some(503);
        assert_steered(node, true).await;
        assert_eq!(request(node, "GET", INDEXES[0], &[RELOAD[0], ("if-none-match", &tag)]).await.status, 200);

        origin.state().outage = None;
        tokio::time::sleep(Duration::from_secs(30)).await;
        assert_steered(node, false).await;
    }
}

#[tokio::test(start_paused = true)]
async fn each_range_is_led_to_a_held_version_that_is_allowed() {
    let origin = Registry::start().await;
    publish(
        &origin,
        "demo",
        &["1.0.0", "1.0.1", "2.0.0", "2.0.1", "2.0.2-rc", "3.0.0", "2.0.2"].map(|version| (version, 1)),
    );
    let cluster = Nodes::start(3, &origin.router, "npm=URL max-age=0s fallback=held").await;
    let node = &cluster.nodes[0];
    for version in ["1.0.0", "2.0.0", "2.0.1", "2.0.2-rc", "3.0.0"] {
        assert_eq!(get(node, &format!("/npm/demo/-/demo-{version}.tgz")).await.status, 200);
    }
    node.client.deny(&"npm/demo@2.0.1".parse().unwrap(), "").await.unwrap();
    cluster.until_stored().await;
    origin.state().delay = Duration::from_secs(3_600);
    for node in &cluster.nodes {
        let index: Value = serde_json::from_slice(&get(node, "/npm/demo").await.body).unwrap();
        assert_eq!(index["dist-tags"]["latest"], "2.0.0");
        let deprecated =
            index["versions"].as_object().unwrap().iter().filter(|(_, entry)| entry["deprecated"].is_string());
        assert_eq!(Vec::from_iter(deprecated.map(|(version, _)| version)), ["1.0.1"]);
    }
}

async fn holding_the_older_version(mirrors: &str) -> (Registry, Nodes) {
    let origin = Registry::start().await;
    publish(&origin, "demo", &[("1.0.0", 86_400), ("1.0.1", 86_400)]);
    let cluster = Nodes::start(3, &origin.router, mirrors).await;
    for path in [INDEXES[0], INDEXES[1], "/npm/demo/-/demo-1.0.0.tgz", &wheel("1.0.0")] {
        assert_eq!(get(&cluster.nodes[0], path).await.status, 200, "{path}");
    }
    cluster.until_stored().await;
    (origin, cluster)
}

#[tokio::test(start_paused = true)]
async fn by_default_an_outage_gives_the_last_index_and_only_held_artifacts() {
    let (origin, cluster) = holding_the_older_version("npm=URL,pypi=URL").await;
    origin.state().outage = Some(503);
    for node in &cluster.nodes {
        assert!(get(node, "/npm/demo/-/demo-1.0.1.tgz").await.status.is_server_error());
        assert_eq!(get(node, "/npm/demo/-/demo-1.0.0.tgz").await.status, 200);
        assert_steered(node, false).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_origin_steers_nothing() {
    let (origin, cluster) = holding_the_older_version(HELD).await;
    origin.state().delay = Duration::from_secs(8);
    assert_steered(&cluster.nodes[0], false).await;
}

#[tokio::test(start_paused = true)]
async fn a_denied_version_keeps_its_time() {
    let (_origin, cluster) = holding_the_older_version("npm=URL,pypi=URL").await;
    let node = &cluster.nodes[0];
    node.client.deny(&"npm/demo@1.0.0".parse().unwrap(), "").await.unwrap();
    let index: Value = serde_json::from_slice(&get(node, INDEXES[0]).await.body).unwrap();
    assert!(index["versions"]["1.0.0"].is_null() && index["time"]["1.0.0"].is_string(), "{index}");
}
