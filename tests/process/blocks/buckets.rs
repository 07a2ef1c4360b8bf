//! What the clients of a bucket do: read parts of objects that are overwritten, and list them.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use super::*;
use crate::origins::mock::{Mock, response};

async fn nodes(count: usize, endpoint: &str, options: &[&str]) -> Cluster {
    Cluster::start_with(count, "", options, |node| {
        for name in ["AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"] {
            node.with_variable(name, endpoint);
        }
        node.with_variable("AWS_ALLOW_HTTP", "true");
        node.with_variable("AWS_ACCESS_KEY_ID", "id");
        node.with_variable("AWS_SECRET_ACCESS_KEY", "secret");
    })
    .await
}

async fn assert_range(node: &Serve, file: &str, content: &[u8], range: Range<usize>) {
    let response = request(node, "GET", file, &[("range", &format!("bytes={}-{}", range.start, range.end - 1))]).await;
    assert!(response.body == content[range], "{file}: {}", response.status);
}

#[tokio::test]
async fn a_file_that_is_first_read_by_a_small_range_gets_small_blocks() {
    let origin = Origin::start().await;
    let cluster = nodes(2, &origin.url, &["--mirror", &format!("s3:files=s3://files,web:files={}", origin.url)]).await;
    for (mirror, node) in
        ["s3", "web"].into_iter().flat_map(|mirror| cluster.nodes.iter().map(move |node| (mirror, node)))
    {
        let name = format!("{mirror}-{}.parquet", node.name);
        let file = format!("{mirror}/{name}");
        let content = origin.put(&name, 16 * MIB);
        assert_range(node, &file, &content, 16 * MIB - 100..16 * MIB).await;
        assert_range(node, &file, &content, 9 * MIB..9 * MIB + 1_000).await;
        until_stored(&cluster, &file, 2, 2).await;
        assert!(origin.ranges(&name).iter().map(Range::len).sum::<usize>() < MIB + MIB / 8);

        for start in [0, MIB] {
            assert_range(node, &file, &content, start..start + MIB).await;
        }
        // A node tells a sequential read by the blocks that it knows to be cached.
        until_stored(&cluster, &file, 6, 2).await;
        assert_range(node, &file, &content, 2 * MIB..3 * MIB).await;
        eventually("it reads ahead", || async { origin.ranges(&name).iter().any(|range| range.start == 3 * MIB) })
            .await;
        assert_serves(node, &file, &content).await;
    }
}

#[tokio::test]
async fn downloads_small_files_and_explicit_settings_keep_a_file_whole() {
    let origin = Origin::start().await;
    let default = nodes(1, &origin.url, &["--files", &origin.url]).await;
    let explicit = nodes(1, &origin.url, &["--files", &origin.url, "--block-bytes=32MiB"]).await;
    for (cluster, name, size, range) in [
        (&default, "sequential.parquet", 16 * MIB, 0..MIB),
        (&default, "parallel.parquet", 16 * MIB, 8 * MIB..16 * MIB),
        (&default, "small.parquet", MIB, 5..9),
        (&default, "tiny.parquet", 10, 5..9),
        (&default, "ignores-range", 16 * MIB, 5..9),
        (&explicit, "explicit.parquet", 16 * MIB, 5..9),
    ] {
        let content = origin.put(name, size);
        assert_range(&cluster.nodes[0], name, &content, range).await;
        cluster.until_held(name, 1).await;
        assert_serves(&cluster.nodes[0], name, &content).await;
        assert!(blocks_of(&cluster.nodes[0], name).await.is_empty(), "{name}");
    }
}

#[tokio::test]
async fn an_overwritten_object_expires_or_is_validated_on_demand() {
    let version = Arc::new(AtomicUsize::new(1));
    let current = version.clone();
    let origin = Mock::start(None, move |request| {
        let etag = format!("\"{}\"", current.load(SeqCst));
        let control = if request.path().ends_with("brief") { "max-age=0" } else { "public" };
        let headers =
            [("etag", &*etag), ("cache-control", control), ("last-modified", "Wed, 01 Jan 2020 00:00:00 GMT")];
        Some(response(200, &headers, etag.clone()))
    })
    .await;
    let rules = "--cache-rule=*/kept/* immutable,*/ruled/* max-age=1h";
    let options = ["--files=s3://files", "--mirror=s3:files=s3://files", rules, "--refresh=timer/=1h", "--replicas=1"];
    let cluster = nodes(2, &origin.url, &options).await;
    let cases = [
        ("brief", None, true),
        ("s3/brief", None, true),
        ("s3/old", None, false),
        ("s3/reloaded", Some(("cache-control", "no-cache")), true),
        ("s3/matched", Some(("if-match", "\"2\"")), true),
        ("s3/ruled/matched", Some(("if-match", "\"2\"")), true),
        ("s3/kept/brief", None, false),
        ("timer/brief", None, false),
    ];
    for (file, ..) in cases {
        assert_serves(&cluster.nodes[0], file, b"\"1\"").await;
        cluster.until_held(file, 1).await;
    }
    version.store(2, SeqCst);
    for (file, header, is_new) in cases {
        for node in &cluster.nodes {
            let read = request(node, "GET", file, header.as_slice()).await.text();
            assert_eq!(read, if is_new { "\"2\"" } else { "\"1\"" }, "{file}");
        }
    }
    for listing in ["s3?list-type=2&prefix=a/", "s3/?list-type=2", "s3?prefix=a", "?list-type=2", "folder?delimiter=/"]
    {
        let refusal = request(&cluster.nodes[0], "GET", listing, &[]).await;
        assert!(refusal.status == 501 && refusal.text().contains("<Code>NotImplemented"), "{listing}: {refusal:?}");
    }
}
