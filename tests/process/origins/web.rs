//! Web servers: wrong content, errors, revalidation and private CAs.

use std::sync::{Arc, Mutex};

use super::{
    harness::{Checkout, Cluster, QUICK, Tls, Upstream, get, port},
    mock::{Mock, response},
};

const HTML: (&str, &str) = ("content-type", "text/html; charset=utf-8");

#[tokio::test]
async fn only_the_requested_file_is_stored() {
    let origin = Mock::start(None, |request| {
        Some(match request.path() {
            "/partial" => response(206, &[("content-range", "bytes 0-3/9")], "part"),
            "/mislabelled" => response(200, &[("content-range", "bytes 0-3/9")], "part"),
            "/empty" => response(204, &[], ""),
            "/proxied.zip" => response(203, &[HTML], "page"),
            "/portal.zip" | "/moved.html" => response(302, &[("location", "/portal")], ""),
            "/keycloak" => response(302, &[("location", "/realms/corp/protocol/openid-connect/auth")], ""),
            "/package.zip" => response(302, &[("location", "/oauth2/1.0.zip")], ""),
            "/oauth2/1.0.zip" => response(200, &[], "package"),
            _ => response(200, &[HTML], "page"),
        })
    })
    .await;
    let cluster = Cluster::start(1, QUICK, &["--files", &origin.url]).await;
    let expected = [
        ("package.zip", 200),
        ("moved.html", 200),
        ("proxied.zip", 403),
        ("portal.zip", 403),
        ("keycloak", 403),
        ("partial", 502),
        ("mislabelled", 502),
        ("empty", 502),
    ];
    let mut found = Vec::new();
    for (key, _) in expected {
        found.push((key, get(cluster.nodes[0].http, &format!("/{key}")).await.unwrap().status.as_u16()));
    }
    assert_eq!(found, expected);
}

#[tokio::test]
async fn requests_have_a_user_agent() {
    let origin = Mock::start(None, |_| Some(response(200, &[], "file"))).await;
    let cluster = Cluster::start(1, QUICK, &["--files", &origin.url]).await;
    get(cluster.nodes[0].http, "/file").await.unwrap();
    assert_eq!(origin.count(|request| request.header("user-agent").starts_with("datad-gossip/")), 1);
}

#[tokio::test]
async fn an_exhausted_quota_is_a_rate_limit_and_an_anonymous_denial_is_not_found() {
    let origin = Mock::start(None, |request| {
        let remaining = if request.path() == "/limited" { "0" } else { "59" };
        let now = ("date", "Thu, 01 Jan 2026 00:00:00 GMT");
        Some(response(403, &[now, ("x-ratelimit-remaining", remaining), ("x-ratelimit-reset", "1767226200")], ""))
    })
    .await;
    let cluster = Cluster::start(1, QUICK, &["--files", &origin.url]).await;
    let denied = get(cluster.nodes[0].http, "/denied").await.unwrap();
    let limited = get(cluster.nodes[0].http, "/limited").await.unwrap();
    assert_eq!([denied.status, limited.status], [404, 503]);
    assert!((300..=600).contains(&limited.header("retry-after").parse::<u32>().unwrap()), "{limited:?}");
}

#[tokio::test]
async fn a_file_is_refreshed_from_an_origin_that_refuses_head() {
    let etag = Arc::new(Mutex::new("\"1\""));
    let current = etag.clone();
    let origin = Mock::start(None, move |request| {
        let etag = *current.lock().unwrap();
        Some(match request.path() {
            "/file" => response(302, &[("location", "/signed?signature=for-get")], ""),
            _ if request.head.method != "GET" => response(403, &[], ""),
            _ if request.header("if-none-match") == etag => response(304, &[], ""),
            _ => response(200, &[("etag", etag)], etag),
        })
    })
    .await;
    let cluster = Cluster::start(1, QUICK, &["--files", &origin.url]).await;
    for version in ["\"1\"", "\"1\"", "\"2\""] {
        *etag.lock().unwrap() = version;
        cluster.nodes[0].ask(&["update", "file", "--wait"]).await.unwrap();
        assert_eq!(get(cluster.nodes[0].http, "/file").await.unwrap().text(), version);
    }
    assert_eq!(origin.count(|request| request.path() == "/signed" && request.header("if-none-match").is_empty()), 1);
}

#[tokio::test]
async fn an_unreachable_origin_is_reported_with_its_host_and_the_cause() {
    let host = format!("127.0.0.1:{}", port());
    let cluster = Cluster::start(1, QUICK, &["--files", &format!("http://{host}")]).await;
    let text = get(cluster.nodes[0].http, "/file").await.unwrap().text();
    assert!(text.contains(&host) && text.contains("Connection refused"), "{text}");
}

#[tokio::test]
async fn one_setting_trusts_a_private_ca_for_every_kind_of_origin() {
    let upstream = Upstream::start().await;
    upstream.create("repo", &[("README", b"hello")]).await;
    upstream.put_file("dist/file", "file", "text/plain");
    let tls = Tls::before(&upstream).await;
    let (git, files, ca) =
        (format!("{}/git/{{key}}.git", tls.https()), format!("{}/files", tls.https()), tls.authority());
    let (ca, options) = (ca.to_str().unwrap(), ["--git", &git, "--files", &files, "--files-prefix", "dist"]);

    let untrusting = Cluster::start(1, QUICK, &options).await;
    let refused = get(untrusting.nodes[0].http, "/dist/file").await.unwrap().text();
    assert!(refused.contains("--origin-ca"), "{refused}");
    let s3 = super::s3::cluster(&tls.https(), &["--origin-ca", ca]).await;
    assert_eq!(get(s3.nodes[0].http, "/dist/file").await.unwrap().text(), "file");
    for variable in ["DATAD_ORIGIN_CA", "SSL_CERT_FILE"] {
        let cluster = Cluster::start_with(1, QUICK, &options, |node| {
            node.wrap(&["env", "-u", "GIT_SSL_CAINFO"]);
            node.with_variable(variable, ca);
        })
        .await;
        let port = cluster.nodes[0].http;
        assert_eq!(get(port, "/dist/file").await.unwrap().text(), "file");
        assert_eq!(Checkout::clone(port, "/repo", &[]).await.unwrap().read("README"), "hello");
        let missing = get(port, &format!("/repo/info/lfs/objects/{}/1", "0".repeat(64))).await.unwrap();
        assert_eq!(missing.status, 404, "only the LFS server knows that");
    }
}

#[tokio::test]
async fn a_webdav_listing_follows_redirects_and_its_errors_are_not_quoted() {
    let listing = "<multistatus><response><href>/dir/file</href><propstat><prop>\
        <getlastmodified>Thu, 01 Jan 2026 00:00:00 GMT</getlastmodified><getcontentlength>4</getcontentlength>\
        <resourcetype/></prop><status>HTTP/1.1 200 OK</status></propstat></response></multistatus>";
    let origin = Mock::start(None, move |request| match (request.head.method.as_str(), request.path()) {
        ("PROPFIND", "/dir") => Some(response(301, &[("location", "/dir/")], "")),
        ("PROPFIND", "/dir/") => Some(response(207, &[], listing)),
        ("PROPFIND", "/broken") => Some(response(400, &[], "canary")),
        ("GET", "/dir/file") => Some(response(200, &[], "file")),
        _ => None,
    })
    .await;
    let cluster = Cluster::start(1, QUICK, &["--files", &origin.url, "--key-depth", "1"]).await;
    for (path, status) in [("/dir/file", 200), ("/none/file", 404), ("/broken/file", 502)] {
        let response = get(cluster.nodes[0].http, path).await.unwrap();
        assert!(response.status == status && !response.text().contains("canary"), "{path}: {response:?}");
    }
}
