//! What an operator does with mirrors: commands on packages, and changes of their settings.

use std::{fs, os::unix::fs::PermissionsExt};

use serde_json::json;

use super::{
    config, get,
    harness::{Cluster, eventually},
    mock::{Mock, response},
    registry::{ABBREVIATED, RELOAD, Registry, sha256},
    request,
};

#[tokio::test]
async fn commands_take_a_package_a_pattern_or_a_url() {
    let origin = Registry::start().await;
    let cluster = origin.cluster(2, "npm=URL,oci=URL", &[]).await;
    let (node, tag) = (&cluster.nodes[0], "/v2/team/app/manifests/1");
    let publish = |version: &str| {
        origin.publish("a", version, "code");
        let manifest = json!({ "schemaVersion": version }).to_string();
        origin.put(&format!("/v2/team/app/manifests/sha256:{}", sha256(&manifest)), manifest.clone());
        origin.put(tag, manifest);
    };
    for (path, package, variant) in [("/npm/a", "npm/a", "npm/a/%23accept"), (tag, "oci/team/app", "app/@tags/1")] {
        publish("0.0.0");
        request(node.http, "GET", path, ABBREVIATED).await;
        cluster.until_converged().await;
        let targets = [package.to_owned(), format!("{}*", &package[..4]), format!("http://cache.example{path}")];
        for (version, target) in ["1.0.0", "2.0.0", "3.0.0"].iter().zip(&targets) {
            publish(version);
            node.ask(&["update", target, "--wait"]).await.unwrap();
            assert!(request(node.http, "GET", path, ABBREVIATED).await.text().contains(version), "{target}");
            for command in ["locate", "history"] {
                let text = node.ask(&[command, target]).await.unwrap();
                assert!(text.contains(variant), "{command} {target}: {text}");
            }
        }
        node.ask(&["forget", &targets[2]]).await.unwrap();
        eventually("it is gone", || async { !node.ask(&["keys"]).await.unwrap().contains(variant) }).await;
    }
    assert!(node.ask(&["locate", "/npm/@s%2fb/-/b-1.tgz"]).await.unwrap().contains("npm/@s/b/b-1.tgz"));
}

#[tokio::test]
async fn a_changed_url_is_reported_until_all_nodes_have_it_and_voids_old_answers() {
    let (old, new) = (Registry::start().await, Registry::start().await);
    ["removed", "moved"].iter().for_each(|name| old.publish(name, "1.0.0", "code"));
    let mut cluster = old.cluster(2, "npm=URL,files=URL", &[]).await;
    let port = cluster.nodes[0].http;
    for path in ["/npm/absent", "/npm/removed", "/npm/moved", "/files/moved"] {
        get(port, path).await;
    }
    cluster.until_converged().await;
    old.state().files.remove("/removed");
    assert_eq!(request(port, "GET", "/npm/removed", RELOAD).await.status, 404);
    old.state().outage = Some(503);
    new.state().outage = Some(503);
    // The mirror `files` is removed in the same rolling restart.
    cluster.nodes[0].ask(&["forget", "files/*"]).await.unwrap();
    for number in [1, 0] {
        let node = &mut cluster.nodes[number];
        node.sigterm().await;
        node.without("--mirror");
        node.with_variable("DATAD_MIRROR", &format!("npm={}", new.url.replace("//", "//ci:canary@")));
        node.restart().await;
        eventually("status shows whether they differ", || async {
            let status = cluster.nodes[0].ask(&["status"]).await.unwrap();
            assert!(!status.contains("canary"));
            status.contains("mirror.npm") == (number == 1)
        })
        .await;
    }
    cluster.until_converged().await;
    assert_eq!(get(port, "/npm/absent").await.status, 502);
    assert_eq!(get(port, "/npm/removed").await.status, 200);
    new.publish("moved", "1.0.0", "code");
    new.state().outage = None;
    assert_eq!(get(port, "/npm/moved/-/moved-1.0.0.tgz").await.text(), "code");
}

#[tokio::test]
async fn credentials_follow_their_file_come_from_a_helper_and_reach_cargos_download_host() {
    let downloads = Mock::start(None, |request| {
        (request.header("authorization") == "Bearer dl").then(|| response(200, &[], "crate"))
    })
    .await;
    let dl = downloads.url.replace("127.0.0.1", "localhost");
    let origin = Mock::start(None, move |request| {
        let body = match request.path() {
            "/config.json" => json!({ "dl": dl }).to_string(),
            "/1/a" => json!({ "name": "a", "vers": "1", "cksum": sha256("crate") }).to_string(),
            _ => request.header("authorization").to_owned(),
        };
        Some(response(200, &[], body))
    })
    .await;
    let folder = tempfile::tempdir().unwrap();
    let (file, mirrors) = (folder.path().join("credentials"), format!("files={0},cargo={0}", origin.url));
    let helper = "127.0.0.1 helper !echo username=u; echo password=p; :";
    fs::write(&file, format!("{helper}\nlocalhost bearer: dl\nunused.example bearer: x")).unwrap();
    fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).unwrap();
    let options = ["--mirror", &mirrors, "--private-origins", "--origin-credentials", file.to_str().unwrap()];
    let cluster = Cluster::start(1, &config(), &options).await;
    let node = &cluster.nodes[0];
    assert_eq!(get(node.http, "/files/echo").await.text(), "Basic dTpw");
    assert_eq!(get(node.http, "/cargo/crates/a/1/download").await.text(), "crate");
    assert!(node.log().contains("no origin is on unused.example"));
    fs::write(&file, "127.0.0.1 bearer: new").unwrap();
    eventually("the new token is sent", || async {
        request(node.http, "GET", "/files/echo", RELOAD).await.text() == "Bearer new"
    })
    .await;
}

#[tokio::test]
async fn a_proxy_on_a_private_host_is_used() {
    let proxy = Mock::start(None, |request| match request.head.uri.host()? {
        "origin.invalid" => Some(response(302, &[("location", "http://cdn.invalid/a")], "")),
        host => Some(response(200, &[], host.to_owned())),
    })
    .await;
    let cluster = Cluster::start_with(1, &config(), &["--files", "http://origin.invalid"], |node| {
        node.with_variable("HTTP_PROXY", &proxy.url.replace("127.0.0.1", "localhost"));
    })
    .await;
    assert_eq!(get(cluster.nodes[0].http, "/a").await.text(), "cdn.invalid");
}

#[tokio::test]
async fn an_update_of_an_apt_mirror_leaves_earlier_generations_alone() {
    let origin = Registry::start().await;
    let cluster = origin.cluster(2, "apt=URL", &[]).await;
    let node = &cluster.nodes[0];
    for index in ["one", "two", "six"] {
        origin.put("/dists/s/InRelease", format!("SHA256:\n {} 3 a/Packages\n", super::registry::sha256(index)));
        origin.put("/dists/s/a/Packages", index);
        if index != "one" {
            node.ask(&["update", "apt/*", "--wait"]).await.unwrap();
        }
        assert_eq!(get(node.http, "/apt/dists/s/a/Packages").await.text(), index);
        cluster.until_converged().await;
    }
}

#[tokio::test]
async fn the_explanation_of_a_package_names_the_holders_of_its_keys() {
    let origin = Registry::start().await;
    let cluster = origin.cluster(1, "npm=URL", &[]).await;
    let node = &cluster.nodes[0];
    origin.publish("demo", "1.0.0", "one");
    get(node.http, "/npm/demo/-/demo-1.0.0.tgz").await;
    cluster.until_stored().await;
    let explained = node.ask(&["locate", "npm/demo", "--explain"]).await.unwrap();
    // The report about the index, and a row for each of the two keys.
    assert_eq!(explained.matches(" ready").count(), 3, "{explained}");
    assert!(explained.contains("npm/demo/demo-1.0.0.tgz"), "{explained}");
}
