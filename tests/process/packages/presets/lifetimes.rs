//! The lifetimes that origins state for names.

use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;

use super::nodes::Nodes;
use crate::packages::{
    get,
    mock::{Mock, response},
    registry::{RELOAD, sha256},
    request,
};

#[tokio::test(start_paused = true)]
async fn an_image_tag_follows_a_shorter_lifetime_of_its_origin() {
    let manifest = json!({ "schemaVersion": 2, "layers": [] }).to_string();
    let digest = format!("sha256:{}", sha256(&manifest));
    let origin = Mock::start(None, move |request| {
        let lifetime = format!("max-age={}", request.path().rsplit('/').next().unwrap());
        Some(response(200, &[("docker-content-digest", &digest), ("cache-control", &lifetime)], manifest.clone()))
    })
    .await;
    let cluster = Nodes::start(1, &origin.router, "oci=URL").await;
    let node = &cluster.nodes[0];
    for (tag, lifetime, requests) in [("2", "max-age=2", 3), ("900", "max-age=60", 2)] {
        let path = format!("/v2/app/manifests/{tag}");
        get(node, &path).await;
        cluster.until_stored().await;
        assert_eq!(request(node, "GET", &path, RELOAD).await.header("cache-control"), lifetime);
        sleep(Duration::from_secs(3)).await;
        get(node, &path).await;
        assert_eq!(origin.count(|request| request.path() == path), requests, "{tag}");
    }
}
