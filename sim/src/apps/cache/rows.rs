//! A cache of rows that change. Each value has the version of its row, so a read shows which invalidations it reflects.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use datad_gossip::{Cache, CacheError, Client, LoadContext};
use futures::future::join_all;
use serde::{Deserialize, Serialize};

use super::{
    ledger::{self, Invalidation},
    room::Room,
};
use crate::{
    env::{Env, StoreError},
    invariants::s41_cache,
};

/// The first keys change often. The others only expire.
const HOT_KEYS: u8 = 3;
const KEYS: u8 = 8;
const TTL: Duration = Duration::from_secs(6);
const STALE_IF_ERROR: Duration = Duration::from_secs(12);
const STALE_TIMEOUT: Duration = Duration::from_secs(3);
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

/// The end of the latest `invalidate_all` of each machine, which is `Duration::MAX` while that runs.
#[derive(Default)]
struct Cleared(BTreeMap<usize, Duration>);

/// When the value was loaded that each machine has read last, by machine and key.
#[derive(Default)]
struct Held(BTreeMap<(usize, u8), Duration>);

pub(super) fn cache(env: &Env, refreshes: bool, room: Room) -> Cache<u8, Value> {
    Cache::builder("rows")
        .ttl(TTL)
        .stale_if_error(STALE_IF_ERROR)
        .refresh_after(if refreshes { TTL / 2 } else { Duration::MAX })
        .max_concurrent_loads(env.random(2..20))
        .max_bytes(room.scarce_bytes(env, KEYS.into()).unwrap_or(1 << 20))
        .batch_loader(load_many)
        .loader(load)
}

/// The loader shortens the lifetime of the last key. Hot keys must outlast a pause, or expiry would hide a missed invalidation.
fn ttl(key: u8) -> Duration {
    match key {
        ..HOT_KEYS => TTL * 10,
        _ if key == KEYS - 1 => TTL / 3,
        _ => TTL,
    }
}

async fn load_many(keys: Vec<u8>, context: LoadContext) -> Result<Vec<(u8, Value)>, StoreError> {
    let mut found = Vec::new();
    for (key, value) in keys.iter().zip(join_all(keys.iter().map(|key| load(*key, context.clone()))).await) {
        found.extend(value?.map(|value| (*key, Value { loaded: Env::current().elapsed(), ..value })));
    }
    Ok(found)
}

async fn load(key: u8, context: LoadContext) -> Result<Option<Value>, StoreError> {
    let env = Env::current();
    if ttl(key) != TTL {
        context.set_ttl_of(&key, ttl(key));
    }
    let id = (key, env.unique_id());
    let running = env.record(|loads: &mut Loads| {
        loads.0.insert(id, env.elapsed());
        loads.0.range((key, 0)..=id).filter(|(_, began)| is_calm(&env, **began) && !was_cleared(&env, **began)).count()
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

pub(super) async fn read(client: Client, env: Env, room: Room) {
    let cache = rows(&client);
    loop {
        env.think(Duration::from_millis(30)).await;
        if env.chance(0.9) {
            let read = Read::begin(&env, env.random(0..KEYS));
            let result = cache.get(&read.key).await;
            if room == Room::Ample {
                read.judge_wait(&env, result.is_ok());
            }
            read.judge(&client, &env, &result);
            continue;
        }
        let reads = [(); 4].map(|()| Read::begin(&env, env.random(0..KEYS)));
        let values = cache.get_many(&reads.each_ref().map(|read| read.key)).await;
        for (place, read) in reads.iter().enumerate() {
            read.judge(&client, &env, &values.clone().map(|mut values| values.swap_remove(place)));
        }
    }
}

pub(super) async fn write(client: Client, env: Env) {
    let cache = rows(&client);
    loop {
        env.think(Duration::from_millis(700)).await;
        let key = env.random(0..HOT_KEYS);
        let Ok(version) = env.store().put(&row_name(key), &()).await else { continue };
        let began = env.elapsed();
        let invalidated = match env.random(0..120) {
            0 => clear(&cache, &env).await,
            1..40 => cache.invalidate_many(&[env.random(0..HOT_KEYS), key]).await,
            _ => cache.invalidate(&key).await,
        };
        match invalidated {
            Ok(()) => ledger::acknowledge(&env, key, version, began),
            Err(error) => env.judge(s41_cache::check_failure(&error, env.was_partitioned())),
        }
    }
}

async fn clear(cache: &Cache<u8, Value>, env: &Env) -> Result<(), CacheError> {
    env.record(|cleared: &mut Cleared| cleared.0.insert(env.machine(), Duration::MAX));
    cache.invalidate_all().await?;
    env.record(|cleared: &mut Cleared| cleared.0.insert(env.machine(), env.elapsed()));
    Ok(())
}

/// Returns whether an `invalidate_all` may have affected a miss that was loading at `since`.
fn was_cleared(env: &Env, since: Duration) -> bool {
    env.record(|cleared: &mut Cleared| cleared.0.values().any(|end| end.saturating_add(SLACK) >= since))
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
    held: Option<Duration>,
}

impl Read {
    fn begin(env: &Env, key: u8) -> Self {
        let held = env.record(|held: &mut Held| held.0.get(&(env.machine(), key)).copied());
        Self { key, held, began: env.elapsed(), invalidations: ledger::invalidations(env, key) }
    }

    fn judge_wait(&self, env: &Env, is_ok: bool) {
        let Some(loaded) = self.held.filter(|_| self.key >= HOT_KEYS) else { return };
        let is_usable = self.began + STALE_TIMEOUT + SLACK < loaded + ttl(self.key) + STALE_IF_ERROR;
        if is_usable && ledger::is_cluster_calm(env, loaded) && !was_cleared(env, loaded) {
            env.judge(s41_cache::check_stale_read(self.key, is_ok, env.elapsed() - self.began, STALE_TIMEOUT + SLACK));
        }
    }

    fn judge(&self, client: &Client, env: &Env, result: &Result<Option<Arc<Value>>, CacheError>) {
        let value = match result {
            Ok(value) => value.as_deref(),
            Err(error) => {
                let has_peers = ledger::is_cluster_calm(env, self.began) && client.view().alive().count() > 1;
                return env.judge(s41_cache::check_failure(error, ledger::may_fail(env, self.began, has_peers)));
            }
        };
        let required = ledger::required_version(env, &self.invalidations, self.began);
        let verdict = s41_cache::check_invalidation(self.key, required, value.map_or(0, |value| value.version));
        if verdict.is_err() {
            env.event(format_args!("the read of row {} since {:?} is outdated", self.key, self.began));
        }
        env.judge(verdict);
        if let Some(value) = value.filter(|value| ledger::is_cluster_calm(env, value.loaded)) {
            let allowed = if is_calm(env, self.began) { ttl(self.key) } else { ttl(self.key) + STALE_IF_ERROR };
            if is_calm(env, value.loaded) {
                env.record(|held: &mut Held| held.0.insert((env.machine(), self.key), value.loaded));
            }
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
