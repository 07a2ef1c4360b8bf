//! Origins whose HTTP/2 refuses, limits or drops requests.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::SeqCst},
};

use axum::response::Response;
use futures::future::join_all;
use http::{Request, Version};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use tokio::{
    sync::{Barrier, Notify},
    task::JoinSet,
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    client::node_before_tls,
    harness::{Cluster, get},
    mock::response,
};

const STREAMS: u32 = 2;
const CROWD: usize = 12;

struct Origin {
    crowd: Barrier,
    resets: AtomicUsize,
    /// Makes the open connections silent.
    silence: Notify,
}

impl Origin {
    async fn respond(&self, request: Request<Incoming>) -> Result<Response, h2::Error> {
        match request.uri().path().split('/').nth(1).unwrap() {
            "down" => return Ok(response(503, &[], "")),
            "old" if request.version() == Version::HTTP_2 => {
                self.resets.fetch_add(1, SeqCst);
                return Err(h2::Reason::HTTP_1_1_REQUIRED.into());
            }
            "crowd" => {
                self.crowd.wait().await;
            }
            _ => {}
        }
        Ok(response(200, &[], format!("{:?}", request.version())))
    }
}

async fn start() -> (Cluster, Arc<Origin>, AbortOnDropHandle<()>) {
    let (cluster, listener, tls) = node_before_tls(&["h2", "http/1.1"]).await;
    let origin = Arc::new(Origin { crowd: Barrier::new(CROWD), resets: 0.into(), silence: Notify::new() });
    let shared = origin.clone();
    let server = tokio::spawn(async move {
        let mut tasks = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            let origin = shared.clone();
            let handshake = tls.accept(stream);
            tasks.spawn(async move {
                let service = service_fn(|request| {
                    let origin = origin.clone();
                    async move { origin.respond(request).await }
                });
                let mut builder = auto::Builder::new(TokioExecutor::new());
                builder.http2().max_concurrent_streams(STREAMS);
                let mut serving = Box::pin(builder.serve_connection(TokioIo::new(handshake.await.unwrap()), service));
                tokio::select! {
                    biased;
                    () = origin.silence.notified() => std::future::pending().await,
                    _ = &mut serving => {}
                }
            });
        }
    });
    (cluster, origin, AbortOnDropHandle::new(server))
}

#[tokio::test]
async fn a_demand_for_http1_is_remembered_even_after_an_outage() {
    let (cluster, origin, _server) = start().await;
    for (folder, status) in [("down", 502), ("old", 200)] {
        for number in 0..4 {
            assert_eq!(get(cluster.nodes[0].http, &format!("/{folder}/{number}")).await.unwrap().status, status);
        }
    }
    assert_eq!(origin.resets.load(SeqCst), 1);
}

#[tokio::test]
async fn requests_leave_a_silent_connection() {
    let (cluster, origin, _server) = start().await;
    let port = cluster.nodes[0].http;
    assert_eq!(get(port, "/a").await.unwrap().text(), "HTTP/2.0");
    origin.silence.notify_waiters();
    assert_eq!(get(port, "/b").await.unwrap().text(), "HTTP/1.1");
}

#[tokio::test]
async fn requests_beyond_the_stream_limit_use_other_connections() {
    for is_connected in [false, true] {
        let (cluster, _origin, _server) = start().await;
        let port = cluster.nodes[0].http;
        if is_connected {
            get(port, "/a").await.unwrap();
        }
        let read = |number| async move { get(port, &format!("/crowd/{number}")).await.unwrap().status };
        assert_eq!(join_all((0..CROWD).map(read)).await, [200; CROWD]);
    }
}
