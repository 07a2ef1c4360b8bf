//! Prefetches whole things, and serves them without an origin.

use std::fs;

use serde_json::json;

use super::{
    config, get,
    harness::{Checkout, Cluster, Upstream},
    registry::{RELOAD, Registry, sha256},
    request,
};

#[tokio::test]
async fn a_lock_file_reaches_only_its_own_registries_and_its_hashes_are_checked() {
    let origin = Registry::start().await;
    let cluster = origin.cluster(1, "npm=URL", &[]).await;
    let (node, file) = (&cluster.nodes[0], cluster.folder().join("package-lock.json"));
    let (own, private) = (format!("http://127.0.0.1:{}/npm", node.http), format!("{}/private", origin.url));
    let mut lock = json!({ "lockfileVersion": 3 });
    for (name, registry) in [("a", &origin.url), ("b", &own), ("secret", &private), ("changed", &origin.url)] {
        origin.publish(name, "1.0.0", if name == "changed" { "other" } else { "code" });
        let url = format!("{registry}/{name}/-/{name}-1.0.0.tgz");
        lock["packages"][format!("node_modules/{name}")] =
            json!({ "version": "1.0.0", "resolved": url, "integrity": "sha1-5vsGIQ+vwC/XR53b7S0ELMOlFV4=" });
    }
    fs::write(&file, format!("\u{feff}{lock:#}").replace('\n', "\r\n")).unwrap();
    let error = node.ask(&["prefetch", file.to_str().unwrap()]).await.unwrap_err();
    assert!(error.contains("changed-1.0.0.tgz does not match") && error.contains("1 of 3 failed"), "{error}");
    assert!(origin.take_log().iter().all(|line| !line.contains("secret")));
    node.ask(&["prefetch", file.to_str().unwrap(), "--mirror", &format!("npm={private}")]).await.unwrap_err();
    assert_eq!(origin.take_log().last().unwrap(), "GET /secret/-/secret-1.0.0.tgz 200");
    fs::write(&file, "npm/a").unwrap();
    assert!(node.ask(&["prefetch", file.to_str().unwrap()]).await.unwrap().contains("only the index"));
}

#[tokio::test]
async fn an_offline_node_serves_what_was_prefetched_and_asks_no_origin() {
    let (origin, upstream) = (Registry::start().await, Upstream::start().await);
    let put = |section: &str, content: String| {
        let digest = format!("sha256:{}", sha256(&content));
        origin.put(&format!("/v2/app/{section}/{digest}"), content);
        digest
    };
    let images = ["amd64", "arm64"].map(|name| {
        let manifest = json!({ "schemaVersion": 2, "layers": [{ "digest": put("blobs", name.into()) }] });
        json!({ "digest": put("manifests", manifest.to_string()), "platform": { "os": "linux", "architecture": name } })
    });
    let index = json!({ "schemaVersion": 2, "manifests": images }).to_string();
    put("manifests", index.clone());
    origin.put("/v2/app/manifests/1", index.clone());
    upstream.create("org/repo", &[("file", b"content")]).await;
    upstream.commit_large("org/repo", &[("large.bin", b"large")]).await;
    let options = ["--git", &upstream.git_template(), "--mirror", &format!("oci={0},npm={0}", origin.url)];
    let mut cluster = Cluster::start(1, &config(), &options).await;
    let node = &mut cluster.nodes[0];
    assert!(node.ask(&["prefetch", "oci/app:1", "--platform", "linux/arm"]).await.unwrap_err().contains("linux/arm64"));
    node.ask(&["prefetch", "oci/app:1", "--platform", "linux/arm64", "--pin"]).await.unwrap();
    Checkout::clone_large(node.http, "/org/repo", &[]).await.unwrap();
    node.sigterm().await;

    let (_, requests) = (origin.take_log(), upstream.requests());
    node.with_variable("DATAD_OFFLINE", "true");
    node.restart().await;
    let layer = |name| format!("/v2/app/blobs/sha256:{}", sha256(name));
    assert_eq!(request(node.http, "GET", "/v2/app/manifests/1", RELOAD).await.text(), index);
    assert_eq!(get(node.http, &layer("arm64")).await.text(), "arm64");
    assert_eq!(Checkout::clone_large(node.http, "/org/repo", &[]).await.unwrap().read("large.bin"), "large");
    for path in [&layer("amd64"), "/v2/app/manifests/2", "/npm/demo", "/npm/demo/-/demo-1.0.0.tgz"] {
        for method in ["GET", "HEAD"] {
            let answer = request(node.http, method, path, &[]).await;
            assert!(
                answer.status == 404 && answer.header("x-error-message").contains("offline"),
                "{path}: {}",
                answer.text()
            );
        }
    }
    assert!(Checkout::clone(node.http, "/org/other", &[]).await.err().unwrap().contains("offline"));
    request(node.http, "POST", "/npm/-/npm/v1/security/advisories/bulk", &[]).await;
    assert!(node.ask(&["update", "org/repo", "--wait"]).await.unwrap_err().contains("offline"));
    node.ask(&["wait"]).await.unwrap();
    assert_eq!(node.ask(&["doctor"]).await.unwrap().trim(), "no problems found");
    assert_eq!((origin.take_log(), upstream.requests()), (Vec::new(), requests));
}
