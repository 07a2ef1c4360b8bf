//! The typed cache beside a failing database, and its calls for many keys. `datad-sim --app cache` has the timing and changing types.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use datad_gossip::{Cache, CacheError, CacheUsage, testing::Cluster};
use futures::future::join_all;

use crate::{
    cache::{assert_all, cluster, get, numbers},
    common::eventually,
};

fn total(cache: &Cache<u64, u64>, cluster: &Cluster, read: fn(CacheUsage) -> u64) -> u64 {
    cluster.clients().iter().map(|client| read(cache.at(client).usage())).sum()
}

#[tokio::test]
async fn sick_nodes_fail_no_read_whether_they_are_refused_or_hang() {
    let (healthy, database) = numbers(Cache::builder("n"));
    let refused = Cache::<u64, u64>::builder("n").loader(|_, _| async { Err("refused") });
    let hanging = Cache::builder("n")
        .load_timeout(Duration::from_millis(500))
        .loader(|_, _| std::future::pending::<anyhow::Result<_>>());
    let caches = [healthy.clone(), refused, hanging];
    let cluster = Cluster::with_config(3, crate::counter::patient(), move |number, node| node.cache(&caches[number]))
        .await
        .unwrap();
    assert_all(&healthy, &[cluster.client(0)], 600, Some(1)).await;
    assert!(database.loads.load(SeqCst) >= 600);
}

#[tokio::test]
async fn retries_do_not_multiply_the_queries_of_an_outage() {
    let (cache, database) = numbers(Cache::builder("n"));
    let cluster = cluster(3, &cache).await;
    database.is_down.store(true, SeqCst);
    let keys = Vec::from_iter(0..1_000);
    for result in join_all(keys.iter().map(|key| cache.get(key))).await {
        assert!(matches!(result, Err(CacheError::Loader { reason, .. }) if reason.ends_with("connection refused")));
    }
    let loads = database.loads.load(SeqCst);
    assert!((1_001..1_500).contains(&loads), "{loads}");
    assert_eq!(total(&cache, &cluster, |usage| usage.load_errors), loads);
}

#[tokio::test]
async fn reloads_of_a_stale_value_back_off_until_it_is_invalidated() {
    let (cache, database) = numbers(Cache::builder("n").ttl(Duration::ZERO).stale_if_error(Duration::MAX));
    let cluster = cluster(3, &cache).await;
    for _ in 0..=500 {
        assert_eq!(get(&cache, &cluster.client(0), 0).await, Some(1));
        database.is_down.store(true, SeqCst);
    }
    assert!(database.loads.load(SeqCst) < 50);
    assert_eq!(cache.usage().stale_reads, 500);
    database.is_down.store(false, SeqCst);
    database.value.store(2, SeqCst);
    cache.invalidate(&0).await.unwrap();
    assert_all(&cache, &cluster.clients(), 1, Some(2)).await;
}

#[tokio::test]
async fn a_refresh_runs_once_for_the_cluster_and_delays_no_read() {
    let (cache, database) = numbers(Cache::builder("n").refresh_after(Duration::from_secs(2)));
    let cluster = cluster(3, &cache).await;
    assert_all(&cache, &cluster.clients(), 1, Some(1)).await;
    let closed = database.gate.write().await;
    database.value.store(0, SeqCst);
    let before = database.loads.load(SeqCst);
    eventually("the refresh has begun", || async {
        assert_all(&cache, &cluster.clients(), 1, Some(1)).await;
        database.loads.load(SeqCst) > before
    })
    .await;
    assert_eq!(database.loads.load(SeqCst), before + 1);
    drop(closed);
    for client in cluster.clients() {
        eventually("the new value arrives", || async { get(&cache, &client, 0).await.is_none() }).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_keys_take_one_load_for_each_leader() {
    let batches = Arc::new(AtomicU64::new(0));
    let counted = batches.clone();
    let cache = Cache::<u64, u64>::builder("n")
        .batch_loader(move |keys, context| {
            counted.fetch_add(1, SeqCst);
            context.set_ttl_of(&1u64, Duration::ZERO);
            async move { anyhow::Ok(keys.into_iter().rev().filter(|key| *key > 0).map(|key| (key, key * 2))) }
        })
        .loader(|_, _| async { Err("not a batch") });
    let cluster = cluster(3, &cache).await;
    let keys = Vec::from_iter((0..1_000).chain([7]));
    let expected = Vec::from_iter(keys.iter().map(|key| (*key > 0).then(|| Arc::new(key * 2))));
    let loads_after_read = async || {
        assert_eq!(cache.get_many(&keys).await.unwrap(), expected);
        total(&cache, &cluster, |usage| usage.loads)
    };
    assert_eq!(loads_after_read().await, 1_000);
    assert_eq!(batches.load(SeqCst), 3);
    assert_eq!(loads_after_read().await, 1_001, "one value has expired");
    assert_eq!(cache.usage().hits, 1_000);
    cache.invalidate_many(&Vec::from_iter(900..40_000)).await.unwrap();
    assert_eq!(loads_after_read().await, 1_102);
    cache.invalidate_all().await.unwrap();
    assert_eq!(loads_after_read().await, 2_102);
    assert_eq!(total(&cache, &cluster, |usage| usage.evictions), 0);
}

#[tokio::test]
async fn many_values_may_exceed_one_reply() {
    let cache = Cache::<u8, String>::builder("large")
        .max_bytes(20 << 20)
        .loader(|_, _| async { anyhow::Ok(Some("x".repeat(6 << 20))) });
    let _cluster = cluster(2, &cache).await;
    let values = cache.get_many(&Vec::from_iter(0..10)).await.unwrap();
    assert!(values.into_iter().all(|value| value.unwrap().len() == 6 << 20));
    assert!(cache.usage().evictions > 0);
}

#[tokio::test]
async fn loads_keep_their_limit_even_if_they_read_other_keys() {
    static RUNNING: AtomicU64 = AtomicU64::new(0);
    let cache = Cache::<u64, u64>::builder("n").max_concurrent_loads(1).loader(|key, context| async move {
        if key < 100 {
            context.client().cache::<u64, u64>("n")?.get_many(&[key + 100, key + 200]).await?;
        }
        let running = RUNNING.fetch_add(1, SeqCst) + 1;
        tokio::time::sleep(Duration::from_millis(1)).await;
        RUNNING.fetch_sub(1, SeqCst);
        anyhow::Ok(Some(running))
    });
    let cluster = cluster(1, &cache).await;
    assert_all(&cache, &cluster.clients(), 150, Some(1)).await;
}
