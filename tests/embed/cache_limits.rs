//! The typed cache's memory limit, its refreshes, and the invalidation after a write.

use std::{
    panic::AssertUnwindSafe,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use datad_gossip::{Cache, CacheError};
use futures::FutureExt;
use serde_json::json;

use crate::{
    cache::{assert_all, cluster, get, numbers},
    common::eventually,
    logs::Warnings,
};

#[test]
fn a_full_cache_takes_about_max_bytes() {
    const MAX_BYTES: i64 = 1 << 20;
    let document =
        json!({ "status": "paid", "lines": vec![json!({ "sku": "A-17", "price": { "amount": 1999 } }); 20] });
    for (value, keys) in [(document, 200), (json!(7), 8_000)] {
        let cache = Cache::builder("orders").max_bytes(MAX_BYTES as u64);
        let cache = cache.loader(move |_: u64, _| std::future::ready(anyhow::Ok(Some(value.clone()))));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let cluster = runtime.block_on(cluster(1, &cache));
        let fill = async {
            for key in 0..keys {
                cache.get(&key).await.unwrap();
            }
        };
        let grown = allocation_counter::measure(|| runtime.block_on(fill)).bytes_current;
        assert!(cache.usage().evictions > 0 && (MAX_BYTES / 2..2 * MAX_BYTES).contains(&grown), "{grown}");
        runtime.block_on(async { drop(cluster) });
    }
}

#[tokio::test]
async fn a_weigher_decides_what_fits_and_a_larger_value_is_logged_once() {
    let warnings = Warnings::collect();
    let (cache, database) = numbers(Cache::builder("n").weigher(|mebibytes, _| (*mebibytes as usize) << 20));
    let cluster = cluster(1, &cache).await;
    for (mebibytes, loads) in [(63, 1), (65, 3)] {
        database.value.store(mebibytes, SeqCst);
        for _ in 0..3 {
            get(&cache, &cluster.client(0), mebibytes).await;
        }
        assert_eq!(database.loads.swap(0, SeqCst), loads);
    }
    assert_eq!(warnings.count("too large to be cached"), 1);
}

#[tokio::test]
async fn refreshes_of_many_keys_use_the_batch_loader() {
    let queries = Arc::new(AtomicU64::new(0));
    let counted = queries.clone();
    let cache = Cache::<u64, u64>::builder("n").refresh_after(Duration::ZERO).batch_loader(move |keys, _| {
        counted.fetch_add(1, SeqCst);
        async move { anyhow::Ok(keys.into_iter().map(|key| (key, key))) }
    });
    let cache = cache.loader(|_, _| async { Err("only batches are expected") });
    let cluster = cluster(3, &cache).await;
    let loads = || cluster.clients().iter().map(|client| cache.at(client).usage().loads).sum::<u64>();
    for round in 1..=2 {
        cache.get_many(&Vec::from_iter(0..300)).await.unwrap();
        eventually("all are loaded", || async { loads() >= round * 300 }).await;
    }
    assert_eq!((loads(), queries.load(SeqCst)), (600, 6));
}

#[tokio::test]
async fn a_failing_refresh_is_logged_once_with_its_reason() {
    let warnings = Warnings::collect();
    let (cache, database) = numbers(Cache::builder("n").refresh_after(Duration::ZERO));
    let cluster = cluster(1, &cache).await;
    let clients = cluster.clients();
    assert_all(&cache, &clients, 10, Some(1)).await;
    database.is_down.store(true, SeqCst);
    assert_all(&cache, &clients, 10, Some(1)).await;
    eventually("the refreshes have failed", || async { cache.usage().load_errors == 10 }).await;
    assert_eq!(warnings.count("query failed: connection refused"), 1);
}

#[tokio::test]
async fn a_write_is_followed_by_its_invalidation_whatever_its_outcome() {
    let (cache, database) = numbers(Cache::builder("n"));
    let commit = |value, panics: bool| {
        let database = database.clone();
        async move {
            database.value.store(value, SeqCst);
            assert!(!panics);
            Err::<(), _>("the reply was lost")
        }
    };
    assert!(matches!(cache.invalidate_after(&[0], commit(9, false)).await, Err(CacheError::NotRunning(_))));
    let cluster = cluster(2, &cache).await;
    assert_all(&cache, &cluster.clients(), 1, Some(1)).await;

    let written = cache.invalidate_after(&[0], commit(2, false)).await.unwrap();
    assert_eq!((written.write, written.invalidation), (Err("the reply was lost"), Ok(())));
    assert_all(&cache, &cluster.clients(), 1, Some(2)).await;

    assert!(AssertUnwindSafe(cache.invalidate_after(&[0], commit(3, true))).catch_unwind().await.is_err());
    assert_all(&cache, &cluster.clients(), 1, Some(3)).await;
}
