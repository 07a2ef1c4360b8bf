//! What one client costs the others: real git, with many clones of one client, and responses that come no faster than a
//! client may have them.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Request;
use http_body_util::Empty;
use tokio::process::Command;

use super::harness::{Checkout, Cloning, Cluster, QUICK, Serve, Upstream, command, get, send};

/// The clones of the client with many of them.
const CLONES: usize = 40;
/// What a node may have open, which leaves clients three runs of git at a time.
const OPEN_FILES: u32 = 256;
const FILE_BYTES: usize = 1 << 20;

#[tokio::test]
async fn single_clones_go_through_at_any_node_while_another_client_makes_forty() {
    let upstream = Upstream::start().await;
    // No two bytes in a row are the same, so git does not make it smaller.
    let content: Vec<u8> = (0..1_u32 << 20).map(|at| (at.wrapping_mul(0x9E37_79B1) >> 24) as u8).collect();
    upstream.create("org/repo", &[("file", &content)]).await;
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let made = Command::new(command()).args(["token", "alice", "--out", &path("alice.token")]).output().await.unwrap();
    std::fs::write(path("tokens"), made.stdout).unwrap();
    std::fs::write(path("rules"), "anyone read *\n").unwrap();
    let limited = |node: &mut Serve| {
        node.limit_open_files(OPEN_FILES);
        node.with("--auth", "tokens");
        node.with("--rules", &path("rules"));
        node.with("--tokens", &path("tokens"));
        node.with("--replicas", "1");
    };
    // The clients keep the processors busy, so a node may be late with its gossip.
    let patient = QUICK.replace("profile = \"local\"", "profile = \"wan\"").replace("3s", "60s");
    let cluster = Cluster::start_with(2, &patient, &["--git", &upstream.git_template()], limited).await;
    let ports = [0, 1].map(|number| cluster.nodes[number].http);
    Checkout::clone(ports[0], "/org/repo", &[]).await.unwrap();
    // Without the mirror, shallow clones would be relayed.
    cluster.until_stored().await;

    // Each wants another depth, so that git runs for each.
    let depth = |number: usize| format!("--depth={}", number + 1);
    let mut crowd: Vec<_> =
        (0..CLONES).map(|number| Cloning::start(ports[0], "/org/repo", &[], &["--bare", &depth(number)])).collect();
    let token = std::fs::read_to_string(path("alice.token")).unwrap();
    let header = format!("--config=http.extraHeader=Authorization: Bearer {}", token.trim());
    for (number, port) in ports.into_iter().enumerate() {
        // Also one that the other client waits for.
        let options = [header.as_str(), "--bare", &depth(CLONES - number)];
        Checkout::clone(port, "/org/repo", &options).await.unwrap();
    }
    assert!(crowd.iter_mut().any(Cloning::is_running), "the clones of the other client have not all ended");
}

#[tokio::test]
async fn a_client_gets_its_bytes_at_the_rate_of_a_flag_a_variable_or_a_file() {
    let upstream = Upstream::start().await;
    upstream.put_file("a", vec![7; FILE_BYTES], "text/plain");
    let config = format!("client_bytes_per_second = 2000000\n{QUICK}");
    let limited = |node: &mut Serve| match node.name.as_str() {
        "n1" => {}
        "n2" => node.with_variable("DATAD_CLIENT_BYTES_PER_SECOND", "1000000"),
        _ => node.with("--client-bytes-per-second", "500000"),
    };
    let cluster = Cluster::start_with(3, &config, &["--files", &upstream.files_url()], limited).await;
    // A download from a slow origin would stay below the limit by itself.
    cluster.nodes[0].ask(&["update", "a", "--wait"]).await.unwrap();
    for (node, per_second) in cluster.nodes.iter().zip([2_000_000.0, 1_000_000.0, 500_000.0]) {
        let began = Instant::now();
        assert_eq!(get(node.http, "/a").await.unwrap().body.len(), FILE_BYTES);
        let (took, least) = (began.elapsed(), Duration::from_secs_f64(FILE_BYTES as f64 / per_second - 0.25));
        assert!(took >= least, "{}: {took:?}", node.name);
        let operators = Request::get("/a").header("authorization", node.authorization());
        send(node.http, operators.body(Empty::<Bytes>::new()).unwrap()).await.unwrap();
        let metrics = get(node.http, "/-/metrics").await.unwrap().text();
        let held = "datad_http_held_total{limit=\"bytes\",client=\"127.0.0.1\"} 1\n";
        assert!(metrics.contains(held), "the operator has no limit: {metrics}");
    }
}
