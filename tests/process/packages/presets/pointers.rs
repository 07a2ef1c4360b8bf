//! Tags and branches give their current target, also in an outage. With `fallback=held`, they then give the newest complete one.

use bytes::Bytes;
use http::Request;
use http_body_util::Full;

use super::nodes::Nodes;
use crate::packages::{
    Entry, get,
    harness::eventually,
    hub::{Hub, MIB, content, pull},
    registry::RELOAD,
    request,
};

const TAG: &str = "/v2/app/manifests/latest";
const HELD: &str = "oci=URL fallback=held,hf=URL fallback=held";

#[tokio::test(start_paused = true)]
async fn a_tag_stays_at_its_last_image_although_only_one_platform_has_pulled_it() {
    let hub = Hub::start().await;
    let cluster = Nodes::start(1, &hub.mock.router, "oci=URL max-age=1s").await;
    let node = &cluster.nodes[0];
    let mut last = (String::new(), Default::default());
    for (version, pulled) in [(1, 2), (2, 1)] {
        let [a, b] = [10, 11].map(|bytes| content(version, bytes));
        let images = hub.push_index("app", [("amd64", &a), ("arm64", &b)]);
        let index = request(node, "GET", TAG, RELOAD).await.text();
        for image in &images[..pulled] {
            pull(node, "app", image).await;
        }
        last = (index, images);
    }
    cluster.until_stored().await;
    hub.state().is_down = true;
    let (index, [amd64, arm64]) = last;
    let found = get(node, TAG).await;
    assert!(found.text() == index && found.header("cache-status").contains("stale"), "{found:?}");
    assert_eq!(pull(node, "app", &amd64).await, amd64);
    assert_eq!(get(node, &format!("/v2/app/manifests/{arm64}")).await.status, 502);
}

#[tokio::test(start_paused = true)]
async fn a_branch_gives_its_last_commit_or_an_error() {
    let hub = Hub::start().await;
    let cluster = Nodes::start(1, &hub.mock.router, "hf=URL max-age=1s").await;
    let node = &cluster.nodes[0];
    let file = async |name: &str| request(node, "GET", &format!("/hf/a/b/resolve/main/{name}"), RELOAD).await;
    for (version, names) in [(1, &["config", "weights"][..]), (2, &["config"])] {
        hub.commit(&[("config", &content(version, 100)), ("weights", &content(version, 1_000))]);
        for name in names {
            assert_eq!(file(name).await.status, 200);
        }
    }
    cluster.until_stored().await;
    hub.state().is_down = true;
    assert_eq!(file("config").await.body, content(2, 100));
    assert_eq!(file("weights").await.status, 502);
}

#[tokio::test(start_paused = true)]
async fn a_tag_that_moved_falls_back_to_the_complete_image() {
    for limits_gets in [false, true] {
        let hub = Hub::start().await;
        let cluster = Nodes::start(3, &hub.mock.router, HELD).await;
        let (node, complete) = (&cluster.nodes[0], hub.push("app", &[&content(0, 3 * MIB)]));
        pull(node, "app", "latest").await;
        cluster.until_stored().await;
        let mut newest = String::new();
        for number in 1..8 {
            newest = hub.push("app", &[&content(number, 10)]);
            let method = if limits_gets { "HEAD" } else { "GET" };
            assert_eq!(request(node, method, TAG, RELOAD).await.header("docker-content-digest"), newest);
        }
        cluster.until_stored().await;
        hub.state().is_down = !limits_gets;
        hub.state().limits_gets = limits_gets;
        for node in &cluster.nodes {
            // containerd begins with this HEAD, and then pulls its digest.
            let head = request(node, "HEAD", TAG, &[]).await;
            assert!(
                head.header("docker-content-digest") == complete && head.header("cache-status").contains("stale"),
                "{head:?}"
            );
            assert_eq!(pull(node, "app", "latest").await, complete);
        }
        hub.state().is_down = false;
        hub.state().limits_gets = false;
        eventually("the origin is back", || async { get(node, TAG).await.header("docker-content-digest") == newest })
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_index_needs_all_platforms_that_were_pulled() {
    let hub = Hub::start().await;
    let cluster = Nodes::start(1, &hub.mock.router, HELD).await;
    let (node, mut indexes) = (&cluster.nodes[0], Vec::new());
    for (version, pulled) in [(1, 2), (2, 2), (3, 1)] {
        let [a, b, c] = [10, 11, 12].map(|bytes| content(version, bytes));
        let images = hub.push_index("app", [("amd64", &a), ("arm64", &b), ("s390x", &c)]);
        indexes.push(request(node, "GET", TAG, RELOAD).await.text());
        for image in &images[..pulled] {
            pull(node, "app", image).await;
        }
    }
    cluster.until_stored().await;
    hub.state().is_down = true;
    assert_eq!(get(node, TAG).await.text(), indexes[1]);
}

#[tokio::test(start_paused = true)]
async fn a_kept_tag_goes_back_only_if_the_origin_lacks_a_part_of_its_last_image() {
    for (deleted, expected) in [(TAG, 1), ("/v2/app/", 0)] {
        let hub = Hub::start().await;
        let cluster = Nodes::start(1, &hub.mock.router, "oci=URL deleted=keep fallback=held").await;
        let node = &cluster.nodes[0];
        let mut indexes = Vec::new();
        for (version, pulled) in [(1, 2), (2, 1)] {
            let [a, b, c] = [10, 11, 12].map(|bytes| content(version, bytes));
            let images = hub.push_index_of_layers("app", [("amd64", &[&a]), ("arm64", &[&b, &c])]);
            indexes.push(request(node, "GET", TAG, RELOAD).await.text());
            for image in &images[..pulled] {
                pull(node, "app", image).await;
            }
        }
        cluster.until_stored().await;
        hub.state().images.retain(|path, _| !path.starts_with(deleted));
        // Each request tests the origin with one more part.
        for _ in 0..4 {
            let kept = request(node, "GET", TAG, RELOAD).await;
            assert_eq!((kept.text(), kept.header("x-datad-validation")), (indexes[expected].clone(), "deleted"));
            cluster.until_stored().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn all_files_of_a_branch_come_from_one_commit() {
    let hub = Hub::start().await;
    let cluster = Nodes::start(3, &hub.mock.router, HELD).await;
    let node = &cluster.nodes[0];
    let file = async |name: &str| get(node, &format!("/hf/a/b/resolve/main/{name}")).await;
    let [one, two, three] = [1, 2, 3].map(|seed| content(seed, 100));
    hub.commit(&[("config", &one), ("tokens", &one), ("weights", &content(1, 1_000))]);
    for name in ["config", "tokens", "weights"] {
        assert_eq!(file(name).await.status, 200);
    }
    let complete = hub.commit(&[("config", &two), ("weights", &content(2, 1_000))]);
    assert_eq!(request(node, "GET", "/hf/a/b/resolve/main/config", RELOAD).await.body, two);
    assert_eq!([file("tokens").await.status, file("weights").await.status], [404, 200]);
    hub.commit(&[("config", &three), ("weights", &content(3, 1_000))]);
    assert_eq!(request(node, "GET", "/hf/a/b/resolve/main/config", RELOAD).await.body, three);
    cluster.until_stored().await;
    hub.state().is_down = true;
    for (name, status) in [("config", 200), ("tokens", 404), ("weights", 200)] {
        let found = file(name).await;
        assert_eq!((found.status.as_u16(), found.header("x-repo-commit")), (status, &*complete), "{name}");
        assert!(found.header("cache-status").contains("stale"), "{found:?}");
    }
    let head = request(node, "HEAD", "/hf/a/b/resolve/main/config", &[]).await;
    assert!(head.header("location").ends_with(&format!("/hf/a/b/resolve/{complete}/config")), "{head:?}");
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_serves_its_branch_its_equal_files_and_its_paths_in_an_outage() {
    let (hub, same) = (Hub::start().await, content(1, 100));
    let commit = hub.commit(&[("downloaded", &same), ("probed", &same), ("listed", &same)]);
    let cluster = Nodes::start(3, &hub.mock.router, "oci=URL,hf=URL").await;
    let node = &cluster.nodes[0];
    assert!(get(node, "/hf/api/models/a/b/revision/main").await.text().contains(&commit));
    get(node, &format!("/hf/api/models/a/b/tree/{commit}")).await;
    get(node, &format!("/hf/a/b/resolve/{commit}/downloaded")).await;
    request(node, "HEAD", &format!("/hf/a/b/resolve/{commit}/probed"), &[]).await;
    for _ in 0..2 {
        let form = Bytes::from_iter((0..300).flat_map(|number| format!("paths={number}&").into_bytes()));
        let post = Request::post("/hf/api/models/a/b/paths-info/main").body(Full::new(form)).unwrap();
        assert!(node.send(post).await.text().contains("listed"));
        cluster.until_stored().await;
        hub.state().is_down = true;
    }
    assert_eq!(
        [hub.mock.count(|it| it.head.method == "POST"), hub.mock.count(|it| it.body.ends_with(b"=298&paths=299"))],
        [1, 1]
    );
    for name in ["downloaded", "probed", "listed"] {
        assert_eq!(request(node, "GET", &format!("/hf/a/b/resolve/main/{name}"), RELOAD).await.body, same, "{name}");
    }
}
