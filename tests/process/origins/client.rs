//! The origin client: connections, retries, downloads by validations, and secrets in URLs.

use std::{
    collections::BTreeSet,
    convert::Infallible,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use axum::{body::Body, response::Response};
use futures::{StreamExt, future::join_all, stream};
use http::{Request, Version};
use http_body_util::Empty;
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
    task::JoinSet,
};
use tokio_rustls::{TlsAcceptor, rustls};
use tokio_util::task::AbortOnDropHandle;

use super::{
    harness::{Cluster, eventually, get, send},
    mock::{Mock, response},
};

/// A node in front of an HTTPS origin.
struct Observed {
    cluster: Cluster,
    connections: Arc<AtomicUsize>,
    /// The path, the connection and the protocol of each request.
    requests: Arc<Mutex<Vec<(String, usize, Version)>>>,
    _origin: AbortOnDropHandle<()>,
}

fn respond(path: &str) -> Response {
    let start = stream::iter([Ok::<_, Infallible>("start")]);
    match path.split('/').nth(1).unwrap() {
        "large" => response(200, &[("content-length", "50000000")], Body::from_stream(start.chain(stream::pending()))),
        "missing" => response(404, &[], vec![b'x'; 100_000]),
        _ => response(200, &[], path.to_owned()),
    }
}

/// Starts a node whose origin is the returned listener.
pub(super) async fn node_before_tls(protocols: &[&str]) -> (Cluster, TcpListener, TlsAcceptor) {
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let (ca, key) = (tempfile::NamedTempFile::new().unwrap(), identity.signing_key.serialize_der().try_into().unwrap());
    std::fs::write(&ca, identity.cert.pem()).unwrap();
    #[allow(deprecated, reason = "ring has no post-quantum key exchange; see docs/security.md")]
    let tls = rustls::ServerConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
    let tls = tls.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let mut tls = tls.with_single_cert(vec![identity.cert.der().clone()], key).unwrap();
    tls.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    let (tls, listener) = (TlsAcceptor::from(Arc::new(tls)), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let url = format!("https://{}", listener.local_addr().unwrap());
    let cluster = Cluster::start(1, "", &["--files", &url, "--origin-ca", ca.path().to_str().unwrap()]).await;
    (cluster, listener, tls)
}

async fn observe(protocols: &[&str]) -> Observed {
    let (cluster, listener, tls) = node_before_tls(protocols).await;
    let (connections, requests) = (Arc::new(AtomicUsize::new(0)), Arc::new(Mutex::new(Vec::new())));
    let (count, log) = (connections.clone(), requests.clone());
    let origin = tokio::spawn(async move {
        let mut tasks = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            let (number, log, handshake) = (count.fetch_add(1, SeqCst), log.clone(), tls.accept(stream));
            let service = hyper::service::service_fn(move |request: Request<hyper::body::Incoming>| {
                log.lock().unwrap().push((request.uri().path().to_owned(), number, request.version()));
                std::future::ready(Ok::<_, Infallible>(respond(request.uri().path())))
            });
            tasks.spawn(async move {
                let stream = TokioIo::new(handshake.await.unwrap());
                let _ = auto::Builder::new(TokioExecutor::new()).serve_connection(stream, service).await;
            });
        }
    });

    Observed { cluster, connections, requests, _origin: AbortOnDropHandle::new(origin) }
}

#[tokio::test]
async fn a_cold_burst_shares_one_connection_and_large_files_get_their_own() {
    let seen = observe(&["h2", "http/1.1"]).await;
    let port = seen.cluster.nodes[0].http;
    let small = |path: String| async move { assert_eq!(get(port, &path).await.unwrap().text(), path) };
    join_all((0..60).map(|number| small(format!("/{number}")))).await;
    assert_eq!(seen.connections.load(SeqCst), 1);
    assert!(seen.requests.lock().unwrap().iter().all(|request| request.2 == Version::HTTP_2));

    let connection = |path: &str| Some(seen.requests.lock().unwrap().iter().rfind(|request| request.0 == path)?.1);
    let distinct = |paths: &[&str]| paths.iter().filter_map(|path| connection(path)).collect::<BTreeSet<_>>().len();
    let _downloads = ["/large/a", "/large/b"].map(|path| AbortOnDropHandle::new(tokio::spawn(get(port, path))));
    eventually("separate connections", || async { distinct(&["/large/a", "/large/b"]) == 2 }).await;
    let next = AtomicUsize::new(0);
    eventually("small requests avoid both", || async {
        let path = format!("/beside/{}", next.fetch_add(1, SeqCst));
        small(path.clone()).await;
        distinct(&["/large/a", "/large/b", &path]) == 3
    })
    .await;
}

#[tokio::test]
async fn an_origin_without_http2_costs_no_handshake_and_errors_keep_their_connection() {
    for protocols in [&["http/1.1"][..], &[]] {
        let seen = observe(protocols).await;
        let port = seen.cluster.nodes[0].http;
        assert_eq!(get(port, "/a").await.unwrap().status, 200);
        assert_eq!(seen.connections.load(SeqCst), 1);
        for number in 0..30 {
            assert_eq!(get(port, &format!("/missing/{number}")).await.unwrap().status, 404);
        }
        // A request may start while the body of an earlier one is still arriving.
        assert!(seen.connections.load(SeqCst) < 15);
    }
}

#[tokio::test]
async fn isolated_failures_are_hidden_and_an_outage_is_not_multiplied() {
    const WHOLE: &str = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 5\r\n\r\nhello";
    const OTHER: &str = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 5\r\n\r\nworld";
    const FAILURE: &str = "HTTP/1.1 503 X\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
    let cut = &WHOLE[..WHOLE.len() - 2];
    let script = [FAILURE, WHOLE, "", WHOLE, cut, WHOLE, cut, OTHER];
    let (listener, requests) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::new(AtomicUsize::new(0)));
    let (url, count) = (format!("http://{}", listener.local_addr().unwrap()), requests.clone());
    let _origin = AbortOnDropHandle::new(tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }
            let reply = head.starts_with(b"GET").then(|| script.get(count.fetch_add(1, SeqCst))).flatten();
            stream.write_all(reply.unwrap_or(&FAILURE).as_bytes()).await.unwrap();
        }
    }));
    let cluster = Cluster::start(1, "", &["--files", &url]).await;
    let port = cluster.nodes[0].http;
    for path in ["/status", "/closed", "/cut"] {
        assert_eq!(get(port, path).await.unwrap().text(), "hello", "{path}");
    }
    assert!(!get(port, "/changed").await.is_ok_and(|mixed| mixed.status == 200));
    for number in 0..30 {
        assert_eq!(get(port, &format!("/{number}")).await.unwrap().status, 502);
    }
    assert!(requests.load(SeqCst) < 2 * 30, "{requests:?}");
}

#[tokio::test]
async fn a_change_is_downloaded_once() {
    let (version, downloads) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let (current, count) = (version.clone(), downloads.clone());
    let origin = Mock::start(None, move |request| {
        let etag = format!("\"{}\"", current.load(SeqCst));
        if request.header("if-none-match") == etag {
            return Some(response(304, &[], ""));
        }
        count.fetch_add(1, SeqCst);
        Some(response(200, &[("cache-control", "no-cache"), ("etag", &etag)], etag.clone()))
    })
    .await;
    let cluster = Cluster::start(1, "", &["--files", &origin.url]).await;
    let node = &cluster.nodes[0];
    for (number, clients) in [(1, 1), (2, 1), (3, 20), (4, 20)] {
        version.store(number, SeqCst);
        for answer in join_all((0..clients).map(|_| get(node.http, "/a"))).await {
            assert_eq!(answer.unwrap().text(), format!("\"{number}\""));
        }
        eventually("it is held", || async { !node.ready_holders("a").await.is_empty() }).await;
        assert_eq!(downloads.load(SeqCst), number);
        assert!(clients > 1 || origin.count(|_| true) == number);
    }
}

#[tokio::test]
async fn a_token_in_the_path_of_an_origin_stays_secret() {
    let origin = Mock::start(None, |request| {
        let status = request.path().split(['/', '.']).find_map(|part| part.parse().ok())?;
        Some(response(status, &[("location", request.path())], "<html>"))
    })
    .await;
    let kinds = ["conda", "npm", "pypi", "cargo", "maven", "hf"];
    let mirrors = kinds.map(|kind| format!("--mirror={kind}={}/t/canary/channel", origin.url));
    let options = mirrors.each_ref().map(String::as_str);
    let cluster = Cluster::start_with(1, "", &options, |node| node.with_variable("RUST_LOG", "debug")).await;
    let node = &cluster.nodes[0];
    let tails = ["200", "302", "401", "500", "a/json", "simple/200/", "200/repodata.json", "-/v1/search"];
    let paths = kinds.iter().flat_map(|kind| tails.map(|tail| format!("/{kind}/{tail}")));
    for path in paths.chain(["status", "mirrors", "metrics", "usage"].map(|name| format!("/-/{name}"))) {
        for request in [Request::get(&path), Request::put(&path)] {
            let answer = send(node.http, request.body(Empty::new()).unwrap()).await.unwrap();
            assert!(!format!("{:?}{}", answer.headers, answer.text()).contains("canary"), "{path}: {}", answer.text());
        }
    }
    assert!(origin.count(|request| request.path().contains("canary")) > 0);
    assert_eq!((node.log() + &node.output()).lines().find(|line| line.contains("canary")), None);
}

#[tokio::test]
async fn only_statuses_that_may_pass_are_retried() {
    let seen = Mutex::new(BTreeSet::new());
    let origin = Mock::start(None, move |request| {
        let status = request.path()[1..].parse().ok()?;
        Some(response(if seen.lock().unwrap().insert(status) { status } else { 200 }, &[], ""))
    })
    .await;
    for (nodes, paths, status, requests) in [(1, &["/408", "/421"][..], 200, 2), (2, &["/204", "/414", "/501"], 502, 1)]
    {
        let cluster = Cluster::start(nodes, "", &["--files", &origin.url]).await;
        for path in paths {
            assert_eq!(get(cluster.nodes[0].http, path).await.unwrap().status, status, "{path}");
            assert_eq!(origin.count(|request| request.path() == *path), requests, "{path}");
        }
    }
}
