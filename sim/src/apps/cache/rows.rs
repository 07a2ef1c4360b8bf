//! A cache of rows that change. Each value has the version of its row, so a read shows which invalidations it reflects.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use datad_gossip::{Cache, CacheError, Client};
use serde::{Deserialize, Serialize};

use super::ledger::{self, Invalidation};
use crate::{
    env::{Env, StoreError},
    invariants::s41_cache,
};

/// The first keys change often. The others only expire.
const HOT_KEYS: u8 = 3;
const KEYS: u8 = 8;
const TTL: Duration = Duration::from_secs(6);
const STALE_IF_ERROR: Duration = Duration::from_secs(12);
/// Covers the transfers of a value, and that machines run one after the other.
const SLACK: Duration = Duration::from_millis(500);

#[derive(Serialize, Deserialize)]
pub(super) struct Value {
    version: u64,
    loaded: Duration,
}

/// When each running load began, by key and id.
#[derive(Default)]
struct Loads(BTreeMap<(u8, u64), Duration>);

pub(super) fn cache(env: &Env) -> Cache<u8, Value> {
    let env = env.clone();
    Cache::builder("rows").ttl(TTL).stale_if_error(STALE_IF_ERROR).loader(move |key, _| load(env.clone(), key))
}

async fn load(env: Env, key: u8) -> Result<Option<Value>, StoreError> {
    let id = (key, env.unique_id());
    let running = env.record(|loads: &mut Loads| {
        loads.0.insert(id, env.elapsed());
        loads.0.range((key, 0)..=id).filter(|(_, began)| is_calm(&env, **began)).count()
    });
    if key >= HOT_KEYS {
        env.judge(s41_cache::check_one_load(key, running));
    }
    let row = env.store().row::<()>(&row_name(key)).await;
    env.record(|loads: &mut Loads| loads.0.remove(&id));
    let row = row?;
    // A hot key is absent until its first write.
    Ok((row.version > 0 || key >= HOT_KEYS).then(|| Value { version: row.version, loaded: env.elapsed() }))
}

pub(super) async fn read(client: Client, env: Env) {
    let cache = rows(&client);
    loop {
        env.think(Duration::from_millis(30)).await;
        let read = Read::begin(&env, env.random(0..KEYS));
        read.judge(&env, &cache.get(&read.key).await);
    }
}

pub(super) async fn write(client: Client, env: Env) {
    let cache = rows(&client);
    loop {
        env.think(Duration::from_millis(1_500)).await;
        let key = env.random(0..HOT_KEYS);
        let Ok(version) = env.store().put(&row_name(key), &()).await else { continue };
        let began = env.elapsed();
        match cache.invalidate(&key).await {
            Ok(()) => ledger::acknowledge(&env, key, version, began),
            Err(error) => env.judge(s41_cache::check_failure(&error, env.was_partitioned())),
        }
    }
}

pub(super) async fn check_healed(client: Client, env: Env) {
    let cache = rows(&client);
    for key in 0..KEYS {
        let version = env.store().put(&row_name(key), &()).await.expect("the database has healed");
        cache.invalidate(&key).await.expect("the cluster has healed");
        let value = cache.get(&key).await.expect("the cluster has healed");
        env.judge(s41_cache::check_invalidation(key, version, value.map_or(0, |value| value.version)));
    }
}

/// What was known when a read began.
struct Read {
    key: u8,
    began: Duration,
    invalidations: Vec<Invalidation>,
}

impl Read {
    fn begin(env: &Env, key: u8) -> Self {
        Self { key, began: env.elapsed(), invalidations: ledger::invalidations(env, key) }
    }

    fn judge(&self, env: &Env, result: &Result<Option<Arc<Value>>, CacheError>) {
        let value = match result {
            Ok(value) => value.as_deref(),
            Err(error) => return env.judge(s41_cache::check_failure(error, ledger::may_fail(env, self.began))),
        };
        let required = ledger::required_version(env, &self.invalidations, self.began);
        let verdict = s41_cache::check_invalidation(self.key, required, value.map_or(0, |value| value.version));
        if verdict.is_err() {
            env.event(format_args!("the read of row {} since {:?} is outdated", self.key, self.began));
        }
        env.judge(verdict);
        if let Some(value) = value.filter(|value| ledger::is_cluster_calm(env, value.loaded)) {
            let allowed = if is_calm(env, self.began) { TTL } else { TTL + STALE_IF_ERROR };
            env.judge(s41_cache::check_age(self.key, self.began.saturating_sub(value.loaded), allowed + SLACK));
        }
    }
}

fn is_calm(env: &Env, since: Duration) -> bool {
    ledger::is_cluster_calm(env, since) && ledger::is_database_calm(env, since)
}

fn rows(client: &Client) -> Cache<u8, Value> {
    client.cache("rows").expect("the node has the cache")
}

fn row_name(key: u8) -> String {
    format!("row/{key}")
}
