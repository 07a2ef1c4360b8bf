//! Deny rules, the minimum age, the access log and `du`.

use std::{
    fs,
    time::{Duration, SystemTime},
};

use rustix::process::Signal;
use serde_json::{Value, json};

use super::{
    config, get,
    harness::{Checkout, Cluster, Upstream, eventually},
    registry::{ABBREVIATED, RELOAD, Registry, sha256},
    request,
};

const DAY: u64 = 86_400;

fn ago(seconds: u64) -> String {
    humantime::format_rfc3339(SystemTime::now() - Duration::from_secs(seconds)).to_string()
}

/// Publishes versions with these ages to npm, PyPI and cargo. The last one is `latest`.
pub(super) fn publish(origin: &Registry, name: &str, ages: &[(&str, u64)]) {
    let (mut npm, mut files, mut crates) = (json!({}), Vec::new(), String::new());
    for (version, age) in ages {
        let (tarball, wheel) = (format!("/{name}/-/other{version}.tgz"), format!("/{name}-{version}-py3-none-any.whl"));
        [&tarball, &wheel].iter().for_each(|path| origin.put(path, "code"));
        npm["versions"][version] = json!({ "version": version, "dist": { "tarball": tarball } });
        npm["time"][version] = ago(*age).into();
        npm["dist-tags"] = json!({ "latest": version, "next": version });
        files.push(json!({ "url": wheel, "hashes": { "sha256": sha256("code") }, "upload-time": ago(*age) }));
        crates += &format!("{}\n", json!({ "name": name, "vers": version, "cksum": sha256("code") }));
    }
    origin.put(&format!("/{name}"), npm.to_string());
    origin.put(&format!("/simple/{name}/"), json!({ "files": files }).to_string());
    origin.put(&format!("/de/mo/{name}"), crates);
}

pub(super) fn wheel(version: &str) -> String {
    format!("/pypi/files/demo/{}/demo-{version}-py3-none-any.whl", &sha256("code")[..16])
}

async fn document(port: u16, path: &str) -> Value {
    let text = get(port, path).await.text();
    serde_json::from_str(&text).expect(&text)
}

async fn assert_refused(port: u16, path: &str, reason: &str) {
    let answer = get(port, path).await;
    assert!(answer.status == 403 && answer.text().contains(reason), "{path}: {} {}", answer.status, answer.text());
}

#[tokio::test]
async fn a_denied_version_is_refused_under_each_spelling_at_every_node_until_the_rule_is_removed() {
    let origin = Registry::start().await;
    publish(&origin, "demo", &[("1.0.0", DAY), ("2.0.0", DAY), ("1.1.0", DAY)]);
    let mut cluster = origin.cluster(3, "npm=URL,pypi=URL,cargo=URL", &[]).await;
    let (first, wheel) = (&cluster.nodes[0], wheel("1.1.0"));
    let held = ["/npm/demo/-/demo-1.1.0.tgz", "/npm/demo/-/other1.1.0.tgz", &wheel];
    for path in held.iter().chain(&["/npm/demo", "/pypi/simple/demo/", "/cargo/de/mo/demo"]) {
        assert_eq!(get(first.http, path).await.status, 200, "{path}");
    }
    first.ask(&["pin", "npm/demo"]).await.unwrap();
    for rule in ["npm/demo@v1.1.0", "pypi/Demo@1.1", "cargo/demo@1.1.0"] {
        first.ask(&["deny", rule, "--reason", "<steals> tokens"]).await.unwrap();
    }
    for range in ["npm/demo@^1.0.0", "npm/demo@latest", "pypi/demo>=1.0"] {
        assert!(first.ask(&["deny", range]).await.unwrap_err().contains("PACKAGE@VERSION"), "{range}");
    }
    cluster.until_converged().await;
    cluster.until_stored().await;
    origin.state().outage = Some(503);
    cluster.nodes[1].kill9();
    cluster.nodes[1].restart().await;
    let others = [
        "/npm//Demo/-/Demo-1.1.0+x.tgz",
        "/npm/demo/1.1.0",
        "/pypi/packages/a/DEMO-1.01.tar.gz",
        "/cargo/crates/Demo/1.1.0/download",
    ];
    for node in &cluster.nodes {
        for path in held.iter().chain(&others) {
            assert_refused(node.http, path, "<steals> tokens").await;
        }
        let abbreviated = request(node.http, "GET", "/npm/demo", ABBREVIATED).await;
        let mut abbreviated: Value = serde_json::from_slice(&abbreviated.body).unwrap();
        assert!(abbreviated["time"].take()["1.1.0"].is_string());
        assert!(!abbreviated.to_string().contains("1.1.0"));
        assert_eq!(document(node.http, "/npm/-/package/demo/dist-tags").await, json!({ "latest": "1.0.0" }));
        assert_eq!(document(node.http, "/npm/demo/latest").await["version"], "1.0.0");
        assert!(document(node.http, "/pypi/simple/demo/").await["files"][2]["yanked"].is_string());
        assert_eq!(get(node.http, "/cargo/de/mo/demo").await.text().matches(r#""yanked":true"#).count(), 1);
    }
    let (node, file) = (&cluster.nodes[2], cluster.folder().join("rules.json"));
    fs::write(&file, node.ask(&["export"]).await.unwrap()).unwrap();
    assert!(node.ask(&["history", "npm/demo@v1.1.0"]).await.unwrap().contains("was denied"));
    node.ask(&["deny", "--remove", "pypi/Demo@1.1"]).await.unwrap();
    assert_eq!(get(node.http, &wheel).await.status, 200);
    assert!(node.ask(&["import", file.to_str().unwrap()]).await.unwrap().contains("1 deny rule set, 2 unchanged"));
    assert!(node.ask(&["deny", "--list"]).await.unwrap().contains("pypi/demo@1.1"));
}

#[tokio::test]
async fn a_denied_digest_is_not_served_by_its_tag_or_as_a_fallback() {
    let origin = Registry::start().await;
    let cluster = origin.cluster(1, "oci=URL fallback=held", &[]).await;
    let (node, tag) = (&cluster.nodes[0], "/v2/team/app/manifests/1");
    let push = |manifest: &'static str| {
        origin.put(&format!("/v2/team/app/manifests/sha256:{}", sha256(manifest)), manifest);
        origin.put(tag, manifest);
        sha256(manifest)
    };
    let bad = push(r#"{"schemaVersion":2}"#);
    assert_eq!(get(node.http, tag).await.status, 200);
    node.ask(&["deny", &format!("oci/team/app:1@sha256:{bad}")]).await.unwrap();
    assert_refused(node.http, tag, "DENIED").await;
    let good = push(r#"{"schemaVersion":2,"manifests":[]}"#);
    for outage in [None, Some(503)] {
        origin.state().outage = outage;
        assert_eq!(sha256(request(node.http, "GET", tag, RELOAD).await.text()), good);
    }
    node.ask(&["deny", "oci/team/*:1"]).await.unwrap();
    assert_refused(node.http, &format!("/oci{tag}"), "DENIED").await;
}

#[tokio::test]
async fn git_shows_why_a_repository_is_denied() {
    let upstream = Upstream::start().await;
    upstream.create("org/repo", &[("file", b"content")]).await;
    let cluster = Cluster::start(1, &config(), &["--git", &upstream.git_template()]).await;
    let node = &cluster.nodes[0];
    Checkout::clone(node.http, "/org/repo", &[]).await.unwrap();
    node.ask(&["deny", "ORG/*.git", "--reason", "taken over"]).await.unwrap();
    assert!(Checkout::clone(node.http, "/org/repo.git", &[]).await.err().unwrap().contains("taken over"));
}

#[tokio::test]
async fn young_and_undated_releases_are_hidden_and_refused_unless_exempt() {
    let origin = Registry::start().await;
    publish(&origin, "demo", &[("1.0.0", 9 * DAY), ("1.0.1", 0), ("1.1.0", DAY)]);
    publish(&origin, "own-tool", &[("1.0.0", 0)]);
    origin.publish("undated", "1.0.0", "code");
    let anchor =
        |version, age| format!("<a href='/page-{version}.tar.gz' data-upload-time='{}'>page-{version}</a>", ago(age));
    origin.put("/simple/page/", anchor("1.0", 9 * DAY) + &anchor("2.0", 0));
    let cluster = origin.cluster(1, "npm=URL min-age=3d exempt=own-* exempt=demo@1.0.1,pypi=URL min-age=3d", &[]).await;
    let port = cluster.nodes[0].http;
    for path in ["/npm/demo/-/demo-1.1.0.tgz", "/npm/demo/-/other1.1.0.tgz", "/npm/demo/1.1.0", &wheel("1.1.0")] {
        assert_refused(port, path, "will be allowed at 20").await;
    }
    for path in ["/npm/undated", "/npm/undated/-/undated-1.0.0.tgz"] {
        assert_refused(port, path, "no publication time").await;
    }
    for path in [
        "/npm/demo/-/demo-1.0.0.tgz",
        "/npm/demo/-/demo-1.0.1.tgz",
        "/npm/own-tool/-/own-tool-1.0.0.tgz",
        &wheel("1.0.0"),
    ] {
        assert_eq!(get(port, path).await.text(), "code", "{path}");
    }
    assert_eq!(document(port, "/npm/demo").await["dist-tags"], json!({ "latest": "1.0.1" }));
    assert_eq!(document(port, "/pypi/simple/demo/").await["files"].as_array().unwrap().len(), 1);
    assert!(get(port, "/pypi/simple/page/").await.text().ends_with(">page-1.0</a>"));

    publish(&origin, "soon", &[("1.0.0", 3 * DAY - 4)]);
    let before = get(port, "/npm/soon").await;
    eventually("it comes of age", || async { get(port, "/npm/soon").await.text().contains("1.0.0") }).await;
    let after = request(port, "GET", "/npm/soon", &[("if-none-match", before.header("etag"))]).await;
    assert_eq!(after.status == 304, before.text().contains("1.0.0"));
    assert_eq!(request(port, "GET", "/npm/soon", &[("if-none-match", after.header("etag"))]).await.status, 304);
}

#[tokio::test]
async fn the_access_log_names_the_version_has_no_secret_and_is_reopened() {
    let (origin, folder) = (Registry::start().await, tempfile::tempdir().unwrap());
    origin.publish("demo", "1.0.0", "code");
    let (log, rotated) = (folder.path().join("access"), folder.path().join("rotated"));
    let mut cluster = origin.cluster(1, "npm=URL", &["--access-log", log.to_str().unwrap()]).await;
    let node = &mut cluster.nodes[0];
    let headers = [("authorization", "Bearer secret"), ("user-agent", "a \"b\"")];
    request(node.http, "GET", "/npm/demo/-/demo-1.0.0.tgz?token=secret", &headers).await;
    eventually("it is logged", || async { fs::read(&log).unwrap().ends_with(b"\n") }).await;
    fs::rename(&log, &rotated).unwrap();
    node.signal(Signal::HUP);
    eventually("it is reopened", || async { log.exists() }).await;
    get(node.http, "/npm/absent").await;
    node.sigterm().await;
    let [first, second] = [rotated, log].map(|path| serde_json::from_slice::<Value>(&fs::read(path).unwrap()).unwrap());
    let fields = ["package", "version", "status", "bytes", "cache", "user_agent", "address"].map(|name| &first[name]);
    assert_eq!(json!(fields), json!(["npm/demo", "1.0.0", 200, 4, "miss", "a \"b\"", "127.0.0.1"]));
    assert!(!first.to_string().contains("secret"));
    assert_eq!(second["status"], 404);
}

#[tokio::test]
async fn du_sums_all_replicas_and_counts_a_shared_layer_once() {
    let (origin, layer) = (Registry::start().await, vec![7; 100_000]);
    let cluster = origin.cluster(2, "npm=URL,oci=URL", &[]).await;
    let node = &cluster.nodes[0];
    origin.publish("demo", "1.0.0", "code");
    get(node.http, "/npm/demo").await;
    for path in ["a", "b"].map(|image| format!("/v2/{image}/blobs/sha256:{}", sha256(&layer))) {
        origin.put(&path, layer.clone());
        get(node.http, &path).await;
    }
    cluster.until_converged().await;
    node.ask(&["pin", "npm/demo"]).await.unwrap();
    let sources = &document(node.http, "/-/space").await["sources"];
    assert!((200_000..205_000).contains(&sources[0]["bytes"].as_u64().unwrap()), "{sources}");
    assert_eq!((&sources[0]["pinned_bytes"], &sources[1]["pinned_bytes"]), (&json!(0), &sources[1]["bytes"]));
    let text = node.ask(&["du", "oci/b"]).await.unwrap();
    assert!(text.contains("KiB") && text.contains("oci/b") && !text.contains("oci/a"), "{text}");
}
