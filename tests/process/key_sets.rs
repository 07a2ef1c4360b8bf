//! Commands that cover several keys: patterns, and a repository with its LFS objects.

use serde_json::{Value, json};

use super::harness::{Checkout, Cluster, QUICK, Serve, Upstream, eventually, get};

async fn json_of(node: &Serve, args: &[&str]) -> Value {
    serde_json::from_str(&node.ask(&[args, &["--json"]].concat()).await.unwrap()).unwrap()
}

async fn until_keys_are(cluster: &Cluster, keys: Value) {
    for node in &cluster.nodes {
        eventually("only the expected keys are left", || async { json_of(node, &["keys"]).await == keys }).await;
    }
}

#[tokio::test]
async fn lfs_objects_follow_their_repository() {
    let upstream = Upstream::start().await;
    let mut cluster = Cluster::start(3, QUICK, &["--git", &upstream.git_template()]).await;
    let mut objects = Vec::new();
    // The name of the second repository starts with that of the first.
    for (repo, byte) in [("org/repo", b'x'), ("org/repo/nested", b'y')] {
        upstream.create(repo, &[("README", b"hello")]).await;
        let oids = upstream.commit_large(repo, &[("one.bin", &vec![byte; 2_000_000])]).await;
        Checkout::clone_large(cluster.nodes[0].http, &format!("/{repo}"), &[]).await.unwrap();
        let object = format!("{repo}/info/lfs/objects/{}/2000000", oids[0]);
        cluster.until_held(repo, 2).await;
        cluster.until_held(&object, 2).await;
        objects.push(object);
    }
    let node = &cluster.nodes[0];
    eventually("the size of a repository includes its objects", || async {
        let listed = json_of(node, &["keys", "--sizes"]).await;
        assert_eq!(listed.as_array().unwrap().len(), 2, "{listed}");
        listed[0]["bytes"].as_u64().is_some_and(|bytes| (2_000_000..3_000_000).contains(&bytes))
    })
    .await;

    node.ask(&["pin", "org/repo", "--replicas", "3"]).await.unwrap();
    cluster.until_held(&objects[0], 3).await;
    assert_eq!(node.locate(&objects[1]).await["pinned"], false);
    let located = node.ask(&["locate", "org/repo"]).await.unwrap();
    assert!(located.contains("1 in total") && located.matches("1 on ").count() == 3, "{located}");

    cluster.nodes[2].kill9();
    cluster.until_members_are(2).await;
    assert_eq!(json_of(&cluster.nodes[0], &["forget", "org/repo.git"]).await["keys"], 2);
    cluster.nodes[2].restart().await;
    until_keys_are(&cluster, json!(["org/repo/nested", objects[1]])).await;
    assert_eq!(json_of(&cluster.nodes[1], &["forget", "*/neste?"]).await["keys"], 2);
    until_keys_are(&cluster, json!([])).await;
    eventually("the disks are empty", || async { cluster.nodes.iter().all(|node| node.kept().is_empty()) }).await;
}

#[tokio::test]
async fn update_and_forget_take_patterns() {
    let upstream = Upstream::start().await;
    let cluster = Cluster::start(2, QUICK, &["--files", &upstream.files_url()]).await;
    let node = &cluster.nodes[0];
    let read = async |key: &str| get(node.http, &format!("/{key}")).await.unwrap().text();
    for key in ["docs/a", "docs/deep/b", "other"] {
        upstream.put_file(key, "old", "text/plain");
        assert_eq!(read(key).await, "old");
        cluster.until_held(key, 2).await;
        upstream.put_file(key, "newer", "text/plain");
    }
    node.ask(&["update", "docs/*", "--wait"]).await.unwrap();
    assert_eq!([read("docs/a").await, read("docs/deep/b").await, read("other").await], ["newer", "newer", "old"]);
    assert_eq!(json_of(node, &["update", "o?her"]).await["keys"], 1);
    eventually("the background update has ended", || async { read("other").await == "newer" }).await;

    upstream.remove_file("docs/a");
    for (args, expected) in [
        (["update", "docs/*", "--wait"], "1 of 2 keys could not be updated"),
        (["update", "typo/*", "--wait"], "no known key matches typo/*"),
        (["update", "docs/*", "--at-least=abc"], "not a pattern"),
    ] {
        let error = node.ask(&args).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }

    assert!(node.ask(&["forget", "typo/*"]).await.unwrap().contains("no known key matches"));
    node.ask(&["pin", "docs/missing"]).await.unwrap();
    assert!(node.ask(&["forget", "docs/*"]).await.unwrap().contains("3 keys forgotten"));
    until_keys_are(&cluster, json!(["other"])).await;
    assert_eq!(json_of(node, &["pins"]).await, json!([]));
}
