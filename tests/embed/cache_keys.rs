//! No two keys of a cache share a value, no invalidation misses an equal key, and no value changes on its way.

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

use datad_gossip::{Cache, CacheError, CacheKey, testing::Cluster};
use serde::{Deserialize, Serialize};

use crate::counter::patient;

type Price = Arc<AtomicU64>;

fn prices<K: CacheKey>(name: &str, price: &Price) -> Cache<K, u64> {
    let price = price.clone();
    Cache::builder(name).loader(move |_, _| std::future::ready(anyhow::Ok(Some(price.load(SeqCst)))))
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Query {
    #[serde(skip)]
    tenant: u8,
    page: u8,
}

#[tokio::test]
async fn a_key_that_could_share_or_miss_a_value_is_an_error() {
    let (queries, sets) = (prices::<Query>("queries", &Price::default()), prices("sets", &Price::default()));
    let caches = (queries.clone(), sets.clone());
    let _cluster = Cluster::with_config(1, patient(), move |_, node| node.cache(&caches.0).cache(&caches.1)).await;
    queries.get(&Query { tenant: 0, page: 1 }).await.unwrap();
    let foreign = [Query { tenant: 5, page: 1 }];
    assert!(matches!(queries.get(&foreign[0]).await, Err(CacheError::Key(text)) if text.contains("Query")));
    assert!(matches!(queries.get_many(&foreign).await, Err(CacheError::Key(_))));
    assert!(matches!(queries.invalidate_many(&foreign).await, Err(CacheError::Key(_))));
    assert!(matches!(sets.get(&HashSet::from([1])).await, Err(CacheError::Key(text)) if text.contains("BTreeSet")));
    assert!(matches!(sets.invalidate(&HashSet::from([1])).await, Err(CacheError::Key(_))));
}

#[derive(PartialEq, Serialize, Deserialize)]
enum OldKey {
    Item { id: u8 },
}

#[derive(PartialEq, Serialize, Deserialize)]
enum NewKey {
    Item { id: u8, currency: Option<u8> },
    Shop,
}

#[tokio::test]
async fn an_invalidation_reaches_equal_keys_of_another_shape_in_both_directions() {
    let price = Price::default();
    let (old, new) = (prices::<OldKey>("prices", &price), prices::<NewKey>("prices", &price));
    let caches = (old.clone(), new.clone());
    let setup = move |number, node: datad_gossip::NodeBuilder| match number {
        0 => node.cache(&caches.0),
        _ => node.cache(&caches.1),
    };
    let _cluster = Cluster::with_config(3, patient(), setup).await.unwrap();
    for id in 0..12 {
        let (old_key, new_key) = (OldKey::Item { id }, NewKey::Item { id, currency: None });
        for is_from_old in [false, true] {
            old.get(&old_key).await.unwrap();
            new.get(&new_key).await.unwrap();
            let current = Some(Arc::new(price.fetch_add(1, SeqCst) + 1));
            if is_from_old { old.invalidate(&old_key).await } else { new.invalidate(&new_key).await }.unwrap();
            assert_eq!((old.get(&old_key).await, new.get(&new_key).await), (Ok(current.clone()), Ok(current)));
        }
    }
    let entries = old.usage().entries;
    new.invalidate(&NewKey::Shop).await.unwrap();
    assert!(entries > 0 && old.usage().entries == entries);
}

#[tokio::test]
async fn only_a_batch_without_other_spellings_proves_an_absence() {
    let batch = |keys: Vec<String>, _| async move {
        anyhow::Ok(keys.into_iter().filter(|key| key != "nobody").map(|key| (key.to_lowercase(), 7)))
    };
    let names = Cache::<String, u8>::builder("names").batch_loader(batch).loader(|_, _| async { anyhow::Ok(Some(8)) });
    let cache = names.clone();
    let _cluster = Cluster::with_config(1, patient(), move |_, node| node.cache(&cache)).await.unwrap();
    let get = async |keys: [&str; 2]| {
        let values = names.get_many(&keys.map(str::to_owned)).await.unwrap();
        Vec::from_iter(values.into_iter().map(|value| value.map(|value| *value)))
    };
    assert_eq!(get(["Ada", "bo"]).await, [Some(8), Some(7)]);
    assert_eq!(get(["nobody", "cy"]).await, [None, Some(7)]);
}

#[tokio::test]
async fn a_test_cluster_shows_what_the_encoding_of_a_value_changes() {
    let skipped =
        Cache::builder("skipped").loader(|page, _| async move { anyhow::Ok(Some(Query { tenant: 5, page })) });
    let changed = Cache::builder("changed").loader(|(), _| async { anyhow::Ok(Some(Some(()))) });
    let caches = (skipped.clone(), changed.clone());
    let _cluster = Cluster::with_config(1, patient(), move |_, node| node.cache(&caches.0).cache(&caches.1)).await;
    assert_eq!(skipped.get(&1).await.unwrap().unwrap().tenant, 0);
    assert!(matches!(changed.get(&()).await, Err(CacheError::Loader { reason, .. }) if reason.contains("Option<()>")));
}
