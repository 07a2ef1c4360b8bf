//! Large repositories through small processes, and memory that comes back.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use http_body_util::Empty;
use hyper_util::rt::{TokioExecutor, TokioIo};
use ring::aead;
use tokio::net::TcpStream;

use super::harness::{Checkout, Cluster, QUICK, Serve, Upstream, eventually, get};

const BLOB_BYTES: usize = 25 << 20;
const BLOBS: usize = 4;
/// The most by which the memory of one process may grow, in MiB, whatever the size of the
/// repository.
const GROWTH_MIB_MAX: u64 = 48;

/// Bytes that cannot be compressed (xorshift64, Marsaglia, 2003).
pub(crate) fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    // This crate is not optimized, but the cipher is.
    let mut key = [0; 32];
    key[..8].copy_from_slice(&seed.to_le_bytes());
    let cipher = aead::LessSafeKey::new(aead::UnboundKey::new(&aead::CHACHA20_POLY1305, &key).unwrap());
    let nonce = aead::Nonce::assume_unique_for_key([0; 12]);
    let _tag = cipher.seal_in_place_separate_tag(nonce, aead::Aad::empty(), &mut bytes).unwrap();
    bytes
}

#[tokio::test]
#[ignore = "it takes much CPU time; tests/long runs it"]
async fn a_repository_of_a_hundred_megabytes_passes_through_processes_that_stay_small() {
    let upstream = Upstream::start().await;
    let blobs: Vec<(String, Vec<u8>)> =
        (0..BLOBS).map(|number| (format!("blob{number}"), noise(number as u64 + 1, BLOB_BYTES))).collect();
    let files: Vec<(&str, &[u8])> = blobs.iter().map(|(name, bytes)| (name.as_str(), bytes.as_slice())).collect();
    upstream.create("big/repo", &files).await;
    let cluster = Cluster::start(3, QUICK, &["--git", &upstream.git_template()]).await;
    let before: Vec<u64> = cluster.nodes.iter().map(|node| node.peak_mib()).collect();

    // Cold through one node, then through the one that has no copy afterwards.
    let cold = Checkout::clone(cluster.nodes[0].http, "/big/repo", &["--no-checkout"]).await.unwrap();
    cold.git(&["cat-file", "-e", "HEAD:blob3"]).await.unwrap();
    let holders = cluster.until_held("big/repo", 2).await;
    let outsider = cluster.other_than(&holders);
    let warm = Checkout::clone(outsider.http, "/big/repo", &["--no-checkout"]).await.unwrap();
    let size = warm.git(&["cat-file", "-s", "HEAD:blob3"]).await.unwrap();
    assert_eq!(size, BLOB_BYTES.to_string());

    let growth: Vec<(&str, u64)> = cluster
        .nodes
        .iter()
        .zip(&before)
        .map(|(node, before)| (node.name.as_str(), node.peak_mib() - before))
        .collect();
    println!("peak memory before {before:?} MiB, growth {growth:?} MiB");
    assert!(growth.iter().all(|(_, mib)| *mib < GROWTH_MIB_MAX), "{growth:?}");
    assert_eq!(upstream.packs("big/repo"), 1);
}

/// Connections of HTTP/2 clients that send requests and then read nothing, and the requests of
/// each.
const STALLED_CONNECTIONS: usize = 8;
const STALLED_STREAMS: usize = 200;
/// The most memory that a node may hold for each answer that such a client does not read, in MiB:
/// 256 KiB that it holds back, 64 KiB for the client, and a stream's window of 512 KiB, for which
/// QUIC may allocate more than the bytes in it. Measured: 0.84 to 0.99.
const HELD_MIB_MAX: f64 = 1.25;
/// The most memory that a node may keep beyond its initial memory when they have gone.
const KEPT_MIB_MAX: u64 = 50;
/// How long a node may take to free the memory.
const REST: Duration = Duration::from_secs(60);

#[tokio::test]
#[ignore = "it takes much CPU time; tests/long runs it"]
async fn memory_comes_back_when_clients_that_read_nothing_have_gone() {
    let upstream = Upstream::start().await;
    upstream.put_file("big", noise(7, 4 << 20), "application/octet-stream");
    let cluster = Cluster::start(3, QUICK, &["--files", &upstream.files_url()]).await;
    get(cluster.nodes[0].http, "/big").await.unwrap();
    let holders = cluster.until_held("big", 2).await;
    let node = cluster.other_than(&holders);
    // One ordinary request first, so that everything that the first request allocates exists.
    get(node.http, "/big").await.unwrap();
    let before: Vec<u64> = cluster.nodes.iter().map(Serve::memory_mib).collect();

    let mut unread = 0;
    for round in 0..2 {
        // Until then the requests of the round before have the places that this one needs.
        eventually("no request is in progress", || async { cluster.nodes.iter().all(|node| open_files(node) == 0) })
            .await;
        cluster.until_members_are(3).await;
        let stalled = join_all((0..STALLED_CONNECTIONS).map(|_| stall(node.http))).await;
        let answered: usize = stalled.iter().map(Vec::len).sum();
        assert!(answered >= STALLED_STREAMS, "only {answered} are answered at once, so they stall nothing");
        eventually("the stalled answers take memory", || async {
            node.memory_mib() > before.iter().max().unwrap() + KEPT_MIB_MAX
        })
        .await;
        assert!(cluster.nodes.iter().any(|node| open_files(node) > 0), "a holder reads its store for them");
        // What the round before held comes back only after a while.
        unread += answered;
        let most = unread as f64 * HELD_MIB_MAX;
        let held = node.memory_mib() - before.iter().min().unwrap();
        println!("round {round}: {answered} answers stand still, and the node holds {held} MiB for them");
        assert!((held as f64) < most, "{held} MiB for {answered} answers");
    }
    let now = || -> Vec<u64> { cluster.nodes.iter().map(Serve::memory_mib).collect() };
    println!("before {before:?} MiB, when they had gone {:?} MiB", now());
    let rested = tokio::time::timeout(REST, async {
        while now().iter().zip(&before).any(|(now, before)| *now > before + KEPT_MIB_MAX) {
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    });
    let is_in_time = rested.await.is_ok();
    println!("after the rest {:?} MiB", now());
    assert!(is_in_time, "after {REST:?} of rest the nodes keep {:?} MiB; they had {before:?} MiB", now());
    for node in &cluster.nodes {
        assert_eq!(open_files(node), 0, "{} still has a request in progress", node.name);
    }
}

/// Files of its store that a node has open.
fn open_files(node: &Serve) -> usize {
    let files = std::fs::read_dir(format!("/proc/{}/fd", node.pid())).unwrap();
    let links = files.filter_map(|file| std::fs::read_link(file.ok()?.path()).ok());
    let store = node.data.join("files");
    links.filter(|link| link.starts_with(&store)).count()
}

/// Requests large answers over one connection without a window for them. Returns the answers that
/// began; dropping them ends the requests.
async fn stall(port: u16) -> Vec<http::Response<hyper::body::Incoming>> {
    let stream = TokioIo::new(TcpStream::connect(("127.0.0.1", port)).await.unwrap());
    let connection = hyper::client::conn::http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(0)
        .handshake::<_, Empty<Bytes>>(stream);
    let (sender, connection) = connection.await.unwrap();
    tokio::spawn(connection);
    let asked = (0..STALLED_STREAMS).map(|_| {
        let mut sender = sender.clone();
        let request = http::Request::get(format!("http://localhost:{port}/big")).body(Empty::new()).unwrap();
        async move {
            sender.ready().await.ok()?;
            sender.send_request(request).await.ok().filter(|answer| answer.status() == http::StatusCode::OK)
        }
    });
    join_all(asked).await.into_iter().flatten().collect()
}
