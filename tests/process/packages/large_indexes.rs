//! Many large indexes at once, and oversized ones, through a process that stays small.

use std::io::Write;

use axum::{Router, body::Body};
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use futures::future::join_all;
use http::request::Parts;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use tokio_util::task::AbortOnDropHandle;

use super::{get, harness::Cluster, mock::response};

const INDEXES: usize = 24;
const VERSIONS: usize = 2_560;
/// In MiB: twice the budget for parsing, and less than the indexes themselves. Measured: 220, and 390 with a minimum age.
const GROWTH_MAX: u64 = 512;

/// Returns the metadata of an npm package, with 25 MiB. Only its last version is younger than a day.
fn index() -> Bytes {
    let readme = "x".repeat(10 << 10);
    let mut versions = Vec::new();
    let mut times = Vec::new();
    for number in 1..=VERSIONS {
        let year = if number == VERSIONS { 2999 } else { 2020 };
        versions.push(format!(r#""1.0.{number}":{{"readme":"{readme}","dist":{{"tarball":"/{number}.tgz"}}}}"#));
        times.push(format!(r#""1.0.{number}":"{year}-01-01T00:00:00Z""#));
    }
    format!(r#"{{"name":"a","versions":{{{}}},"time":{{{}}}}}"#, versions.join(","), times.join(",")).into()
}

fn gzip(bytes: &[u8]) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap().into()
}

/// Starts a node whose origin has `content` at every path.
async fn node_before(content: Bytes, encoding: &'static str, settings: &str) -> (Cluster, impl Sized + use<>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mirror = format!("npm=http://{}{settings}", listener.local_addr().unwrap());
    let headers = [("etag", "\"1\""), ("content-encoding", encoding)];
    let router = Router::new().fallback(async move |head: Parts| {
        let is_held = head.headers.contains_key("if-none-match");
        response(
            if is_held { 304 } else { 200 },
            &headers[..1 + usize::from(!encoding.is_empty())],
            Body::from(content),
        )
    });
    let server = AbortOnDropHandle::new(tokio::spawn(axum::serve(listener, router).into_future()));
    // Parsing takes long without optimization.
    (Cluster::start(1, "request_timeout = \"10m\"\n", &["--mirror", &mirror]).await, server)
}

/// Returns the whole response, however long the other indexes take.
async fn get_patiently(port: u16, path: &str) -> Vec<u8> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    stream.write_all(format!("GET {path} HTTP/1.0\r\nhost: localhost\r\n\r\n").as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.unwrap();
    answer
}

#[tokio::test]
#[ignore = "tests/long mirrors"]
async fn the_memory_for_24_indexes_of_25_mib_is_bounded() {
    let index = index();
    let cases = [(index.clone(), "", ""), (gzip(&index), "gzip", ""), (index, "", " min-age=1d")];
    for (content, encoding, settings) in cases {
        let (cluster, _origin) = node_before(content, encoding, settings).await;
        let node = &cluster.nodes[0];
        let before = node.peak_mib();
        let read = async |number| {
            let answer = get_patiently(node.http, &format!("/npm/p{number}")).await;
            assert!(answer.starts_with(b"HTTP/1.0 200") && answer.len() > 24 << 20 && answer.ends_with(b"}}"));
            let end = String::from_utf8_lossy(&answer[answer.len() - 200_000..]);
            assert_eq!(end.contains(&format!("-1.0.{VERSIONS}.tgz")), settings.is_empty());
        };
        join_all((0..INDEXES).map(read)).await;
        let growth = node.peak_mib() - before;
        println!("encoding {encoding:?}, settings {settings:?}: {before} MiB have grown by {growth} MiB");
        assert!(growth < GROWTH_MAX, "{growth} MiB");
    }
}

#[tokio::test]
#[ignore = "tests/long mirrors"]
async fn oversized_indexes_are_refused_before_they_are_in_memory() {
    // A gzip stream may consist of many members.
    let bomb = gzip(&vec![b' '; 1 << 20]).repeat(300);
    for (content, encoding) in [(bomb.into(), "gzip"), (vec![0; 300 << 20].into(), "")] {
        let (cluster, _origin) = node_before(content, encoding, "").await;
        let node = &cluster.nodes[0];
        let before = node.peak_mib();
        for answer in join_all(["/npm/a", "/npm/b"].map(|path| get(node.http, path))).await {
            assert!(answer.status == 502 && answer.text().contains("exceeds the limit"), "{answer:?}");
        }
        let growth = node.peak_mib() - before;
        println!("encoding {encoding:?}: {before} MiB have grown by {growth} MiB");
        assert!(growth < 64, "{growth} MiB");
    }
}
