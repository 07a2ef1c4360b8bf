//! The example of a build cache, with a real repository and `make`.

use std::{fs, path::Path, process::Command};

use axum::body::Body;
use datad_gossip::{ClusterKey, Node};
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use tower::ServiceExt;

use crate::{
    build_cache_example::{routes, start},
    common::{DEADLINE, eventually, key},
    provider_suite::git,
};

/// Each build of `out/program` writes a line into `log`, outside of the repository. `broken` says much, and why it fails at last.
const MAKEFILE: &str = "
out/program:
\techo $@ >>'FOLDER/log'
\tsleep 0.3
\tmkdir out && echo from $$(cat source) >$@
broken:
\t@seq 10000; echo this is why >&2; false
nothing:
";

/// Commits a project to `folder/repository`, and returns the hash of the commit.
fn commit(folder: &Path) -> String {
    let repository = folder.join("repository");
    fs::create_dir(&repository).unwrap();
    fs::write(repository.join("Makefile"), MAKEFILE.replace("FOLDER", folder.to_str().unwrap())).unwrap();
    fs::write(repository.join("source"), "source\n").unwrap();
    for arguments in [&["init", "-q"][..], &["add", "."], &["commit", "-q", "-m", "all"]] {
        git(&repository, arguments);
    }
    let head = Command::new("git").args(["rev-parse", "HEAD"]).current_dir(&repository).output().unwrap();
    String::from_utf8(head.stdout).unwrap().trim().to_owned()
}

async fn cluster(names: &[&str], folder: &Path) -> Vec<Node> {
    let (secret, mut nodes) = (ClusterKey::generate(), Vec::<Node>::new());
    for name in names {
        let seeds = nodes.iter().map(|node| node.address().to_string()).collect();
        nodes.push(start(name, &folder.join("repository"), &folder.join("results"), &secret, seeds).await.unwrap());
    }
    for node in &nodes {
        let client = node.client();
        let whole = client.view_when(|view| view.ring().nodes().len() == names.len());
        tokio::time::timeout(DEADLINE, whole).await.unwrap();
    }
    nodes
}

async fn get(node: &Node, path: &str) -> (StatusCode, String) {
    let response = routes(node.client()).oneshot(Request::get(path).body(Body::empty()).unwrap()).await.unwrap();
    let (parts, body) = response.into_parts();
    (parts.status, String::from_utf8(body.collect().await.unwrap().to_bytes().to_vec()).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_is_built_once_for_the_cluster_also_when_a_node_dies() {
    let folder = tempfile::tempdir().unwrap();
    let path = format!("/{}/out/program", commit(folder.path()));
    let mut nodes = cluster(&["n1", "n2", "n3"], folder.path()).await;
    let built = (StatusCode::OK, "from source\n".to_owned());
    for answer in futures::future::join_all(nodes.iter().map(|node| get(node, &path))).await {
        assert_eq!(answer, built);
    }
    let (client, key) = (nodes[0].client(), key(&path[1..]));
    eventually("two nodes have it", || async { client.nodes_for_key(&key).len() == 2 }).await;
    let holders = client.nodes_for_key(&key);
    let victim = nodes.iter().position(|node| holders.contains(node.name())).unwrap();
    drop(nodes.remove(victim));
    for node in &nodes {
        assert_eq!(get(node, &path).await, built);
    }
    assert_eq!(fs::read_to_string(folder.path().join("log")).unwrap(), "out/program\n", "one build");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_are_told_why_there_is_no_result() {
    let folder = tempfile::tempdir().unwrap();
    let (commit, nodes) = (commit(folder.path()), cluster(&["n1", "n2"], folder.path()).await);
    for node in &nodes {
        let (status, text) = get(node, &format!("/{commit}/broken")).await;
        assert_eq!(status, StatusCode::BAD_GATEWAY);
        assert!(text.contains("\n10000\nthis is why\n") && !text.contains("\n1000\n"), "{text}");
        let (_, text) = get(node, &format!("/{commit}/nothing")).await;
        assert!(text.contains("make did not produce the target file"), "{text}");
        let (status, text) = get(node, &format!("/{}/out/program", "0".repeat(40))).await;
        assert!(status == StatusCode::BAD_GATEWAY && text.contains("the build failed"), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_runs_for_a_key_that_is_no_build() {
    let folder = tempfile::tempdir().unwrap();
    let (commit, nodes) = (commit(folder.path()), cluster(&["n1"], folder.path()).await);
    let short = &commit[..12];
    for (path, status) in [
        ("/HEAD/out/program".to_owned(), StatusCode::FORBIDDEN),
        (format!("/{short}/out/program"), StatusCode::FORBIDDEN),
        (format!("/{commit}"), StatusCode::FORBIDDEN),
        (format!("/{commit}/out/program%20A=b"), StatusCode::FORBIDDEN),
        (format!("/{commit}/out/program;id"), StatusCode::FORBIDDEN),
        (format!("/{commit}/--eval=x"), StatusCode::BAD_REQUEST),
        (format!("/{commit}/out/../out/program"), StatusCode::BAD_REQUEST),
    ] {
        assert_eq!(get(&nodes[0], &path).await.0, status, "{path}");
    }
    assert!(!folder.path().join("log").exists());
}
