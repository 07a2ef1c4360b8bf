//! A store for tests.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, RandomState},
    sync::{Arc, Mutex},
};

use async_trait::async_trait;
use bytes::Bytes;

use super::store::{SaveError, StateId, Store, Stored};
use crate::provider::BoxError;

/// A [`Store`] in the memory of this process, for tests. Clones share their states.
#[derive(Debug, Clone)]
pub struct MemoryStore {
    states: Arc<Mutex<BTreeMap<StateId, Stored>>>,
    /// Random, so that it also differs between processes.
    identity: u64,
}

impl Default for MemoryStore {
    fn default() -> Self {
        Self { states: Arc::default(), identity: RandomState::new().hash_one(()) }
    }
}

impl MemoryStore {
    fn write(&self, id: &StateId, expected: u64, state: Option<Bytes>) -> Result<u64, SaveError> {
        let mut states = self.states.lock().expect("no panic under this lock");
        if states.get(id).map_or(0, |stored| stored.version) != expected {
            return Err(SaveError::Conflict);
        }
        states.insert(id.clone(), Stored { version: expected + 1, state });
        Ok(expected + 1)
    }
}

#[async_trait]
impl Store for MemoryStore {
    async fn load(&self, id: &StateId) -> Result<Stored, BoxError> {
        Ok(self.states.lock().expect("no panic under this lock").get(id).cloned().unwrap_or_default())
    }

    async fn save(&self, id: &StateId, expected: u64, state: Bytes) -> Result<u64, SaveError> {
        self.write(id, expected, Some(state))
    }

    async fn delete(&self, id: &StateId, expected: u64) -> Result<u64, SaveError> {
        self.write(id, expected, None)
    }

    async fn identity(&self) -> Result<Option<String>, BoxError> {
        Ok(Some(format!("memory:{:016x}", self.identity)))
    }
}
