//! `doctor`, `wait` and `drain` report what has happened to the data, whichever node is asked.

use std::{fs, time::Duration};

use tokio::process::Command;

use super::super::{
    damage::rot,
    harness::{Checkout, Cluster, QUICK, Serve, Upstream, command, eventually, get},
    memory::noise,
};

/// Waits until `doctor` prints all `words` at every running node, and exits with `code`.
async fn until_diagnosed(cluster: &Cluster, code: i32, words: &[&str]) {
    for node in cluster.running() {
        eventually(&format!("doctor at {} exits with {code} and says {words:?}", node.name), async || {
            let at = format!("http://127.0.0.1:{}", node.http);
            let output = Command::new(command()).args(["doctor", "--at", &at]).output().await.unwrap();
            let text = String::from_utf8_lossy(&output.stdout);
            output.status.code() == Some(code) && words.iter().all(|word| text.contains(word))
        })
        .await;
    }
}

async fn until_wait_fails(node: &Serve, reason: &str) {
    let fails = async || node.ask(&["wait", "--timeout", "1s"]).await.is_err_and(|error| error.contains(reason));
    eventually(&format!("wait fails with {reason:?}"), fails).await;
}

#[tokio::test]
async fn wait_reports_a_mistyped_pin_but_fails_for_a_real_one_and_for_a_dead_member() {
    let upstream = Upstream::start().await;
    let mut cluster = Cluster::start(3, QUICK, &["--files", &upstream.files_url()]).await;
    cluster.nodes[0].ask(&["pin", "mistyped"]).await.unwrap();
    until_diagnosed(&cluster, 1, &["not found at the origin: `mistyped`", "unpin"]).await;
    for node in &cluster.nodes {
        let summary = node.ask(&["wait"]).await.unwrap();
        assert!(summary.contains("`mistyped`") && !summary.contains("fully replicated"), "{summary}");
        assert!(get(node.http, "/-/metrics").await.unwrap().text().contains("datad_awaiting_repair 0"));
    }
    cluster.nodes[0].ask(&["unpin", "mistyped"]).await.unwrap();

    upstream.put_file("real", "content", "text/plain");
    upstream.set_down(true);
    cluster.nodes[0].ask(&["pin", "real"]).await.unwrap();
    until_diagnosed(&cluster, 1, &["`real` has 0 of 2 replicas", "is unavailable", "check the origin"]).await;
    until_wait_fails(&cluster.nodes[1], "`real` has 0 of 2 replicas").await;
    upstream.set_down(false);
    cluster.nodes[1].ask(&["wait"]).await.unwrap();

    cluster.nodes[2].kill9();
    until_wait_fails(&cluster.nodes[0], "n3 is dead").await;
}

#[tokio::test]
async fn an_emptied_data_folder_is_noticed_and_restored() {
    let upstream = Upstream::start().await;
    upstream.create("org/repo", &[("file", b"content")]).await;
    let providers = ["--git", &upstream.git_template(), "--files", &upstream.files_url(), "--files-prefix", "files"];
    let mut cluster = Cluster::start(2, QUICK, &providers).await;
    let (node, keys) = (&cluster.nodes[0], (0..20).map(|number| format!("files/{number}")));
    for key in keys.clone() {
        upstream.put_file(&key, key.clone(), "text/plain");
        assert_eq!(get(node.http, &format!("/{key}")).await.unwrap().text(), key);
    }
    node.ask(&["pin", "org/repo"]).await.unwrap();
    cluster.until_held("org/repo", 2).await;
    node.ask(&["wait"]).await.unwrap();

    upstream.set_down(true);
    let trash = tempfile::tempdir_in(cluster.folder()).unwrap();
    for entry in fs::read_dir(&node.data).unwrap().flatten().collect::<Vec<_>>() {
        fs::rename(entry.path(), trash.path().join(entry.file_name())).unwrap();
    }
    drop(trash);
    until_diagnosed(&cluster, 0, &["n1 has lost data: 21 of its keys vanished"]).await;
    let files = ["lock", "admin.token", "admin.sock", "node/catalog"];
    eventually("the node's own files are back", async || files.iter().all(|name| node.data.join(name).exists())).await;
    node.ask(&["wait"]).await.unwrap();
    Checkout::clone(node.http, "/-/stale/org/repo", &[]).await.unwrap();

    cluster.nodes.iter_mut().for_each(Serve::kill9);
    let node = &mut cluster.nodes[0];
    node.without_seeds();
    node.restart().await;
    for key in keys {
        assert_eq!(get(node.http, &format!("/{key}")).await.unwrap().text(), key);
    }
    assert_eq!(node.locate("org/repo").await["pinned"], true);
}

#[tokio::test]
async fn a_drain_tells_unchecked_keys_from_last_copies_and_outlasts_its_timeout_while_it_makes_progress() {
    let upstream = Upstream::start().await;
    let config = format!(
        "{QUICK}drain_timeout = \"4s\"\nrepair_bytes_per_second = 400000\nprefix_replicas = {{ \"single/\" = 1 }}\n"
    );
    let cluster = Cluster::start(3, &config, &["--files", &upstream.files_url()]).await;
    let fetch = async |key: &str, bytes| {
        upstream.put_file(key, noise(1, bytes), "text/plain");
        assert_eq!(get(cluster.nodes[0].http, &format!("/{key}")).await.unwrap().status, 200);
    };
    fetch("double", 100).await;
    let holders = cluster.until_held("double", 2).await;
    let asked = cluster.other_than(&holders);
    let error = asked.ask(&["drain", &holders[0], "--timeout", "0s"]).await.unwrap_err();
    assert!(error.contains("not checked yet") && !error.contains("force") && !error.contains("no other"), "{error}");
    asked.ask(&["drain", &holders[0]]).await.unwrap();

    // At the configured rate, these take twice the drain timeout to copy.
    let (mut keys, mut names) = (Vec::new(), (0..).map(|number| format!("single/{number}")));
    while keys.len() < 32 {
        let key = names.next().unwrap();
        if asked.locate(&key).await["owners"][0] == holders[1] {
            fetch(&key, 100_000).await;
            eventually("it is stored", async || !asked.ready_holders(&key).await.is_empty()).await;
            keys.push(key);
        }
    }
    asked.ask(&["drain", &holders[1]]).await.unwrap();
    for key in keys {
        assert!(asked.ready_holders(&key).await.contains(&asked.name));
    }
}

#[tokio::test]
#[ignore = "a mirror is checked at most once a minute"]
async fn a_pack_that_is_damaged_after_a_check_is_found_without_further_requests() {
    let upstream = Upstream::start().await;
    upstream.create("org/repo", &[("file", &noise(1, 1_500_000))]).await;
    let cluster = Cluster::start(2, QUICK, &["--git", &upstream.git_template()]).await;
    let node = &cluster.nodes[0];
    node.ask(&["pin", "org/repo"]).await.unwrap();
    cluster.until_held("org/repo", 2).await;
    Checkout::clone(node.http, "/org/repo", &["--depth", "1"]).await.unwrap();
    let counter = async |name: &str| node.status().await.unwrap()[name].as_u64().unwrap();
    eventually("the mirror was checked", async || counter("checked_bytes").await > 1_500_000).await;

    let (pack, ..) = node.kept().into_iter().find(|(path, ..)| path.extension() == Some("pack".as_ref())).unwrap();
    // With a bitmap, git sends packed objects without reading them.
    let has_bitmap = async || node.kept().iter().any(|(path, ..)| path.extension() == Some("bitmap".as_ref()));
    eventually("the mirror is indexed", has_bitmap).await;
    rot(&pack, 200_000);
    rot(&pack, 200_001);
    // This fails, unless the request is hedged to the other holder.
    let _ = Checkout::clone(node.http, "/org/repo", &[]).await;
    let found = async {
        while counter("damage_found").await == 0 {
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), found).await.expect("the damage is found");
    Checkout::clone(node.http, "/org/repo", &[]).await.unwrap();
    until_diagnosed(&cluster, 0, &["n1 had a damaged copy of `org/repo`"]).await;
    Checkout::clone(node.http, "/org/repo", &[]).await.unwrap();
    assert_eq!(upstream.packs("org/repo"), 1, "it was restored from the replica");
}
