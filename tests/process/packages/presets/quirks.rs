//! URLs, headers and encodings as real origins and clients use them.

use std::io::Read;

use flate2::read::{GzDecoder, GzEncoder};
use http::Request;
use http_body_util::Full;
use serde_json::json;
use sha2::Digest;

use super::nodes::Nodes;
use crate::packages::{
    Entry, get,
    mock::{Mock, response},
    registry::{RELOAD, Registry, sha256},
    request,
};

fn read_all(mut reader: impl Read) -> Vec<u8> {
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).unwrap();
    bytes
}

#[tokio::test(start_paused = true)]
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
    let cluster = Nodes::start(
        2,
        &origin.router,
        "npm=URL,pypi=URL,torch:pypi=URL/whl/cpu,own:pypi=URL/private,apt=URL,maven=URL,oci=URL",
    )
    .await;
    let (node, page) = (&cluster.nodes[0], format!("/v2/app/tags/list?last={}", "c".repeat(600)));
    let api: serde_json::Value = serde_json::from_slice(&get(node, "/pypi/pypi/My.Demo/json").await.body).unwrap();
    for path in [
        "/torch/simple/my-demo/",
        "/own/simple/my-demo/",
        &format!("/pypi{wheel}"),
        api["urls"][0]["url"].as_str().unwrap().strip_prefix("http://localhost").unwrap(),
        "/apt/././x.deb",
        "/maven//org/a.pom",
        "/npm/-/npm-1.0.0.tgz",
        "/npm/-/-/--1.0.0.tgz",
        "/npm//x/-/x-3001.0001.0000.tgz",
        "/npm/-/package/@s%2fa/dist-tags",
        "/npm/-/npm/v1/attestations/x@1.0.0",
        &page,
    ] {
        let answer = get(node, path).await;
        assert!(answer.status == 200 && answer.text().contains("found"), "{path}: {answer:?}");
    }
    assert_eq!(get(node, &format!("/pypi{}", wheel.replace("ab", "00"))).await.status, 404);
    cluster.until_stored().await;
    assert!(origin.take_log().contains(&format!("GET {page} 200")));
    origin.put("/x/-/x-2.tgz", "unlisted");
    assert_eq!(get(node, "/npm/x/-/x-2.tgz").await.text(), "unlisted");
    assert_eq!(origin.take_log(), ["GET /x 304", "GET /x/-/x-2.tgz 200"]);
}

#[tokio::test(start_paused = true)]
async fn audits_are_forwarded_and_never_cached() {
    let origin = Mock::start(None, |request| Some(response(200, &[], request.body.clone()))).await;
    let cluster = Nodes::start(1, &origin.router, "npm=URL").await;
    for packages in ["one", "two"] {
        let audit =
            Request::post("/npm/-/npm/v1/security/advisories/bulk").body(Full::new(bytes::Bytes::from(packages)));
        assert_eq!(cluster.nodes[0].send(audit.unwrap()).await.text(), packages);
    }
}

#[tokio::test(start_paused = true)]
async fn metadata_is_compressed_for_each_host_and_version() {
    let origin = Registry::start().await;
    let cluster = Nodes::start(1, &origin.router, "npm=URL max-age=0s").await;
    for (version, host) in [("1.0.0", "localhost:1"), ("1.0.0", "localhost:2"), ("2.0.0", "localhost:2")] {
        origin.publish("a", version, "code");
        let ask = async |encoding: &str, tag: &str| {
            let headers = [("host", host), ("accept-encoding", encoding), ("if-none-match", tag)];
            request(&cluster.nodes[0], "GET", "/npm/a", &headers).await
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

#[tokio::test(start_paused = true)]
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
    let cluster = Nodes::start(1, &origin.router, "pypi=URL,maven=URL").await;
    let node = &cluster.nodes[0];
    assert_eq!(get(node, "/pypi/files/a/_/a.whl.metadata").await.text(), XML);
    assert_eq!(get(node, "/maven/a/maven-metadata.xml.sha1").await.text(), hex::encode(sha1::Sha1::digest(XML)));
}

#[tokio::test(start_paused = true)]
async fn a_head_of_a_conda_index_downloads_nothing_and_works_in_an_outage() {
    let origin = Registry::start().await;
    origin.put("/noarch/repodata.json.zst", "large");
    let cluster = Nodes::start(1, &origin.router, "conda=URL").await;
    let ask = |method| request(&cluster.nodes[0], method, "/conda/noarch/repodata.json.zst", &[]);
    assert_eq!(ask("HEAD").await.status, 200);
    assert_eq!(origin.take_log(), ["HEAD /noarch/repodata.json.zst 200"]);
    origin.state().outage = Some(503);
    assert_eq!([ask("HEAD").await.status, ask("GET").await.status], [200, 502]);
}

#[tokio::test(start_paused = true)]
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
    let cluster = Nodes::start(1, &origin.router, "apt=URL").await;
    let node = &cluster.nodes[0];
    publish("/dists/a/InRelease", "old");
    assert_eq!(get(node, "/apt/dists/a/main/Packages.xz").await.text(), "old");
    cluster.until_stored().await;
    publish("/dists/a/Release", "new");
    assert_eq!(request(node, "GET", "/apt/dists/a/InRelease", RELOAD).await.status, 404);
    assert_eq!(get(node, "/apt/dists/a/main/Packages.diff/Index").await.text(), "new");
    cluster.until_stored().await;
    origin.state().outage = Some(503);
    assert_eq!(get(node, "/apt/dists/a/main/Packages.xz").await.text(), "new");
}
