//! Caches whose values never change: one keeps them across restarts, and the other is too small.

use std::{collections::BTreeSet, time::Duration};

use datad_gossip::{Cache, Client, NodeBuilder};

use super::ledger;
use crate::{
    env::Env,
    invariants::s41_cache,
    script::{FaultKind, Script},
};

const SMALL_CAPACITY: u64 = 4_000;

/// The constants that were first read in a calm cluster, and so have their replicas.
#[derive(Default)]
struct Replicated(BTreeSet<u8>);

/// Returns whether the script has only one thing at a time that takes replicas away: a deployment, or the crash of one machine.
pub(super) fn must_survive(script: &Script) -> bool {
    if !script.triggers.is_empty() {
        return false;
    }
    let mut faults =
        script.faults.iter().map(|fault| &fault.kind).filter(|kind| !matches!(kind, FaultKind::Clock { .. }));
    let is_one_crash =
        matches!(faults.clone().collect::<Vec<_>>()[..], [FaultKind::Crash { nodes, .. }] if nodes.len() == 1);
    is_one_crash
        || faults.all(|kind| {
            matches!(
                kind,
                FaultKind::Join { .. } | FaultKind::Leave { .. } | FaultKind::Drain { .. } | FaultKind::Roll { .. }
            )
        })
}

pub(super) fn setup(node: NodeBuilder, env: &Env, must_survive: bool) -> NodeBuilder {
    let env = env.clone();
    let constants = Cache::<u8, u8>::builder("constants").ttl(Duration::MAX).loader(move |key, _| {
        let is_replicated = env.record(|all: &mut Replicated| all.0.contains(&key));
        // While members change, a leader may not know who has the value.
        let has_replica = must_survive && is_replicated && ledger::is_cluster_calm(&env, env.elapsed());
        env.judge(s41_cache::check_replicated(key, has_replica));
        async move { anyhow::Ok(Some(key)) }
    });
    let small = Cache::<u8, String>::builder("small")
        .max_bytes(SMALL_CAPACITY)
        .loader(|key, _| async move { anyhow::Ok(Some("x".repeat(key.into()))) });
    node.cache(&constants).cache(&small)
}

pub(super) async fn read(client: Client, env: Env) {
    let constants = client.cache::<u8, u8>("constants").expect("the node has the cache");
    let small = client.cache::<u8, String>("small").expect("the node has the cache");
    loop {
        env.think(Duration::from_millis(400)).await;
        let key = env.random(0..120);
        let began = env.elapsed();
        match tokio::try_join!(constants.get(&key), small.get(&key)) {
            Ok((constant, text)) => {
                assert_eq!(constant.as_deref(), Some(&key));
                assert_eq!(text.map(|text| text.len()), Some(key.into()));
                if ledger::is_cluster_calm(&env, began) {
                    env.record(|all: &mut Replicated| all.0.insert(key));
                }
            }
            Err(error) => env.judge(s41_cache::check_failure(&error, env.was_partitioned())),
        }
        env.judge(s41_cache::check_capacity(small.usage().bytes, SMALL_CAPACITY));
    }
}
