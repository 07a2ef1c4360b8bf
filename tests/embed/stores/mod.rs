//! Our stores of durable actors, through the `Store` trait and against real servers.
//!
//! Starting PostgreSQL takes seconds, so a test runs several checks on one server.

pub(crate) mod application;
mod batches;
mod connections;
mod neighbours;
mod pgpool;
mod released;
mod safety;
pub(crate) mod servers;
mod setup;
mod sqlite;
mod standby;
mod synchronous;
mod tls;

use std::{fmt::Debug, sync::Arc};

use datad_gossip::durable_actors::{MemoryStore, SaveError, StateId, Store, Stored};
use tokio::task::JoinSet;

fn id(name: impl ToString) -> StateId {
    StateId { actor: "test", id: name.to_string() }
}

fn stored(version: u64, state: &'static str) -> Stored {
    Stored { version, state: Some(state.into()) }
}

/// Makes the write with which a host checks its store.
async fn probe(store: &impl Store) -> Result<u64, SaveError> {
    store.save(&id("probe"), 1 << 62, "".into()).await
}

#[track_caller]
fn assert_conflict(result: Result<u64, SaveError>) {
    assert!(matches!(result, Err(SaveError::Conflict)), "{result:?}");
}

#[track_caller]
fn assert_not_applied(result: Result<u64, SaveError>, cause: &str) {
    assert!(matches!(&result, Err(SaveError::NotApplied(error)) if error.to_string().contains(cause)), "{result:?}");
}

#[track_caller]
fn assert_fails<T: Debug>(result: anyhow::Result<T>, cause: &str) {
    let error = format!("{:#}", result.unwrap_err());
    assert!(error.contains(cause), "expected {cause:?}: {error}");
}

/// Lets all stores increment the same counters, in opposite orders, and checks that each success counts once.
async fn race_for_counters<S: Store>(stores: impl IntoIterator<Item = S>) {
    const COUNTERS: usize = 20;
    const INCREMENTS: u64 = 5;
    let stores: Vec<_> = stores.into_iter().map(Arc::new).collect();
    let mut tasks = JoinSet::new();
    for (number, store) in stores.iter().enumerate() {
        for position in 0..COUNTERS {
            let counter = if number % 2 == 0 { position } else { COUNTERS - 1 - position };
            tasks.spawn(increment(store.clone(), id(format!("counter-{counter}")), INCREMENTS));
        }
    }
    tasks.join_all().await;
    let total = INCREMENTS * stores.len() as u64;
    for counter in 0..COUNTERS {
        let found = stores[0].load(&id(format!("counter-{counter}"))).await.unwrap();
        assert_eq!(found, Stored { version: total, state: Some(total.to_string().into()) });
    }
}

async fn increment(store: impl Store, id: StateId, times: u64) {
    let mut successes = 0;
    let mut written = 0;
    while successes < times {
        let version = store.version(&id).await.unwrap();
        assert!(version >= written, "a read must see the writes that have returned");
        match store.save(&id, version, (version + 1).to_string().into()).await {
            Ok(version) => {
                written = version;
                successes += 1;
            }
            result => assert_conflict(result),
        }
    }
}

#[tokio::test]
async fn only_clones_of_a_memory_store_share_its_identity() {
    let store = MemoryStore::default();
    let clone = store.clone();
    assert_eq!(store.identity().await.unwrap(), clone.identity().await.unwrap());
    assert_ne!(store.identity().await.unwrap(), MemoryStore::default().identity().await.unwrap());
}
