//! What a cluster's caches keep when they are full, and how many calls a miss takes.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use bytes::Bytes;
use datad_gossip::{Cache, CacheBuilder, Client, config::NodeConfig, testing::Cluster};
use futures::{StreamExt, stream};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde::{Deserialize, Serialize, Serializer};

use crate::{
    cache::{Database, assert_all, cluster, get, numbers},
    common::eventually,
    counter::patient,
    logs::Warnings,
};

/// Each entry counts as about 100 kB, whatever its key.
fn with_room_for(entries: u64) -> CacheBuilder<u64, u64> {
    Cache::builder("n").max_bytes(entries * 100_300).weigher(|_, _| 100_000)
}

async fn read(cache: &Cache<u64, u64>, clients: &[Client], keys: impl Iterator<Item = u64>) {
    let reads = stream::iter(keys.zip(clients.iter().cycle()));
    reads.for_each_concurrent(16, async |(key, client)| assert_eq!(get(cache, client, key).await, Some(1))).await;
}

/// Reads new keys until a batch of them causes only one `push` call for each key, besides the `get` calls of their readers.
async fn until_keys_take_one_push(cache: &Cache<u64, u64>, clients: &[Client]) {
    let next = AtomicU64::new(1_000_000);
    eventually("a cold key takes one push", || async {
        let first = next.fetch_add(60, SeqCst);
        let calls = calls();
        read(cache, clients, first..first + 60).await;
        calls.count("\"push\"") == 60 && calls.count("calling a peer") == 60 + calls.count("\"get\"")
    })
    .await;
}

fn calls() -> Warnings {
    Warnings::with_traces_of("datad_gossip::app::cache")
}

#[tokio::test]
async fn three_nodes_load_each_key_once_if_one_copy_of_each_fits() {
    for replicas in [1, 2] {
        let (cache, database) = numbers(with_room_for(400));
        let registered = cache.clone();
        let config = NodeConfig { replicas, ..patient() };
        let cluster = Cluster::with_config(3, config, move |_, node| node.cache(&registered)).await.unwrap();
        let mut rng = StdRng::seed_from_u64(1);
        read(&cache, &cluster.clients(), (0..6_000).map(|_| rng.random_range(0..900))).await;
        assert!(database.loads.load(SeqCst) <= 900, "{replicas}: {:?}", database.loads);
        for client in cluster.clients() {
            assert!((390 * 100_000..=400 * 100_300).contains(&cache.at(&client).usage().bytes));
        }
    }
}

#[tokio::test]
async fn the_hottest_keys_survive_a_crash_with_keys_for_twenty_times_the_room() {
    let (cache, database) = numbers(with_room_for(200));
    let mut cluster = cluster(3, &cache).await;
    let mut rng = StdRng::seed_from_u64(1);
    let mut draw = |_| if rng.random_bool(0.5) { rng.random_range(0..12) } else { rng.random_range(12..12_000) };
    read(&cache, &cluster.clients(), (0..4_000).map(&mut draw)).await;
    cluster.kill(0).await;
    let before = database.loads.load(SeqCst);
    assert_all(&cache, &cluster.clients(), 12, Some(1)).await;
    assert_eq!(database.loads.load(SeqCst), before);
}

#[tokio::test]
async fn with_room_for_two_copies_no_change_of_the_members_causes_a_load() {
    let (cache, database) = numbers(with_room_for(480));
    let mut cluster = cluster(3, &cache).await;
    let read_all = async |cluster: &Cluster| {
        for client in cluster.clients() {
            read(&cache, &[client], 0..600).await;
        }
        database.loads.load(SeqCst)
    };
    // After this, the members agree on their group.
    cache.invalidate(&0).await.unwrap();
    assert_eq!(read_all(&cluster).await, 600);
    cluster.kill(0).await;
    assert_eq!(read_all(&cluster).await, 600, "after a crash");
    for number in 0..3 {
        cluster.restart(number).await.unwrap();
        assert_eq!(read_all(&cluster).await, 600, "after the restart of {number}");
    }
    cluster.add().await.unwrap();
    assert_eq!(read_all(&cluster).await, 600, "after a join");
}

#[tokio::test]
async fn a_rolling_restart_without_pauses_loses_nothing_that_fits_the_remaining_nodes() {
    let restart = async |replicas| {
        let (cache, database) = numbers(with_room_for(400));
        let registered = cache.clone();
        let config = NodeConfig { replicas, ..patient() };
        let mut cluster = Cluster::with_config(3, config, move |_, node| node.cache(&registered)).await.unwrap();
        read(&cache, &cluster.clients(), 0..600).await;
        for number in 0..3 {
            cluster.restart(number).await.unwrap();
        }
        read(&cache, &cluster.clients(), 0..600).await;
        database.loads.load(SeqCst)
    };
    assert_eq!(tokio::join!(Box::pin(restart(1)), Box::pin(restart(2))), (600, 600));
}

#[tokio::test]
async fn values_that_exceed_one_reply_take_a_call_for_each_further_reply() {
    let loader = |key: u64, _| async move { anyhow::Ok(Some(Bytes::from(vec![key as u8; 200_000]))) };
    let cache = Cache::<u64, Bytes>::builder("n").max_bytes(1 << 30).loader(loader);
    let registered = cache.clone();
    let config = NodeConfig { replicas: 1, ..patient() };
    let cluster = Cluster::with_config(2, config, move |_, node| node.cache(&registered)).await.unwrap();
    let calls = calls();
    let values = cache.at(&cluster.client(0)).get_many(&Vec::from_iter(0..400)).await.unwrap();
    assert!(values.iter().zip(0..400).all(|(value, key)| value.as_ref().unwrap()[199_999] == key as u8));
    assert!((2..=4).contains(&calls.count("\"get-many\"")) && calls.count("\"get\"") == 0);
}

#[tokio::test]
async fn a_leader_that_has_evicted_a_value_gets_the_replica_if_the_load_fails_or_hangs() {
    let database = Arc::new(Database::default());
    let build = |entries| {
        let database = database.clone();
        with_room_for(entries).stale_if_error(Duration::MAX).loader(move |_, _| {
            let database = database.clone();
            async move {
                drop(database.gate.read().await);
                anyhow::ensure!(!database.is_down.load(SeqCst), "the database is down");
                Ok(Some(1))
            }
        })
    };
    let small = build(50);
    let caches = [small.clone(), build(100_000)];
    let cluster = Cluster::with_config(2, patient(), move |number, node| node.cache(&caches[number])).await.unwrap();
    let clients = [cluster.client(0)];
    until_keys_take_one_push(&small, &clients).await;
    assert_all(&small, &clients, 200, Some(1)).await;
    database.is_down.store(true, SeqCst);
    assert_all(&small, &clients, 200, Some(1)).await;
    assert!(small.usage().load_errors > 0);
    let _closed = database.gate.write().await;
    let load_errors = small.usage().load_errors;
    assert_all(&small, &clients, 200, Some(1)).await;
    assert_eq!(small.usage().load_errors, load_errors, "a read has waited for the load's timeout");
}

#[tokio::test]
async fn a_cold_key_takes_one_push_and_many_keys_take_a_few_calls() {
    let (cache, _) = numbers(Cache::builder("n"));
    let mut cluster = cluster(3, &cache).await;
    until_keys_take_one_push(&cache, &cluster.clients()).await;

    // The first batch follows an invalidation, so its replicas are pulled. The second follows a join, so its leaders ask.
    cache.invalidate(&0).await.unwrap();
    for keys in [0..600, 600..1_200] {
        let many = calls();
        cache.at(&cluster.client(0)).get_many(&Vec::from_iter(keys)).await.unwrap();
        assert!(many.count("\"push\"") <= 60 && many.count("\"peek") <= 120, "{}", many.count("calling a peer"));
        drop(many);
        cluster.add().await.unwrap();
    }
}

#[tokio::test]
async fn a_large_value_is_encoded_once_for_its_readers_and_its_replica() {
    static ENCODINGS: AtomicU64 = AtomicU64::new(0);
    #[derive(Deserialize)]
    struct Text(String);
    impl Serialize for Text {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            ENCODINGS.fetch_add(std::any::type_name::<S>().contains("ciborium").into(), SeqCst);
            self.0.serialize(serializer)
        }
    }
    let cache = Cache::<u64, Text>::builder("n").loader(|_, _| async { anyhow::Ok(Some(Text("x".repeat(100_000)))) });
    let cluster = cluster(3, &cache).await;
    // After this, the members agree on their group.
    cache.invalidate(&0).await.unwrap();
    for key in 0..10 {
        cache.at(&cluster.client(0)).get(&key).await.unwrap();
    }
    assert_eq!(ENCODINGS.load(SeqCst), 10);
}
