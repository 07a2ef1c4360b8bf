//! Settings that change while a node runs.

use bytes::Bytes;
use http::Request;
use http_body_util::Empty;
use rustix::process::Signal;
use serde_json::{Value, json};

use tokio_util::task::AbortOnDropHandle;

use super::{
    harness::{Answer, Cluster, DEADLINE, QUICK, Serve, Upstream, command, eventually, get, send},
    misconfigured::Authority,
};

/// A POST of the operator, with this authorization.
async fn post(node: &Serve, path: &str, authorization: &str) -> Answer {
    let request = Request::post(path).header("authorization", authorization).body(Empty::<Bytes>::new());
    send(node.http, request.unwrap()).await.unwrap()
}

#[tokio::test]
async fn a_running_node_takes_new_settings_names_those_that_need_a_restart_and_refuses_wrong_ones() {
    let upstream = Upstream::start().await;
    for name in ["a/x", "b/x"] {
        upstream.put_file(name, "x", "text/plain");
    }
    let settings = |more: &str| format!("{more}\n{QUICK}");
    let cluster = Cluster::start(1, &settings("allow = [\"a/*\"]"), &["--files", &upstream.files_url()]).await;
    let (node, file) = (&cluster.nodes[0], cluster.folder().join("config.toml"));
    let status = async |path: &str| get(node.http, path).await.unwrap().status.as_u16();
    assert_eq!((status("/a/x").await, status("/b/x").await), (200, 403));

    std::fs::write(&file, settings("allow = [\"b/*\"]")).unwrap();
    node.signal(Signal::HUP);
    // A refusal is remembered for a while, so another file shows it.
    upstream.put_file("b/y", "y", "text/plain");
    eventually("the new pattern applies", async || status("/b/y").await == 200).await;

    std::fs::write(&file, settings("allow = [\"b/*\"]\nreplicas = 3")).unwrap();
    let old = node.authorization();
    std::fs::write(node.data.join("admin.token"), "another token").unwrap();
    let answer = post(node, "/-/reload", &old).await;
    let expected = json!({ "applied": ["admin_token_file"], "need_restart": ["replicas"] });
    assert_eq!(serde_json::from_slice::<Value>(&answer.body).unwrap(), expected);
    assert_eq!(post(node, "/-/reload", &old).await.status, 401);

    std::fs::write(&file, settings("allow = [\"a/*\"]\nreplicas = 0")).unwrap();
    let answer = post(node, "/-/reload", &node.authorization()).await;
    assert!(answer.status == 400 && answer.text().contains("`replicas` is 0"), "{}", answer.text());
    upstream.put_file("b/z", "z", "text/plain");
    assert_eq!(status("/b/z").await, 200, "nothing has changed");
}

#[tokio::test]
async fn new_limits_for_an_origin_let_those_go_on_who_wait_for_the_old_ones() {
    let upstream = Upstream::start().await;
    for name in ["a/x", "a/y"] {
        upstream.put_file(name, "x", "text/plain");
    }
    let settings = |limits: &str| format!("{QUICK}\n{limits}");
    let strict = "[origin_limits]\n\"a/\" = { per_second = 0.001 }";
    let cluster = Cluster::start(1, &settings(strict), &["--files", &upstream.files_url()]).await;
    let (node, file) = (&cluster.nodes[0], cluster.folder().join("config.toml"));
    assert_eq!(get(node.http, "/a/x").await.unwrap().status, 200);
    let http = node.http;
    let waits = tokio::spawn(async move { get(http, "/a/y").await.unwrap().status });
    eventually("the second request has come", async || {
        get(http, "/-/metrics").await.unwrap().text().contains("http_in_flight{kind=\"data\"} 1\n")
    })
    .await;
    assert!(!waits.is_finished(), "the next fetch may begin in a quarter of an hour");
    std::fs::write(&file, settings("")).unwrap();
    let answer = post(node, "/-/reload", &node.authorization()).await;
    assert_eq!(serde_json::from_slice::<Value>(&answer.body).unwrap()["applied"], json!(["origin_limits"]));
    let answered = tokio::time::timeout(DEADLINE, waits).await.expect("the new limits hold at once");
    assert_eq!(answered.unwrap(), 200);
}

/// Replaces the settings of a node, has it read them again, and returns which of them apply.
async fn reload(cluster: &Cluster, node: &Serve, settings: &str) -> Value {
    std::fs::write(cluster.folder().join("config.toml"), settings).unwrap();
    let answer = post(node, "/-/reload", &node.authorization()).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    serde_json::from_slice::<Value>(&answer.body).unwrap()["applied"].take()
}

#[tokio::test]
async fn a_node_that_refreshed_nothing_follows_new_policies() {
    let upstream = Upstream::start().await;
    upstream.put_file("a", "old", "text/plain");
    let never: String =
        QUICK.lines().filter(|line| !line.starts_with("refresh")).map(|line| format!("{line}\n")).collect();
    let cluster = Cluster::start(1, &never, &["--files", &upstream.files_url()]).await;
    let node = &cluster.nodes[0];
    assert_eq!(get(node.http, "/a").await.unwrap().text(), "old");
    upstream.put_file("a", "newer", "text/plain");
    let often = format!("{never}refresh = {{ \"\" = {{ interval = \"100ms\" }} }}\n");
    assert_eq!(reload(&cluster, node, &often).await, json!(["refresh"]));
    eventually("it is refreshed", async || get(node.http, "/a").await.unwrap().text() == "newer").await;

    upstream.remove_file("a");
    assert_eq!(reload(&cluster, node, &format!("drop_deleted = \"100ms\"\n{often}")).await, json!(["drop_deleted"]));
    eventually("its copy goes", async || get(node.http, "/a").await.unwrap().status == 404).await;
}

#[tokio::test]
async fn a_copy_that_waits_for_a_slow_rate_goes_on_at_the_new_one() {
    let source = tempfile::tempdir().unwrap();
    std::fs::write(source.path().join("a"), vec![7; 4 << 20]).unwrap();
    let slow = format!("repair_bytes_per_second = 1000\n{QUICK}");
    let cluster = Cluster::start(2, &slow, &["--files", source.path().to_str().unwrap()]).await;
    get(cluster.nodes[0].http, "/a").await.unwrap();
    eventually("a node copies it", async || {
        cluster.nodes[0].locate("a").await["holders"].to_string().contains("fetching")
    })
    .await;
    for node in &cluster.nodes {
        assert_eq!(reload(&cluster, node, &slow).await, json!([]));
    }
    std::fs::write(cluster.folder().join("config.toml"), QUICK).unwrap();
    for node in &cluster.nodes {
        assert_eq!(reload(&cluster, node, QUICK).await, json!(["repair_bytes_per_second"]));
    }
    cluster.until_held("a", 2).await;
}

#[tokio::test]
async fn the_number_of_requests_at_once_can_change() {
    let upstream = Upstream::start().await;
    for name in ["a", "b"] {
        upstream.put_file(name, "x", "text/plain");
    }
    let cluster = Cluster::start(1, QUICK, &["--files", &upstream.files_url()]).await;
    let node = &cluster.nodes[0];
    let status = async || get(node.http, "/a").await.unwrap().status;
    assert_eq!(status().await, 200);
    upstream.set_delay(DEADLINE);
    let http = node.http;
    let _waits = AbortOnDropHandle::new(tokio::spawn(async move { get(http, "/b").await.map(drop) }));
    let asked = upstream.requests();
    eventually("the other request waits for the origin", async || upstream.requests() > asked).await;
    assert_eq!(reload(&cluster, node, &format!("requests_max = 1\n{QUICK}")).await, json!(["requests_max"]));
    assert_eq!(status().await, 503);
    assert_eq!(reload(&cluster, node, QUICK).await, json!(["requests_max"]));
    assert_eq!(status().await, 200);
}

#[tokio::test]
async fn a_log_filter_of_the_file_applies_at_once_unless_a_variable_has_one() {
    let files = tempfile::tempdir().unwrap();
    let provider = ["--files", files.path().to_str().unwrap()];
    for (variable, follows) in [("", true), ("warn", false)] {
        let change = |node: &mut Serve| node.with_variable("DATAD_LOG", variable);
        let cluster = Cluster::start_with(1, QUICK, &provider, change).await;
        let node = &cluster.nodes[0];
        let logs_each_request = async || {
            get(node.http, "/a").await.unwrap();
            node.log().contains("datad_gossip::access")
        };
        assert!(!logs_each_request().await);
        assert_eq!(reload(&cluster, node, &format!("log = \"debug\"\n{QUICK}")).await, json!(["log"]));
        if follows {
            eventually("it logs requests", logs_each_request).await;
        } else {
            assert!(!logs_each_request().await);
        }
    }
}

#[tokio::test]
async fn new_credentials_for_an_origin_apply_to_files_and_to_repositories() {
    let upstream = Upstream::start().await;
    upstream.put_file("a", "x", "text/plain");
    upstream.create("org/a", &[("x", b"x")]).await;
    for (provider, path) in [
        (["--files", &upstream.files_url()], "/a"),
        (["--git", &upstream.git_template()], "/org/a/info/refs?service=git-upload-pack"),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let secret = folder.path().join("secret");
        let write = |password: &str| {
            std::fs::write(&secret, format!("127.0.0.1 me {password}")).unwrap();
            std::fs::set_permissions(&secret, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
        };
        write("old");
        upstream.set_authorization("Basic bWU6bmV3");
        let settings = format!("not_found_ttl = \"100ms\"\norigin_credentials = {secret:?}\n{QUICK}");
        let cluster = Cluster::start(1, &settings, &provider).await;
        let node = &cluster.nodes[0];
        assert_ne!(get(node.http, path).await.unwrap().status, 200);
        write("new");
        assert_eq!(reload(&cluster, node, &settings).await, json!(["origin_credentials"]));
        eventually("the origin accepts them", async || get(node.http, path).await.unwrap().status == 200).await;
    }
}

#[tokio::test]
async fn a_node_that_anyone_can_reach_takes_no_credentials_until_it_restarts_with_auth() {
    let upstream = Upstream::start().await;
    upstream.put_file("a", "x", "text/plain");
    upstream.set_authorization("Basic bWU6bmV3");
    let cluster = Cluster::start(0, QUICK, &["--files", &upstream.files_url()]).await;
    let mut node = cluster.node("n1");
    node.without("--http");
    node.with("--http", &format!("0.0.0.0:{}", node.http));
    node.start();
    eventually("it is ready", async || node.output().contains("ready n1")).await;
    let file = cluster.folder().join("config.toml");
    std::fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    for setting in ["", "auth = 'none'"] {
        std::fs::write(&file, format!("origin_credentials = '127.0.0.1 me new'\n{setting}\n{QUICK}")).unwrap();
        let answer = post(&node, "/-/reload", &node.authorization()).await;
        assert!(answer.status == 400 && answer.text().contains("start it with --auth"), "{}", answer.text());
    }
    assert_ne!(get(node.http, "/a").await.unwrap().status, 200);
    assert_eq!(upstream.authorized(), 0);
}

#[tokio::test]
async fn new_certificates_are_for_new_connections_and_old_connections_go_on() {
    let source = tempfile::tempdir().unwrap();
    std::fs::write(source.path().join("a"), "a").unwrap();
    let mut cluster = Cluster::start(0, QUICK, &["--files", source.path().to_str().unwrap()]).await;
    let folders = ["old", "new"].map(|name| cluster.folder().join(name));
    let [old, new] = folders.each_ref().map(|folder| {
        std::fs::create_dir(folder).unwrap();
        Authority::new(folder)
    });
    for name in ["n1", "n2"] {
        let mut node = cluster.node(name);
        old.certify(&mut node, 4000);
        node.restart().await;
        cluster.nodes.push(node);
    }
    cluster.until_members_are(2).await;

    // The same files get other contents.
    let node = &cluster.nodes[0];
    for (option, path) in new.sign("n1", 4000) {
        std::fs::copy(&path, folders[0].join(path.file_name().unwrap())).unwrap();
        assert!(option.starts_with("--tls"));
    }
    assert_eq!(reload(&cluster, node, QUICK).await, json!(["tls_ca", "tls_cert", "tls_key"]));
    let mut third = cluster.node("n3");
    third.without_seeds();
    third.add_seeds(&[node.port]);
    new.certify(&mut third, 4000);
    third.restart().await;
    eventually("the new one is a member", async || node.state_of("n3").await == "serving").await;
    assert_eq!(node.state_of("n2").await, "serving", "the older connection goes on");

    std::fs::write(folders[0].join("n1.pem"), "no certificate").unwrap();
    std::fs::write(cluster.folder().join("config.toml"), format!("allow = [\"b\"]\n{QUICK}")).unwrap();
    let answer = post(node, "/-/reload", &node.authorization()).await;
    assert!(answer.status == 400 && answer.text().contains("n1.pem"), "{}", answer.text());
    assert_eq!(get(node.http, "/a").await.unwrap().status, 200, "nothing has changed");
}

#[tokio::test]
async fn the_key_of_a_cluster_changes_while_it_runs() {
    let upstream = Upstream::start().await;
    upstream.put_file("a", "x", "text/plain");
    let mut cluster = Cluster::start(3, QUICK, &["--files", &upstream.files_url()]).await;
    let file = cluster.folder().join("cluster.key");
    let old = std::fs::read_to_string(&file).unwrap();
    let new = std::process::Command::new(command()).arg("keygen").output().unwrap();
    let new = String::from_utf8(new.stdout).unwrap();
    for keys in [format!("{old}{new}"), format!("{new}{old}"), new.clone()] {
        std::fs::write(&file, keys).unwrap();
        for place in 0..3 {
            assert_eq!(reload(&cluster, &cluster.nodes[place], QUICK).await, json!(["cluster_key_file"]));
            // It connects to those that have not read the file again yet.
            cluster.nodes[place].kill9();
            cluster.nodes[place].restart().await;
            cluster.until_members_are(3).await;
            assert_eq!(get(cluster.nodes[place].http, "/a").await.unwrap().status, 200);
        }
    }
}

#[tokio::test]
async fn the_log_of_a_running_node_can_be_changed_for_a_while() {
    let upstream = Upstream::start().await;
    let cluster = Cluster::start(1, QUICK, &["--files", &upstream.files_url()]).await;
    let node = &cluster.nodes[0];
    let wrong = post(node, "/-/log?level=loud", &node.authorization()).await;
    assert!(wrong.status == 400 && wrong.text().contains("not a level"), "{}", wrong.text());
    let set = async |query: &str| {
        assert_eq!(post(node, &format!("/-/log?{query}"), &node.authorization()).await.status, 204);
    };
    let asks = async |path: &str| {
        get(node.http, path).await.unwrap();
        node.log().contains(path)
    };
    set("level=off").await;
    assert!(!asks("/quiet").await);
    set("level=debug").await;
    eventually("it logs", async || asks("/loud").await).await;
    assert!(!node.log().contains("/quiet"));
    set("level=off&for=1s").await;
    eventually("it logs again", async || asks("/again").await).await;
}
