//! Large files in blocks, and ranges of files that are still being fetched.

mod buckets;
mod capacity;
mod changes;
mod downloads;
mod lifecycle;
mod mirrors;
mod observer;
mod origin;
mod prefetch;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::{net::TcpStream, time::timeout};

use self::origin::Origin;
use super::{
    full,
    harness::{self, Answer, Cluster, DEADLINE, QUICK, Serve, eventually, send},
    memory::noise,
};

/// The block size of these tests. Files are split from four blocks on.
const MIB: usize = 1 << 20;

fn use_small_blocks(node: &mut Serve) {
    // Stubs are then served before they are durable, as on a slow disk.
    node.with_variable("DATAD_FILES_COMMIT_WAIT", "0s");
    node.with_variable("DATAD_BLOCK_BYTES", &MIB.to_string());
    node.with_variable("DATAD_BLOCK_THRESHOLD_BYTES", &(4 * MIB).to_string());
}

async fn cluster(nodes: usize, origin: &Origin) -> Cluster {
    Cluster::start_with(nodes, QUICK, &["--files", &origin.url], use_small_blocks).await
}

async fn request(node: &Serve, method: &str, file: &str, headers: &[(&str, &str)]) -> Answer {
    let request = Request::builder().method(method).uri(format!("/{file}"));
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    send(node.http, request.body(Empty::new()).unwrap()).await.unwrap()
}

async fn assert_serves(node: &Serve, file: &str, content: &[u8]) {
    let response = request(node, "GET", file, &[]).await;
    assert_eq!(response.status, 200, "{}", response.text());
    assert_eq!(response.header("content-length"), content.len().to_string());
    assert!(response.body == content, "{} sent wrong bytes for {file}", node.name);
}

/// Returns a response whose body has not been read.
async fn start_download(node: &Serve, file: &str) -> Response<Incoming> {
    let stream = TcpStream::connect(("127.0.0.1", node.http)).await.unwrap();
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let request = Request::get(format!("/{file}")).header("host", "127.0.0.1").body(Empty::<Bytes>::new());
    let response = timeout(DEADLINE, sender.send_request(request.unwrap())).await.unwrap().unwrap();
    assert_eq!(response.status(), 200);
    response
}

/// Returns the body, or as an error the part that arrived before it was aborted.
async fn finish_download(mut response: Response<Incoming>) -> Result<Vec<u8>, Vec<u8>> {
    let mut received = Vec::new();
    while let Some(frame) = timeout(DEADLINE, response.frame()).await.unwrap() {
        let Ok(frame) = frame else { return Err(received) };
        received.extend_from_slice(&frame.into_data().unwrap());
    }
    Ok(received)
}

async fn blocks_of(node: &Serve, file: &str) -> Vec<String> {
    let keys: Vec<String> = serde_json::from_str(&node.ask(&["keys", "--json"]).await.unwrap()).unwrap();
    keys.into_iter().filter(|key| key.starts_with(&format!("{file}/"))).collect()
}

/// Waits until `file` has this many blocks, each with this many copies.
async fn until_stored(cluster: &Cluster, file: &str, blocks: u64, replicas: u64) {
    for node in cluster.running() {
        eventually(&format!("{} sees {replicas} copies of {blocks} blocks of {file}", node.name), || async {
            let children = &node.locate(file).await["children"];
            let copies =
                children["holders"].as_object().into_iter().flatten().map(|(_, count)| count.as_u64().unwrap());
            children["keys"] == blocks && copies.sum::<u64>() == blocks * replicas
        })
        .await;
    }
}
