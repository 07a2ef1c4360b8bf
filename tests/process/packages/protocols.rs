//! What well-behaved clients and origins do not show: broken metadata and token services.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::{
    config, get,
    harness::{Cluster, Tls, eventually},
    mock::{Mock, response},
    request,
};

fn sha256(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

#[tokio::test]
async fn npm_metadata_names_each_clients_host_and_survives_a_broken_origin() {
    let (is_broken, other) = (Arc::new(AtomicBool::new(false)), Mock::start(None, |_| None).await);
    let (broken, elsewhere) = (is_broken.clone(), format!("{}/t", other.url));
    let origin = Mock::start(None, move |request| {
        let versions =
            json!({ "1": { "dist": { "tarball": "/t?signed" } }, "2": { "dist": { "tarball": elsewhere } } });
        Some(match request.path() {
            _ if request.header("authorization") != "Bearer secret" => response(401, &[], ""),
            _ if broken.load(SeqCst) => response(200, &[], "{\"versions\":"),
            "/@s%2Fa" => response(200, &[("etag", "\"1\"")], json!({ "versions": versions }).to_string()),
            _ => response(200, &[], request.head.uri.to_string()),
        })
    })
    .await;
    let settings = format!("{}[mirror.js]\nkind = 'npm'\nurl = '{}'\nmax_age = '0s'", config(), origin.url);
    let credentials = "127.0.0.1 bearer: secret";
    let cluster =
        Cluster::start_with(1, &settings, &[], |node| node.with_variable("DATAD_ORIGIN_CREDENTIALS", credentials))
            .await;
    let port = cluster.nodes[0].http;
    assert_eq!(get(port, "/js/@s/a/-/a-1.tgz").await.text(), "/t?signed");
    for (path, status) in [("/js/@s/a/-/a-2.tgz", 502), ("/js/-/whoami", 404)] {
        assert_eq!(get(port, path).await.status, status, "{path}");
    }
    assert_eq!(other.count(|_| true), 0);
    for (host, path) in [("localhost:1", "/js/@s%2fa"), ("127.0.0.1:22222", "/js/%40s/a")] {
        let found = request(port, "GET", path, &[("host", host)]).await;
        let document: Value = serde_json::from_slice(&found.body).unwrap();
        assert_eq!(document["versions"]["1"]["dist"]["tarball"], format!("http://{host}/js/@s/a/-/a-1.tgz"));
        assert_eq!(request(port, "GET", path, &[("if-none-match", found.header("etag"))]).await.status, 304);
        cluster.until_stored().await;
        is_broken.store(true, SeqCst);
    }
    for (method, path, status, reason) in
        [("GET", "/js/b", 502, "malformed JSON"), ("PUT", "/js/b", 405, &*format!("publish to {}", origin.url))]
    {
        let refused = request(port, method, path, &[]).await;
        assert!(refused.status == status && refused.text().contains(reason), "{refused:?}");
    }
    cluster.nodes[0].ask(&["forget", "js/@s/a"]).await.unwrap();
    eventually("the tarball is gone", || async { get(port, "/js/@s/a/-/a-1.tgz").await.status == 502 }).await;
}

#[tokio::test]
async fn a_registry_gets_its_token_and_its_storage_does_not() {
    let storage = Mock::start(None, |_| Some(response(200, &[], "layer"))).await;
    let signed = format!("{}/blob?signature", storage.url);
    let origin = Mock::start(None, move |request| {
        let challenge = format!("Bearer realm=\"http://{}/token\",service=\"s\"", request.header("host"));
        Some(match request.path() {
            "/token" => response(200, &[], json!({ "access_token": request.head.uri.query() }).to_string()),
            _ if request.header("authorization") != "Bearer service=s&scope=repository%3Aa%2Fb%3Apull" => {
                response(401, &[("www-authenticate", &challenge)], "")
            }
            "/v2/a/b/tags/list" => {
                response(200, &[("link", "</v2/a/b/tags/list?last=x>; rel=\"next\"")], r#"{"tags":[]}"#)
            }
            path if path.contains("/blobs/") => response(307, &[("location", &signed)], ""),
            _ => response(200, &[("docker-content-digest", &format!("sha256:{}", sha256("manifest")))], "manifest"),
        })
    })
    .await;
    let mirrors = format!("one.example:oci={} max-age=0s,two.example:oci={}", origin.url, storage.url);
    let cluster = Cluster::start(1, &config(), &["--mirror", &mirrors, "--private-origins"]).await;
    let port = cluster.nodes[0].http;
    for path in
        ["/v2/a/b/manifests/v1?ns=one.example", "/v2/one.example/a/b/manifests/v1", "/one.example/v2/a/b/manifests/v1"]
    {
        assert_eq!(get(port, path).await.text(), "manifest");
    }
    assert_eq!(get(port, &format!("/v2/one.example/a/b/blobs/sha256:{}", sha256("layer"))).await.text(), "layer");
    let next = format!("<http://127.0.0.1:{port}/v2/one.example/a/b/tags/list?last=x>; rel=\"next\"");
    assert_eq!(get(port, "/v2/one.example/a/b/tags/list").await.header("link"), next);
    assert_eq!(get(port, "/v2/a/b/manifests/v1?ns=three.example").await.status, 400);
    assert_eq!(origin.count(|request| request.path() == "/token"), 1);
    assert_eq!(origin.count(|request| request.head.method == "GET" && request.path().contains("/manifests/")), 1);
    assert_eq!(storage.count(|request| !request.header("authorization").is_empty()), 0);
}

#[tokio::test]
async fn only_an_https_token_service_gets_the_credentials() {
    let service = Mock::start(None, |request| {
        Some(response(200, &[], json!({ "token": format!("for:{}", request.header("authorization")) }).to_string()))
    })
    .await;
    let tls = Tls::before_address(service.url.trim_start_matches("http://").parse().unwrap()).await;
    let (https, http) = (tls.https(), tls.http());
    let origin = Mock::start(None, move |request| {
        let realm = if request.path().contains("/secure/") { &https } else { &http };
        Some(match request.header("authorization").strip_prefix("Bearer for:") {
            Some(credentials) => response(200, &[], json!({ "tags": [credentials] }).to_string()),
            None => response(401, &[("www-authenticate", &format!("Bearer realm=\"{realm}\""))], ""),
        })
    })
    .await;
    let (mirror, ca) = (format!("oci={}", origin.url), tls.authority());
    let options = ["--mirror", &mirror, "--private-origins", "--origin-ca", ca.to_str().unwrap()];
    let cluster = Cluster::start_with(1, &config(), &options, |node| {
        node.with_variable("DATAD_ORIGIN_CREDENTIALS", "127.0.0.1 a b")
    })
    .await;
    for (repository, sent) in [("secure", "Basic YTpi"), ("plain", "")] {
        let tags = get(cluster.nodes[0].http, &format!("/v2/{repository}/tags/list")).await;
        assert_eq!(tags.text(), json!({ "tags": [sent] }).to_string());
    }
}
