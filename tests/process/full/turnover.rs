//! Caches that stay full while new files keep arriving.

use std::{ops::Range, time::Duration};

use futures::{StreamExt, stream};
use serde_json::Value;

use super::super::harness::{Browser, Cluster, Serve, Upstream, eventually, get};

/// Each node has space for 128 files, and evicts beyond 108.
const CONFIG: &str = "profile = \"local\"\ntrim_delay = \"1s\"\ncache_size = \"2MiB\"\n";
const FILE_BYTES: usize = 15_000;

/// An origin, and the prefix of its keys.
struct Source {
    origin: Upstream,
    prefix: &'static str,
}

impl Source {
    async fn start(prefix: &'static str) -> Self {
        Self { origin: Upstream::start().await, prefix }
    }

    fn mirror(&self) -> String {
        format!("{}:files={}", self.prefix.trim_end_matches('/'), self.origin.files_url())
    }

    async fn cluster(&self, nodes: usize, options: &[&str]) -> Cluster {
        let (mirror, url) = (self.mirror(), self.origin.files_url());
        let source = if self.prefix.is_empty() { ["--files", &url] } else { ["--mirror", &mirror] };
        Cluster::start(nodes, CONFIG, &[&source, options, &["--log", "info"]].concat()).await
    }

    /// Creates the files, and reads each once.
    async fn read(&self, node: &Serve, folder: &str, numbers: Range<usize>) {
        let read = |number| async move {
            self.origin.put_file(&format!("{folder}/{number}"), vec![7; FILE_BYTES], "text/plain");
            let response = get(node.http, &format!("/{}{folder}/{number}", self.prefix)).await.unwrap();
            assert!(response.status == 200 && response.body.len() == FILE_BYTES, "{}", response.text());
        };
        stream::iter(numbers).for_each_concurrent(2, read).await;
    }

    /// Counts the files that have at least this many copies.
    async fn held(&self, node: &Serve, folder: &str, copies: usize) -> usize {
        let keys = json(node, &format!("/-/keys?state=any&limit=1000&prefix={}{folder}/", self.prefix)).await;
        let ready = |key: &Value| key["holders"].as_array().unwrap().iter().filter(|it| it["state"] == "ready").count();
        keys.as_array().unwrap().iter().filter(|key| ready(key) >= copies).count()
    }

    /// Reads 30 files several times, and then scans more files than the cluster can hold.
    async fn fill(&self, cluster: &Cluster) {
        for node in cluster.nodes.iter().cycle().take(9) {
            self.read(node, "popular", 0..30).await;
        }
        self.read(&cluster.nodes[0], "once", 0..450).await;
        cluster.nodes[0].ask(&["wait"]).await.unwrap();
    }
}

async fn json(node: &Serve, path: &str) -> Value {
    serde_json::from_slice(&get(node.http, path).await.unwrap().body).unwrap()
}

async fn findings(node: &Serve) -> Vec<Value> {
    json(node, "/-/status?check=true").await["findings"].as_array().unwrap().clone()
}

#[tokio::test]
async fn a_full_node_stores_new_files_of_a_distant_origin_and_keeps_those_that_it_has_deleted() {
    let files = Source::start("").await;
    let cluster = files.cluster(1, &[]).await;
    let node = &cluster.nodes[0];
    files.read(node, "deleted", 0..5).await;
    (0..5).for_each(|number| files.origin.remove_file(&format!("deleted/{number}")));
    files.read(node, "old", 0..100).await;
    files.origin.set_delay(Duration::from_millis(100));
    files.read(node, "new", 0..60).await;
    eventually("old files have made way", async || files.held(node, "old", 1).await < 60).await;
    assert_eq!(files.held(node, "deleted", 1).await, 5);
}

#[tokio::test]
async fn a_mirror_evicts_without_asking_its_origin_unless_that_is_failing() {
    let (a, b) = (Source::start("a/").await, Source::start("b/").await);
    let cluster = a.cluster(1, &["--mirror", &b.mirror()]).await;
    let node = &cluster.nodes[0];
    a.read(node, "old", 0..105).await;
    a.origin.set_down(true);
    assert!(get(node.http, "/a/missing").await.unwrap().status.is_server_error());
    b.read(node, "new", 0..40).await;
    assert_eq!(a.held(node, "old", 1).await, 105);

    a.origin.set_down(false);
    a.read(node, "back", 0..1).await;
    (0..105).for_each(|number| a.origin.remove_file(&format!("old/{number}")));
    let (requests, mut next) = (a.origin.requests(), 0);
    while a.held(node, "old", 1).await > 0 {
        assert!(next < 2_000, "the deleted files stay");
        b.read(node, "later", next..next + 20).await;
        next += 20;
    }
    assert_eq!(a.origin.requests(), requests);
}

#[tokio::test]
async fn popular_files_keep_their_replicas_through_a_scan_a_restart_and_a_drain() {
    let mirror = Source::start("m/").await;
    let mut cluster = mirror.cluster(3, &[]).await;
    mirror.fill(&cluster).await;
    assert_eq!(mirror.held(&cluster.nodes[0], "popular", 2).await, 30);
    for node in &mut cluster.nodes {
        assert!(node.sigterm().await.success());
        node.restart().await;
        node.ask(&["wait"]).await.unwrap();
    }
    let node = &cluster.nodes[0];
    mirror.read(node, "later", 0..300).await;
    assert_eq!((mirror.held(node, "popular", 2).await, mirror.held(node, "later", 2).await), (30, 0));

    let requests = mirror.origin.requests();
    let drained: Value = serde_json::from_str(&node.ask(&["drain", "n3", "--json"]).await.unwrap()).unwrap();
    assert!(drained["handed_off"] != 0 && drained["evicted"] != 0 && drained["remaining"] == 0, "{drained}");
    node.ask(&["wait"]).await.unwrap();
    eventually("popular files are replicated again", async || mirror.held(node, "popular", 2).await == 30).await;
    assert_eq!(mirror.origin.requests(), requests);
}

#[tokio::test]
async fn a_crash_of_a_pure_cache_causes_no_download_within_the_repair_delay() {
    let files = Source::start("").await;
    let mut cluster = files.cluster(3, &["--last-copies", "drop", "--repair-delay", "1h"]).await;
    files.fill(&cluster).await;
    assert_eq!(files.held(&cluster.nodes[0], "popular", 2).await, 30);
    assert_crash_is_quiet(&mut cluster, &files).await;
}

#[tokio::test]
async fn a_crash_of_a_mirror_with_space_causes_no_download_after_the_repair_delay_either() {
    let mirror = Source::start("m/").await;
    let mut cluster = mirror.cluster(3, &["--replicas", "1", "--repair-delay", "0s"]).await;
    mirror.read(&cluster.nodes[0], "once", 0..30).await;
    assert_crash_is_quiet(&mut cluster, &mirror).await;
}

async fn assert_crash_is_quiet(cluster: &mut Cluster, source: &Source) {
    let requests = source.origin.requests();
    cluster.nodes[2].kill9();
    for node in cluster.running() {
        eventually("it has checked all keys after the crash", async || {
            node.state_of("n3").await == "dead" && node.status().await.unwrap()["converged"] == true
        })
        .await;
    }
    assert_eq!(source.origin.requests(), requests);
}

#[tokio::test]
async fn an_outage_is_one_finding_and_stops_a_drain_that_would_lose_keys() {
    let mirror = Source::start("m/").await;
    let cluster = mirror.cluster(2, &["--drain-timeout", "2s"]).await;
    let node = &cluster.nodes[0];
    mirror.read(node, "once", 0..260).await;
    node.ask(&["wait"]).await.unwrap();
    eventually("being full is no finding", async || findings(node).await.is_empty()).await;
    assert!(!node.log().contains("was fetched") && !node.log().contains("was evicted"), "{}", node.log());
    let mut browser = Browser::open(&format!("http://127.0.0.1:{}/-/", node.http)).await;
    let page = browser.until_shown(&[">healthy;", ">miss latency ", ">Unused data stays for about", "serves"]).await;
    assert!(!page.contains("was fetched") && !page.contains("was evicted"));

    mirror.origin.set_down(true);
    for number in 0..10 {
        let response = get(cluster.nodes[number % 2].http, &format!("/m/missing/{number}")).await.unwrap();
        assert!(response.status.is_server_error());
    }
    browser.until_shown(&["2 members report this; 10 of 270 requests for m"]).await;
    assert!(node.ask(&["doctor"]).await.unwrap_err().contains("1 problem found"));

    let refusal = node.ask(&["drain", "n2"]).await.unwrap_err();
    assert!(refusal.contains("no other live node has") && refusal.matches("m/once/").count() == 3, "{refusal}");
}
