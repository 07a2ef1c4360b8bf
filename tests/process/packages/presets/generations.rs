//! Indexes that name their parts by hash, after another client has refreshed them.

use std::time::Duration;

use rmpv::Value;

use super::nodes::Nodes;
use crate::packages::{
    answers::is_stale,
    get,
    registry::{RELOAD, Registry, sha256},
    request,
};

#[tokio::test(start_paused = true)]
async fn apt_gets_the_release_whose_components_are_all_held() {
    for (name, year, generation) in [("InRelease", 2400, 1), ("Release", 2400, 1), ("InRelease", 2000, 7)] {
        let origin = Registry::start().await;
        let cluster = Nodes::start(3, &origin.router, "apt=URL").await;
        let node = &cluster.nodes[0];
        let release = format!("/apt/dists/s/{name}");
        for number in 1..=7 {
            let mut text = format!("Valid-Until: Sat, 01 Jan {year} 00:00:00 UTC\nVersion: {number}\nSHA256:\n");
            for component in ["a", "b"] {
                origin.put(&format!("/dists/s/{component}/Packages"), number.to_string());
                text += &format!(" {} 1 {component}/Packages\n", sha256(number.to_string()));
            }
            origin.put(&release[4..], text.clone());
            origin.put("/dists/s/Release.gpg", number.to_string());
            assert_eq!(request(node, "GET", &release, RELOAD).await.text(), text);
            for file in &["Release.gpg", "a/Packages", "b/Packages"][..if number == 1 { 3 } else { 2 }] {
                assert_eq!(get(node, &format!("/apt/dists/s/{file}")).await.text(), number.to_string());
            }
            cluster.until_stored().await;
        }
        origin.respond(&release[4..], 500, "");
        let current = get(node, &release).await;
        assert!(current.text().contains("Version: 7"), "its parts can be fetched");
        origin.state().outage = Some(503);
        for node in &cluster.nodes {
            let found = get(node, &release).await;
            assert!(found.text().contains(&format!("Version: {generation}")), "{found:?}");
            assert_eq!(get(node, "/apt/dists/s/a/Packages").await.text(), generation.to_string());
            if generation == 1 {
                assert!(is_stale(&found) && found.header("cache-control").contains("max-age=0"), "{found:?}");
                assert_ne!(found.header("etag"), current.header("etag"));
                assert_eq!(get(node, "/apt/dists/s/b/Packages").await.text(), "1");
                assert_eq!(get(node, "/apt/dists/s/Release.gpg").await.text() == "1", name == "Release");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn conda_gets_the_newest_held_shard_of_each_package() {
    assert_shard_in_outage("conda=URL max-age=0s fallback=held", 1).await;
}

#[tokio::test(start_paused = true)]
async fn by_default_conda_gets_the_last_shard_index() {
    assert_shard_in_outage("conda=URL max-age=0s", 5).await;
}

async fn assert_shard_in_outage(mirror: &str, expected: u8) {
    const INDEX: &str = "/conda/noarch/repodata_shards.msgpack.zst";
    let packed = |a: u8, b: u8| {
        let shards = Value::Map(vec![("a".into(), vec![a; 32].into()), ("b".into(), vec![b; 32].into())]);
        let mut bytes = Vec::new();
        rmpv::encode::write_value(
            &mut bytes,
            &Value::Map(vec![("info".into(), Value::Map(Vec::new())), ("shards".into(), shards)]),
        )
        .unwrap();
        bytes
    };
    let origin = Registry::start().await;
    let cluster = Nodes::start(3, &origin.router, mirror).await;
    let node = &cluster.nodes[0];
    for (a, b, used) in [(1, 2, 1), (3, 4, 4), (5, 6, 6)] {
        let shard = format!("/noarch/{}.msgpack.zst", hex::encode([used; 32]));
        origin.put(&INDEX[6..], zstd::encode_all(&*packed(a, b), 1).unwrap());
        origin.put(&shard, "shard");
        assert_eq!(zstd::decode_all(&*get(node, INDEX).await.body).unwrap(), packed(a, b));
        assert_eq!(get(node, &format!("/conda{shard}")).await.status, 200);
        cluster.until_stored().await;
    }
    origin.state().delay = Duration::from_secs(3_600);
    for node in &cluster.nodes {
        assert_eq!(zstd::decode_all(&*get(node, INDEX).await.body).unwrap(), packed(expected, 6));
    }
}

#[tokio::test(start_paused = true)]
async fn go_gets_its_tiles_at_each_size_of_the_log() {
    let origin = Registry::start().await;
    let cluster = Nodes::start(1, &origin.router, "go=URL max-age=0s").await;
    let node = &cluster.nodes[0];
    for (size, tile, hashes) in [(3, "000.p/3", 3), (300, "000", 256)] {
        origin.put("/sumdb/log/lookup/a@v1.0.0", format!("0\na\n\ngo.sum database tree\n{size}\n"));
        origin.put(&format!("/sumdb/log/tile/8/0/{tile}"), vec![7; 32 * hashes]);
        assert_eq!(get(node, "/go/sumdb/log/lookup/a@v1.0.0").await.status, 200);
        cluster.until_stored().await;
    }
    origin.state().outage = Some(503);
    for (tile, hashes) in [("000", 256), ("000.p/9", 9)] {
        assert_eq!(get(node, &format!("/go/sumdb/log/tile/8/0/{tile}")).await.body, vec![7; 32 * hashes]);
    }
}
