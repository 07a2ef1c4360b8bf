//! Nodes of the last release and of this version in one cluster: an upgrade node by node, and the way back.

use std::collections::BTreeSet;

use http::StatusCode;

use super::{
    drain::{Rotation, clones},
    harness::{Checkout, Cluster, Load, QUICK, Serve, Upstream, eventually, get},
};

/// Has the program at `path` run the node from the next start on; `None` is the one under test.
fn run_by(node: &mut Serve, path: Option<&str>) {
    match path {
        Some(path) => node.wrap(&["sh", "-c", "shift; exec \"$0\" \"$@\"", path]),
        None => node.wrap(&[]),
    }
}

/// Restarts one node with the program at `path`.
async fn change(cluster: &mut Cluster, rotation: &Rotation, number: usize, path: Option<&str>) {
    let port = cluster.nodes[number].http;
    rotation.take_out(port).await;
    assert_eq!(cluster.nodes[number].sigterm().await.code(), Some(0));
    run_by(&mut cluster.nodes[number], path);
    cluster.nodes[number].restart().await;
    eventually("it is ready", || async {
        get(port, "/-/readyz").await.is_ok_and(|answer| answer.status == StatusCode::OK)
    })
    .await;
    rotation.put_in(port);
}

/// Restarts every node with the program at `path`, and pins a key at a node of the other version each time.
async fn change_all(cluster: &mut Cluster, rotation: &Rotation, load: &Load, path: Option<&str>, way: &str) {
    for number in 0..cluster.nodes.len() {
        change(cluster, rotation, number, path).await;
        let other = &cluster.nodes[(number + 1) % cluster.nodes.len()];
        other.ask(&["pin", &format!("pinned/{way}{number}"), "--replicas", "3"]).await.unwrap();
        other.ask(&["forget", &format!("forgotten/{way}{number}")]).await.unwrap();
        cluster.until_members_are(cluster.nodes.len()).await;
        load.until_more(20).await;
    }
}

#[tokio::test]
#[ignore = "it needs the program of the last release: tests/long upgrade"]
async fn an_upgrade_node_by_node_and_the_way_back_fail_no_request_and_lose_no_intent() {
    let release = std::env::var("DATAD_RELEASE").expect("the path of the last release's program");
    let upstream = Upstream::start().await;
    let keys: Vec<String> = (0..4).map(|number| format!("org/repo{number}")).collect();
    for key in &keys {
        upstream.create(key, &[("name", key.as_bytes()), ("data", &[1; 100_000])]).await;
    }
    for (kind, way, number) in ["pinned", "forgotten"]
        .iter()
        .flat_map(|kind| ["up", "down"].map(move |way| (kind, way)))
        .flat_map(|(kind, way)| (0..3).map(move |number| (kind, way, number)))
    {
        upstream.create(&format!("{kind}/{way}{number}"), &[("name", b"x")]).await;
    }
    let git = ["--git", &upstream.git_template()];
    let mut cluster = Cluster::start_with(3, QUICK, &git, |node| run_by(node, Some(&release))).await;
    for key in &keys {
        Checkout::clone(cluster.nodes[0].http, &format!("/{key}"), &[]).await.unwrap();
        cluster.until_held(key, 2).await;
    }
    // The first node was started without seeds: it would form a new cluster.
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
    cluster.nodes[0].add_seeds(&ports[1..]);
    let rotation = Rotation::of(&cluster);
    let load = clones(&rotation, &keys);
    change_all(&mut cluster, &rotation, &load, None, "up").await;
    change_all(&mut cluster, &rotation, &load, Some(&release), "down").await;
    load.finish().await;
    let expected: BTreeSet<String> =
        ["up", "down"].iter().flat_map(|way| (0..3).map(move |number| format!("pinned/{way}{number}"))).collect();
    for node in &cluster.nodes {
        let pins = node.ask(&["pins", "--json"]).await.unwrap();
        let pins: Vec<serde_json::Value> = serde_json::from_str(&pins).unwrap();
        let pinned: BTreeSet<String> = pins.iter().map(|pin| pin["key"].as_str().unwrap().to_owned()).collect();
        assert_eq!(pinned, expected, "{}", node.name);
    }
    for key in &expected {
        cluster.until_held(key, 3).await;
    }
    for key in &keys {
        assert_eq!(upstream.packs(key), 1, "{key}: copies come from peers");
    }
}
