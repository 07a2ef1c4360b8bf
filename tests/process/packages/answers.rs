//! Absences, refusals and removals, while the origin works and in an outage.

use std::time::Duration;

use super::{
    get,
    harness::{Answer, Cluster, eventually},
    registry::{ABBREVIATED, RELOAD, Registry},
    request,
};

pub(super) fn is_stale(answer: &Answer) -> bool {
    answer.header("cache-status").contains("stale")
}

/// Restarts the last two of three nodes, and leaves the first one down.
async fn restart_without_first(cluster: &mut Cluster) {
    cluster.until_converged().await;
    cluster.nodes.iter_mut().for_each(|node| node.kill9());
    let seeds = [cluster.nodes[1].port, cluster.nodes[2].port];
    for node in &mut cluster.nodes[1..] {
        node.add_seeds(&seeds);
        node.start();
    }
    for node in &cluster.nodes[1..] {
        node.until_ready().await;
    }
}

#[tokio::test]
async fn absences_and_refusals_outlast_a_restart_and_a_node() {
    let origin = Registry::start().await;
    let cases =
        [(404, "no such module"), (410, "retired"), (403, "blocked"), (400, "bad"), (405, "no"), (406, "never")];
    cases.iter().for_each(|(status, reason)| origin.respond(&format!("/m{status}/@v/list"), *status, *reason));
    origin.respond("/bucket/@v/list", 403, "<Error><Code>AccessDenied</Code></Error>");
    let mut cluster = origin.cluster(3, "go=URL", &[]).await;
    let port = cluster.nodes[1].http;
    let check = async || {
        assert_eq!(get(port, "/go/bucket/@v/list").await.status, 404);
        for (status, reason) in cases {
            let answer = get(port, &format!("/go/m{status}/@v/list")).await;
            assert_eq!((answer.status.as_u16(), answer.text().trim()), (status, reason));
        }
    };
    check().await;
    eventually("absences are no keys", || async { cluster.nodes[0].ask(&["keys"]).await.unwrap().is_empty() }).await;
    restart_without_first(&mut cluster).await;
    origin.state().outage = Some(503);
    check().await;
    assert!(is_stale(&get(port, "/go/m404/@v/list").await));
    assert_eq!(get(port, "/go/never-requested/@v/list").await.status, 502);
    origin.put("/m404/@v/list", "v1.0.0");
    origin.state().outage = None;
    eventually("the new name appears", || async { get(port, "/go/m404/@v/list").await.status == 200 }).await;
}

#[tokio::test]
async fn a_reason_is_withheld_if_the_request_had_a_secret() {
    let origin = Registry::start().await;
    origin.respond("/t/canary/a", 403, "canary may not");
    origin.respond("/a", 400, "canary is wrong");
    origin.respond("/b", 403, "canary is wrong");
    let mirrors = format!("path:npm={}/t/canary,user:npm={}", origin.url, origin.url.replace("//", "//ci:canary@"));
    let cluster =
        Cluster::start_with(1, &super::config(), &[], |node| node.with_variable("DATAD_MIRROR", &mirrors)).await;
    for (path, status) in [("/path/a", 403), ("/user/a", 400), ("/user/b", 502)] {
        let answer = get(cluster.nodes[0].http, path).await;
        assert!(answer.status == status && !answer.text().contains("canary"), "{answer:?}");
    }
}

#[tokio::test]
async fn a_removed_package_stays_removed_in_every_variant_until_it_returns() {
    let origin = Registry::start().await;
    origin.publish("bad", "1.0.0", "code");
    let mut cluster = origin.cluster(3, "npm=URL,kept:npm=URL deleted=keep", &[]).await;
    let port = cluster.nodes[1].http;
    for path in ["/npm/bad/-/bad-1.0.0.tgz", "/npm/bad", "/kept/bad"] {
        assert_eq!(get(port, path).await.status, 200);
    }
    cluster.nodes[0].ask(&["pin", "npm/bad"]).await.unwrap();
    cluster.until_converged().await;
    origin.state().files.clear();
    assert_eq!(request(port, "GET", "/npm/bad", RELOAD).await.status, 404);
    let kept = request(port, "GET", "/kept/bad", RELOAD).await;
    assert!(kept.status == 200 && is_stale(&kept), "{kept:?}");
    let listed = cluster.nodes[2].ask(&["keys", "--deleted"]).await.unwrap();
    assert!(listed.contains("npm/bad") && listed.contains("kept/bad"), "{listed}");
    eventually("doctor notes it", || async { cluster.nodes[2].doctor().await.contains("kept/bad") }).await;
    origin.state().outage = Some(503);
    restart_without_first(&mut cluster).await;
    cluster.until_held("npm/bad/bad-1.0.0.tgz", 2).await;
    for headers in [&[][..], ABBREVIATED] {
        let answer = request(port, "GET", "/npm/bad", headers).await;
        assert!(answer.status == 404 && is_stale(&answer), "{answer:?}");
    }
    assert_eq!(get(port, "/npm/bad/-/bad-1.0.0.tgz").await.text(), "code");
    origin.publish("bad", "1.0.0", "code");
    origin.state().outage = None;
    eventually("it is back", || async { get(port, "/npm/bad").await.status == 200 }).await;
}

#[tokio::test]
async fn the_loss_of_most_names_is_an_outage() {
    let origin = Registry::start().await;
    let cluster = origin.cluster(1, "npm=URL", &[]).await;
    let node = &cluster.nodes[0];
    for name in ["a", "b", "c", "d"] {
        origin.publish(name, "1.0.0", "code");
        request(node.http, "GET", &format!("/npm/{name}"), ABBREVIATED).await;
    }
    cluster.until_stored().await;
    origin.state().files.retain(|path, _| path.starts_with("/d"));
    for headers in [[RELOAD, ABBREVIATED].concat(), Vec::new()] {
        let answer = request(node.http, "GET", "/npm/a", &headers).await;
        assert!(answer.status == 200 && is_stale(&answer), "{answer:?}");
    }
    assert!(node.ask(&["keys", "--deleted"]).await.unwrap().contains("npm/a"));
}

#[tokio::test]
async fn deleted_keys_are_dropped_without_a_refresh_policy() {
    let origin = Registry::start().await;
    origin.publish("a", "1.0.0", "code");
    let cluster = origin.cluster(1, "npm=URL,files=URL", &["--drop-deleted", "1s"]).await;
    let (node, paths) = (&cluster.nodes[0], ["/npm/a", "/files/a"]);
    for path in paths {
        assert_eq!(get(node.http, path).await.status, 200);
    }
    cluster.until_stored().await;
    origin.state().files.clear();
    for path in paths {
        request(node.http, "GET", path, RELOAD).await;
    }
    eventually("both are dropped", || async { node.ask(&["keys"]).await.unwrap().is_empty() }).await;
}

#[tokio::test]
async fn an_expired_copy_is_not_fresh_because_its_holder_returns_during_a_fetch() {
    let origin = Registry::start().await;
    origin.publish("a", "1.0.0", "code");
    let mut cluster = origin.cluster(2, "npm=URL max-age=1s", &["--replicas", "1"]).await;
    get(cluster.nodes[0].http, "/npm/a").await;
    let holders = cluster.until_held("npm/a", 1).await;
    let port = cluster.other_than(&holders).http;
    cluster.by_name_mut(&holders[0]).kill9();
    cluster.until_members_are(1).await;
    // The copy expires.
    tokio::time::sleep(Duration::from_secs(2)).await;
    origin.state().delay = Duration::from_secs(3_600);
    let waiting = tokio::spawn(get(port, "/npm/a"));
    cluster.by_name_mut(&holders[0]).restart().await;
    let answer = waiting.await.unwrap();
    assert!(answer.status == 200 && is_stale(&answer), "{answer:?}");
}

#[tokio::test]
async fn a_replaced_tarball_follows_its_index_unless_it_is_pinned() {
    let origin = Registry::start().await;
    let cluster = origin.cluster(3, "npm=URL", &[]).await;
    let node = &cluster.nodes[0];
    node.ask(&["pin", "npm/pinned*"]).await.unwrap();
    for (name, expected) in [("free", "new"), ("pinned", "old")] {
        let (index, tarball) = (format!("/npm/{name}"), format!("/npm/{name}/-/{name}-1.0.0.tgz"));
        origin.publish(name, "1.0.0", "old");
        get(node.http, &index).await;
        assert_eq!(get(node.http, &tarball).await.text(), "old");
        cluster.until_converged().await;
        origin.publish(name, "1.0.0", "new");
        request(node.http, "GET", &index, RELOAD).await;
        assert_eq!(get(node.http, &tarball).await.text(), expected);
    }
    eventually("the conflict is reported", || async {
        node.ask(&["status"]).await.unwrap().contains("conflict in npm/pinned/")
    })
    .await;
    assert!(node.ask(&["doctor"]).await.is_err());
}
