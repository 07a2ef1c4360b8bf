//! URLs, headers and encodings as real origins and clients use them.

use std::io::Read;

use flate2::read::{GzDecoder, GzEncoder};
use http::Request;
use http_body_util::Full;
use serde_json::json;
use sha2::Digest;

use super::{
    config, get,
    harness::{Cluster, eventually, send},
    mock::{Mock, response},
    registry::{RELOAD, Registry, sha256},
    request,
};

fn read_all(mut reader: impl Read) -> Vec<u8> {
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).unwrap();
    bytes
}

#[tokio::test]
async fn unusual_urls_are_served() {
    let origin = Registry::start().await;
    ["npm", "-"].iter().for_each(|name| origin.publish(name, "1.0.0", "found"));
    origin.put(
        "/x",
        json!({ "versions": { "3001.1.0": { "dist": { "tarball": "/cdn/x-3001.0001.0000.tgz" } } } }).to_string(),
    );
    let wheel = "/packages/ab/cd/ef/my_demo-1-py3-none-any.whl";
    for root in ["/simple", "/whl/cpu", "/private/simple"] {
        origin.put(&format!("{root}/my-demo/"), format!("<a href='{wheel}#sha256={}'>found</a>", sha256("found")));
    }
    origin.respond("/whl/cpu/simple/my-demo/", 403, "");
    origin.put(
        "/pypi/my-demo/json",
        json!({ "info": {}, "urls": [{ "url": wheel, "digests": { "sha256": sha256("found") } }] }).to_string(),
    );
    origin.put("/v2/app/tags/list", r#"{"tags":["found"]}"#);
    for path in [
        wheel,
        "/cdn/x-3001.0001.0000.tgz",
        "/x.deb",
        "/org/a.pom",
        "/-/package/@s%2Fa/dist-tags",
        "/-/npm/v1/attestations/x@1.0.0",
    ] {
        origin.put(path, "found");
    }
    let cluster = origin
        .cluster(2, "npm=URL,pypi=URL,torch:pypi=URL/whl/cpu,own:pypi=URL/private,apt=URL,maven=URL,oci=URL", &[])
        .await;
    let (port, page) = (cluster.nodes[0].http, format!("/v2/app/tags/list?last={}", "c".repeat(600)));
    let api: serde_json::Value = serde_json::from_slice(&get(port, "/pypi/pypi/My.Demo/json").await.body).unwrap();
    for path in [
        "/torch/simple/my-demo/",
        "/own/simple/my-demo/",
        &format!("/pypi{wheel}"),
        api["urls"][0]["url"].as_str().unwrap().strip_prefix(&format!("http://127.0.0.1:{port}")).unwrap(),
        "/apt/././x.deb",
        "/maven//org/a.pom",
        "/npm/-/npm-1.0.0.tgz",
        "/npm/-/-/--1.0.0.tgz",
        "/npm//x/-/x-3001.0001.0000.tgz",
        "/npm/-/package/@s%2fa/dist-tags",
        "/npm/-/npm/v1/attestations/x@1.0.0",
        &page,
    ] {
        let answer = get(port, path).await;
        assert!(answer.status == 200 && answer.text().contains("found"), "{path}: {answer:?}");
    }
    assert_eq!(get(port, &format!("/pypi{}", wheel.replace("ab", "00"))).await.status, 404);
    cluster.until_converged().await;
    assert!(origin.take_log().contains(&format!("GET {page} 200")));
    origin.put("/x/-/x-2.tgz", "unlisted");
    assert_eq!(get(port, "/npm/x/-/x-2.tgz").await.text(), "unlisted");
    assert_eq!(origin.take_log(), ["GET /x 304", "GET /x/-/x-2.tgz 200"]);
}

#[tokio::test]
async fn audits_are_forwarded_and_never_cached() {
    let origin = Mock::start(None, |request| Some(response(200, &[], request.body.clone()))).await;
    let cluster = Cluster::start(1, &config(), &["--mirror", &format!("npm={}", origin.url)]).await;
    for packages in ["one", "two"] {
        let audit =
            Request::post("/npm/-/npm/v1/security/advisories/bulk").body(Full::new(bytes::Bytes::from(packages)));
        assert_eq!(send(cluster.nodes[0].http, audit.unwrap()).await.unwrap().text(), packages);
    }
}

#[tokio::test]
async fn metadata_is_compressed_for_each_host_and_version() {
    let origin = Registry::start().await;
    let cluster = origin.cluster(1, "npm=URL max-age=0s", &[]).await;
    for (version, host) in [("1.0.0", "localhost:1"), ("1.0.0", "localhost:2"), ("2.0.0", "localhost:2")] {
        origin.publish("a", version, "code");
        let ask = async |encoding: &str, tag: &str| {
            let headers = [("host", host), ("accept-encoding", encoding), ("if-none-match", tag)];
            request(cluster.nodes[0].http, "GET", "/npm/a", &headers).await
        };
        let packed = ask("br, gzip", "\"none\"").await;
        let plain = ask("gzip;q=0, *", packed.header("etag")).await;
        assert!(plain.text().contains(host) && plain.text().contains(version));
        assert_eq!(
            (packed.header("content-encoding"), read_all(GzDecoder::new(&*packed.body))),
            ("gzip", plain.body.to_vec())
        );
        for held in [plain, packed] {
            let unchanged = ask("gzip", held.header("etag")).await;
            assert_eq!((unchanged.status.as_u16(), unchanged.header("etag")), (304, held.header("etag")));
            assert!(held.headers.get_all("vary").iter().any(|name| name == "accept-encoding"));
        }
        cluster.until_stored().await;
    }
}

#[tokio::test]
async fn digests_cover_the_decoded_bytes() {
    const XML: &str = "<metadata/>";
    let origin = Mock::start(None, |request| {
        let page = format!("<a href=/a.whl data-core-metadata='sha256={}'>", sha256(XML));
        let text = if request.path() == "/simple/a/" { &page } else { XML };
        Some(response(
            200,
            &[("content-encoding", "gzip")],
            read_all(GzEncoder::new(text.as_bytes(), Default::default())),
        ))
    })
    .await;
    let cluster = Cluster::start(1, &config(), &["--mirror", &format!("pypi={0},maven={0}", origin.url)]).await;
    let port = cluster.nodes[0].http;
    assert_eq!(get(port, "/pypi/files/a/_/a.whl.metadata").await.text(), XML);
    assert_eq!(get(port, "/maven/a/maven-metadata.xml.sha1").await.text(), hex::encode(sha1::Sha1::digest(XML)));
}

#[tokio::test]
async fn a_head_of_a_conda_index_downloads_nothing_and_works_in_an_outage() {
    let origin = Registry::start().await;
    origin.put("/noarch/repodata.json.zst", "large");
    let cluster = origin.cluster(1, "conda=URL", &[]).await;
    let ask = |method| request(cluster.nodes[0].http, method, "/conda/noarch/repodata.json.zst", &[]);
    assert_eq!(ask("HEAD").await.status, 200);
    assert_eq!(origin.take_log(), ["HEAD /noarch/repodata.json.zst 200"]);
    origin.state().outage = Some(503);
    assert_eq!([ask("HEAD").await.status, ask("GET").await.status], [200, 502]);
}

#[tokio::test]
async fn apt_follows_a_change_of_release_file_and_keeps_the_index_behind_its_patches() {
    let origin = Registry::start().await;
    let publish = |release: &str, index: &'static str| {
        origin.state().files.clear();
        origin.put(
            release,
            format!("SHA256:\n {0} 3 main/Packages.xz\n {0} 3 main/Packages.diff/Index\n", sha256(index)),
        );
        ["xz", "diff/Index"].iter().for_each(|name| origin.put(&format!("/dists/a/main/Packages.{name}"), index));
    };
    let cluster = origin.cluster(1, "apt=URL", &[]).await;
    let port = cluster.nodes[0].http;
    publish("/dists/a/InRelease", "old");
    assert_eq!(get(port, "/apt/dists/a/main/Packages.xz").await.text(), "old");
    cluster.until_stored().await;
    publish("/dists/a/Release", "new");
    assert_eq!(request(port, "GET", "/apt/dists/a/InRelease", RELOAD).await.status, 404);
    assert_eq!(get(port, "/apt/dists/a/main/Packages.diff/Index").await.text(), "new");
    cluster.until_held(&format!("apt/dists/a/main/Packages.xz/sha256:{}", sha256("new")), 1).await;
    cluster.until_stored().await;
    origin.state().outage = Some(503);
    assert_eq!(get(port, "/apt/dists/a/main/Packages.xz").await.text(), "new");
}

#[tokio::test]
async fn headers_of_a_304_reach_all_replicas_and_other_headers_are_obeyed() {
    let origin = Mock::start(None, |request| {
        let hour = ("cache-control", "max-age=3600");
        Some(match (request.path(), request.header("if-none-match")) {
            ("/revised", "") => response(200, &[("etag", "\"1\""), hour], "content"),
            ("/revised", _) => response(304, &[("cache-control", "max-age=7200"), ("content-language", "de")], ""),
            ("/old", _) => response(200, &[hour, ("age", "7200,0")], "old"),
            ("/varies", _) => response(200, &[hour, ("vary", "accept, *")], "varies"),
            ("/moved", _) => response(302, &[("location", "/größe")], ""),
            ("/limited", _) => response(429, &[("ratelimit", "\"resolvers\";r=0;t=200")], ""),
            (path, _) => response(200, &[], path.to_owned()),
        })
    })
    .await;
    let cluster = Cluster::start(2, &config(), &["--files", &origin.url]).await;
    let port = cluster.nodes[0].http;
    for path in ["/old", "/varies", "/revised"].repeat(2) {
        get(port, path).await;
        cluster.until_stored().await;
    }
    assert!(["/old", "/varies"].iter().all(|path| origin.count(|request| request.path() == *path) >= 2));
    assert_eq!(request(port, "GET", "/revised", RELOAD).await.header("content-language"), "de");
    cluster.until_converged().await;
    for node in &cluster.nodes {
        eventually("the replica is revised", || async {
            get(node.http, "/revised").await.header("cache-control") == "max-age=7200"
        })
        .await;
        assert_eq!(get(node.http, "/revised").await.text(), "content");
    }
    assert_eq!(origin.count(|request| request.path() == "/revised"), 2);
    assert_eq!(get(port, "/moved").await.text(), "/gr%C3%B6%C3%9Fe");
    assert!(get(port, "/limited").await.header("retry-after").parse::<u32>().unwrap() > 100);
}
