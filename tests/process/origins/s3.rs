//! S3: queries, listings and error documents.

use axum::response::Response;

use super::{
    harness::{Cluster, QUICK, get},
    mock::{Mock, response},
};

/// Starts a node for the bucket `files` at `endpoint`, with static credentials.
pub(super) async fn cluster(endpoint: &str, options: &[&str]) -> Cluster {
    let variables = [
        ("AWS_ENDPOINT", endpoint),
        ("AWS_ENDPOINT_URL", endpoint),
        ("AWS_ENDPOINT_URL_S3", endpoint),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_SESSION_TOKEN", "canary"),
    ];
    Cluster::start_with(1, QUICK, &[&["--files", "s3://files"], options].concat(), |node| {
        for (name, value) in variables {
            node.with_variable(name, value);
        }
    })
    .await
}

fn object() -> Response {
    response(200, &[("etag", "\"1\""), ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT")], "newest")
}

/// Returns an origin that responds to `/files/STATUS/CODE` with that error, and echoes the session token.
async fn failing() -> Mock {
    Mock::start(None, |request| {
        let (status, code) = request.path().strip_prefix("/files/")?.split_once('/')?;
        let token = request.header("x-amz-security-token");
        Some(response(
            status.parse().ok()?,
            &[],
            format!("<Error><Code>{code}</Code><Token-0>{token}</Token-0></Error>"),
        ))
    })
    .await
}

#[tokio::test]
async fn a_query_for_another_version_or_a_part_is_refused() {
    let origin = Mock::start(None, |request| {
        Some(if request.header("if-none-match").is_empty() { object() } else { response(304, &[], "") })
    })
    .await;
    let cluster = cluster(&origin.url, &[]).await;
    for (query, status) in [
        ("versionId=old", 400),
        ("x-id=GetObject", 200),
        ("a=1&version%49d=old", 400),
        ("partNumber=1", 400),
        ("acl", 400),
    ] {
        assert_eq!(get(cluster.nodes[0].http, &format!("/file?{query}")).await.unwrap().status, status, "{query}");
    }
    cluster.until_stored().await;
    cluster.nodes[0].ask(&["update", "file", "--wait"]).await.unwrap();
    assert_eq!(get(cluster.nodes[0].http, "/file").await.unwrap().text(), "newest");
}

#[tokio::test]
async fn one_odd_entry_in_a_listing_does_not_hide_the_key() {
    let origin = Mock::start(None, |request| {
        let Some(query) = request.head.uri.query() else { return request.path().ends_with("/file").then(object) };
        let (keys, next) = match query.contains("continuation-token=next") {
            false => (["dir/", "dir/a//b", "dir/file"], "<NextContinuationToken>next</NextContinuationToken>"),
            true => (["dir/gone", "dir/sub/", "dir/sub/file"], ""),
        };
        let metadata = "<Size>6</Size><LastModified>2026-01-01T00:00:00Z</LastModified>";
        let entries = keys.map(|key| format!("<Contents><Key>{key}</Key>{metadata}</Contents>")).concat();
        Some(response(200, &[], format!("<ListBucketResult>{entries}{next}</ListBucketResult>")))
    })
    .await;
    let cluster = cluster(&origin.url, &["--key-depth", "1"]).await;
    for (path, status) in [("/dir/file", 200), ("/dir/sub/file", 200), ("/dir/sub", 404), ("/dir/gone", 404)] {
        assert_eq!(get(cluster.nodes[0].http, path).await.unwrap().status, status, "{path}");
    }
    assert_eq!(origin.count(|request| request.path().ends_with("/sub")), 0);
}

#[tokio::test]
async fn an_error_document_reaches_neither_clients_nor_the_log() {
    let origin = failing().await;
    let cluster = cluster(&origin.url, &[]).await;
    for (path, status) in [
        ("/404/NoSuchKey", 404),
        ("/403/AccessDenied", 502),
        ("/400/ExpiredToken", 502),
        ("/404/NoSuchBucket", 502),
        ("/500/InternalError", 502),
    ] {
        let response = get(cluster.nodes[0].http, path).await.unwrap();
        assert!(response.status == status && !response.text().contains("canary"), "{path}: {response:?}");
    }
    assert!(!cluster.nodes[0].log().contains("canary"));
}

#[tokio::test]
async fn throttling_is_a_rate_limit() {
    let origin = failing().await;
    for path in ["/503/SlowDown", "/429/TooManyRequests"] {
        let cluster = cluster(&origin.url, &[]).await;
        let response = get(cluster.nodes[0].http, path).await.unwrap();
        assert!(response.status == 503 && response.headers.contains_key("retry-after"), "{response:?}");
        assert_eq!(origin.count(|request| request.path().ends_with(path)), 1);
    }
}

#[tokio::test]
async fn objects_whose_names_are_no_keys_are_served() {
    let names = ["/d%3D2024-01-01%2000%253A00/p.csv", "/-x"];
    let origin =
        Mock::start(None, move |request| names.contains(&request.path().strip_prefix("/files")?).then(object)).await;
    let cluster = cluster(&origin.url, &[]).await;
    for name in names {
        assert_eq!(get(cluster.nodes[0].http, name).await.unwrap().text(), "newest", "{name}");
    }
}
