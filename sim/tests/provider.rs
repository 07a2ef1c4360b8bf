//! Bugs that providers of users have: the simulator finds each of them within twenty seeds.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use datad_gossip::{
    key::Key,
    provider::{Body, Provider, ProviderError, ServeError, UpdateContext, UpdateError},
    providers::Memory,
};
use datad_sim::{Simulation, custom::Place, machine::disk::Records};
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use http::{Request, Response};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    /// `has` says yes for keys that are not there.
    HasLies,
    /// The value of another key is served.
    WrongBytes,
    /// Updates of one key panic.
    Panics,
    /// Updates of one key never end.
    Hangs,
    /// `remove` removes nothing.
    RemovesNothing,
    /// `keys` is empty after a restart.
    ListsNothing,
    /// The value is computed again instead of copied from peers.
    IgnoresPeers,
    /// Nothing is written to the disk.
    ForgetsAll,
}

/// Values in memory and on the disk of the machine.
struct Shelf {
    values: Memory,
    disk: Records,
    bug: Option<Bug>,
}

fn value(key: &Key) -> Bytes {
    format!("value of {key}").into()
}

impl Shelf {
    fn new(place: Place, bug: Option<Bug>) -> Self {
        let values = Memory::new(|key: Key| async move { Ok(value(&key)) });
        for name in place.disk.names() {
            values.insert(Key::new(name.as_str()).unwrap(), place.disk.read(&name).unwrap());
        }
        Self { values, disk: place.disk, bug }
    }

    fn has_bug(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }
}

#[async_trait]
impl Provider for Shelf {
    async fn has(&self, key: &Key) -> Result<bool, ProviderError> {
        let is_there = match self.bug {
            Some(Bug::ForgetsAll) => self.values.bytes(key).is_some(),
            _ => self.disk.read(key.as_str()).is_some(),
        };
        Ok(is_there || self.has_bug(Bug::HasLies))
    }

    fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
        let names = if self.has_bug(Bug::ListsNothing) { Vec::new() } else { self.disk.names() };
        stream::iter(names).map(|name| Ok(Key::new(name).unwrap())).boxed()
    }

    async fn update(&self, key: &Key, context: UpdateContext) -> Result<(), UpdateError> {
        let is_odd = key.as_str() == "d";
        assert!(!(is_odd && self.has_bug(Bug::Panics)), "no key is odd");
        if is_odd && self.has_bug(Bug::Hangs) {
            std::future::pending::<()>().await;
        }
        let before = self.values.bytes(key);
        if self.has_bug(Bug::IgnoresPeers) {
            self.values.insert(key.clone(), value(key));
        } else {
            self.values.update(key, context).await?;
        }
        if self.has_bug(Bug::ForgetsAll) {
            return Ok(());
        }
        let written = self.disk.write(key.as_str(), self.values.bytes(key).unwrap_or_default()).await;
        if written.is_err() {
            self.values.lose(key);
            if let Some(bytes) = before {
                self.values.insert(key.clone(), bytes);
            }
        }
        Ok(written?)
    }

    async fn remove(&self, key: &Key) -> Result<(), ProviderError> {
        if self.has_bug(Bug::RemovesNothing) {
            return Ok(());
        }
        self.disk.remove(key.as_str()).await.map_err(ProviderError::new)?;
        self.values.remove(key).await
    }

    async fn serve(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        if self.has_bug(Bug::WrongBytes) && key.as_str() == "d" {
            return Ok(Response::new(datad_gossip::provider::full("value of a")));
        }
        self.values.serve(key, request).await
    }
}

fn simulation(seed: u64, bug: Option<Bug>) -> Simulation {
    let keys = ["a", "b/c", "d"].map(|key| Key::new(key).unwrap());
    Simulation::new(seed, move |place| Arc::new(Shelf::new(place, bug)))
        .shape(3, Duration::from_secs(20))
        .keys(keys)
        .judge(|key, bytes| *bytes == value(key))
}

#[test]
fn a_provider_without_bugs_passes() {
    datad_sim::sweep(1..6, |seed| simulation(seed, None));
}

fn is_found(bug: Bug) {
    let found = (1..=20).find_map(|seed| Some((seed, simulation(seed, Some(bug)).run().violation?)));
    let (seed, violation) = found.unwrap_or_else(|| panic!("no seed shows {bug:?}"));
    println!("{bug:?}: seed {seed}, {violation}");
}

#[test]
fn claims_without_data_are_found() {
    is_found(Bug::HasLies);
}

#[test]
fn wrong_bytes_are_found() {
    is_found(Bug::WrongBytes);
}

#[test]
fn panics_are_found() {
    is_found(Bug::Panics);
}

#[test]
fn updates_that_hang_are_found() {
    is_found(Bug::Hangs);
}

#[test]
fn removals_that_do_nothing_are_found() {
    is_found(Bug::RemovesNothing);
}

#[test]
fn keys_that_are_not_listed_are_found() {
    is_found(Bug::ListsNothing);
}

#[test]
fn values_that_are_not_copied_from_peers_are_found() {
    is_found(Bug::IgnoresPeers);
}

#[test]
fn keys_that_a_crash_destroys_are_found() {
    is_found(Bug::ForgetsAll);
}
