//! Content with a digest is verified, and stored once.

use std::os::unix::fs::PermissionsExt;

use futures::future::join_all;
use serde_json::Value;

use super::{
    get,
    harness::{self, Cluster, eventually},
    hub::{Hub, MIB, blob_path, content, pull},
    registry::{RELOAD, sha256},
    request,
};

const WEIGHTS: &str = "/hf/a/b/resolve/main/weights";

async fn keys(cluster: &Cluster, part: &str) -> Vec<String> {
    let all: Vec<String> = serde_json::from_slice(&get(cluster.nodes[0].http, "/-/keys").await.body).unwrap();
    all.into_iter().filter(|key| key.contains(part)).collect()
}

#[tokio::test]
async fn neither_a_corrupt_download_nor_its_resumption_completes() {
    let hub = Hub::start().await;
    let cluster = hub.cluster(3, &[]).await;
    for weights in [content(1, 5 * MIB + 3), content(2, MIB)] {
        let path = &format!("/hf/a/b/resolve/{}/weights", hub.commit(&[("weights", &weights)]));
        hub.state().flip = Some(7);
        let first = harness::get(cluster.nodes[0].http, path).await;
        assert!(hub.state().flip.is_none() && !first.is_ok_and(|first| first.status == 200 && first.body != weights));
        assert!(get(cluster.nodes[1].http, path).await.body == weights, "the next request heals it");
        for node in &cluster.nodes {
            let rest = request(node.http, "GET", path, &[("range", "bytes=100-")]).await;
            assert!(rest.status == 200 && rest.body == weights, "{}", rest.status);
            assert_eq!(request(node.http, "GET", path, &[("range", "bytes=0-9")]).await.body, weights[..10]);
        }
    }
    assert!(cluster.nodes[0].log().contains("does not match its digest"));
}

#[tokio::test]
async fn ranges_lead_to_a_verification_and_a_refetched_block_must_match_it() {
    let (hub, weights) = (Hub::start().await, content(1, 3 * MIB));
    hub.commit(&[("weights", &weights)]);
    let cluster = hub.cluster(3, &[]).await;
    let node = &cluster.nodes[0];
    let read = async |block: usize| {
        request(node.http, "GET", WEIGHTS, &[("range", &format!("bytes={}-{}", block * MIB, (block + 1) * MIB - 1))])
            .await
            .body
    };
    hub.state().flip = Some(MIB + 7);
    eventually("it is verified", || async {
        for block in 0..3 {
            read(block).await;
        }
        !keys(&cluster, ".sums/").await.is_empty()
    })
    .await;
    assert!(read(1).await == weights[MIB..2 * MIB] && node.log().contains("does not match its digest"));

    let block = keys(&cluster, &format!("/{MIB}-")).await.remove(0);
    node.ask(&["forget", &block]).await.unwrap();
    eventually("the block is gone", || async { keys(&cluster, &block).await.is_empty() }).await;
    hub.state().flip = Some(MIB + 7);
    assert!(get(cluster.nodes[1].http, WEIGHTS).await.body == weights && hub.state().flip.is_none());
}

#[tokio::test]
#[ignore = "tests/long mirrors"]
async fn huggingface_hub_never_returns_corrupt_weights() {
    let (hub, weights) = (Hub::start().await, content(1, 25 * MIB));
    hub.commit(&[("weights", &weights)]);
    let cluster = hub.cluster(3, &[]).await;
    hub.state().flip = Some(7);
    for (run, node) in cluster.nodes.iter().enumerate() {
        let mut python = tokio::process::Command::new("python3");
        python.env_clear().env("PATH", std::env::var("PATH").unwrap()).env("HOME", cluster.folder());
        python.env("HF_ENDPOINT", format!("http://127.0.0.1:{}/hf", node.http));
        let output = python
            .args(["-c", "import huggingface_hub as h; print(h.hf_hub_download('a/b', 'weights'), end='')"])
            .output()
            .await
            .unwrap();
        let file = std::fs::read(String::from_utf8_lossy(&output.stdout).as_ref());
        assert!(file.map_or(run == 0, |file| file == weights), "{output:?}");
    }
    assert!(hub.state().flip.is_none());
}

#[tokio::test]
async fn blocks_share_a_signed_link_and_survive_one_bad_response() {
    let (hub, layer) = (Hub::start().await, content(1, 24 * MIB));
    hub.push("app", &[&layer]);
    hub.state().range_faults = [(0, 200), (12 * MIB, 403), (20 * MIB, 200)].into();
    let cluster = hub.cluster(1, &[]).await;
    pull(cluster.nodes[0].http, "app", "latest").await;
    let resolves = hub.mock.count(|request| request.path().contains("/blobs/"));
    assert!(resolves <= 13 && hub.state().range_faults.is_empty(), "{resolves}");
}

#[tokio::test]
async fn images_on_one_base_and_commits_of_one_model_cost_their_distinct_bytes() {
    let (hub, base, small, weights) =
        (Hub::start().await, content(100, 6 * MIB), content(101, MIB), content(102, 6 * MIB));
    let cluster = hub.cluster(3, &[]).await;
    let port = |number: usize| cluster.nodes[number % 3].http;
    join_all((0..20).map(async |number| {
        hub.push(&format!("app{number}"), &[&base, &small, &content(number, 1_000)]);
        pull(port(number), &format!("app{number}"), "latest").await
    }))
    .await;
    for number in 0..5 {
        let commit = hub.commit(&[("weights", &weights), ("README.md", &content(number, 10))]);
        let found = request(port(number), "GET", WEIGHTS, RELOAD).await;
        assert!(found.body == weights && found.header("x-repo-commit") == commit);
    }
    let distinct = 13 * MIB + 20_000;
    assert_eq!(hub.state().sent, distinct);
    cluster.until_converged().await;
    let kept = cluster.nodes.iter().flat_map(|node| node.kept());
    let stored: u64 = kept
        .filter(|(path, ..)| path.to_string_lossy().contains("mirrors/"))
        .map(|(path, ..)| path.metadata().unwrap().len())
        .sum();
    let listed: Vec<Value> =
        serde_json::from_str(&cluster.nodes[0].ask(&["keys", "--sizes", "--json"]).await.unwrap()).unwrap();
    for bytes in [stored / 2, listed.iter().filter_map(|key| key["bytes"].as_u64()).sum()] {
        assert!((distinct..distinct * 105 / 100).contains(&(bytes as usize)), "{bytes} of {stored} for {distinct}");
    }
}

#[tokio::test]
async fn pins_and_forgets_follow_the_images_that_use_a_layer() {
    let (hub, base, own) = (Hub::start().await, content(1, 3 * MIB), content(2, 100));
    hub.push("first", &[&base, &own]);
    hub.push("second", &[&base]);
    let cluster = hub.cluster(3, &[]).await;
    let node = &cluster.nodes[0];
    pull(node.http, "first", "latest").await;
    node.ask(&["pin", "oci/second/*", "--replicas", "3"]).await.unwrap();
    // The client already has the layer.
    get(node.http, "/v2/second/manifests/latest").await;
    let block = keys(&cluster, &format!("/{MIB}-")).await.remove(0);
    cluster.until_held(&block.replace('%', "%25"), 3).await;
    hub.state().is_down = true;
    node.ask(&["forget", "oci/first"]).await.unwrap();
    eventually("its own layer is gone", || async { keys(&cluster, &sha256(&own)).await.is_empty() }).await;
    pull(node.http, "second", "latest").await;
    cluster.nodes[1].ask(&["forget", "oci/sec*"]).await.unwrap();
    eventually("all is gone", || async { keys(&cluster, "oci/").await.is_empty() }).await;
}

#[tokio::test]
async fn a_digest_reveals_nothing_about_another_repository() {
    let (hub, folder) = (Hub::start().await, tempfile::tempdir().unwrap());
    let (secret, unknown) = (content(1, 100), content(2, 100));
    hub.push("private", &[&secret]);
    hub.push("public", &[&secret, &unknown]);
    hub.state().images.retain(|path, _| !path.starts_with("/v2/public/blobs/"));
    let files = [
        ("rules", "anyone read oci/public\nanyone monitor *\nci read *".to_owned()),
        ("tokens", format!("ci {}", sha256(harness::TOKEN))),
    ];
    let [rules, tokens] = files.map(|(name, text)| {
        let path = folder.path().join(name);
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).unwrap();
        path.display().to_string()
    });
    let cluster =
        hub.cluster(1, &["--auth", "tokens", "--rules", &rules, "--tokens", &tokens, "--not-found-ttl", "1ms"]).await;
    let (port, login) = (cluster.nodes[0].http, format!("Bearer {}", harness::TOKEN));
    let as_owner = async |repository| {
        request(port, "GET", &blob_path(repository, &secret), &[("authorization", &login)]).await.body
    };
    assert_eq!(as_owner("private").await, secret);
    // The manifest lists both digests, but the origin fails before it has said whether the repository has them.
    hub.state().fails_blobs = true;
    assert_eq!(get(port, "/v2/public/manifests/latest").await.status, 200);
    cluster.until_stored().await;
    assert_eq!(as_owner("public").await, secret);
    for expected in [502, 404] {
        for (method, layer) in [("GET", &secret), ("GET", &unknown), ("HEAD", &secret), ("HEAD", &unknown)] {
            eventually("the same status for both", || async {
                let found = request(port, method, &blob_path("public", layer), &[]).await;
                assert!(
                    found.status != 200 && found.header("cache-status").is_empty() && !found.text().contains("private"),
                    "{found:?}"
                );
                found.status == expected
            })
            .await;
        }
        hub.state().fails_blobs = false;
    }
    for folder in ["%63ontent", "%2563ontent"] {
        assert_ne!(get(port, &format!("/oci/{folder}/@blobs/sha256:{}", sha256(&secret))).await.status, 200);
    }
}
