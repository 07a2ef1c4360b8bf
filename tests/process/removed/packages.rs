//! The indexes of package mirrors. `packages/` has their removal by a 404.

use serde_json::json;

use super::*;
use crate::harness::QUICK;

fn publish(upstream: &Upstream, gate: &Gate, name: &str) {
    let tarball = format!("{}/{name}/-/{name}-1.0.0.tgz", gate.files_url());
    let version = json!({ "name": name, "version": "1.0.0", "dist": { "tarball": tarball } });
    let index = json!({ "name": name, "dist-tags": { "latest": "1.0.0" }, "versions": { "1.0.0": version } });
    upstream.put_file(name, index.to_string(), "application/json");
    upstream.put_file(&format!("{name}/-/{name}-1.0.0.tgz"), "tarball", "application/octet-stream");
}

#[tokio::test]
async fn an_index_that_became_private_ends_after_the_grace_period_and_its_artifact_stays() {
    let upstream = Upstream::start().await;
    let gate = Gate::start(&upstream).await;
    publish(&upstream, &gate, "demo");
    let mut cluster = Cluster::start(1, QUICK, &["--mirror", &format!("npm={} max-age=0s", gate.files_url())]).await;
    assert_status(&cluster, "/npm/demo", 200).await;
    assert_text(&cluster, "/npm/demo/-/demo-1.0.0.tgz", "tarball").await;
    cluster.until_stored().await;
    gate.answer("demo", 401);
    assert_status(&cluster, "/npm/demo", 200).await;
    if restart_later(&mut cluster, AFTER_GRACE).await {
        assert_status(&cluster, "/npm/demo", 403).await;
        assert_text(&cluster, "/npm/demo/-/demo-1.0.0.tgz", "tarball").await;
        gate.open();
        assert_status(&cluster, "/npm/demo", 200).await;
    }
}

#[tokio::test]
async fn packages_that_are_removed_one_by_one_are_no_mass_loss() {
    let names = ["a", "b", "c", "d", "e"];
    let upstream = Upstream::start().await;
    let gate = Gate::start(&upstream).await;
    let cluster = Cluster::start(1, QUICK, &["--mirror", &format!("npm={} max-age=0s", gate.files_url())]).await;
    for name in names {
        publish(&upstream, &gate, name);
        assert_status(&cluster, &format!("/npm/{name}"), 200).await;
    }
    cluster.until_stored().await;
    for name in names {
        upstream.remove_file(name);
        assert_status(&cluster, &format!("/npm/{name}"), 404).await;
    }
}
