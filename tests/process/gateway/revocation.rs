//! A revocation also applies to streams and connections that are already open, and whatever else is wrong.

use std::{
    fs::File,
    process::Stdio,
    time::{SystemTime, UNIX_EPOCH},
};

use datad_gossip::gateway::token_line;
use http::Method;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::{io::AsyncReadExt, net::TcpStream, process::Command, time::timeout};

use super::{Folder, authorized, jwt, status};
use crate::harness::{Cluster, DEADLINE, QUICK, Serve, Upstream, eventually, send};

pub(super) async fn open(node: &Serve, path: &str, token: &str) -> Incoming {
    let stream = TokioIo::new(TcpStream::connect(("127.0.0.1", node.http)).await.unwrap());
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let response = sender.send_request(authorized(path, token)).await.unwrap();
    assert_eq!(response.status(), 200, "{path} {token}");
    response.into_body()
}

/// Reads a stream until it mentions `wanted` or ends.
pub(super) async fn read_until(mut body: Incoming, wanted: &str) -> String {
    let mut text = String::new();
    let read = async {
        while !text.contains(wanted)
            && let Some(frame) = body.frame().await
        {
            text += &String::from_utf8_lossy(&frame.unwrap().into_data().unwrap());
        }
    };
    timeout(DEADLINE, read).await.expect("the stream is still open");
    text
}

async fn start(folder: &Folder, upstream: &Upstream) -> Cluster {
    ["secret/1", "open/1"].into_iter().for_each(|key| upstream.put_file(key, "content", "text/plain"));
    let tokens = ["alice", "bob", "watcher"].map(|name| token_line(name, name)).join("\n");
    Cluster::start_with(
        1,
        QUICK,
        &["--files", &upstream.files_url(), "--auth", "tokens", "--jwt-audience", "datad"],
        |node| {
            node.with("--rules", &folder.write("rules", "* read *\nwatcher monitor *"));
            node.with("--tokens", &folder.write("tokens", &tokens));
            node.with("--jwt-issuer", jwt::ISSUER);
            node.with("--jwt-keys", &folder.write("keys", &jwt::key_set(1)));
        },
    )
    .await
}

#[tokio::test]
async fn open_streams_get_nothing_after_a_revocation() {
    let (folder, upstream) = (Folder::new(), Upstream::start().await);
    let cluster = start(&folder, &upstream).await;
    let node = &cluster.nodes[0];
    let admin_file = node.data.join("admin.token");
    let old_admin = std::fs::read_to_string(&admin_file).unwrap();
    let streams = [
        ("a narrowed rule", true, open(node, "/-/events", "alice").await),
        ("a removed token", false, open(node, "/-/events", "bob").await),
        ("a removed right", false, open(node, "/-/requests", "watcher").await),
        ("a withdrawn key", false, open(node, "/-/events", &jwt::token(1, &json!({}))).await),
        ("a rotated admin token", false, open(node, "/-/events", old_admin.trim()).await),
    ];
    folder.write("rules", "alice read open/*\nbob read *\nci read *");
    folder.write("tokens", &["alice", "watcher"].map(|name| token_line(name, name)).join("\n"));
    folder.write("keys", &jwt::key_set(2));
    std::fs::write(&admin_file, "new-admin").unwrap();
    let mut reload = authorized("/-/reload", old_admin.trim());
    *reload.method_mut() = Method::POST;
    assert_eq!(send(node.http, reload).await.unwrap().status, 200);
    let after_reload = status(node, "/-/keys", "bob").await;
    eventually("the token is revoked", async || status(node, "/-/keys", "bob").await == 401).await;
    for path in ["/secret/1", "/open/1"] {
        assert_eq!(status(node, path, "new-admin").await, 200);
    }
    let mut wrong = Vec::new();
    for (what, stays_open, body) in streams {
        let text = read_until(body, "open/1").await;
        wrong.extend((text.contains("secret/1") || text.contains("open/1") != stays_open).then_some(what));
    }
    assert_eq!((wrong, after_reload), (vec![], 401));
}

/// Asks for a reload, which fails because a file is unusable.
async fn reload_in_vain(node: &Serve, token: &str) {
    let mut reload = authorized("/-/reload", token);
    *reload.method_mut() = Method::POST;
    assert_eq!(send(node.http, reload).await.unwrap().status, 400);
}

#[tokio::test]
async fn a_removed_line_is_lost_whatever_the_other_lines_and_files_are() {
    let (folder, upstream) = (Folder::new(), Upstream::start().await);
    let cluster = start(&folder, &upstream).await;
    let node = &cluster.nodes[0];
    let admin_file = node.data.join("admin.token");
    let admin = std::fs::read_to_string(&admin_file).unwrap().trim().to_owned();
    let jwt = jwt::token(1, &json!({}));
    let statuses = async || {
        let mut statuses = Vec::new();
        for token in ["alice", "bob", "watcher", &jwt] {
            statuses.push(status(node, "/open/1", token).await);
        }
        statuses
    };
    assert_eq!(statuses().await, [200; 4]);

    let tokens = format!("carol 12ab\n{}\n{}\n", token_line("alice", "alice"), token_line("watcher", "watcher"));
    folder.write("tokens", &tokens);
    std::fs::write(folder.0.path().join("rules"), b"watcher raed *\n# caf\xe9\nalice, bob, ci read *\n").unwrap();
    folder.write("keys", "{");
    reload_in_vain(node, &admin).await;
    assert_eq!(statuses().await, [200, 401, 403, 401]);
    let report = node.doctor().await;
    assert!(["tokens:1:7", "rules: line 2", "keys: EOF"].iter().all(|file| report.contains(file)), "{report}");

    std::fs::remove_file(folder.0.path().join("tokens")).unwrap();
    std::fs::write(&admin_file, format!("{admin}\nsecond")).unwrap();
    reload_in_vain(node, &admin).await;
    assert_eq!(statuses().await, [401; 4]);
    assert_eq!([status(node, "/open/1", &admin).await, status(node, "/open/1", "second").await], [200, 401]);
    let findings = send(node.http, authorized("/-/status?check=true", &admin)).await.unwrap().text();
    assert!(findings.contains("admin.token:2"), "{findings}");

    // From here on, the node notices the changes by itself.
    std::fs::write(&admin_file, "second").unwrap();
    folder.write("tokens", &token_line("bob", "bob"));
    folder.write("rules", "* read *");
    folder.write("keys", &jwt::key_set(1));
    eventually("the files apply", async || statuses().await == [401, 200, 401, 200]).await;
    eventually("the old admin token is revoked", async || status(node, "/open/1", &admin).await == 401).await;
    assert!(!node.doctor().await.contains("repair it"));
}

#[tokio::test]
async fn a_stream_ends_when_its_jwt_expires() {
    let (folder, upstream) = (Folder::new(), Upstream::start().await);
    let cluster = start(&folder, &upstream).await;
    // Ten seconds remain of the minute of leeway.
    let token = jwt::token(1, &json!({ "exp": SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() - 50 }));
    let body = open(&cluster.nodes[0], "/-/events", &token).await;
    timeout(DEADLINE, body.collect()).await.expect("the stream is still open").unwrap();
    assert_eq!(status(&cluster.nodes[0], "/-/keys", &token).await, 401);
}

#[tokio::test]
async fn a_file_that_keeps_its_modification_time_is_reloaded() {
    let (folder, upstream) = (Folder::new(), Upstream::start().await);
    let cluster = start(&folder, &upstream).await;
    let modified = folder.0.path().join("tokens").metadata().unwrap().modified().unwrap();
    File::open(folder.write("tokens", "alice typo")).unwrap().set_modified(modified).unwrap();
    eventually("the token is revoked", async || status(&cluster.nodes[0], "/-/keys", "bob").await == 401).await;
}

#[tokio::test]
async fn a_connection_ends_when_its_client_certificate_is_no_longer_trusted() {
    let (folder, upstream) = (Folder::new(), Upstream::start().await);
    let [kept, revoked] = ["kept", "revoked"].map(|name| {
        let made = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
        (folder.write(name, &(made.cert.pem() + &made.signing_key.serialize_pem())), made.cert.pem())
    });
    let cluster = Cluster::start(0, QUICK, &["--files", &upstream.files_url()]).await;
    let mut node = cluster.node("n1");
    node.with("--http-tls-cert", &kept.0);
    node.with("--http-tls-key", &kept.0);
    node.with("--http-tls-client-ca", &folder.write("ca", &format!("{}{}", kept.1, revoked.1)));
    node.start();
    eventually("the node is ready", async || node.output().contains("ready n1")).await;
    let watch = async |certificate: &str| {
        let url = format!("https://127.0.0.1:{}/-/requests", node.http);
        let mut curl = Command::new("curl");
        curl.args(["-sSN", "--noproxy", "*", "--cacert", &kept.0, "--cert", certificate, &url]);
        let mut curl = curl.stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        timeout(DEADLINE, curl.stdout.as_mut().unwrap().read_u8()).await.unwrap().unwrap();
        curl
    };
    let (mut staying, mut leaving) = (watch(&kept.0).await, watch(&revoked.0).await);
    folder.write("ca", &kept.1);
    timeout(DEADLINE, leaving.wait()).await.expect("the connection is still open").unwrap();
    assert_eq!(staying.try_wait().unwrap(), None);
}
