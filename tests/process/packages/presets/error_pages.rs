//! An origin, or a proxy before it, reports an outage with status 200.

use std::sync::{Arc, Mutex};

use sha2::{Digest, Sha256};

use super::nodes::Nodes;
use crate::packages::{
    get,
    mock::{Mock, response},
};

const PAGE: &str = "<!DOCTYPE html><link href=/a.css><h1>Maintenance</h1><a href='/status'>status</a>";
const MANIFEST: &str = r#"{"schemaVersion":2}"#;
/// Each mirror's origin is the folder with its name, so the paths are the same on both sides.
const METADATA: [(&str, &str); 14] = [
    ("/pypi/simple/", "<a href='a/'>a</a>"),
    ("/pypi/simple/a/", "<a href='a-1.tar.gz'>a-1.tar.gz</a>"),
    ("/npm/a", r#"{"versions":{"1":{"dist":{"tarball":"a.tgz"}}}}"#),
    ("/oci/v2/a/tags/list", r#"{"tags":null}"#),
    ("/oci/v2/a/manifests/latest", MANIFEST),
    ("/hf/api/models/a/b", r#"{"id":"a/b"}"#),
    ("/cargo/1/a", r#"{"name":"a","vers":"1","cksum":""}"#),
    ("/go/a/@v/list", "v1.0.0\n"),
    ("/go/a/@latest", r#"{"Version":"v1.0.0"}"#),
    ("/maven/g/a/maven-metadata.xml", "<?xml version='1.0'?><metadata><versioning/></metadata>"),
    ("/conda/noarch/repodata.json", r#"{"packages":{}}"#),
    ("/conda/linux-64/repodata.json", "{}"),
    ("/apt/dists/a/InRelease", "-----BEGIN PGP SIGNED MESSAGE-----\nSuite: a\n-----END PGP SIGNATURE-----"),
    ("/apt/dists/a/Release", "Suite: a"),
];
const WITHOUT_DIGEST: [&str; 8] = [
    "/pypi/files/a/_/a-1.tar.gz",
    "/npm/a/-/a-1.tgz",
    "/hf/a/b/resolve/0000000000000000000000000000000000000000/c",
    "/go/a/@v/v1.0.0.zip",
    "/maven/g/a/1/a-1.pom",
    "/conda/noarch/a.conda",
    "/apt/pool/a_1.deb",
    "/apt/dists/a/Release.gpg",
];

#[tokio::test(start_paused = true)]
async fn no_kind_keeps_an_error_page() {
    let outage = Arc::new(Mutex::new(None));
    let current = outage.clone();
    let origin = Mock::start(None, move |request| {
        let good = METADATA.iter().find(|(path, _)| *path == request.path()).map_or(MANIFEST, |(_, body)| body);
        let body: &str = current.lock().unwrap().unwrap_or(good);
        Some(response(200, &[("etag", &format!("\"{:.8}\"", hex::encode(Sha256::digest(body))))], body))
    })
    .await;
    let kinds = ["pypi", "npm", "oci", "hf", "cargo", "go", "maven", "conda", "apt", "files"];
    let mirrors = kinds.map(|kind| format!("{kind}=URL/{kind} max-age=0s")).join(",");
    let cluster = Nodes::start(1, &origin.router, &mirrors).await;
    let (node, mut wrong) = (&cluster.nodes[0], Vec::new());
    for (path, body) in METADATA {
        *outage.lock().unwrap() = None;
        let good = get(node, path).await;
        assert_eq!(good.status, 200, "{path}: {good:?}");
        cluster.until_stored().await;
        let truncated = body.strip_suffix(['}', '>', '-']).filter(|_| !path.starts_with("/pypi"));
        for broken in [PAGE, "Bad gateway", r#"{"name":"Error","error":"down"}"#].into_iter().chain(truncated) {
            *outage.lock().unwrap() = Some(broken);
            if get(node, path).await.body != good.body {
                wrong.push(format!("{path} was replaced by {broken}"));
            }
        }
    }
    *outage.lock().unwrap() = Some(PAGE);
    for path in ["/maven/g/a/1/a-1.html", "/files/a.txt"] {
        assert_eq!(get(node, path).await.text(), PAGE);
    }
    for path in WITHOUT_DIGEST {
        let refused = get(node, path).await;
        if refused.status != 502 || !refused.text().contains("HTML page instead") {
            wrong.push(format!("{path}: {}", refused.text()));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
