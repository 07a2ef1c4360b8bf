//! A slow origin is no outage, and one that hangs becomes one.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{
    extract::Request,
    middleware::{Next, from_fn},
};
use tokio::time::{Instant, sleep, timeout};

use super::nodes::Nodes;
use crate::packages::{
    get,
    hub::{Hub, content, pull},
    registry::RELOAD,
    request,
};

const TAG: &str = "/v2/app/manifests/latest";
const HANG: u64 = 3_600;

/// A cluster that holds the `old` image of a tag, and has seen it move to a `new` one.
struct MovedTag {
    cluster: Nodes,
    old: String,
    new: String,
    /// The delay of the paths that contain this text.
    delay: Arc<Mutex<(&'static str, u64)>>,
}

impl MovedTag {
    /// With `has_manifest`, only the layer of the new image is missing.
    async fn start(nodes: usize, has_manifest: bool) -> Self {
        let hub = Hub::start().await;
        let delay = Arc::new(Mutex::new(("", 0)));
        let shared = delay.clone();
        let router = hub.mock.router.clone().layer(from_fn(move |request: Request, next: Next| {
            let (part, seconds) = *shared.lock().unwrap();
            async move {
                if request.uri().path().contains(part) {
                    sleep(Duration::from_secs(seconds)).await;
                }
                next.run(request).await
            }
        }));
        let cluster = Nodes::start(nodes, &router, "oci=URL max-age=1s fallback=held").await;
        let node = &cluster.nodes[0];
        let old = hub.push("app", &[&content(0, 10)]);
        pull(node, "app", "latest").await;
        cluster.until_stored().await;
        let new = hub.push("app", &[&content(1, 10)]);
        if has_manifest {
            request(node, "GET", TAG, RELOAD).await;
        } else {
            node.client.update(&"oci/app/@tags/latest".parse().unwrap()).await.unwrap();
        }
        cluster.until_stored().await;
        Self { cluster, old, new, delay }
    }

    fn delay(&self, part: &'static str, seconds: u64) {
        *self.delay.lock().unwrap() = (part, seconds);
    }

    async fn digest(&self) -> String {
        get(&self.cluster.nodes[0], TAG).await.header("docker-content-digest").to_owned()
    }

    async fn assert_fallback_is_reported(&self, is_expected: bool) {
        let node = &self.cluster.nodes[0];
        let metrics = get(node, "/-/metrics").await.text();
        assert_eq!(metrics.contains("datad_fallbacks_total{kind=\"earlier\"} 0"), !is_expected, "{metrics}");
        let status = get(node, "/-/status?check=true").await.text();
        assert_eq!(status.contains("fallback for `oci/app/"), is_expected, "{status}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_registry_does_not_move_a_tag_back() {
    for (nodes, has_manifest, seconds) in [(1, true, 4), (1, false, 19), (3, true, 8), (3, false, 4)] {
        let tag = MovedTag::start(nodes, has_manifest).await;
        tag.delay("", seconds);
        for _ in 0..2 {
            assert_eq!(tag.digest().await, tag.new, "{nodes} {has_manifest} {seconds}");
        }
        tag.assert_fallback_is_reported(false).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_clock_outlives_an_impatient_client() {
    for (nodes, has_manifest, hanging) in [(3, true, ""), (3, false, ""), (1, false, "/sha256:")] {
        let tag = MovedTag::start(nodes, has_manifest).await;
        tag.delay(hanging, HANG);
        assert!(timeout(Duration::from_secs(10), tag.digest()).await.is_err());
        sleep(Duration::from_secs(20)).await;
        assert_eq!(
            timeout(Duration::from_secs(5), tag.digest()).await,
            Ok(tag.old.clone()),
            "{has_manifest} {hanging}"
        );
        tag.assert_fallback_is_reported(true).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_stays_known_without_requests_until_a_slow_probe_succeeds() {
    let tag = MovedTag::start(1, true).await;
    tag.delay("", HANG);
    assert_eq!(tag.digest().await, tag.old);
    sleep(Duration::from_secs(200)).await;
    let began = Instant::now();
    assert_eq!(tag.digest().await, tag.old);
    assert!(began.elapsed() < Duration::from_secs(1), "the paused clock has advanced by {:?}", began.elapsed());
    tag.delay("", 8);
    sleep(Duration::from_secs(20)).await;
    assert_eq!(tag.digest().await, tag.new);
}

#[tokio::test(start_paused = true)]
async fn an_update_that_sends_no_request_does_not_end_an_outage() {
    let long_query = format!("/v2/app/tags/list?last={}", "x".repeat(600));
    let mut waited = Vec::new();
    for is_absent in [true, false] {
        let tag = MovedTag::start(1, true).await;
        let node = &tag.cluster.nodes[0];
        tag.delay("", HANG);
        assert_eq!(tag.digest().await, tag.old);
        if is_absent {
            assert!(node.client.update(&"oci/app/@blobs/no-digest".parse().unwrap()).await.is_err());
        } else {
            assert!(timeout(Duration::from_secs(1), get(node, &long_query)).await.is_err());
        }
        sleep(Duration::from_secs(2)).await;
        let began = Instant::now();
        assert_eq!(tag.digest().await, tag.old);
        waited.push(began.elapsed().as_secs());
    }
    assert!(waited.iter().all(|seconds| *seconds < 2), "the paused clock has advanced by {waited:?} s");
}
