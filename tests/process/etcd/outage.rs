//! What the program reports while etcd is down.

use http::StatusCode;
use rustix::process::Signal;

use crate::harness::{Cluster, QUICK, eventually, get};

#[tokio::test]
async fn the_program_reports_the_failure_of_etcd_and_stays_ready() {
    let source = tempfile::tempdir().unwrap();
    std::fs::write(source.path().join("a"), "content").unwrap();
    let provider = ["--files", source.path().to_str().unwrap()];
    let mut cluster = Cluster::with_etcd(2, QUICK, &provider).await;
    let node = &cluster.nodes[0];
    assert_eq!(get(node.http, "/a").await.unwrap().text(), "content");
    assert!(!node.ask(&["status"]).await.unwrap().contains("trouble"));

    cluster.etcd().signal(0, Signal::STOP);
    let node = &cluster.nodes[0];
    eventually("it notices", || async { node.status().await.unwrap()["trouble"].is_string() }).await;
    let status = node.ask(&["status"]).await.unwrap();
    assert!(status.lines().any(|line| line.starts_with("trouble ") && line.contains("cannot reach etcd")), "{status}");
    assert_eq!(get(node.http, "/a").await.unwrap().text(), "content");
    assert_eq!(get(node.http, "/-/readyz").await.unwrap().status, StatusCode::OK);
    cluster.etcd().signal(0, Signal::CONT);
    let node = &cluster.nodes[0];
    eventually("it is over", || async { node.status().await.unwrap()["trouble"].is_null() }).await;
    cluster.until_members_are(2).await;

    let last = cluster.nodes.last_mut().unwrap();
    last.kill9();
    last.without("--etcd");
    last.with("--etcd", "http://127.0.0.1:1");
    last.start();
    assert_eq!(last.until_exit().await.code(), Some(1));
    let log = last.log();
    let complaint = log.lines().last().unwrap();
    assert!(complaint.starts_with("error: cannot reach etcd at http://127.0.0.1:1: "), "{complaint}");
}
