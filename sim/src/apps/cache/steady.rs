//! A cache for runs with one fault. Most of its keys are never invalidated, so the database should see each of them once.

use std::time::Duration;

use datad_gossip::{Cache, Client, NodeBuilder};
use tokio::time::sleep;

use crate::{
    apps::availability,
    env::{Disturbance, Env},
    model::Violation,
};

const STEADY_KEYS: u64 = 40;
/// While members change, a leader may not know who has a value.
const LOADS_MAX: u64 = STEADY_KEYS * 5 / 4;
/// By this time, the cluster has formed.
const FORMED: Duration = Duration::from_secs(4);
/// By this time after its stalls, a machine has met the others again.
const REUNION: Duration = Duration::from_secs(5);

/// The successful loads of steady keys.
#[derive(Default)]
struct Loads(u64);

pub(super) fn setup(node: NodeBuilder, has_stalls: bool) -> NodeBuilder {
    node.cache(&Cache::builder("steady").ttl(Duration::MAX).loader(move |key, _| load(key, has_stalls)))
}

async fn load(key: u64, has_stalls: bool) -> anyhow::Result<Option<u64>> {
    let env = Env::current();
    env.store().row::<()>(&format!("steady/{key}")).await?;
    // A stalling machine may trust no value of its own, and has to load what it cannot get from the others.
    let is_stalling = has_stalls
        && env.had(&[Disturbance::Machine(env.machine())], env.elapsed().saturating_sub(REUNION).max(FORMED));
    env.record(|loads: &mut Loads| loads.0 += u64::from(key < STEADY_KEYS && !is_stalling));
    Ok(Some(key))
}

pub(super) async fn work(client: Client, env: Env) {
    let cache = client.cache::<u64, u64>("steady").expect("the node has the cache");
    let new_key = || STEADY_KEYS + env.unique_id();
    let steady_keys: Vec<u64> = (0..STEADY_KEYS).collect();
    let traffic = async {
        sleep(FORMED.saturating_sub(env.elapsed())).await;
        loop {
            let _ = cache.get_many(&steady_keys).await;
            let _ = cache.invalidate(&new_key()).await;
            env.think(Duration::from_secs(1)).await;
        }
    };
    tokio::join!(
        traffic,
        availability::probe(&env, "a read of a new key", async || cache.get(&new_key()).await),
        availability::probe(&env, "an invalidation", async || cache.invalidate(&new_key()).await),
    );
}

pub(super) async fn check_loads(client: Client, env: Env) {
    let cache = client.cache::<u64, u64>("steady").expect("the node has the cache");
    cache.get_many(&Vec::from_iter(0..STEADY_KEYS)).await.expect("the cluster has healed");
    let loads = env.record(|loads: &mut Loads| loads.0);
    env.judge(Violation::unless(loads <= LOADS_MAX, 53, || {
        format!("{STEADY_KEYS} keys that nobody has invalidated were loaded {loads} times")
    }));
}
