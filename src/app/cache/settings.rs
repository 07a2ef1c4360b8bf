//! What an application says about a cache: its types, limits and loader.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use serde::Serialize;

use super::{
    codec::Value,
    key::{ALL_KEYS, KeyId, KeyShape},
};
use crate::{client::Client, core::membership::ServiceId, provider::BoxError};

/// The second argument of a cache's loader.
#[derive(Debug, Clone)]
pub struct LoadContext {
    client: Client,
    /// The lifetimes that the loader has set, by the id of their key.
    ttls: Arc<Mutex<BTreeMap<Bytes, Duration>>>,
}

impl LoadContext {
    /// Returns the client of the node on which the loader runs.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Sets how long the result of this load is served, instead of the cache's `ttl` or `absence_ttl`.
    pub fn set_ttl(&self, ttl: Duration) {
        self.ttls().insert(ALL_KEYS, ttl);
    }

    /// Like [`LoadContext::set_ttl`], for one key of a batch.
    pub fn set_ttl_of(&self, key: &impl Serialize, ttl: Duration) {
        if let Ok(id) = KeyId::of(key) {
            self.ttls().insert(id.to_bytes(), ttl);
        }
    }

    pub(super) fn new(client: Client) -> Self {
        Self { client, ttls: Arc::default() }
    }

    pub(super) fn ttl_of(&self, id: &Bytes) -> Option<Duration> {
        let ttls = self.ttls();
        ttls.get(id).or(ttls.get(&ALL_KEYS)).copied()
    }

    fn ttls(&self) -> MutexGuard<'_, BTreeMap<Bytes, Duration>> {
        self.ttls.lock().expect("no panic under this lock")
    }
}

/// What a loader has said about a key.
pub(super) enum Answer {
    /// Its value, or its absence.
    Known(Option<Value>),
    /// A batch loader has omitted the key, but has returned one that was not asked for, which may be another spelling of this key.
    Unknown,
}

/// Loads the values of encoded keys, in their order. The id of each is that of this node's key type.
pub(super) type Loader =
    Arc<dyn Fn(Vec<Bytes>, LoadContext) -> BoxFuture<'static, Result<Vec<(Bytes, Answer)>, BoxError>> + Send + Sync>;

/// Returns the memory of a value, given the size of its encoding.
pub(super) type Weigher = Arc<dyn Fn(&Value, usize) -> usize + Send + Sync>;

/// The application's functions, and all that depends on the type of the keys.
#[derive(Clone)]
pub(super) struct Loaders {
    /// Takes exactly one key.
    pub(super) single: Loader,
    pub(super) batch: Option<Loader>,
    pub(super) weigher: Option<Weigher>,
    /// Takes an encoded key and its id.
    pub(super) understands: fn(&[u8], &[u8]) -> bool,
    pub(super) shape_of: fn(&[u8]) -> KeyShape,
}

/// See the methods of [`CacheBuilder`](crate::CacheBuilder).
#[derive(Debug, Clone)]
pub(super) struct Settings {
    pub(super) name: String,
    pub(super) version: u16,
    pub(super) ttl: Duration,
    pub(super) absence_ttl: Option<Duration>,
    pub(super) stale_if_error: Duration,
    pub(super) stale_timeout: Duration,
    pub(super) refresh_after: Duration,
    pub(super) max_concurrent_loads: Option<usize>,
    pub(super) load_timeout: Option<Duration>,
    pub(super) max_bytes: u64,
}

impl Settings {
    pub(super) fn ttl_of(&self, value: Option<&Value>) -> Duration {
        self.absence_ttl.filter(|_| value.is_none()).unwrap_or(self.ttl)
    }

    pub(super) fn id(&self) -> ServiceId {
        ServiceId { name: format!("cache/{}", self.name), version: self.version }
    }
}
