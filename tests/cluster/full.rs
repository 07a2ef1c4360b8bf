//! Nodes whose disks fill up: they take no new keys, give up copies that others have too, lose
//! nothing, and take keys again when there is space.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use async_trait::async_trait;
use datad_gossip::{
    Client,
    config::{LastCopies, NodeConfig},
    key::Key,
    provider::{Body, Capacity, Provider, ProviderError, ServeError, UpdateContext, UpdateError},
    providers::Memory,
};
use futures::stream::BoxStream;
use http::{Request, Response, StatusCode};

use crate::common::{Cluster, DEADLINE, eventually, fetch, key, name, quick};

const VALUE: &str = "ten bytes.";

fn config(replicas: usize) -> NodeConfig {
    let mut config = quick();
    config.replicas = replicas;
    config
}

async fn until_accepting(cluster: &Cluster, who: &str, accepting: bool) {
    for member in cluster.members.values() {
        let client = member.node.client();
        let says = |view: &datad_gossip::View| view.member(&name(who)).is_some_and(|it| it.accepting == accepting);
        let seen = tokio::time::timeout(DEADLINE, client.view_when(says)).await;
        assert!(seen.is_ok(), "{} does not see that {who} accepts: {accepting}", member.node.name());
    }
}

fn good() -> (StatusCode, String) {
    (StatusCode::OK, VALUE.to_owned())
}

/// Keys that no node has yet and whose first owner is `who`.
fn new_keys_of(client: &Client, who: &str, prefix: &str, count: usize) -> Vec<String> {
    let names = (0..).map(|number| format!("{prefix}{number}"));
    names.filter(|text| client.locate(&key(text)).owners[0] == name(who)).take(count).collect()
}

#[tokio::test]
async fn a_full_node_gets_no_new_keys_and_gives_up_cold_copies_until_there_is_space() {
    let cluster = Cluster::with_config(3, config(2)).await;
    let old: Vec<String> = (0..60).map(|number| format!("old{number}")).collect();
    for text in &old {
        cluster.upstream.put(text, VALUE);
        cluster.any().update(&key(text)).await.unwrap();
    }
    for text in &old {
        cluster.until_replicated(text, 2).await;
    }
    let (n1, memory) = (cluster.client("n1"), &cluster.members["n1"].memory);
    let had: Vec<&String> = old.iter().filter(|text| memory.bytes(&key(text)).is_some()).collect();
    // Half of its keys are in use, and so are not the ones to go.
    let warm: BTreeSet<&String> = had.iter().step_by(2).copied().collect();
    for text in &warm {
        assert_eq!(fetch(&n1, text).await.unwrap(), good());
    }
    let status = n1.status().await;
    assert_eq!((status.full, status.disk), (false, None));

    let used = 10 * had.len() as u64;
    memory.limit(Some(used));
    until_accepting(&cluster, "n1", false).await;
    let status = n1.status().await;
    assert!(status.full && status.disk.is_some_and(|disk| disk.total == used), "{status:?}");
    let is_cold = |text: &&&String| !warm.contains(**text);
    eventually("it gives up cold keys, to below the low watermark", || async {
        (memory.held() as f64) < 0.8 * had.len() as f64
    })
    .await;
    let cold = had.iter().filter(is_cold).filter(|text| memory.bytes(&key(text)).is_some()).count();
    assert!(cold > 0, "no more than needed");
    for text in &warm {
        assert!(memory.bytes(&key(text)).is_some(), "{text} is in use");
    }
    until_accepting(&cluster, "n1", true).await;
    for text in &old {
        let client = cluster.client("n2");
        eventually("other nodes took over the keys that it gave up", || async {
            client.nodes_for_key(&key(text)).len() >= 2
        })
        .await;
        assert_eq!(fetch(&client, text).await.unwrap(), good());
    }

    // The disk fills again, with other data.
    memory.limit(Some(0));
    until_accepting(&cluster, "n1", false).await;
    for (number, text) in (0..30).map(|number| (number, format!("new{number}"))) {
        cluster.upstream.put(&text, VALUE);
        let asked = cluster.client(["n1", "n2", "n3"][number % 3]);
        assert_eq!(fetch(&asked, &text).await.unwrap(), good());
        cluster.until_replicated(&text, 2).await;
        assert!(memory.bytes(&key(&text)).is_none(), "{text} is new");
    }

    memory.limit(None);
    until_accepting(&cluster, "n1", true).await;
    for text in new_keys_of(&n1, "n1", "later", 5) {
        cluster.upstream.put(&text, VALUE);
        assert_eq!(fetch(&cluster.client("n2"), &text).await.unwrap(), good());
        cluster.until_replicated(&text, 2).await;
        assert!(memory.bytes(&key(&text)).is_some(), "{text} belongs there");
    }
}

#[tokio::test]
async fn a_key_that_does_not_fit_on_its_only_owner_is_fetched_by_another_node() {
    let cluster = Cluster::with_config(3, config(1)).await;
    let (client, memory) = (cluster.client("n2"), &cluster.members["n1"].memory);
    for text in new_keys_of(&client, "n1", "old", 17) {
        cluster.upstream.put(&text, VALUE);
        assert_eq!(fetch(&client, &text).await.unwrap(), good());
    }
    // Between the watermarks: it takes new keys.
    memory.limit(Some(200));
    let n1 = cluster.client("n1");
    let seen = Some(Capacity { used: 170, total: 200 });
    eventually("it has seen that", || async { n1.status().await.disk == seen }).await;
    assert!(!n1.status().await.full);

    let large = "x".repeat(100);
    for text in new_keys_of(&client, "n1", "large", 3) {
        cluster.upstream.put(&text, &large);
        assert_eq!(fetch(&client, &text).await.unwrap(), (StatusCode::OK, large.clone()));
        assert!(memory.bytes(&key(&text)).is_none());
    }
    assert!(n1.status().await.full, "it was refused");
    assert_eq!(memory.held(), 17, "its only copies stay");
}

/// Two nodes that have 20 keys, `old/0` and so on; the first two are pinned. Each key is on one node.
async fn cluster_with_keys(last_copies: LastCopies) -> Cluster {
    let mut config = config(1);
    config.last_copies = last_copies;
    // A key is not given up within this time of its last use.
    config.request_timeout = Duration::from_secs(2);
    let cluster = Cluster::with_config(2, config).await;
    for number in 0..20 {
        let text = format!("old/{number}");
        cluster.upstream.put(&text, VALUE);
        assert_eq!(fetch(&cluster.any(), &text).await.unwrap(), good());
    }
    for text in ["old/0", "old/1"] {
        cluster.any().pin(&key(text), None).await.unwrap();
    }
    cluster
}

/// Shrinks each disk to what it holds, and waits until the nodes have measured that.
async fn fill(cluster: &Cluster) {
    for member in cluster.members.values() {
        member.memory.limit(Some(10 * member.memory.held() as u64));
    }
    for member in cluster.members.values() {
        eventually("the disk is measured", || async { member.node.client().status().await.disk.is_some() }).await;
    }
}

/// Only for nodes that cannot evict: others are full for a moment, which a test may miss.
async fn fill_for_good(cluster: &Cluster) {
    fill(cluster).await;
    for who in ["n1", "n2"] {
        until_accepting(cluster, who, false).await;
    }
}

fn held(cluster: &Cluster, text: &str) -> bool {
    cluster.members.values().any(|member| member.memory.bytes(&key(text)).is_some())
}

fn held_of(cluster: &Cluster, texts: impl IntoIterator<Item = String>) -> usize {
    texts.into_iter().filter(|text| held(cluster, text)).count()
}

#[tokio::test]
async fn when_all_nodes_are_full_cold_keys_make_space_for_new_ones() {
    let cluster = cluster_with_keys(LastCopies::Evict).await;
    cluster.upstream.lose("old/2");
    fill(&cluster).await;
    for number in 0..8 {
        let text = format!("new/{number}");
        cluster.upstream.put(&text, VALUE);
        let asked = cluster.client(["n1", "n2"][number % 2]);
        eventually(&format!("{text} is served"), || async {
            match fetch(&asked, &text).await {
                Ok(answer) => answer == good(),
                // There is no space now, and the client gets a time to try again.
                Err(error) => {
                    assert!(error.to_string().contains("full") || error.to_string().contains("still"), "{error}");
                    false
                }
            }
        })
        .await;
        for kept in ["old/0", "old/1", "old/2"] {
            assert!(held(&cluster, kept), "{kept} is pinned, or the origin has lost it");
        }
    }
    let client = cluster.client("n1");
    let status = client.status().await;
    assert!(status.keys < 28, "keys that were given up are not known any more: {}", status.keys);
    let gone = (3..20).map(|number| format!("old/{number}")).find(|text| !held(&cluster, text)).unwrap();
    eventually("a key that was given up is fetched again on request", || async {
        fetch(&client, &gone).await.is_ok_and(|answer| answer == good())
    })
    .await;
}

#[tokio::test]
async fn no_only_copy_goes_while_the_origin_is_down() {
    let cluster = cluster_with_keys(LastCopies::Evict).await;
    cluster.upstream.set_down(true);
    let before = cluster.upstream.asks();
    fill_for_good(&cluster).await;
    eventually("the origin was asked", || async { cluster.upstream.asks() > before }).await;
    // Each node asks about three keys, and then does not ask this origin for a while.
    let refused = fetch(&cluster.any(), "new").await.unwrap_err().to_string();
    assert!(refused.contains("full") || refused.contains("still"), "{refused}");
    assert_eq!(held_of(&cluster, (0..20).map(|number| format!("old/{number}"))), 20);
    assert!(cluster.upstream.asks() <= before + 6, "{} questions", cluster.upstream.asks() - before);
}

#[tokio::test]
async fn only_copies_stay_if_the_operator_demands_it() {
    let cluster = cluster_with_keys(LastCopies::Keep).await;
    fill_for_good(&cluster).await;
    cluster.upstream.put("new", VALUE);
    let refused = fetch(&cluster.any(), "new").await.unwrap_err().to_string();
    assert!(refused.contains("full") || refused.contains("still"), "{refused}");
    assert_eq!(held_of(&cluster, (0..20).map(|number| format!("old/{number}"))), 20);
}

#[tokio::test]
async fn the_status_names_pins_that_do_not_fit() {
    let cluster = cluster_with_keys(LastCopies::Keep).await;
    fill_for_good(&cluster).await;
    cluster.upstream.put("wanted", VALUE);
    let client = cluster.client("n1");
    client.pin(&key("wanted"), None).await.unwrap();
    eventually("the status shows what the pin waits for", || async {
        client
            .status()
            .await
            .waiting_for
            .iter()
            .any(|what| what.contains("disk space") && what.contains("1 pinned key"))
    })
    .await;
}

#[tokio::test]
async fn when_all_nodes_are_full_new_keys_are_refused_and_old_ones_served() {
    let cluster = Cluster::with_config(2, config(2)).await;
    cluster.upstream.put("old", VALUE);
    fetch(&cluster.any(), "old").await.unwrap();
    // Otherwise one of them would give it up, and have space.
    cluster.any().pin(&key("old"), None).await.unwrap();
    cluster.until_replicated("old", 2).await;
    for member in cluster.members.values() {
        member.memory.limit(Some(10));
    }
    for who in ["n1", "n2"] {
        until_accepting(&cluster, who, false).await;
    }
    cluster.upstream.put("new", VALUE);
    let refused = fetch(&cluster.any(), "new").await.unwrap_err().to_string();
    assert!(refused.contains("full"), "{refused}");
    for who in ["n1", "n2"] {
        assert_eq!(fetch(&cluster.client(who), "old").await.unwrap(), good());
    }
}

#[tokio::test]
async fn a_key_is_updated_while_the_cache_exceeds_its_size() {
    let mut cluster = Cluster::with_config(0, config(1)).await;
    let memory = cluster.upstream.memory();
    for number in 0..2_000 {
        cluster.upstream.put(&format!("old/{number}"), VALUE);
        memory.insert(key(&format!("old/{number}")), VALUE);
    }
    cluster.add("n1", memory.clone()).await;
    let client = cluster.client("n1");
    eventually("it has found its keys", || async { client.status().await.keys == 2_000 }).await;
    client.pin(&key("old/0"), None).await.unwrap();

    cluster.upstream.put("old/0", "a longer value");
    memory.limit(Some(500));
    client.update(&key("old/0")).await.unwrap();
    assert_eq!(fetch(&client, "old/0").await.unwrap().1, "a longer value");
}

/// A disk that gets plenty of space at the first eviction, as if another program had deleted its files.
struct FreedByOthers(Memory);

#[async_trait]
impl Provider for FreedByOthers {
    fn inner(&self) -> Option<&dyn Provider> {
        Some(&self.0)
    }

    async fn has(&self, key: &Key) -> Result<bool, ProviderError> {
        self.0.has(key).await
    }

    fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
        self.0.keys()
    }

    async fn update(&self, key: &Key, context: UpdateContext) -> Result<(), UpdateError> {
        self.0.update(key, context).await
    }

    async fn remove(&self, key: &Key) -> Result<(), ProviderError> {
        self.0.limit(Some(1_000_000));
        self.0.remove(key).await
    }

    async fn serve(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        self.0.serve(key, request).await
    }
}

#[tokio::test]
async fn an_eviction_for_a_large_key_stops_when_the_disk_has_space_again() {
    let cluster = Cluster::with_config(0, config(1)).await;
    let memory = cluster.upstream.memory();
    for number in 0..2_000 {
        cluster.upstream.put(&format!("old/{number}"), VALUE);
        memory.insert(key(&format!("old/{number}")), VALUE);
    }
    memory.limit(Some(26_000));
    let node = cluster.builder("n1").provider(Arc::new(FreedByOthers(memory.clone()))).start().await.unwrap();
    let client = node.client();
    eventually("it has found its keys", || async { client.status().await.keys == 2_000 }).await;

    // This needs the space of 600 keys. They are evicted in batches of 256.
    cluster.upstream.put("large", &"x".repeat(12_000));
    eventually("the large key is stored", || async {
        let _ = client.update(&key("large")).await;
        memory.bytes(&key("large")).is_some()
    })
    .await;
    let evicted = 2_001 - memory.held();
    assert!((1..=256).contains(&evicted), "{evicted} keys were evicted");
}
