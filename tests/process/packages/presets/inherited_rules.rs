//! A lower tier applies the deny rules of its upstream to what it holds.

use std::time::Duration;

use axum::Router;
use tokio::time::sleep;

use super::nodes::{Node, Nodes};
use crate::packages::{
    get,
    hub::{Hub, content, pull},
    registry::Registry,
    request,
};

async fn until_polled() {
    sleep(Duration::from_secs(62)).await;
}

async fn deny(node: &Node, pattern: &str, reason: &str) {
    node.client.deny(&pattern.parse().unwrap(), reason).await.unwrap();
}

const TARBALL: &str = "/js/demo/-/demo-1.0.1.tgz";

#[tokio::test(start_paused = true)]
async fn a_lower_tier_follows_the_rules_of_its_upstream_and_keeps_its_own() {
    let origin = Registry::start().await;
    origin.publish("other", "1.0.0", "code");
    let upper = Nodes::start(1, &origin.router, "npm=URL").await;
    let proxy = Router::new().nest_service("/behind", upper.router());
    let lower = Nodes::start(1, &proxy, "js:npm=URL/behind/npm").await;
    let (upper, lower) = (&upper.nodes[0], &lower.nodes[0]);
    deny(upper, "npm/a", "").await;
    deny(upper, "npm/b", "").await;
    deny(lower, "js/b", "our own").await;
    assert_eq!(get(lower, "/js/other").await.status, 200);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(lower.client.deny_rules().len(), 3);
    for pattern in ["npm/a", "npm/b"] {
        upper.client.undeny(&pattern.parse().unwrap()).await.unwrap();
    }
    deny(upper, "npm/demo@1.0.1", "steals tokens").await;
    until_polled().await;
    let rules = Vec::from_iter(lower.client.deny_rules().into_iter().map(|it| (it.pattern.to_string(), it.inherited)));
    assert_eq!(rules, [("js/b".to_owned(), false), ("js/demo@1.0.1".to_owned(), true)]);
    assert_eq!(origin.take_log(), ["GET /other 200"]);
}

#[tokio::test(start_paused = true)]
async fn a_rule_passes_through_a_tier_to_all_members_of_the_next() {
    let origin = Registry::start().await;
    origin.publish("other", "1.0.0", "code");
    let upper = Nodes::start(1, &origin.router, "npm=URL").await;
    let middle = Nodes::start(1, &upper.router(), "packages:npm=URL/npm").await;
    let lower = Nodes::start(2, &middle.router(), "js:npm=URL/packages").await;
    deny(&upper.nodes[0], "npm/demo@1.0.1", "steals tokens").await;
    // The first response of a tier starts the polls.
    for (tier, path) in [(&middle, "/packages/other"), (&lower, "/js/other")] {
        assert_eq!(get(&tier.nodes[0], path).await.status, 200);
        tier.until_stored().await;
    }
    for node in &lower.nodes {
        let refused = get(node, TARBALL).await;
        assert!(refused.status == 403 && refused.text().contains("js/demo@1.0.1 is denied"), "{refused:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_rule_for_a_digest_applies_however_the_url_names_the_registry() {
    let hub = Hub::start().await;
    let digest = hub.push("team/app", &[&content(0, 10)]);
    let upper = Nodes::start(1, &hub.mock.router, "oci=URL").await;
    let lower = Nodes::start(1, &upper.router(), "oci=URL,named:oci=URL/oci,team:oci=URL/oci/v2/team").await;
    let node = &lower.nodes[0];
    pull(node, "oci/team/app", &digest).await;
    let paths = ["/oci/v2/team/app", "/named/v2/team/app", "/team/v2/app"].map(|at| format!("{at}/manifests/{digest}"));
    for path in &paths {
        assert_eq!(get(node, path).await.status, 200, "{path}");
    }
    deny(&upper.nodes[0], &format!("oci/team/app@{digest}"), "").await;
    until_polled().await;
    for path in &paths {
        assert_eq!(request(node, "HEAD", path, &[]).await.status, 403, "{path}");
    }
}
