//! `--files URL` follows HTTP: URLs, expiry and cache rules.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

use axum::body::Body;
use futures::{StreamExt, future::join_all, stream};

use super::registry::RELOAD;
use super::{
    config, get,
    harness::{Cluster, eventually, raw},
    mock::{Mock, response},
    request,
};

#[tokio::test]
async fn every_ordinary_url_means_the_same_at_the_origin() {
    let origin = Mock::start(None, |request| Some(response(200, &[], request.head.uri.to_string()))).await;
    let cluster = Cluster::start(3, &config(), &["--files", &origin.url]).await;
    let port = cluster.nodes[0].http;
    for url in [
        "/simple/demo/",
        "/simple/demo",
        "/plain/-/plain-1.0.0.tgz",
        "/img/-Qx3_a.jpg",
        "/dt=2024-01-01%2000%253A00/part-0.parquet",
        "/doc/std::vector.html",
        "/w/demo-1.0%2Bcpu.whl",
        "/api/group%2Fproject/file",
        "/api/group/project/file",
        "/v2/app/manifests/v1?ns=registry.example",
        "/v2/app/manifests/v1%3Fns=registry.example",
        "/latin/caf%E9//x",
    ] {
        for node in &cluster.nodes {
            assert_eq!(get(node.http, url).await.text(), url);
        }
        assert_eq!(origin.count(|request| request.head.uri == url), 1, "{url}");
    }
    let fetches = origin.count(|_| true);
    for spelling in ["/w/demo-1.0+cpu.whl", "/api/group%2fproject/%66ile", "/img/%2DQx3_a.jpg"] {
        assert_eq!(get(port, spelling).await.status, 200);
    }
    for escape in ["/a/../b", "/a%2F..%2Fb", "/%252e%252e/b", "/a%5C..", "//a/b"] {
        assert_eq!(raw(port, "GET", escape).await.0, 400, "{escape}");
    }
    assert_eq!(get(port, &"/long".repeat(120)).await.status, 414);
    assert_eq!(origin.count(|_| true), fetches);
    cluster.until_stored().await;
    for name in ["img/%2DQx3_a.jpg", "simple/demo/%2E"] {
        cluster.nodes[0].ask(&["update", name, "--wait"]).await.unwrap();
    }
    assert_eq!(origin.count(|request| ["/img/-Qx3_a.jpg", "/simple/demo/"].contains(&request.path())), 4);
}

/// Serves the number in `version`, with the `Cache-Control` that the path ends in. Version 0 is an outage.
async fn versioned(version: Arc<AtomicU32>) -> Mock {
    Mock::start(None, move |request| {
        let (version, last) = (version.load(SeqCst), request.path().rsplit('/').next().unwrap());
        let etag = format!("\"{version}\"");
        let lifetime = if last == "expired" { ("expires", "0") } else { ("cache-control", last) };
        Some(match last {
            _ if version == 0 => response(500, &[], ""),
            "latest" => response(302, &[("location", "/max-age=900"), ("cache-control", "no-store")], ""),
            _ if request.header("if-none-match") == etag => response(304, &[], ""),
            _ => response(200, &[lifetime, ("etag", &etag), ("set-cookie", "a=b")], version.to_string()),
        })
    })
    .await
}

#[tokio::test]
async fn expiry_follows_the_origin_unless_the_operator_overrides_it() {
    let version = Arc::new(AtomicU32::new(1));
    let origin = versioned(version.clone()).await;
    let options = ["--files", &origin.url, "--cache-rule", "kept/* immutable", "--refresh", "timer/=1h,*/glob/*=1s"];
    let cluster = Cluster::start(3, &config(), &options).await;
    let port = cluster.nodes[0].http;
    cluster.nodes[0].ask(&["pin", "pinned/*"]).await.unwrap();
    let lasting = ["/private,max-age=900", "/public", "/kept/no-store", "/timer/no-cache"];
    let validated = ["/no-cache", "/expired", "/latest", "/pinned/no-store"];
    let brief = ["/max-age=1", "/a/glob/max-age=900"];
    for path in [&lasting[..], &validated, &brief, &["/no-store"]].concat() {
        let first = get(port, path).await;
        assert_eq!((&*first.text(), first.header("set-cookie")), ("1", ""), "{path}");
        assert_eq!(first.headers.contains_key("age"), path != "/no-store", "{path}");
    }
    cluster.until_stored().await;
    version.store(2, SeqCst);
    for node in &cluster.nodes {
        for path in validated.into_iter().chain(["/no-store"]) {
            assert_eq!(get(node.http, path).await.text(), "2", "{path}");
        }
        for path in brief {
            eventually(path, || async { get(node.http, path).await.text() == "2" }).await;
        }
        for path in lasting {
            assert_eq!(get(node.http, path).await.text(), "1", "{path}");
        }
    }
    assert_eq!(request(port, "GET", "/public", &[("cache-control", "no-cache")]).await.text(), "2");
    cluster.until_stored().await;
    version.store(0, SeqCst);
    for path in validated {
        let stale = get(port, path).await;
        assert!(stale.text() == "2" && stale.header("cache-status").contains("stale"), "{path}: {stale:?}");
    }
    assert_eq!(get(port, "/no-store").await.status, 502);
}

#[tokio::test]
async fn only_what_is_part_of_the_key_reaches_the_origin() {
    let origin = Mock::start(None, |request| {
        let headers = ["accept", "x-arch", "x-other", "cookie", "authorization"].map(|name| request.header(name));
        Some(response(
            200,
            &[("x-build", "7"), ("x-secret", "8")],
            format!("{} {}", request.head.uri, headers.concat()),
        ))
    })
    .await;
    let rules =
        "* ignore-query=utm_* forward-header=x-arch keep-header=x-build accept=a/b,web/only.txt include-query=v";
    let mirror = format!("web:files={}/root", origin.url);
    let cluster = Cluster::start(1, &config(), &["--mirror", &mirror, "--cache-rule", rules, "--allow", "*.txt"]).await;
    let port = cluster.nodes[0].http;
    for (path, headers, expected) in [
        (
            "/web/a.txt?utm_a=1&v=%32",
            &[("cookie", "c"), ("authorization", "a"), ("x-other", "o")][..],
            "/root/a.txt?v=2 */*",
        ),
        ("/web/a.txt?v=2", &[("accept", "c/d")], "/root/a.txt?v=2 */*"),
        ("/web/a.txt?v=2", &[("accept", "c/d, a/b"), ("x-arch", "arm")], "/root/a.txt?v=2 a/barm"),
        ("/web/only.txt?w=1&v=2", &[], "/root/only.txt?v=2 */*"),
    ] {
        let found = request(port, "GET", path, headers).await;
        assert_eq!([&found.text(), found.header("x-build"), found.header("x-secret")], [expected, "7", ""]);
    }
    assert_eq!(request(port, "GET", "/web/a.key?.txt", &[("x-arch", ".txt")]).await.status, 403);
    assert_eq!(origin.count(|_| true), 3);
}

#[tokio::test]
async fn the_files_of_a_directory_expire_only_by_a_rule() {
    let source = tempfile::tempdir().unwrap();
    let options = ["--files", source.path().to_str().unwrap(), "--cache-rule", "*.xml max-age=0s"];
    let cluster = Cluster::start(1, &config(), &options).await;
    for content in ["old", "newer"] {
        for (name, expected) in [("a.xml", content), ("a.jar", "old")] {
            std::fs::write(source.path().join(name), content).unwrap();
            assert_eq!(get(cluster.nodes[0].http, &format!("/{name}")).await.text(), expected);
        }
    }
}

#[tokio::test]
async fn responses_that_pass_through_count_against_the_concurrency_limit() {
    // Each body has the ticks of a logical clock at its start and its end.
    let clock = Arc::new(AtomicU32::new(0));
    let origin = Mock::start(None, move |_| {
        let clock = clock.clone();
        let delays = stream::iter([0, 100]).then(|millis| tokio::time::sleep(Duration::from_millis(millis)));
        let ticks = delays.map(move |()| Ok::<_, Infallible>(format!("{} ", clock.fetch_add(1, SeqCst))));
        Some(response(200, &[("cache-control", "no-store")], Body::from_stream(ticks)))
    })
    .await;
    let cluster = Cluster::start(1, &config(), &["--files", &origin.url, "--origin-limits", "live/=1"]).await;
    let responses =
        join_all(["/live/a", "/live/a", "/live/a", "/live/b"].map(|path| get(cluster.nodes[0].http, path))).await;
    let mut spans: Vec<Vec<u32>> = responses
        .iter()
        .map(|found| found.text().split_whitespace().map(|tick| tick.parse().unwrap()).collect())
        .collect();
    spans.sort();
    assert!(spans.concat().len() == 8 && spans.concat().is_sorted(), "{spans:?}");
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
