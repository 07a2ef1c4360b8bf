//! Only the admin sees the queries and forwarded headers of keys.

use std::process::Output;

use bytes::Bytes;
use datad_gossip::gateway::token_line;
use http::Request;
use http_body_util::Empty;
use serde_json::{Value, json};

use super::{
    Folder, authorized,
    revocation::{open, read_until},
};
use crate::harness::{Answer, Cluster, QUICK, Serve, Upstream, command, send};

/// `bob` has every right that a rule can grant.
async fn start(folder: &Folder, upstream: &Upstream) -> Cluster {
    for name in ["file", "last"] {
        upstream.put_file(name, "content", "text/plain");
    }
    let rules = folder.write("rules", "bob read,update,pin,deny,monitor *");
    let tokens = folder.write("tokens", &token_line("bob", "bob"));
    let files = upstream.files_url();
    let options = ["--files", &files, "--cache-rule", "* forward-header=x-key", "--auth", "tokens"];
    Cluster::start(2, QUICK, &[&options[..], &["--rules", &rules, "--tokens", &tokens]].concat()).await
}

async fn download(cluster: &Cluster) {
    let node = &cluster.nodes[0];
    let mut with_header = authorized("/file", "bob");
    with_header.headers_mut().insert("x-key", "two CANARY words".parse().unwrap());
    assert_eq!(send(node.http, with_header).await.unwrap().status, 200);
    for (path, status) in
        [("/file?sig=CANARY1", 200), ("/file?sig=CANARY2", 200), ("/none?CANARY", 404), ("/last", 200)]
    {
        assert_eq!(as_bob(node, path).await.status, status, "{path}");
    }
    cluster.until_stored().await;
}

async fn as_bob(node: &Serve, path: &str) -> Answer {
    send(node.http, authorized(path, "bob")).await.unwrap()
}

async fn document(node: &Serve, path: &str) -> Value {
    let answer = as_bob(node, path).await;
    assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    serde_json::from_slice(&answer.body).unwrap()
}

async fn run_as_bob(folder: &Folder, node: &Serve, arguments: &[&str]) -> Output {
    let at = format!("127.0.0.1:{}", node.http);
    let mut program = tokio::process::Command::new(command());
    program.args(arguments).args(["--at", &at, "--token-file", &folder.write("bob.token", "bob")]);
    program.output().await.unwrap()
}

#[tokio::test]
async fn only_the_admin_sees_the_query_and_the_headers_of_a_key() {
    let (folder, upstream) = (Folder::new(), Upstream::start().await);
    let cluster = start(&folder, &upstream).await;
    let feed = open(&cluster.nodes[0], "/-/requests", "bob").await;
    download(&cluster).await;
    let node = &cluster.nodes[0];
    node.ask(&["pin", "file/%3Fsig=CANARY1"]).await.unwrap();
    node.ask(&["pin", "last"]).await.unwrap();
    let mut seen = vec![read_until(feed, "\"last\"").await];
    seen.push(read_until(open(node, "/-/events?since=1h", "bob").await, "/-/pins/last").await);
    assert!(seen[0].contains("file/%3F*") && seen[1].contains("/-/pins/file/%253F*"), "{seen:?}");
    for route in [
        "keys",
        "keys?state=any&sizes=true",
        "keys?state=failed",
        "keys?under_replicated=true",
        "locate/file",
        "locate/*",
        "locate/file?explain=true",
        "history/file",
        "history/*",
        "pins",
        "space",
        "status?check=true",
        "metrics",
    ] {
        for node in &cluster.nodes {
            let answer = as_bob(node, &format!("/-/{route}")).await;
            assert_eq!(answer.status, 200, "{route}");
            seen.push(format!("{route}: {}", answer.text()));
        }
    }
    let export = run_as_bob(&folder, node, &["export"]).await;
    assert!(!export.status.success() && export.stdout.is_empty(), "{export:?}");
    let update = run_as_bob(&folder, node, &["update", "file/%3F*", "--wait", "--json"]).await;
    assert!(update.status.success(), "{update:?}");
    seen.extend([format!("{export:?}"), format!("{update:?}")]);
    seen.retain(|text| text.contains("CANARY") || text.contains("words"));
    assert!(seen.is_empty(), "{seen:#?}");

    for arguments in [&["keys"][..], &["locate", "file"], &["history", "file"], &["export"]] {
        assert!(node.ask(arguments).await.unwrap().contains("sig=CANARY1"), "{arguments:?}");
    }
}

#[tokio::test]
async fn no_search_tells_a_right_guess_from_a_wrong_one() {
    let (folder, upstream) = (Folder::new(), Upstream::start().await);
    let cluster = start(&folder, &upstream).await;
    download(&cluster).await;
    let node = &cluster.nodes[0];
    for (route, field) in [
        ("keys?prefix=file/%253Fsig=GUESS", ""),
        ("keys?after=file/%253Fsig=GUESS", ""),
        ("keys?state=any&prefix=file/%253Fsig=GUESS", "/0/key"),
        ("space?prefix=file/%253Fsig=GUESS", "/sources/0/name"),
        ("locate/*GUESS*", "/keys"),
        ("history/*GUESS*", "/events"),
    ] {
        let ask = async |guess| document(node, &format!("/-/{}", route.replace("GUESS", guess))).await;
        assert_eq!(ask("CAN").await.pointer(field), ask("XYZ").await.pointer(field), "{route}");
    }
    let update = Request::post("/-/update/*CAN*").header("authorization", "Bearer bob").body(Empty::<Bytes>::new());
    assert_eq!(send(node.http, update.unwrap()).await.unwrap().status, 404);

    let mut listed = Vec::new();
    let mut next = "/-/keys?prefix=file&limit=1".to_owned();
    while !next.is_empty() && listed.len() < 9 {
        let page = as_bob(node, &next).await;
        listed.extend(serde_json::from_slice::<Vec<Value>>(&page.body).unwrap());
        next = page.header("link").split(['<', '>']).nth(1).unwrap_or_default().to_owned();
        assert!(!next.contains("CANARY"), "{next}");
    }
    assert_eq!(listed, [json!("file/%23x-key=*"), json!("file/%3F*")]);
    let explained = document(node, "/-/locate/file/%253F*?explain=true").await;
    assert_eq!(explained["keys"].as_array().unwrap().len(), 3, "{explained}");
}
