//! A cache whose rows rarely change. A missed invalidation stays visible here, because no later one repairs it.

use std::time::Duration;

use datad_gossip::{Cache, Client, NodeBuilder};

use super::{ledger, room::Room};
use crate::{
    env::{Env, StoreError},
    invariants::s41_cache,
};

/// They share the ledger with the keys of `rows`.
const KEYS: std::ops::Range<u8> = 100..160;
/// More keys than the log of missed invalidations holds.
const OVERFLOW: std::ops::Range<u32> = 1_000..3_000;

pub(super) fn setup(node: NodeBuilder, env: &Env, room: Room) -> NodeBuilder {
    let max_bytes = room.scarce_bytes(env, KEYS.len() as u64).unwrap_or(1 << 20);
    node.cache(&Cache::builder("sparse").ttl(Duration::MAX).max_bytes(max_bytes).loader(|key, _| load(key)))
}

async fn load(key: u32) -> Result<Option<u64>, StoreError> {
    Ok(Some(Env::current().store().row::<()>(&row_name(key)).await?.version))
}

pub(super) async fn write(client: Client, env: Env) {
    let cache = sparse(&client);
    loop {
        env.think(Duration::from_secs(2)).await;
        let key = env.random(KEYS);
        let keys = [u32::from(key)];
        let writer = env.clone();
        let write = async move {
            let version = writer.store().put(&row_name(key.into()), &()).await;
            (version, writer.elapsed())
        };
        let Ok(written) = cache.invalidate_after(&keys, write).await else { continue };
        if let ((Ok(version), began), Ok(())) = (written.write, written.invalidation) {
            ledger::acknowledge(&env, key, version, began);
        }
        let is_apart = client.view().members().any(|member| !member.state.is_alive());
        if is_apart && env.chance(0.05) {
            let _ = cache.invalidate_many(&Vec::from_iter(OVERFLOW)).await;
        }
    }
}

pub(super) async fn read(client: Client, env: Env) {
    loop {
        env.think(Duration::from_secs(2)).await;
        check(client.clone(), env.clone()).await;
    }
}

/// Reads all keys, and checks each against the invalidations so far.
pub(super) async fn check(client: Client, env: Env) {
    let began = env.elapsed();
    let invalidations = Vec::from_iter(KEYS.map(|key| ledger::invalidations(&env, key)));
    let Ok(values) = sparse(&client).get_many(&Vec::from_iter(KEYS.map(u32::from))).await else { return };
    for ((key, invalidations), value) in KEYS.zip(invalidations).zip(values) {
        let required = ledger::required_version(&env, &invalidations, began);
        env.judge(s41_cache::check_invalidation(key, required, value.map_or(0, |version| *version)));
    }
}

fn sparse(client: &Client) -> Cache<u32, u64> {
    client.cache("sparse").expect("the node has the cache")
}

fn row_name(key: u32) -> String {
    format!("sparse/{key}")
}
