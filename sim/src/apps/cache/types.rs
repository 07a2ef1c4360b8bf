//! A cache whose keys and values gain a field. Each process has the old or the new types, as in a deployment with rollbacks.

use std::{collections::BTreeMap, fmt::Debug, time::Duration};

use datad_gossip::{Cache, CacheKey, Cacheable, Client, NodeBuilder};
use serde::{Deserialize, Serialize};

use crate::{env::Env, invariants::s41_cache};

#[derive(PartialEq, Serialize, Deserialize)]
struct OldKey {
    id: u8,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct NewKey {
    id: u8,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tenant: Option<u8>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct OldValue {
    owners: BTreeMap<u8, Option<u8>>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct NewValue {
    owners: BTreeMap<u8, Option<u8>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    note: Option<u8>,
}

fn old_value(key: &OldKey) -> Option<OldValue> {
    (!key.id.is_multiple_of(5)).then(|| OldValue { owners: [(key.id, None)].into() })
}

fn new_value(key: &NewKey) -> Option<NewValue> {
    let exists = key.tenant.is_some() || !key.id.is_multiple_of(5);
    exists.then(|| NewValue { owners: [(key.id, key.tenant)].into(), note: key.id.checked_sub(10) })
}

pub(super) fn setup(node: NodeBuilder, env: &Env) -> NodeBuilder {
    if env.chance(0.5) { node.cache(&cache(old_value)) } else { node.cache(&cache(new_value)) }
}

fn cache<K: CacheKey, V: Cacheable>(load: fn(&K) -> Option<V>) -> Cache<K, V> {
    Cache::builder("types").loader(move |key, _| async move { anyhow::Ok(load(&key)) })
}

pub(super) async fn read(client: Client, env: Env) {
    loop {
        env.think(Duration::from_millis(600)).await;
        let ids = [env.random(0..40), env.random(0..40)];
        let tenant = env.chance(0.3).then_some(7);
        check(&client, &env, &ids.map(|id| OldKey { id }), old_value).await;
        check(&client, &env, &ids.map(|id| NewKey { id, tenant }), new_value).await;
    }
}

/// Reads `keys`, if this process has their type.
async fn check<K: CacheKey, V: Cacheable + PartialEq + Debug>(
    client: &Client,
    env: &Env,
    keys: &[K],
    load: fn(&K) -> Option<V>,
) {
    let Ok(cache) = client.cache::<K, V>("types") else { return };
    let values =
        if env.chance(0.5) { cache.get_many(keys).await } else { cache.get(&keys[0]).await.map(|value| vec![value]) };
    match values {
        Ok(values) => {
            for (key, value) in keys.iter().zip(values) {
                env.judge(s41_cache::check_type(load(key).as_ref(), value.as_deref()));
            }
        }
        Err(error) => env.judge(s41_cache::check_failure(&error, env.was_partitioned())),
    }
}
