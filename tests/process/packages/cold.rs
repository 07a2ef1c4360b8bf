//! Cold requests with default limits: lanes, streaming, and files that cannot be stored.

use std::{
    convert::Infallible,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
};

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt, future::join_all, stream};
use sha2::{Digest, Sha256};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;

use super::{
    config, get,
    harness::{self, Cluster, Serve, eventually},
    mock::{Mock, response},
    request,
};

/// Sends `start` at once, and `rest` when `gate` opens.
fn gated(start: &'static str, gate: &CancellationToken, rest: impl Into<Bytes>) -> Body {
    let (gate, rest) = (gate.clone(), rest.into());
    let rest = stream::once(async move {
        gate.cancelled().await;
        rest
    });
    Body::from_stream(stream::iter([Bytes::from(start)]).chain(rest).map(Ok::<_, Infallible>))
}

/// Returns the running and queued updates of a lane.
async fn load(node: &Serve, lane: &str) -> [u64; 2] {
    let status = node.status().await.unwrap();
    let lane = status["lanes"].as_array().unwrap().iter().find(|one| one["lane"] == lane).unwrap();
    ["running", "queued"].map(|field| lane[field].as_u64().unwrap())
}

fn start_all(port: u16, prefix: &'static str, count: usize) -> JoinSet<()> {
    (0..count).map(|n| async move { assert_eq!(get(port, &format!("/{prefix}{n}")).await.status, 200) }).collect()
}

/// Starts a download, and reads until `text` has arrived.
async fn read_until(port: u16, path: &str, text: &str) -> TcpStream {
    let (mut stream, mut received) = (TcpStream::connect(("127.0.0.1", port)).await.unwrap(), Vec::new());
    let head = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    while !String::from_utf8_lossy(&received).contains(text) {
        assert!(stream.read_buf(&mut received).await.unwrap() > 0, "{}", String::from_utf8_lossy(&received));
    }
    stream
}

async fn read_rest(mut stream: TcpStream) -> String {
    let mut rest = Vec::new();
    // An aborted response may reset the connection.
    let _ = stream.read_to_end(&mut rest).await;
    String::from_utf8(rest).unwrap()
}

#[tokio::test]
async fn small_files_are_fetched_concurrently_and_beside_large_ones() {
    let gate = CancellationToken::new();
    let open = gate.clone();
    let origin = Mock::start(None, move |request| {
        Some(match &request.path()[..5] {
            "/larg" => response(200, &[("content-length", "1100002")], gated("ab", &gate, vec![7; 1_100_000])),
            "/slow" => response(200, &[], gated("", &gate, "slow")),
            _ => response(200, &[], "quick"),
        })
    })
    .await;
    let cluster = Cluster::start(1, &config(), &["--files", &origin.url]).await;
    let node = &cluster.nodes[0];
    let (large, slow) = (start_all(node.http, "large", 17), start_all(node.http, "slow", 30));
    eventually("each kind is in its lane", || async {
        [load(node, "large").await, load(node, "small").await] == [[17, 0], [30, 0]]
    })
    .await;
    assert_eq!(get(node.http, "/quick").await.text(), "quick");
    open.cancel();
    tokio::join!(large.join_all(), slow.join_all());
    assert_eq!(origin.count(|_| true), 48, "changing lanes repeats no request");
}

#[tokio::test]
async fn explicit_limits_hold_and_doctor_names_them() {
    for (flag, lane) in [("--updaters", "updaters"), ("--origin-limits", "small")] {
        let gate = CancellationToken::new();
        let open = gate.clone();
        let origin = Mock::start(None, move |_| Some(response(200, &[], gated("", &gate, "x")))).await;
        let cluster = Cluster::start(1, &config(), &["--files", &origin.url, flag, "2"]).await;
        let node = &cluster.nodes[0];
        let requests = start_all(node.http, "file", 7);
        eventually("two run", || async { load(node, lane).await == [2, 5] && origin.count(|_| true) == 2 }).await;
        eventually("the limit is named", || async { node.ask(&["status"]).await.unwrap().contains(flag) }).await;
        assert!(node.ask(&["doctor"]).await.is_err());
        open.cancel();
        requests.join_all().await;
    }
}

#[tokio::test]
async fn clients_of_every_node_get_the_start_of_a_download_before_its_end_exists() {
    let gate = CancellationToken::new();
    let open = gate.clone();
    let origin = Mock::start(None, move |request| {
        let headers = [("content-length", "14"), ("etag", "\"1\"")];
        Some(response(200, &headers[..request.path()[1..].parse().unwrap()], gated("START...", &gate, "END...")))
    })
    .await;
    let cluster = Cluster::start(3, &config(), &["--files", &origin.url]).await;
    let clients =
        cluster.nodes.iter().flat_map(|node| ["/0", "/1", "/2"].map(|path| read_until(node.http, path, "START")));
    let streams = join_all(clients).await;
    open.cancel();
    for stream in streams {
        assert!(read_rest(stream).await.contains("END"));
    }
    assert_eq!(origin.count(|_| true), 3);
}

#[tokio::test]
async fn a_corrupt_start_is_never_completed_from_a_healthy_download() {
    let (gate, is_first) = (CancellationToken::new(), AtomicBool::new(true));
    let open = gate.clone();
    let origin = Mock::start(None, move |request| {
        let is_download = request.head.method == "GET" && request.path().contains("blobs");
        let start = if is_download && is_first.swap(false, SeqCst) { "WRONG..." } else { "RIGHT..." };
        Some(response(200, &[("content-length", "12"), ("etag", "\"1\"")], gated(start, &gate, "END!")))
    })
    .await;
    let cluster = Cluster::start(3, &config(), &["--mirror", &format!("oci={}", origin.url)]).await;
    let (port, path) =
        (cluster.nodes[0].http, format!("/v2/app/blobs/sha256:{}", hex::encode(Sha256::digest("RIGHT...END!"))));
    let stream = read_until(port, &path, "WRONG").await;
    open.cancel();
    assert!(!read_rest(stream).await.ends_with('!'));
    eventually("it heals", || async { get(port, &path).await.text() == "RIGHT...END!" }).await;
}

#[tokio::test]
async fn a_file_that_does_not_fit_is_streamed_from_the_origin_and_verified() {
    let content = Bytes::from_iter((0..3_000_000u32).map(|n| (n % 251) as u8));
    let (sent, digest) = (content.clone(), hex::encode(Sha256::digest(&content)));
    let origin = Mock::start(None, move |request| {
        let chunked = Body::from_stream(stream::iter([Ok::<_, Infallible>(sent.clone())]));
        Some(response(
            200,
            &[("etag", "\"1\"")],
            if request.path().contains("chunked") { chunked } else { sent.clone().into() },
        ))
    })
    .await;
    let cluster =
        Cluster::start(2, &config(), &["--mirror", &format!("oci={}", origin.url), "--cache-size", "1MB"]).await;
    for port in cluster.nodes.iter().map(|node| node.http) {
        let path = format!("/v2/app/blobs/sha256:{digest}");
        let whole = get(port, &path).await;
        assert!(whole.body == content, "{}", whole.status);
        assert_eq!(whole.header("cache-status"), "datad-gossip; fwd=miss");
        assert_eq!(
            request(port, "GET", &path, &[("range", "bytes=2000000-2000009")]).await.body,
            content[2_000_000..2_000_010]
        );
        assert!(harness::get(port, &path.replace(&digest, &"0".repeat(64))).await.is_err());
    }
    // This comes last, because the shared layer is then fetched without a length for both repositories.
    for node in &cluster.nodes {
        assert!(get(node.http, &format!("/v2/chunked/blobs/sha256:{digest}")).await.body == content);
    }
}

#[tokio::test]
async fn prefetch_reports_a_download_of_unknown_length_that_does_not_fit() {
    let origin = Mock::start(None, |request| {
        let size = if request.path().contains("large") { 3_000_000 } else { 3 };
        let rest = stream::once(async move {
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
            Bytes::from(vec![0; size])
        });
        let chunks = stream::iter([Bytes::from("start")]).chain(rest).map(Ok::<_, Infallible>);
        Some(response(200, &[("etag", "\"1\"")], Body::from_stream(chunks)))
    })
    .await;
    let mirror = format!("web:files={}", origin.url);
    let cluster = Cluster::start(1, &config(), &["--mirror", &mirror, "--cache-size", "1MB"]).await;
    let (node, list) = (&cluster.nodes[0], cluster.folder().join("list"));
    std::fs::write(&list, "web/small\nweb/large\n").unwrap();
    let report = node.ask(&["prefetch", list.to_str().unwrap()]).await.unwrap_err();
    assert!(report.contains("web/large: the cluster has no space for it") && report.contains("1 of 2"), "{report}");
    assert_eq!(get(node.http, "/web/small").await.header("cache-status"), "datad-gossip; hit");
}

#[tokio::test]
async fn metadata_that_does_not_fit_is_still_rewritten() {
    let origin = Mock::start(None, |request| {
        let tarball = format!("http://{}/demo/-/demo-1.0.0.tgz", request.header("host"));
        let versions = serde_json::json!({"1.0.0": {"name": "demo", "version": "1.0.0", "dist": {"tarball": tarball}}});
        let index = serde_json::json!({"name": "demo", "readme": "x".repeat(2_000_000), "versions": versions});
        Some(response(200, &[("content-type", "application/json")], index.to_string()))
    })
    .await;
    let cluster =
        Cluster::start(1, &config(), &["--mirror", &format!("npm={}", origin.url), "--cache-size", "1MB"]).await;
    let port = cluster.nodes[0].http;
    let index = get(port, "/npm/demo").await;
    assert_eq!(index.header("cache-status"), "datad-gossip; fwd=miss");
    assert!(index.text().contains(&format!("http://127.0.0.1:{port}/npm/demo/-/demo-1.0.0.tgz")));
}

/// Sends `start`, and aborts after a pause.
fn interrupted(start: &'static str) -> Body {
    let error = stream::once(async {
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        Err(std::io::Error::other("interrupted"))
    });
    Body::from_stream(stream::iter([Ok(Bytes::from(start))]).chain(error))
}

#[tokio::test]
async fn an_http_1_0_client_gets_an_error_status_for_an_aborted_download() {
    let origin = Mock::start(None, |_| Some(response(200, &[], interrupted("start")))).await;
    let cluster = Cluster::start(1, &config(), &["--files", &origin.url]).await;
    let mut stream = TcpStream::connect(("127.0.0.1", cluster.nodes[0].http)).await.unwrap();
    stream.write_all(b"GET /file HTTP/1.0\r\nhost: localhost\r\n\r\n").await.unwrap();
    let received = read_rest(stream).await;
    assert!(received.starts_with("HTTP/1.0 502"), "{received}");
}

#[tokio::test]
async fn a_no_store_file_without_a_tag_supports_ranges() {
    let content = Bytes::from_iter((0..3_000_000u32).map(|n| (n % 251) as u8));
    let sent = content.clone();
    let origin = Mock::start(None, move |_| Some(response(200, &[("cache-control", "no-store")], sent.clone()))).await;
    let cluster = Cluster::start(1, &config(), &["--files", &origin.url]).await;
    let part = request(cluster.nodes[0].http, "GET", "/file", &[("range", "bytes=2000000-2000009")]).await;
    assert_eq!(part.status, 206);
    assert_eq!(part.body, content[2_000_000..2_000_010]);
    assert!(!part.headers.contains_key("etag"));
}

#[tokio::test]
async fn an_interrupted_no_store_download_continues() {
    let requests = AtomicUsize::new(0);
    let origin = Mock::start(None, move |_| {
        // The first request only finds out that the file may not be stored.
        let is_interrupted = requests.fetch_add(1, SeqCst) < 2;
        let whole = Body::from_stream(stream::iter([Ok::<_, Infallible>("start, end")]));
        Some(response(200, &[("cache-control", "no-store")], if is_interrupted { interrupted("start") } else { whole }))
    })
    .await;
    let cluster = Cluster::start(1, &config(), &["--files", &origin.url]).await;
    assert_eq!(get(cluster.nodes[0].http, "/file").await.text(), "start, end");
}
