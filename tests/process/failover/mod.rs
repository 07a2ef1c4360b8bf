//! Nodes that are alive but cannot do their work: no request fails, and replicas go elsewhere.

mod disks;
mod links;
mod origin;

use super::harness::{Checkout, Cluster, Upstream};

/// Returns keys whose first owner is `n1`.
async fn led_by_n1(cluster: &Cluster, count: usize) -> Vec<String> {
    let (mut found, mut keys) = (Vec::new(), (0..).map(|number| format!("some/key{number}")));
    while found.len() < count
        && let Some(key) = keys.next()
    {
        if cluster.nodes[1].locate(&key).await["owners"][0] == "n1" {
            found.push(key);
        }
    }
    found
}

/// Creates repositories whose first owner is `n1`, and caches the first of them.
async fn repositories(cluster: &Cluster, upstream: &Upstream, count: usize) -> Vec<String> {
    let keys = led_by_n1(cluster, count).await;
    for key in &keys {
        upstream.create(key, &[("file", b"first")]).await;
    }
    assert_eq!(cloned(cluster, &keys[0]).await, "first");
    cluster.until_held(&keys[0], 2).await;
    keys
}

/// Clones a repository through `n2`, and returns the content of its file.
async fn cloned(cluster: &Cluster, key: &str) -> String {
    Checkout::clone(cluster.nodes[1].http, &format!("/{key}"), &[]).await.unwrap().read("file")
}
