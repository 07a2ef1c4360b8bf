//! A request that runs out of time while its origin is working gets 504 or more time, and never the last answer.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use axum::{
    Router,
    body::{Body, to_bytes},
    extract::Request,
    middleware::{Next, from_fn},
    response::{IntoResponse, Response},
};
use datad_gossip::config::NodeConfig;
use futures::{StreamExt, stream};
use http::StatusCode;
use tokio::time::{sleep, timeout};

use super::nodes::{Node, Nodes};
use crate::packages::{
    get,
    registry::{ABBREVIATED, Registry},
    request,
};

/// An origin that has `demo` 1.0.0, and lacks `absent`.
struct SlowOrigin {
    registry: Registry,
    router: Router,
    /// How long each body takes. A byte comes every 5 s.
    seconds: Arc<AtomicU64>,
}

impl SlowOrigin {
    async fn start() -> Self {
        let registry = Registry::start().await;
        registry.publish("demo", "1.0.0", "one");
        let seconds = Arc::new(AtomicU64::new(0));
        let shared = seconds.clone();
        let router = registry.router.clone().layer(from_fn(move |request: Request, next: Next| {
            let pauses = shared.load(SeqCst) / 5;
            async move { trickle(next.run(request).await, pauses as usize).await }
        }));
        Self { registry, router, seconds }
    }

    /// Publishes version 2.0.0 of both packages, whose indexes take `seconds`.
    fn publish_slowly(&self, seconds: u64) {
        self.registry.publish("demo", "2.0.0", "two");
        self.registry.publish("absent", "2.0.0", "two");
        self.seconds.store(seconds, SeqCst);
    }
}

async fn trickle(response: Response, pauses: usize) -> Response {
    let (head, body) = response.into_parts();
    let mut rest = to_bytes(body, usize::MAX).await.unwrap();
    let slow = rest.split_to(pauses.min(rest.len()));
    let bytes = stream::iter(slow).then(|byte| async move {
        sleep(Duration::from_secs(5)).await;
        vec![byte].into()
    });
    Response::from_parts(head, Body::from_stream(bytes.chain(stream::iter([rest])).map(Ok::<_, Infallible>)))
}

fn impatient(config: &mut NodeConfig) {
    config.request_timeout = Duration::from_secs(10);
}

/// Repeats a request until it gets version 2.0.0, and returns how often it has got 504 before.
async fn timeouts_before_new_version(node: &Node, path: &str, headers: &[(&str, &str)]) -> usize {
    for timeouts in 0..10 {
        let found = request(node, "GET", path, headers).await;
        if found.status != 504 {
            assert!(found.text().contains("2.0.0"), "{path}: {found:?}");
            return timeouts;
        }
    }
    panic!("{path} never arrives");
}

#[tokio::test(start_paused = true)]
async fn an_index_that_takes_75_s_behind_two_tiers_arrives_without_a_504() {
    let origin = SlowOrigin::start().await;
    let upper = Nodes::start(1, &origin.router, "npm=URL").await;
    let lower = Nodes::start(1, &upper.router(), "npm=URL/npm").await;
    get(&lower.nodes[0], "/npm/demo").await;
    sleep(Duration::from_secs(61)).await;
    origin.publish_slowly(75);
    let late = async {
        sleep(Duration::from_secs(10)).await;
        timeouts_before_new_version(&upper.nodes[0], "/npm/demo", &[]).await
    };
    assert_eq!(tokio::join!(timeouts_before_new_version(&lower.nodes[0], "/npm/demo", &[]), late), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_lower_tier_outwaits_the_timeouts_of_its_upstream_and_of_a_proxy() {
    for has_proxy in [false, true] {
        let origin = SlowOrigin::start().await;
        let change = if has_proxy { |_: &mut NodeConfig| {} } else { impatient };
        let upper = Nodes::start_with(1, &origin.router, "npm=URL", change).await;
        let proxy = upper.router().layer(from_fn(async |request: Request, next: Next| {
            let response = timeout(Duration::from_secs(20), next.run(request)).await;
            response.unwrap_or_else(|_| StatusCode::GATEWAY_TIMEOUT.into_response())
        }));
        let lower = Nodes::start(1, &proxy, "npm=URL/npm max-age=1s").await;
        get(&lower.nodes[0], "/npm/demo").await;
        lower.until_stored().await;
        origin.publish_slowly(30);
        assert_eq!(timeouts_before_new_version(&lower.nodes[0], "/npm/demo", &[]).await, 0, "{has_proxy}");
    }
}

#[tokio::test(start_paused = true)]
async fn neither_an_absence_nor_another_variant_replaces_a_slow_index() {
    let origin = SlowOrigin::start().await;
    let cluster = Nodes::start_with(1, &origin.router, "npm=URL max-age=1s", impatient).await;
    let node = &cluster.nodes[0];
    assert_eq!([get(node, "/npm/demo").await.status, get(node, "/npm/absent").await.status], [200, 404]);
    cluster.until_stored().await;
    origin.publish_slowly(25);
    timeouts_before_new_version(node, "/npm/absent", &[]).await;
    timeouts_before_new_version(node, "/npm/demo", ABBREVIATED).await;
}
