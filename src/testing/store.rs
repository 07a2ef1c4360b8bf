//! The conformance suite for stores of durable actors.

use std::{collections::BTreeSet, sync::Arc};

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use tokio::task::JoinSet;

use crate::{
    app::durable_actors::{SaveError, StateId, Store, Stored},
    encoding::value,
    world::{Machine, World},
};

const RACES: usize = 20;
const RACERS: u8 = 8;
/// No state reaches this version, and it fits a signed 64-bit column.
const PROBE_VERSION: u64 = 1 << 62;

/// Checks a [`Store`] against its contract, with its [messages](Store::messages) if it has them.
/// It leaves some small rows, whose actor names start with `store-suite`.
/// It cannot check that writes survive a crash of the database, or how the store classifies that failure.
///
/// # Errors
/// The first rule that the store breaks.
pub async fn store_suite(store: impl Store) -> anyhow::Result<()> {
    let store: Arc<dyn Store> = Arc::new(store);
    let run = Machine::default().seed();
    let id = |name: &str| StateId { actor: "store-suite", id: format!("{run:x}-{name}") };
    let identity = store.identity().await.map_err(|error| anyhow!(error))?;
    versions(&*store, &id("versions")).await?;
    probe(&*store, &id("probe")).await?;
    let long = "x".repeat(490);
    let names = ["a", "A", "á", "a ", "%", "_", "'; --\\\"🦀", &long, &long[1..]];
    for id in names.map(id).into_iter().chain([StateId { actor: "store-suite-2", ..id("a") }]) {
        ensure!(load(&*store, &id).await? == Stored::default(), "{id:?} must not share a state with another id");
        store.save(&id, 0, "state".into()).await?;
    }
    for round in 0..RACES {
        // Each id has a race for its first save, and one for a later save.
        race(&store, id(&format!("race-{}", round / 2))).await?;
    }
    Box::pin(super::message_store::check(&*store)).await.map_err(|error| anyhow!(error))?;
    ensure!(
        store.identity().await.map_err(|error| anyhow!(error))? == identity,
        "the identity must not change with the states"
    );
    Ok(())
}

/// Checks the write with which a host finds out whether its store works again.
async fn probe(store: &dyn Store, id: &StateId) -> anyhow::Result<()> {
    let result = store.save(id, PROBE_VERSION, "probe".into()).await;
    ensure!(
        matches!(result, Err(SaveError::Conflict)),
        "a save that expects version {PROBE_VERSION} of an id that was never saved must conflict: {result:?}"
    );
    ensure!(load(store, id).await? == Stored::default(), "a save that conflicts must store nothing");
    Ok(())
}

async fn versions(store: &dyn Store, id: &StateId) -> anyhow::Result<()> {
    let largest = Bytes::from(Vec::from_iter(0..=u8::MAX).repeat(value::BYTES_MAX / 256 + 128));
    let small = Bytes::from_static(b"\0\xff");
    let mut current = Stored::default();
    let mut earlier = BTreeSet::new();
    for state in [None, Some(small.clone()), Some(small.clone()), None, None, Some(largest), Some(small.clone())] {
        for wrong in earlier.iter().copied().chain([current.version.wrapping_add(1_000)]) {
            for result in [store.save(id, wrong, small.clone()).await, store.delete(id, wrong).await] {
                ensure!(
                    matches!(result, Err(SaveError::Conflict)),
                    "a write that expects version {wrong} instead of {} must conflict: {result:?}",
                    current.version
                );
            }
        }
        ensure!(load(store, id).await? == current, "a load must return the last successful write and its version");
        earlier.insert(current.version);
        let written = match state.clone() {
            Some(state) => store.save(id, current.version, state).await,
            None => store.delete(id, current.version).await,
        };
        current = Stored { version: written.context("a write with the current version must succeed")?, state };
        ensure!(!earlier.contains(&current.version), "version {} must not be used again", current.version);
    }
    Ok(())
}

async fn race(store: &Arc<dyn Store>, id: StateId) -> anyhow::Result<()> {
    let expected = load(&**store, &id).await?.version;
    let mut racers = JoinSet::new();
    for racer in 0..RACERS {
        let store = store.clone();
        let id = id.clone();
        let state = Bytes::from(vec![racer]);
        racers.spawn(async move {
            store.save(&id, expected, state.clone()).await.map(|version| Stored { version, state: Some(state) })
        });
    }
    let winners: Vec<Stored> = racers.join_all().await.into_iter().flatten().collect();
    ensure!(
        winners == [load(&**store, &id).await?],
        "exactly one of several concurrent saves must succeed: {winners:?}"
    );
    Ok(())
}

async fn load(store: &dyn Store, id: &StateId) -> anyhow::Result<Stored> {
    let stored = store.load(id).await.map_err(|error| anyhow!(error))?;
    ensure!(
        store.version(id).await.map_err(|error| anyhow!(error))? == stored.version,
        "`version` must agree with `load`"
    );
    Ok(stored)
}
