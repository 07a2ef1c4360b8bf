//! What happened, and why: as it happens, afterwards, and for many who watch.

use std::process::Stdio;

use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    process::{Child, Command},
};

use super::harness::{Cluster, DEADLINE, QUICK, Serve, Upstream, command, eventually, get, raw};

/// What `datad-gossip watch --json` prints, line by line.
struct Watching {
    lines: tokio::io::Lines<BufReader<tokio::process::ChildStdout>>,
    _child: Child,
}

impl Watching {
    fn start(node: &Serve, arguments: &[&str]) -> Self {
        let at = format!("http://127.0.0.1:{}", node.http);
        let mut watch = Command::new(command());
        watch.args(["watch", "--json", "--at", &at]).args(arguments);
        let mut child = watch.stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { lines, _child: child }
    }

    /// The next event of this kind at `node`.
    async fn until(&mut self, node: &str, kind: &str) -> Value {
        let found = async {
            loop {
                let line = self.lines.next_line().await.unwrap().expect("it goes on");
                let event: Value = serde_json::from_str(&line).unwrap();
                if event["event"] == kind && event["node"] == node {
                    return event;
                }
            }
        };
        tokio::time::timeout(DEADLINE, found).await.unwrap_or_else(|_| panic!("{node} does not tell of {kind}"))
    }
}

#[tokio::test]
async fn a_copy_names_the_death_that_caused_it_at_every_node_and_after_a_restart() {
    let upstream = Upstream::start().await;
    upstream.put_file("a/file", b"content".to_vec(), "text/plain");
    let mut cluster = Cluster::start(3, QUICK, &["--files", &upstream.files_url()]).await;
    let mut watching = Watching::start(&cluster.nodes[0], &["a/", "--since", "1h"]);
    assert!(get(cluster.nodes[0].http, "/a/file").await.unwrap().status.is_success());
    let holders = cluster.until_held("a/file", 2).await;
    let third = cluster.other_than(&holders).name.clone();
    // Not the node that the command asks.
    let victim = holders.iter().find(|name| *name != "n1").unwrap().clone();
    let survivor = holders.iter().find(|name| **name != victim).unwrap().clone();
    watching.until(&survivor, if survivor == "n1" { "fetched" } else { "copied" }).await;
    cluster.by_name_mut(&victim).kill9();
    let copied = watching.until(&third, "copied").await;
    assert_eq!(copied["key"], "a/file");
    let cause = copied["because"]["text"].as_str().unwrap_or_default();
    assert_eq!(cause, format!("{victim} is dead"), "{copied}");

    // The node writes events down a moment after they happen.
    let node = cluster.by_name_mut(&third);
    eventually("the event is on disk", async || {
        std::fs::read_to_string(node.data.join("node/events")).is_ok_and(|text| text.contains("\"copied\""))
    })
    .await;
    node.kill9();
    node.restart().await;
    let told = node.ask(&["history", "a/file"]).await.unwrap();
    let copy = told.lines().find(|line| line.contains(&format!("{third}  a/file was copied"))).unwrap();
    assert!(copy.contains(&format!("<- {victim} is dead")), "{told}");
}

#[tokio::test]
async fn every_change_is_an_event_that_names_the_client_and_refused_ones_are_too() {
    let upstream = Upstream::start().await;
    let cluster = Cluster::start(1, QUICK, &["--files", &upstream.files_url()]).await;
    let node = &cluster.nodes[0];
    let mut watching = Watching::start(node, &["--since", "1h"]);
    let refused = raw(node.http, "PUT", "/-/pins/a/b").await;
    assert_eq!(refused.0, 401);
    let event = watching.until("n1", "change_refused").await;
    let text = event["text"].as_str().unwrap();
    assert!(text.contains("PUT /-/pins/a/b") && text.contains("127.0.0.1:") && text.contains("401"), "{text}");
    let token = node.data.join("admin.token").display().to_string();
    node.ask(&["pin", "a/b", "--admin-token-file", &token]).await.unwrap();
    assert_eq!(watching.until("n1", "pin").await["key"], "a/b");
    let text = watching.until("n1", "change").await["text"].to_string();
    assert!(text.contains("PUT /-/pins/a/b") && text.contains("(the operator)"), "{text}");
    assert!(node.log().contains("datad_gossip::audit"), "the log has them, too");
}

#[tokio::test]
async fn a_client_goes_on_after_the_last_event_that_it_has_read_and_a_node_that_stops_does_not_wait_for_it() {
    let upstream = Upstream::start().await;
    let mut cluster = Cluster::start(1, QUICK, &["--files", &upstream.files_url()]).await;
    let node = &mut cluster.nodes[0];
    for name in ["one", "two"] {
        upstream.put_file(name, b"x".to_vec(), "text/plain");
        assert!(get(node.http, &format!("/{name}")).await.unwrap().status.is_success());
        eventually("it is stored", async || !node.ready_holders(name).await.is_empty()).await;
    }
    let stream = async |http: u16, fields: &str, until: &str| {
        let mut stream = TcpStream::connect(("127.0.0.1", http)).await.unwrap();
        let path = "/-/events?since=1h";
        stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n{fields}\r\n").as_bytes()).await.unwrap();
        let mut text = String::new();
        let read = async {
            while !text.contains(until) {
                let mut part = vec![0; 4096];
                let length = stream.read(&mut part).await.unwrap();
                assert!(length > 0, "{text}");
                text.push_str(&String::from_utf8_lossy(&part[..length]));
            }
        };
        tokio::time::timeout(DEADLINE, read).await.unwrap();
        (stream, text)
    };
    let (_, text) = stream(node.http, "", "\"key\":\"two\"").await;
    let id = text.split("id: ").find(|event| event.contains("\"key\":\"one\"")).unwrap().lines().next().unwrap();
    let (open, text) = stream(node.http, &format!("last-event-id: {id}\r\n"), "\"key\":\"two\"").await;
    assert!(!text.contains("\"key\":\"one\""), "{text}");
    assert!(node.sigterm().await.success());
    assert!(!node.log().contains("shutdown timeout reached"), "the stream ends with the node");
    drop(open);
}

#[tokio::test]
async fn a_thousand_clients_that_watch_and_read_nothing_cost_little_memory() {
    const WATCHERS: usize = 1_000;
    let upstream = Upstream::start().await;
    let cluster = Cluster::start(1, QUICK, &["--files", &upstream.files_url()]).await;
    let node = &cluster.nodes[0];
    let before = node.memory_mib();
    let mut streams = Vec::new();
    for _ in 0..WATCHERS {
        let mut stream = TcpStream::connect(("127.0.0.1", node.http)).await.unwrap();
        stream.write_all(b"GET /-/events?since=1h HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
        // Its head, so that it counts as watching.
        let mut head = [0; 15];
        stream.read_exact(&mut head).await.unwrap();
        assert_eq!(&head, b"HTTP/1.1 200 OK");
        streams.push(stream);
    }
    for number in 0..100 {
        let name = format!("file-{number}");
        upstream.put_file(&name, b"x".to_vec(), "text/plain");
        assert!(get(node.http, &format!("/{name}")).await.unwrap().status.is_success());
    }
    let growth = node.memory_mib().saturating_sub(before);
    assert!(growth < 64, "{growth} MiB");
}

#[tokio::test]
async fn past_events_of_all_nodes_come_in_order_of_time() {
    const KEYS: usize = 6;
    let upstream = Upstream::start().await;
    let cluster = Cluster::start(3, QUICK, &["--files", &upstream.files_url()]).await;
    for key in (0..KEYS).map(|number| format!("a/{number}")) {
        upstream.put_file(&key, "content", "text/plain");
        get(cluster.nodes[0].http, &format!("/{key}")).await.unwrap();
        cluster.until_held(&key, 2).await;
    }
    for reader in ["starts the feed", "joins it"] {
        let (mut watching, mut times) = (Watching::start(&cluster.nodes[0], &["a/", "--since", "1h"]), Vec::new());
        while times.len() < 2 * KEYS {
            let line = tokio::time::timeout(DEADLINE, watching.lines.next_line()).await.unwrap().unwrap().unwrap();
            times.push(serde_json::from_str::<Value>(&line).unwrap()["at_ms"].as_u64().unwrap());
        }
        assert!(times.is_sorted(), "the reader that {reader}: {times:?}");
    }
}
