//! What an application says about a cache: its types, limits and loader.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use serde::{Serialize, de::DeserializeOwned};

use crate::{client::Client, core::membership::ServiceId, provider::BoxError};

/// The bounds on the keys and values of a [`Cache`](crate::Cache). Every owned serde type has them.
pub trait Cacheable: Serialize + DeserializeOwned + Send + Sync + 'static {}

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> Cacheable for T {}

/// The second argument of a cache's loader.
#[derive(Debug, Clone)]
pub struct LoadContext {
    pub(super) client: Client,
}

impl LoadContext {
    /// Returns the client of the node on which the loader runs.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }
}

/// Loads the value of an encoded key.
pub(super) type Loader<V> =
    Arc<dyn Fn(Bytes, LoadContext) -> BoxFuture<'static, Result<Option<V>, BoxError>> + Send + Sync>;

/// See the methods of [`CacheBuilder`](crate::CacheBuilder).
#[derive(Debug, Clone)]
pub(super) struct Settings {
    pub(super) name: String,
    pub(super) version: u16,
    pub(super) ttl: Duration,
    pub(super) absence_ttl: Option<Duration>,
    pub(super) stale_if_error: Duration,
    pub(super) load_timeout: Option<Duration>,
    pub(super) max_bytes: u64,
}

impl Settings {
    pub(super) fn id(&self) -> ServiceId {
        ServiceId { name: format!("cache/{}", self.name), version: self.version }
    }
}
