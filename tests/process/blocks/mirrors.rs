//! Models and image layers, which their origins serve through signed redirects.

use sha2::{Digest, Sha256};

use super::{
    MIB, Origin, assert_serves, blocks_of,
    harness::{Cluster, QUICK, eventually},
    request, use_small_blocks,
};

#[tokio::test]
async fn models_and_image_layers_are_kept_in_blocks() {
    let origin = Origin::start().await;
    let [hf, oci] = ["hf", "oci"].map(|kind| format!("{kind}={}", origin.url));
    let cluster = Cluster::start_with(2, QUICK, &["--mirror", &hf, "--mirror", &oci], use_small_blocks).await;
    // The ranges of a layer have no `If-Match`, because its digest identifies it.
    let [weights, layer] = ["weights", "ignores-if-match"].map(|file| (file, origin.put(file, 5 * MIB)));
    let commit = "c".repeat(40);
    let digest = format!("sha256:{}", hex::encode(Sha256::digest(&layer.1)));
    // Each has a link, a map and five blocks. Only the layer has a digest, and thus checksums.
    for (package, (file, content), keys, path, (header, value)) in [
        ("hf/org/model", weights, 7, format!("hf/org/model/resolve/{commit}/model.bin"), ("x-repo-commit", &commit)),
        ("oci/org/image", layer, 8, format!("v2/org/image/blobs/{digest}"), ("docker-content-digest", &digest)),
    ] {
        let before = origin.ranges(file).len();
        origin.redirect(path.rsplit('/').next().unwrap(), file);
        for node in &cluster.nodes {
            assert_serves(node, &path, &content).await;
            let head = request(node, "HEAD", &path, &[]).await;
            assert_eq!([head.header("content-length"), head.header(header)], [&content.len().to_string(), value]);
            assert_eq!(request(node, "GET", &path, &[("range", "bytes=-9")]).await.body, content[5 * MIB - 9..]);
        }
        assert!(origin.ranges(file).len() >= before + 5, "{path}");
        eventually("the file and its blocks belong to the package", || async {
            cluster.nodes[0].locate(package).await["children"]["keys"] == keys
        })
        .await;
    }
    let (node, layer) = (&cluster.nodes[0], format!("oci/org/image/@blobs/{digest}"));
    assert_eq!(node.locate(&layer).await["children"]["keys"], 8);
    let stored = format!("oci/%63ontent/@blobs/{digest}/%62lock");
    node.ask(&["pin", &layer]).await.unwrap();
    let block = blocks_of(node, &stored).await.remove(0);
    let located = node.ask(&["locate", &block, "--json"]).await.unwrap();
    assert!(serde_json::from_str::<serde_json::Value>(&located).unwrap()["pinned"] == true, "{located}");
    node.ask(&["forget", &layer]).await.unwrap();
    eventually("the blocks are gone", || async { blocks_of(node, &stored).await.is_empty() }).await;
}
