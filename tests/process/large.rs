//! Large files that Git LFS keeps beside a repository, with real git-lfs.

use bytes::Bytes;
use futures::future::join_all;
use http::{Request, StatusCode};
use http_body_util::{Empty, Full};
use serde_json::{Value, json};

use super::harness::{Answer, Checkout, Cluster, QUICK, Serve, Upstream, eventually, get, object_path, send};

const REPO: &str = "some/repo";
const LFS: &str = "/some/repo.git/info/lfs";

async fn cluster(upstream: &Upstream) -> Cluster {
    Cluster::start(3, QUICK, &["--git", &upstream.git_template()]).await
}

/// Asks the node with this port where an object is.
async fn batch(port: u16, operation: &str, oid: &str, size: usize) -> Answer {
    let question = json!({ "operation": operation, "objects": [{ "oid": oid, "size": size }] }).to_string();
    let request = Request::post(format!("{LFS}/objects/batch")).body(Full::new(Bytes::from(question)));
    send(port, request.unwrap()).await.unwrap()
}

fn json_of(answer: &Answer) -> Value {
    assert_eq!(answer.header("content-type"), "application/vnd.git-lfs+json", "{answer:?}");
    serde_json::from_slice(&answer.body).unwrap()
}

fn key_of(oid: &str, size: usize) -> String {
    format!("{REPO}/info/lfs/objects/{oid}/{size}")
}

#[tokio::test]
async fn large_files_cloned_everywhere_at_once_are_fetched_once() {
    let upstream = Upstream::start().await;
    upstream.create(REPO, &[("README", b"hello")]).await;
    let (one, two) = (vec![b'x'; 3_000_000], b"small".to_vec());
    let oids = upstream.commit_large(REPO, &[("one.bin", &one), ("two.bin", &two)]).await;
    let cluster = cluster(&upstream).await;
    let clones = (0..9).map(|number| Checkout::clone_large(cluster.nodes[number % 3].http, "/some/repo", &[]));
    for clone in join_all(clones).await {
        let clone = clone.unwrap();
        assert_eq!((clone.read("one.bin").as_bytes(), clone.read("two.bin").as_bytes()), (&one[..], &two[..]));
        assert_eq!(clone.git(&["status", "--porcelain"]).await.unwrap(), "");
    }
    let holders = cluster.until_held(&key_of(&oids[0], one.len()), 2).await;
    assert_eq!([&oids[0], &oids[1]].map(|oid| upstream.reads(&object_path(oid))), [1, 1]);
    assert!(upstream.batches() <= 3, "at most one for each node");

    // Any part of it, from any node, is the same.
    let path = format!("{LFS}/objects/{}/{}", oids[0], one.len());
    for node in &cluster.nodes {
        let part = Request::get(&path).header("range", "bytes=2999990-").header("if-range", format!("\"{}\"", oids[0]));
        let part = send(node.http, part.body(Empty::new()).unwrap()).await.unwrap();
        assert_eq!((part.status, part.text().as_str()), (StatusCode::PARTIAL_CONTENT, "xxxxxxxxxx"));
    }
    let demand = format!("--config=http.extraHeader=X-Datad-At-Least: {}", upstream.head(REPO).await);
    let demanded = Checkout::clone_large(cluster.nodes[0].http, "/some/repo", &[&demand]).await.unwrap();
    assert_eq!(demanded.read("two.bin"), "small", "git-lfs sends the demand, too");
    // It survives a restart, and the origin.
    upstream.set_down(true);
    let mut cluster = cluster;
    for name in &holders {
        cluster.by_name_mut(name).kill9();
        cluster.by_name_mut(name).restart().await;
    }
    cluster.until_members_are(3).await;
    for node in &cluster.nodes {
        eventually("the copies are there again", || async {
            Checkout::clone_large(node.http, "/-/stale/some/repo", &[])
                .await
                .is_ok_and(|clone| clone.read("one.bin").len() == one.len())
        })
        .await;
    }
}

#[tokio::test]
async fn pulls_go_on_when_the_node_that_fetches_is_killed() {
    let upstream = Upstream::start().await;
    upstream.create(REPO, &[("README", b"hello")]).await;
    let large = vec![b'x'; 2_000_000];
    let oids = upstream.commit_large(REPO, &[("one.bin", &large)]).await;
    let mut cluster = cluster(&upstream).await;
    let mut clones = Vec::new();
    for number in 0..6 {
        let clone = Checkout::clone(cluster.nodes[number % 3].http, "/some/repo", &[]).await.unwrap();
        assert!(clone.read("one.bin").starts_with("version"), "only the pointer");
        clone.git(&["lfs", "install", "--local"]).await.unwrap();
        clones.push(clone);
    }
    cluster.until_held(REPO, 2).await;
    upstream.let_through(1_000_000);
    let pulls = clones.into_iter().map(|clone| {
        tokio::spawn(async move { clone.git(&["lfs", "pull"]).await.map(|_| clone.read("one.bin").len()) })
    });
    let pulls: Vec<_> = pulls.collect();
    let key = key_of(&oids[0], large.len());
    let fetching = async || {
        let located = cluster.nodes[0].locate(&key).await;
        let holders = located["holders"].as_array().cloned().unwrap_or_default();
        let fetching = holders.into_iter().find(|holder| holder["state"] == "fetching");
        fetching.map(|holder| holder["node"].as_str().unwrap().to_owned())
    };
    eventually("a node fetches the object", async || {
        fetching().await.is_some() && upstream.reads(&object_path(&oids[0])) == 1
    })
    .await;
    let killed = fetching().await.unwrap();
    cluster.by_name_mut(&killed).kill9();
    upstream.let_through(usize::MAX);
    for (number, pull) in pulls.into_iter().enumerate() {
        let pulled = pull.await.unwrap();
        if cluster.nodes[number % 3].name != killed {
            assert_eq!(pulled, Ok(large.len()), "through {}", cluster.nodes[number % 3].name);
        }
    }
    assert_eq!(upstream.reads(&object_path(&oids[0])), 2, "by the node that died, and by one other");
}

#[tokio::test]
async fn what_the_origin_lacks_or_damages_is_refused_until_it_is_right() {
    let upstream = Upstream::start().await;
    upstream.create(REPO, &[("README", b"hello")]).await;
    let oids = upstream.commit_large(REPO, &[("one.bin", b"right")]).await;
    let path = object_path(&oids[0]);
    let cluster = cluster(&upstream).await;
    let port = cluster.nodes[0].http;

    upstream.put_file(&path, "wrong", "text/plain");
    assert!(Checkout::clone_large(port, "/some/repo", &[]).await.is_err());
    assert_eq!(get(port, &format!("{LFS}/objects/{}/5", oids[0])).await.map_or(502, |got| got.status.as_u16()), 502);
    assert!(cluster.nodes[0].ready_holders(&key_of(&oids[0], 5)).await.is_empty());
    upstream.put_file(&path, "right", "text/plain");
    eventually("the object is right", async || Checkout::clone_large(port, "/some/repo", &[]).await.is_ok()).await;

    let missing = json_of(&batch(port, "download", &"0".repeat(64), 1).await);
    assert_eq!(missing["objects"][0]["error"]["code"], 404, "{missing}");
    assert_eq!(get(port, &format!("{LFS}/objects/{}/1", "0".repeat(64))).await.unwrap().status, StatusCode::NOT_FOUND);
    let oids = upstream.commit_large(REPO, &[("two.bin", b"new")]).await;
    cluster.nodes[0].ask(&["update", REPO, "--wait"]).await.unwrap();
    upstream.remove_file(&object_path(&oids[0]));
    let complaint = Checkout::clone_large(port, "/some/repo", &[]).await.err().expect("an object is missing");
    assert!(complaint.contains("there is no such object"), "{complaint}");

    // The node cannot learn whether it is there, so it gives git-lfs a link, and git-lfs tries again.
    upstream.set_down(true);
    let unknown = json_of(&batch(port, "download", &oids[0], 3).await);
    let link = unknown["objects"][0]["actions"]["download"]["href"].as_str().unwrap();
    assert_eq!(link, format!("http://127.0.0.1:{port}{LFS}/objects/{}/3", oids[0]));
    let path = link.strip_prefix(&format!("http://127.0.0.1:{port}")).unwrap();
    assert!(get(port, path).await.unwrap().status.is_server_error());
}

#[tokio::test]
async fn uploads_and_locks_are_explained_and_disturb_no_other() {
    let upstream = Upstream::start().await;
    upstream.create(REPO, &[("README", b"hello")]).await;
    upstream.commit_large(REPO, &[("one.bin", b"one")]).await;
    let cluster = Cluster::start(3, QUICK, &["--git", &upstream.git_template(), "--git-push", "refuse"]).await;
    let clone = Checkout::clone_large(cluster.nodes[0].http, "/some/repo", &[]).await.unwrap();
    let pulled = clone.git(&["-c", "alias.pull-all=!git lfs pull 2>&1 && git lfs fetch --all 2>&1", "pull-all"]).await;
    let pulled = pulled.unwrap().to_lowercase();
    assert!(!["lock", "error", "warning"].iter().any(|word| pulled.contains(word)), "{pulled}");

    let refused = batch(cluster.nodes[0].http, "upload", &"0".repeat(64), 1).await;
    assert_eq!(refused.status, StatusCode::FORBIDDEN);
    assert!(json_of(&refused)["message"].as_str().unwrap().contains("pushInsteadOf"));
    std::fs::write(clone.path.join("two.bin"), "two").unwrap();
    clone.git(&["add", "two.bin"]).await.unwrap();
    clone.git(&["commit", "--quiet", "--message=two"]).await.unwrap();
    for args in [&["lfs", "push", "origin", "main"][..], &["lfs", "lock", "one.bin"], &["lfs", "locks"]] {
        let complaint = clone.git(args).await.expect_err("this is a mirror");
        assert!(complaint.contains("pushInsteadOf"), "{args:?}: {complaint}");
    }
    // git-lfs asks the origin, once it is told to.
    let origin = format!("{}/git/{REPO}.git", upstream.url());
    clone.git(&["config", "remote.origin.pushurl", &origin]).await.unwrap();
    let asked = upstream.requests();
    let _ = clone.git(&["lfs", "lock", "one.bin"]).await;
    assert!(upstream.requests() > asked);
}

#[tokio::test]
async fn the_origin_gets_the_credentials_of_the_node_for_large_files_too() {
    let upstream = Upstream::start().await;
    upstream.create(REPO, &[("README", b"hello")]).await;
    upstream.commit_large(REPO, &[("one.bin", b"one")]).await;
    upstream.set_authorization("Basic bWU6cGFzc3dvcmQ=");
    let known = |node: &mut Serve| node.with_variable("DATAD_ORIGIN_CREDENTIALS", "127.0.0.1 me password");
    let cluster = Cluster::start_with(1, QUICK, &["--git", &upstream.git_template()], known).await;
    let clone = Checkout::clone_large(cluster.nodes[0].http, "/some/repo", &[]).await.unwrap();
    assert_eq!(clone.read("one.bin"), "one");
}
