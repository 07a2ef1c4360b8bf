//! Pushes, LFS uploads and LFS locks that are sent to a node, with real git and git-lfs.

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use serde_json::{Value, json};

use super::{
    harness::{Checkout, Cluster, QUICK, Upstream, get, git, send},
    mock::{Mock, Received, response},
};

const PUSH: &str = "/org/repo/info/refs?service=git-receive-pack";
const LFS_JSON: (&str, &str) = ("content-type", "application/vnd.git-lfs+json; charset=utf-8");
/// `user:password`
const USER: &str = "Basic dXNlcjpwYXNzd29yZA==";

async fn upstream() -> Upstream {
    let upstream = Upstream::start().await;
    upstream.create("org/repo", &[(".gitattributes", b"*.bin filter=lfs -text\n")]).await;
    git(&upstream.bare("org/repo"), ["config", "http.receivepack", "true"]).await.unwrap();
    upstream
}

/// Adds LFS uploads and locks to an origin, and lets only [`USER`] write.
fn forge(request: &Received) -> Option<axum::response::Response> {
    let mut body: Value = serde_json::from_slice(&request.body).unwrap_or_default();
    let (target, is_upload) = (request.head.uri.to_string(), body["operation"] == "upload");
    let is_write = is_upload || target.ends_with("git-receive-pack") || target.contains("/locks");
    if is_write && request.header("authorization") != USER {
        return Some(response(401, &[("www-authenticate", "Basic realm=\"forge\"")], ""));
    }
    let lock =
        json!({ "id": "7", "path": "locked.bin", "owner": { "name": "user" }, "locked_at": "2026-01-01T00:00:00Z" });
    if is_upload {
        body["objects"][0]["actions"] =
            json!({ "upload": { "href": format!("http://{}/upload", request.header("host")) } });
    } else if target.contains("/locks") {
        body = json!({ "lock": lock, "locks": [lock], "ours": [], "theirs": [] });
    } else if target != "/upload" {
        return None;
    }
    Some(response(200, &[LFS_JSON], body.to_string()))
}

#[tokio::test]
async fn one_instead_of_rule_covers_pushes_uploads_and_locks_at_any_node() {
    let upstream = upstream().await;
    let origin = Mock::start(Some(&upstream), forge).await;
    let template = origin.git_template().replace("://", "://node:canary@");
    let cluster = Cluster::start_with(3, QUICK, &[], |node| node.with_variable("DATAD_GIT", &template)).await;
    let clone = Checkout::clone(cluster.nodes[0].http, "/org/repo", &[]).await.unwrap();
    let holders = cluster.until_held("org/repo", 2).await;
    let run = async |args: &[&str]| clone.git(args).await.unwrap();
    run(&["lfs", "install", "--local"]).await;
    run(&["remote", "set-url", "origin", &format!("{}/git/org/repo.git", origin.url)]).await;
    run(&["config", &format!("credential.{}.helper", origin.url), "!printf 'username=user\\npassword=password\\n' #"])
        .await;
    for node in [cluster.by_name(&holders[0]), cluster.other_than(&holders)] {
        let location = format!("{}/git/org/repo.git/info/refs?service=git-receive-pack", origin.url);
        let redirect = get(node.http, PUSH).await.unwrap();
        assert_eq!((redirect.status.as_u16(), redirect.header("location")), (307, location.as_str()));

        // After the origin's 401, git-lfs needs some credential for the node before it looks up the origin's.
        let helper = format!("credential.http://127.0.0.1:{}.helper", node.http);
        run(&["config", &helper, "!printf 'username=any\\npassword=any\\n' #"]).await;
        let rule = format!("url.http://127.0.0.1:{}/.insteadOf", node.http);
        run(&["config", "--global", &rule, &format!("{}/git/", origin.url)]).await;
        std::fs::write(clone.path.join("locked.bin"), &node.name).unwrap();
        run(&["add", "locked.bin"]).await;
        run(&["commit", "--message=change"]).await;
        run(&["push", "origin", "main"]).await;
        assert_eq!(upstream.head("org/repo").await, run(&["rev-parse", "HEAD"]).await);
        assert_eq!(origin.count(|request| request.path() == "/upload" && request.body == node.name), 1);
        for args in [&["lfs", "lock", "locked.bin"][..], &["lfs", "locks"], &["lfs", "unlock", "locked.bin"]] {
            assert!(run(args).await.contains("locked.bin"), "{args:?}");
        }
        run(&["config", "--global", "--unset", &rule]).await;
    }
    let is_push = |request: &Received| request.head.uri.to_string().ends_with("git-receive-pack");
    assert_eq!(origin.count(|request| is_push(request) && !["", USER].contains(&request.header("authorization"))), 0);
}

#[tokio::test]
async fn a_write_is_not_redirected_with_a_cluster_token_to_ssh_or_past_the_allow_list() {
    let upstream = upstream().await;
    let (template, ssh) = (upstream.git_template(), format!("ssh/=ssh://git@{}/{{key}}.git", upstream.address()));
    let cluster = Cluster::start(1, QUICK, &["--git", &template, "--git-origin", &ssh, "--allow", "org/*,ssh/*"]).await;
    let token = cluster.nodes[0].authorization();
    for (method, endpoint) in [
        ("GET", "info/refs?service=git-receive-pack"),
        ("POST", "git-receive-pack"),
        ("POST", "info/lfs/objects/batch"),
        ("GET", "info/lfs/locks?path=a%20b"),
    ] {
        let request = async |repository: &str, authorization: &str| {
            let request = Request::builder().method(method).uri(format!("/{repository}.git/{endpoint}"));
            let request = request.header("authorization", authorization).header(LFS_JSON.0, LFS_JSON.1);
            let body = if endpoint.ends_with("batch") { r#"{"operation":"upload","objects":[]}"# } else { "" };
            send(cluster.nodes[0].http, request.body(Full::new(Bytes::from(body))).unwrap()).await.unwrap()
        };
        assert_eq!(
            request("org/repo", USER).await.header("location"),
            format!("{}/git/org/repo.git/{endpoint}", upstream.url())
        );
        for (repository, authorization, reason) in [
            ("org/repo", token.as_str(), "pushInsteadOf"),
            ("ssh/repo", USER, "url.ssh://git@"),
            ("other/repo", USER, "allow"),
        ] {
            let refusal = request(repository, authorization).await;
            assert!(refusal.status.as_u16() >= 400 && refusal.text().contains(reason), "{endpoint}: {refusal:?}");
        }
    }
    assert_eq!(upstream.requests(), 0);
}

#[tokio::test]
async fn the_commands_in_a_refusal_make_the_push_work() {
    let upstream = upstream().await;
    let cluster = Cluster::start(1, QUICK, &["--git", &upstream.git_template(), "--git-push", "refuse"]).await;
    let clone = Checkout::clone(cluster.nodes[0].http, "/org/repo", &[]).await.unwrap();
    let (node, origin) = (format!("http://127.0.0.1:{}/", cluster.nodes[0].http), format!("{}/git/", upstream.url()));
    clone.git(&["config", &format!("url.{node}.insteadOf"), &origin]).await.unwrap();
    for (index, base) in [node, origin].iter().enumerate() {
        clone.git(&["remote", "set-url", "origin", &format!("{base}org/repo.git")]).await.unwrap();
        clone.git(&["commit", "--allow-empty", "--message=change"]).await.unwrap();
        let refusal = clone.git(&["push"]).await.unwrap_err();
        let command = refusal.lines().filter_map(|line| line.split_once("  git ")).nth(index).expect(&refusal).1;
        clone.git(&command.split_whitespace().collect::<Vec<_>>()).await.unwrap();
        clone.git(&["push"]).await.unwrap();
        assert_eq!(upstream.head("org/repo").await, clone.git(&["rev-parse", "HEAD"]).await.unwrap());
    }
}
