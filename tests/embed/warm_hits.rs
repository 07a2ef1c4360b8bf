//! A hit in memory stays cheap.

use std::sync::Arc;

use axum::Router;
use datad_gossip::{
    gateway::Gateway,
    providers::{
        FilesConfig,
        mirror::{Mirror, MirrorConfig, MirrorKind},
    },
};
use futures::FutureExt;
use http_body_util::BodyExt;
use tokio::net::TcpListener;
use tower::Service;

use crate::common::{Cluster, eventually, get, key};

/// From the gateway's service to the last byte, including what embedding the gateway adds.
const ALLOCATIONS_MAX: u64 = 28;

#[tokio::test]
async fn a_warm_hit_never_waits_and_allocates_little() {
    let (folder, listener) = (tempfile::tempdir().unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let files = FilesConfig::new(format!("http://{}", listener.local_addr().unwrap()), folder.path());
    let origin = Router::new().fallback(|| async { ([("cache-control", "max-age=900")], vec![7; 4_096]) });
    tokio::spawn(axum::serve(listener, origin).into_future());
    let provider = Mirror::mount(vec![Mirror::open(MirrorConfig::new(MirrorKind::Files, files)).unwrap()], None);
    let node = Cluster::start(0).await.builder("n1").provider(Arc::new(provider)).start().await.unwrap();
    let mut gateway = Gateway::builder(node.client()).build().into_service();
    let mut fewest = u64::MAX;
    for _ in 0..5 {
        gateway.call(get("/files/a/b")).await.unwrap().collect().await.unwrap();
        eventually("it is held", || async { node.client().nodes_for_key(&key("files/a/b")).len() == 1 }).await;
        let (request, mut hit) = (get("/files/a/b"), None);
        let counted = allocation_counter::measure(|| {
            hit = gateway.call(request).now_or_never().and_then(|response| response.unwrap().frame().now_or_never()?);
        });
        if let Some(frame) = hit {
            assert_eq!(frame.unwrap().into_data().unwrap(), vec![7; 4_096]);
            fewest = fewest.min(counted.count_total);
        }
    }
    assert!(fewest <= ALLOCATIONS_MAX, "{fewest}");
}
