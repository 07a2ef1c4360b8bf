//! The typed cache on real nodes.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use anyhow::Context;
use datad_gossip::{Cache, CacheBuilder, CacheError, CacheKey, Cacheable, Client, testing::Cluster};
use futures::future::join_all;
use tokio::sync::RwLock;

use crate::{
    common::{self, eventually, name},
    counter::patient,
};

/// All keys have the same value, and are absent while it is 0.
#[derive(Default)]
pub(crate) struct Database {
    pub(crate) value: AtomicU64,
    pub(crate) loads: AtomicU64,
    pub(crate) is_down: AtomicBool,
    /// Loads of an absence wait while this is locked.
    pub(crate) gate: RwLock<()>,
}

pub(crate) fn numbers(builder: CacheBuilder<u64, u64>) -> (Cache<u64, u64>, Arc<Database>) {
    let database = Arc::new(Database { value: 1.into(), ..Database::default() });
    let source = database.clone();
    let load = async |database: Arc<Database>| {
        let value = database.value.load(SeqCst);
        database.loads.fetch_add(1, SeqCst);
        if database.is_down.load(SeqCst) {
            return Err(anyhow::anyhow!("connection refused")).context("query failed");
        }
        if value == 0 {
            drop(database.gate.read().await);
        }
        tokio::task::yield_now().await;
        Ok(Some(value).filter(|value| *value > 0))
    };
    (builder.loader(move |_, _| load(source.clone())), database)
}

pub(crate) async fn cluster<K: CacheKey, V: Cacheable>(nodes: usize, cache: &Cache<K, V>) -> Cluster {
    let cache = cache.clone();
    Cluster::with_config(nodes, patient(), move |_, node| node.cache(&cache)).await.unwrap()
}

pub(crate) async fn get(cache: &Cache<u64, u64>, client: &Client, key: u64) -> Option<u64> {
    cache.at(client).get(&key).await.unwrap().map(|value| *value)
}

pub(crate) async fn assert_all(cache: &Cache<u64, u64>, clients: &[Client], keys: u64, expected: Option<u64>) {
    let gets = clients.iter().flat_map(|client| (0..keys).map(|key| get(cache, client, key)));
    join_all(gets).await.into_iter().for_each(|value| assert_eq!(value, expected));
}

#[tokio::test]
async fn one_load_serves_all_nodes_and_observers() {
    let (cache, database) = numbers(Cache::builder("numbers"));
    let cluster = cluster(3, &cache).await;
    let observer = cluster.builder(name("observer")).cache(&cache).join().await.unwrap();
    let clients = [cluster.clients(), cluster.clients(), vec![observer.clone()]].concat();
    assert_all(&cache, &clients, 30, Some(1)).await;
    assert_eq!(database.loads.load(SeqCst), 30);
    database.value.store(0, SeqCst);
    cache.at(&observer).invalidate(&0).await.unwrap();
    assert_all(&cache, &clients, 1, None).await;
    assert_all(&cache, &clients, 1, None).await;
    assert_eq!(database.loads.load(SeqCst), 31, "an absence is cached too");
}

#[tokio::test]
async fn values_survive_a_death_and_a_rolling_restart() {
    let (cache, database) = numbers(Cache::builder("numbers"));
    let mut cluster = cluster(3, &cache).await;
    cache.invalidate(&0).await.unwrap();
    assert_all(&cache, &[cluster.client(0)], 50, Some(1)).await;
    cluster.kill(0).await;
    for number in 0..3 {
        cluster.restart(number).await.unwrap();
    }
    assert_all(&cache, &cluster.clients(), 50, Some(1)).await;
    assert_eq!(database.loads.load(SeqCst), 50);
}

#[tokio::test]
async fn a_load_that_began_before_an_invalidation_is_neither_joined_nor_stored() {
    let (cache, database) = numbers(Cache::builder("numbers"));
    let cluster = cluster(3, &cache).await;
    let (clients, closed) = (cluster.clients(), database.gate.write().await);
    database.value.store(0, SeqCst);
    let write = async {
        eventually("the load has begun", || async { database.loads.load(SeqCst) == 1 }).await;
        database.value.store(2, SeqCst);
        cache.invalidate(&0).await.unwrap();
        assert_all(&cache, &clients, 1, Some(2)).await;
        drop(closed);
    };
    tokio::join!(join_all(clients.iter().map(|client| get(&cache, client, 0))), write);
    assert_all(&cache, &clients, 1, Some(2)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_reader_sees_an_invalidated_value_while_members_change() {
    let (cache, database) = numbers(Cache::builder("numbers"));
    let (mut cluster, floor) = (cluster(3, &cache).await, AtomicU64::new(0));
    let clients = cluster.clients();
    let read = async |client| loop {
        let floor = floor.load(SeqCst);
        assert!(get(&cache, client, 0).await.unwrap() >= floor);
        tokio::time::sleep(Duration::from_millis(1)).await;
    };
    let write = async {
        for client in clients.iter().cycle() {
            let value = database.value.fetch_add(1, SeqCst) + 1;
            cache.at(client).invalidate(&0).await.unwrap();
            floor.store(value, SeqCst);
            assert_all(&cache, &clients, 1, Some(value)).await;
        }
    };
    let change = async {
        cluster.add_many(2).await.unwrap();
        cluster.stop(3).await;
        eventually("there were many writes", || async { floor.load(SeqCst) > 20 }).await;
    };
    tokio::select! {
        _ = join_all(clients.iter().map(read)) => {}
        () = write => {}
        () = change => {}
    }
}

#[tokio::test]
async fn a_member_that_missed_an_invalidation_drops_only_that_key() {
    let (cache, database) = numbers(Cache::builder("numbers"));
    let site = common::Cluster::start(0).await;
    let first = site.builder("a").cache(&cache).start().await.unwrap();
    let second = site.builder("b").configure(|config| config.seeds = vec![first.address().to_string()]);
    let second = second.cache(&cache).start().await.unwrap();
    let clients = [first.client(), second.client()];
    let until_alive = |count| {
        let clients = &clients;
        eventually("views agree", move || async move { clients.iter().all(|it| it.view().alive().count() == count) })
    };
    until_alive(2).await;
    assert_all(&cache, &clients, 10, Some(1)).await;
    site.cuts.between(&[first.address()], &[second.address()]);
    database.value.store(2, SeqCst);
    cache.at(&clients[0]).invalidate(&0).await.unwrap();
    until_alive(1).await;
    assert_eq!(get(&cache, &clients[1], 0).await, Some(1), "each side of a partition is a cluster of its own");
    site.cuts.heal();
    until_alive(2).await;
    assert_all(&cache, &clients, 1, Some(2)).await;
    let entries = clients.map(|client| cache.at(&client).usage().entries);
    assert_eq!(entries, [10, 10]);
}

#[tokio::test]
async fn an_expired_value_is_loaded_again_or_served_if_that_fails() {
    let (cache, database) = numbers(Cache::builder("n").ttl(Duration::from_millis(1)).stale_if_error(Duration::MAX));
    let cluster = cluster(3, &cache).await;
    assert_all(&cache, &cluster.clients(), 1, Some(1)).await;
    database.value.store(2, SeqCst);
    eventually("it expires", || async { get(&cache, &cluster.client(0), 0).await == Some(2) }).await;
    database.is_down.store(true, SeqCst);
    let before = database.loads.load(SeqCst);
    while database.loads.load(SeqCst) == before {
        assert_eq!(get(&cache, &cluster.client(0), 0).await, Some(2));
    }
    cache.invalidate(&0).await.unwrap();
    for client in cluster.clients() {
        let error = cache.at(&client).get(&0).await.unwrap_err();
        assert!(matches!(&error, CacheError::Loader { reason, .. } if reason == "query failed: connection refused"));
    }
}

#[tokio::test]
async fn a_full_cache_evicts_and_bad_input_is_an_error() {
    let cache = Cache::<(String, usize), String>::builder("texts")
        .max_bytes(100_000)
        .loader(|(text, times), _| async move { anyhow::Ok(Some(text.repeat(times))) });
    let error = async |text: &str, times| cache.get(&(text.to_owned(), times)).await.unwrap_err().to_string();
    assert!(error("a", 1).await.contains("no running node"));
    let cluster = cluster(2, &cache).await;
    for length in (5_000..5_100).chain(1_000_000..1_000_004) {
        assert_eq!(cache.get(&("a".to_owned(), length)).await.unwrap().unwrap().len(), length);
    }
    assert!((50_000..=100_000).contains(&cache.usage().bytes), "{:?}", cache.usage());
    assert!(error(&"a".repeat(20_000), 1).await.contains("the key cannot be used"));
    assert!(error("a", 17 << 20).await.contains("the limit is 16777216"));
    assert!(error("ab", usize::MAX).await.contains("panicked"));
    assert!(cluster.builder(name("twice")).cache(&cache).cache(&cache).start().await.is_err());
    assert!(cluster.builder(name("odd")).cache(&numbers(Cache::builder("a b")).0).start().await.is_err());
    drop(cluster);
    assert!(error("a", 5_099).await.contains("no running node"));
}

#[tokio::test]
async fn versions_and_types_share_invalidations_but_no_values() {
    let (old, _) = numbers(Cache::builder("numbers"));
    let (new, database) = numbers(Cache::builder("numbers").version(2));
    let retyped =
        Cache::<u64, String>::builder("numbers").loader(|key, _| async move { anyhow::Ok(Some(key.to_string())) });
    let cluster = cluster(1, &old).await;
    let _newer = cluster.builder(name("newer")).cache(&new).start().await.unwrap();
    let _retyped = cluster.builder(name("retyped")).cache(&retyped).start().await.unwrap();
    database.value.store(2, SeqCst);
    for key in 0..10 {
        assert_eq!((old.get(&key).await, new.get(&key).await), (Ok(Some(1.into())), Ok(Some(2.into()))));
        assert_eq!(retyped.get(&key).await, Ok(Some(key.to_string().into())));
    }
    database.value.store(3, SeqCst);
    old.invalidate(&0).await.unwrap();
    assert_eq!(new.get(&0).await, Ok(Some(3.into())));
}

#[tokio::test]
async fn loaders_may_get_other_keys_but_not_in_a_cycle() {
    static DEPTHS: OnceLock<Cache<u64, u64>> = OnceLock::new();
    // The outermost loads last as long as all 3,000 together, which is slow without optimization.
    let cache =
        Cache::builder("depths").load_timeout(patient().request_timeout).loader(|key: u64, context| async move {
            let next = match key {
                0 => 0,
                1..=4 => key % 4 + 1,
                3_000.. => return Ok::<_, CacheError>(Some(0)),
                _ => key + 1_000,
            };
            Ok(DEPTHS.get().unwrap().at(context.client()).get(&next).await?.map(|depth| *depth + 1))
        });
    let cluster = cluster(2, DEPTHS.get_or_init(|| cache.clone())).await;
    let client = cluster.client(0);
    assert_eq!(join_all((1_000..2_000).map(|key| get(&cache, &client, key))).await, [Some(2); 1_000]);
    for result in join_all([0, 1, 3].iter().map(|key| cache.get(key))).await {
        assert!(result.as_ref().unwrap_err().to_string().contains("form a cycle"), "{result:?}");
    }
}

#[tokio::test]
async fn the_example_reads_the_new_name_after_the_invalidation() {
    assert_eq!(crate::cache_example::rename().await.unwrap(), ["old name", "old name", "new name", "new name"]);
}
