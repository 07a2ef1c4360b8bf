//! The gateway as a part of an app's own server.

use axum::{Router, body::Body};
use datad_gossip::{ClusterKey, gateway::Gateway};
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use prometheus_client::{encoding::text::encode, registry::Registry};
use tower::ServiceExt;

use crate::{common::eventually, service_example::start};

async fn get(router: &Router, path: &str) -> (StatusCode, http::HeaderMap, String) {
    let response = router.clone().oneshot(Request::get(path).body(Body::empty()).unwrap()).await.unwrap();
    let (parts, body) = response.into_parts();
    let bytes = body.collect().await.unwrap().to_bytes();
    (parts.status, parts.headers, String::from_utf8(bytes.to_vec()).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_example_serves_the_same_texts_and_its_own_routes_at_each_node() {
    let secret = ClusterKey::generate();
    let one = start("one", secret.clone(), Vec::new()).await.unwrap();
    let two = start("two", secret, vec![one.node.address().to_string()]).await.unwrap();
    for node in [&one.node, &two.node] {
        node.client().view_when(|view| view.ring().nodes().len() == 2).await;
    }
    for router in [&one.router, &two.router] {
        let (status, fields, text) = get(router, "/texts/a/b").await;
        assert_eq!((status, text.as_str()), (StatusCode::OK, "this is the text a/b"));
        assert!(fields.contains_key("x-datad-node"));
        assert_eq!(get(router, "/words/a/b").await.2, "5\n");
        assert_eq!(get(router, "/words/a//b").await.0, StatusCode::BAD_REQUEST);
        let (status, _, text) = get(router, "/texts/-/members").await;
        assert!(status == StatusCode::OK && text.contains("\"two\""), "{text}");
        // Changes need the admin token, which this gateway does not have.
        let drain =
            Request::post("/texts/-/members/one/drain").header("host", "localhost").body(Body::empty()).unwrap();
        assert!(router.clone().oneshot(drain).await.unwrap().status().is_client_error());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_registry_of_an_app_has_the_metrics_of_its_node_too() {
    let service = start("one", ClusterKey::generate(), Vec::new()).await.unwrap();
    let gateway = Gateway::builder(service.node.client()).build();
    let mut registry = Registry::default();
    gateway.register_into(&mut registry);
    let router = Router::new().nest("/mirror", gateway.into_router());
    assert_eq!(get(&router, "/mirror/a/b").await.0, StatusCode::OK);
    let has_all = || {
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        let wanted =
            ["datad_http_requests_total{kind=\"data\",status=\"2xx\"} 1\n", "datad_members{state=\"serving\"} 1\n"];
        wanted.iter().all(|line| text.contains(line))
    };
    eventually("the state of the node has been read", || async { has_all() }).await;
}
