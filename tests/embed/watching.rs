//! Streams of changes end with the present state, however slow their readers are.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use datad_gossip::{
    ClusterKey, Credentials, Node, WatchEvent,
    admin::HoldingState,
    config::NodeConfig,
    key::Key,
    provider::{Body, Ownership, Provider, ProviderError, ServeError, UpdateContext, UpdateError, WatchOwnership},
    providers::{ByPrefix, Memory},
};
use futures::{Stream, StreamExt, stream::BoxStream};
use http::{Request, Response};

use crate::common::{Cluster, DEADLINE, eventually, fetch, key, name};

/// Reads until an item satisfies `condition`.
async fn until<T>(stream: &mut (impl Stream<Item = T> + Unpin), mut condition: impl FnMut(&T) -> bool) -> T {
    let read = async {
        loop {
            let item = stream.next().await.expect("the node runs");
            if condition(&item) {
                break item;
            }
        }
    };
    tokio::time::timeout(DEADLINE, read).await.expect("it never came")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_of_a_key_learns_who_has_it_and_who_dies() {
    let mut cluster = Cluster::start(3).await;
    cluster.upstream.put("k", "value");
    let mut holders = cluster.client("n1").watch(&key("k")).unwrap();
    assert!(holders.next().await.unwrap().is_empty(), "the present state comes first");
    fetch(&cluster.client("n1"), "k").await.unwrap();
    let ready = |holders: &Vec<datad_gossip::admin::Holding>| {
        holders.iter().filter(|holding| holding.state == HoldingState::Ready).count()
    };
    let two = until(&mut holders, |holders| ready(holders) == 2).await;
    let victim = two.iter().find(|holding| holding.node != name("n1")).unwrap().node.clone();
    cluster.kill(victim.as_str());
    until(&mut holders, |holders| holders.iter().all(|holding| holding.node != victim)).await;
    cluster.client("n1").forget(&key("k")).await.unwrap();
    until(&mut holders, Vec::is_empty).await;
    let client = cluster.client("n1");
    cluster.kill("n1");
    let ends = async { while holders.next().await.is_some() {} };
    tokio::time::timeout(DEADLINE, ends).await.expect("the stream ends with its node");
    drop(client);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_reader_of_a_prefix_gets_the_latest_state_of_each_key() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client("n2");
    for number in 0..20 {
        cluster.upstream.put(&format!("a/{number}"), "value");
        cluster.upstream.put(&format!("b/{number}"), "value");
    }
    for number in 0..10 {
        fetch(&client, &format!("a/{number}")).await.unwrap();
    }
    let mut changes = client.watch_prefix("a/").unwrap();
    let mut known = BTreeMap::new();
    while known.len() < 10 {
        if let Some(WatchEvent::Holders { key, holders }) = changes.next().await {
            known.insert(key, holders);
        }
    }
    // Nothing is read while all this happens.
    for number in 5..20 {
        fetch(&client, &format!("a/{number}")).await.unwrap();
        fetch(&client, &format!("b/{number}")).await.unwrap();
    }
    cluster.until_replicated("a/19", 2).await;
    client.forget(&key("a/0")).await.unwrap();
    cluster.kill("n3");
    eventually("the death is known", || async { client.view().alive().count() == 2 }).await;
    // The claims of a forgotten key go a while after the forget is acknowledged.
    let is_right = |known: &BTreeMap<Key, Vec<_>>| {
        let is_told = |key: Key| known.get(&key).cloned().unwrap_or_default() == client.locate(&key).holders;
        let is_gone = known.get(&key("a/0")).is_some_and(Vec::is_empty);
        is_gone && (0..20).all(|number| is_told(key(&format!("a/{number}"))))
    };
    let read = async {
        while !is_right(&known) {
            match tokio::time::timeout(Duration::from_secs(1), changes.next()).await {
                Ok(Some(WatchEvent::Holders { key, holders })) => drop(known.insert(key, holders)),
                Ok(Some(WatchEvent::Anew)) => known.clear(),
                Ok(None) => panic!("the node runs"),
                // What is right now may change later.
                Ok(Some(_)) | Err(_) => {}
            }
        }
    };
    tokio::time::timeout(DEADLINE, read).await.expect("the reader misses a state, or a key that is gone");
    assert!(known.keys().all(|key| key.as_str().starts_with("a/")), "{known:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_of_the_members_learns_of_each_that_comes_and_dies() {
    let mut cluster = Cluster::start(1).await;
    let mut members = cluster.client("n1").watch_members();
    assert_eq!(members.next().await.unwrap().len(), 1);
    let memory = cluster.upstream.memory();
    cluster.add("n2", memory).await;
    let is = |text: &str, alive| {
        let node = name(text);
        move |members: &Vec<datad_gossip::Member>| {
            members.iter().any(|member| member.name == node && member.state.is_alive() == alive)
        }
    };
    until(&mut members, is("n2", true)).await;
    cluster.kill("n2");
    until(&mut members, is("n2", false)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_reader_learns_which_keys_its_node_gains_and_loses() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client("n2");
    let keys: Vec<_> = (0..20).map(|number| key(&format!("a/{number}"))).collect();
    for key in &keys {
        cluster.upstream.put(key.as_str(), "value");
        fetch(&client, key.as_str()).await.unwrap();
    }
    let (mut changes, mut owned) = (client.ownership("a/").unwrap(), BTreeSet::new());
    let mut read_until = async |is_right: &dyn Fn(&BTreeSet<_>) -> bool| {
        let read = async {
            while !is_right(&owned) {
                match changes.next().await.expect("the node runs") {
                    Ownership::Gained(key) => assert!(owned.insert(key), "told twice"),
                    Ownership::Lost(key) => assert!(owned.remove(&key), "lost and never gained"),
                }
            }
        };
        tokio::time::timeout(DEADLINE, read).await.expect("the reader misses a change");
    };
    let owners = |key: &_| client.locate(key).owners.contains(&name("n2"));
    let as_located = |owned: &BTreeSet<_>| keys.iter().all(|key| owned.contains(key) == owners(key));
    read_until(&as_located).await;
    let (mine, other): (Vec<_>, Vec<_>) = keys.iter().partition(|key| owners(key));
    assert!(!mine.is_empty() && !other.is_empty());
    client.pin(other[0], Some(3)).await.unwrap();
    read_until(&|owned| owned.contains(other[0])).await;
    client.unpin(other[0]).await.unwrap();
    client.forget(mine[0]).await.unwrap();
    read_until(&|owned| !owned.contains(other[0]) && !owned.contains(mine[0])).await;
    client.pin(&key("a/*"), Some(3)).await.unwrap();
    read_until(&|owned| owned.len() == keys.len() - 1).await;
    client.unpin(&key("a/*")).await.unwrap();
    cluster.kill("n3");
    eventually("the place of the dead is given up", || async { client.view().ring().nodes().len() == 2 }).await;
    read_until(&|owned| owned.len() == keys.len() - 1).await;
}

/// Keeps what it is told of the keys of its node.
struct Told(Memory, Mutex<Option<BoxStream<'static, Ownership>>>);

#[async_trait]
impl Provider for Told {
    fn follow_ownership(&self, watch: WatchOwnership<'_>) {
        *self.1.lock().unwrap() = Some(watch(""));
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
        self.0.remove(key).await
    }

    async fn serve(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        self.0.serve(key, request).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_provider_hears_which_of_its_keys_the_node_should_keep() {
    let told = || Arc::new(Told(Memory::new(|_| async { Ok("value".into()) }), Mutex::default()));
    let (usual, special) = (told(), told());
    let both = ByPrefix::new(usual.clone()).with("special/", special.clone());
    let secret = Credentials::ClusterKey(ClusterKey::generate());
    let config = NodeConfig { listen: "127.0.0.1:0".parse().unwrap(), ..NodeConfig::default() };
    let builder = Node::builder(name("n1")).credentials(secret).config(config);
    let node = builder.provider(Arc::new(both)).start().await.unwrap();
    for name in ["special/a", "b"] {
        fetch(&node.client(), name).await.unwrap();
    }
    for (provider, expected) in [(usual, "b"), (special, "special/a")] {
        let mut changes = provider.1.lock().unwrap().take().unwrap();
        let first = tokio::time::timeout(DEADLINE, changes.next()).await.unwrap();
        assert_eq!(first, Some(Ownership::Gained(key(expected))));
    }
    node.shutdown().await;
}
