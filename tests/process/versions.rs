//! Copies that are old: a node learns that another one has a newer version, and copies it.

use std::{fs, path::Path, process::Command};

use bytes::Bytes;
use http::Request;
use http_body_util::Empty;
use serde_json::json;

use super::harness::{Answer, Checkout, Cluster, QUICK, Upstream, eventually, get, git, send};

/// What `git ls-remote` says of HEAD at this node.
async fn head_at(port: u16, key: &str) -> String {
    let url = format!("http://127.0.0.1:{port}/{key}");
    let told = git(Path::new("/"), ["ls-remote", &url, "HEAD"]).await.unwrap();
    told.split_whitespace().next().unwrap_or_default().to_owned()
}

#[tokio::test]
async fn a_node_that_was_dead_during_an_update_copies_it_when_it_is_back() {
    let upstream = Upstream::start().await;
    upstream.create("org/repo", &[("name", b"old")]).await;
    let mut cluster = Cluster::start(2, QUICK, &["--git", &upstream.git_template(), "--git-max-age=1h"]).await;
    Checkout::clone(cluster.nodes[0].http, "/org/repo", &[]).await.unwrap();
    cluster.until_held("org/repo", 2).await;
    cluster.until_converged().await;

    cluster.nodes[1].kill9();
    cluster.until_members_are(1).await;
    upstream.commit("org/repo", &[("name", b"new")]).await;
    cluster.nodes[0].ask(&["update", "org/repo", "--wait"]).await.unwrap();
    let (head, packs) = (upstream.head("org/repo").await, upstream.packs("org/repo"));
    assert_eq!(head_at(cluster.nodes[0].http, "org/repo").await, head);

    cluster.nodes[1].restart().await;
    cluster.until_members_are(2).await;
    cluster.until_converged().await;
    assert_eq!(head_at(cluster.nodes[1].http, "org/repo").await, head, "a converged cluster has no old copy");
    assert_eq!(upstream.packs("org/repo"), packs, "it came from the other node");
}

#[tokio::test]
async fn a_file_whose_manifest_cannot_be_used_is_fetched_anew() {
    let upstream = Upstream::start().await;
    // Only a large file has a separate manifest.
    let content = "content".repeat(200_000);
    upstream.put_file("a", content.clone(), "text/plain");
    let mut cluster = Cluster::start(1, QUICK, &["--files", &upstream.files_url()]).await;
    let port = cluster.nodes[0].http;
    for manifest in [&b"{"[..], br#"{"format":2,"key":"a","objects":{}}"#, b""] {
        assert!(get(port, "/a").await.unwrap().text() == content);
        cluster.until_held("a", 1).await;
        cluster.nodes[0].kill9();
        let kept = cluster.nodes[0].kept().into_iter().map(|(path, ..)| path);
        let manifests: Vec<_> = kept.filter(|path| path.ends_with("manifest.json")).collect();
        assert_eq!(manifests.len(), 1, "{manifests:?}");
        fs::write(&manifests[0], manifest).unwrap();
        cluster.nodes[0].restart().await;
        eventually("the file is there again", async || {
            get(port, "/a").await.is_ok_and(|answer| answer.status == 200 && answer.text() == content)
        })
        .await;
    }
}

#[tokio::test]
async fn what_earlier_versions_wrote_is_served_without_the_origin() {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
    for version in ["0.1.0", "0b43496"] {
        let folder = tempfile::tempdir().unwrap();
        let archive = fixtures.join(format!("{version}.tar.gz"));
        let unpacked = Command::new("tar").arg("-xzf").arg(archive).current_dir(folder.path()).status().unwrap();
        assert!(unpacked.success());
        let start = async |provider: &str, origin: &str| {
            let data = folder.path().join(provider);
            let option = format!("--{provider}");
            Cluster::start_with(1, QUICK, &[&option, origin], |node| node.use_data(&data)).await
        };
        let cluster = start("git", "http://127.0.0.1:1/{key}").await;
        let port = cluster.nodes[0].http;
        assert_eq!(head_at(port, "-/stale/org/repo").await, "6046c70ec9a675df3a029f231afcc371722a46d7", "{version}");
        let cluster = start("files", "http://127.0.0.1:1/").await;
        let port = cluster.nodes[0].http;
        assert_eq!(get(port, "/a").await.unwrap().text(), "content", "{version}");
        assert_ne!(get(port, "/forgotten").await.unwrap().status, 200, "{version}");
        let pins = cluster.nodes[0].ask(&["pins"]).await.unwrap();
        assert!(pins.contains('a') && pins.contains('3'), "{version}: {pins}");
    }
}

/// The references of `org/repo` at this node, which have to have `wanted` at least.
async fn references_with(port: u16, wanted: &str) -> Answer {
    let request = Request::get("/org/repo/info/refs?service=git-upload-pack").header("x-datad-at-least", wanted);
    send(port, request.body(Empty::<Bytes>::new()).unwrap()).await.unwrap()
}

#[tokio::test]
async fn a_hundred_readers_of_a_fresh_push_get_it_from_any_node_after_one_fetch() {
    let upstream = Upstream::start().await;
    upstream.create("org/repo", &[("name", b"old")]).await;
    // Only the demanded commit makes a node ask the origin, and only for its references.
    let settings = format!("{QUICK}git_max_age = '1h'\ngit_fetch_by_id = false\n");
    let cluster = Cluster::start(3, &settings, &["--git", &upstream.git_template()]).await;
    let old = Checkout::clone(cluster.nodes[0].http, "/org/repo", &[]).await.unwrap();
    cluster.until_held("org/repo", 2).await;
    upstream.commit("org/repo", &[("name", b"new")]).await;
    let (head, packs) = (upstream.head("org/repo").await, upstream.packs("org/repo"));

    let readers = (0..100).map(|number| references_with(cluster.nodes[number % 3].http, &head));
    for answer in futures::future::join_all(readers).await {
        assert!(answer.status == 200 && answer.text().contains(&head), "{}: {}", answer.status, answer.text());
        assert!(!answer.header("x-datad-version").is_empty());
    }
    assert_eq!(upstream.packs("org/repo"), packs + 1);

    // Others are made up: whoever asks for them keeps nobody busy.
    let asked = upstream.advertised("org/repo");
    let made_up = (0..60).map(|number| format!("{number:040x}"));
    let readers = made_up.enumerate().map(|(number, commit)| {
        let port = cluster.nodes[number % 3].http;
        async move { references_with(port, &commit).await }
    });
    assert!(futures::future::join_all(readers).await.iter().all(|answer| answer.status == 404));
    let asked = upstream.advertised("org/repo") - asked;
    assert!(asked <= 4, "the origin was asked {asked} times");

    // A client that names the commit needs no header.
    upstream.commit("org/repo", &[("name", b"newest")]).await;
    let head = upstream.head("org/repo").await;
    let url = format!("http://127.0.0.1:{}/org/repo", cluster.nodes[1].http);
    old.git(&["fetch", "--quiet", &url, &head]).await.unwrap();
    assert_eq!(upstream.packs("org/repo"), packs + 2);
    let asked = upstream.advertised("org/repo");
    let updated = cluster.nodes[2].ask(&["update", "org/repo", "--at-least", &head]).await.unwrap();
    assert!(updated.contains("up to date"), "{updated}");
    assert_eq!(upstream.advertised("org/repo"), asked, "a node had it");

    let nowhere = "0123456789012345678901234567890123456789";
    for node in &cluster.nodes {
        let answer = references_with(node.http, nowhere).await;
        assert!(answer.status == 404 && answer.text().contains(nowhere), "{}: {}", answer.status, answer.text());
    }
    assert_eq!(upstream.advertised("org/repo"), asked + 1, "what the origin lacks is remembered");
    let refused = cluster.nodes[0].ask(&["update", "org/repo", "--at-least", nowhere]).await.unwrap_err();
    assert!(refused.contains("nor its origin"), "{refused}");
    assert_eq!(references_with(cluster.nodes[0].http, "a b").await.status, 400);
}

#[tokio::test]
async fn a_client_that_demands_the_version_it_saw_gets_nothing_older_from_another_node() {
    let upstream = Upstream::start().await;
    upstream.put_file("a", "old", "text/plain");
    let cluster = Cluster::start(2, QUICK, &["--files", &upstream.files_url()]).await;
    let version = |answer: &Answer| answer.header("x-datad-version").to_owned();
    let old = version(&get(cluster.nodes[0].http, "/a").await.unwrap());
    cluster.until_held("a", 2).await;
    upstream.put_file("a", "newer", "text/plain");
    cluster.nodes[0].ask(&["update", "a", "--wait"]).await.unwrap();
    let newest = version(&get(cluster.nodes[0].http, "/a").await.unwrap());
    assert!(newest != old, "{newest}");
    let request = Request::get("/a").header("x-datad-at-least", &newest).body(Empty::<Bytes>::new()).unwrap();
    assert_eq!(send(cluster.nodes[1].http, request).await.unwrap().text(), "newer");
}

#[tokio::test]
async fn references_from_one_node_and_their_objects_from_another_fit_while_an_update_spreads() {
    let upstream = Upstream::start().await;
    upstream.create("org/repo", &[("name", b"old")]).await;
    let cluster = Cluster::start(3, QUICK, &["--git", &upstream.git_template(), "--git-max-age=1h"]).await;
    let checkout = Checkout::clone(cluster.nodes[0].http, "/org/repo", &[]).await.unwrap();
    cluster.until_held("org/repo", 2).await;
    for round in 0..3u8 {
        let large: Vec<u8> =
            (0..20_000_000u32).map(|number| (number.wrapping_mul(2_654_435_761) >> 11) as u8).collect();
        upstream.commit("org/repo", &[("large", &large), ("round", &[round])]).await;
        let head = upstream.head("org/repo").await;
        cluster.nodes[0].ask(&["update", "org/repo"]).await.unwrap();
        for (number, node) in cluster.nodes.iter().enumerate() {
            eventually("a node shows the new references", async || head_at(node.http, "org/repo").await == head).await;
            // A load balancer sends the next request of the same client anywhere.
            let url = format!("http://127.0.0.1:{}/org/repo", cluster.nodes[(number + 1) % 3].http);
            let fetch = ["fetch", "--quiet", "--depth=1", "--filter=blob:none", &url, &head];
            checkout.git(&fetch).await.unwrap();
        }
    }
}

#[tokio::test]
async fn branches_that_are_renamed_or_moved_back_follow_the_origin() {
    let upstream = Upstream::start().await;
    upstream.create("org/repo", &[("name", b"old")]).await;
    let cluster = Cluster::start(2, QUICK, &["--git", &upstream.git_template(), "--git-max-age=1h"]).await;
    Checkout::clone(cluster.nodes[0].http, "/org/repo", &[]).await.unwrap();
    cluster.until_held("org/repo", 2).await;
    let first = upstream.head("org/repo").await;
    upstream.commit("org/repo", &[("name", b"new")]).await;
    let bare = upstream.bare("org/repo");
    for change in [
        vec!["branch", "-m", "main", "trunk"],
        vec!["tag", "v1", "trunk"],
        vec!["update-ref", "refs/heads/trunk", &first],
        vec!["tag", "--force", "v1", &first],
        vec!["branch", "-m", "trunk", "trunk/deep"],
    ] {
        git(&bare, change.clone()).await.unwrap();
        cluster.nodes[0].ask(&["update", "org/repo", "--wait"]).await.unwrap();
        let theirs = git(&bare, ["ls-remote", "--symref", "."]).await.unwrap();
        for node in &cluster.nodes {
            let url = format!("http://127.0.0.1:{}/org/repo", node.http);
            assert_eq!(git(Path::new("/"), ["ls-remote", "--symref", &url]).await.unwrap(), theirs, "{change:?}");
        }
    }
}

#[tokio::test]
async fn copies_of_what_the_origin_has_deleted_stay_unless_the_operator_wants_them_gone() {
    let upstream = Upstream::start().await;
    upstream.create("org/repo", &[("name", b"old")]).await;
    let keeping =
        Cluster::start(1, QUICK, &["--git", &upstream.git_template(), "--cache-rule", "* deleted=keep"]).await;
    let settings = QUICK.replace("interval = \"0s\"", "interval = \"1s\"");
    let settings = format!("drop_deleted = \"1s\"\n{settings}");
    let dropping = Cluster::start(2, &settings, &["--git", &upstream.git_template()]).await;
    for cluster in [&keeping, &dropping] {
        Checkout::clone(cluster.nodes[0].http, "/org/repo", &[]).await.unwrap();
    }
    dropping.until_held("org/repo", 2).await;
    fs::remove_dir_all(upstream.bare("org/repo")).unwrap();
    let told = keeping.nodes[0].ask(&["update", "org/repo", "--wait"]).await.unwrap_err();
    assert!(told.contains("has deleted it; the copies are kept"), "{told}");
    Checkout::clone(keeping.nodes[0].http, "/org/repo", &[]).await.unwrap();
    eventually("no node has it", async || dropping.nodes[0].locate("org/repo").await["holders"] == json!([])).await;
    // Claims are withdrawn before the data is removed.
    eventually("the data is gone", async || dropping.nodes.iter().all(|node| node.kept().is_empty())).await;
}
