//! Configures a cache.

use std::{fmt, marker::PhantomData, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::FutureExt;

use super::{
    handle::Cache,
    settings::{Cacheable, LoadContext, Settings},
};
use crate::{provider::BoxError, util::value};

/// Configures a [`Cache`]. [`CacheBuilder::loader`] finishes it.
#[must_use]
pub struct CacheBuilder<K, V> {
    settings: Settings,
    types: PhantomData<fn(K) -> V>,
}

impl<K: Cacheable, V: Cacheable> Cache<K, V> {
    /// Returns a builder. `name` identifies the cache on all nodes: letters, digits, `.`, `-` and `_`.
    pub fn builder(name: impl Into<String>) -> CacheBuilder<K, V> {
        let settings = Settings {
            name: name.into(),
            version: 1,
            ttl: Duration::MAX,
            absence_ttl: None,
            stale_if_error: Duration::ZERO,
            load_timeout: None,
            max_bytes: 64 << 20,
        };
        CacheBuilder { settings, types: PhantomData }
    }
}

impl<K: Cacheable, V: Cacheable> CacheBuilder<K, V> {
    /// Sets the version; default 1. Increase it when the meaning of values changes. Versions share no values, but an
    /// invalidation applies to all of them.
    pub fn version(mut self, version: u16) -> Self {
        self.settings.version = version;
        self
    }

    /// Sets how long a value is served after its load has ended. Default: until it is evicted or invalidated.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.settings.ttl = ttl;
        self
    }

    /// Sets how long the loader's `None` is served. Default: as long as a value.
    pub fn absence_ttl(mut self, ttl: Duration) -> Self {
        self.settings.absence_ttl = Some(ttl);
        self
    }

    /// Sets how long after its expiry a value is served if the loader fails. Default 0. An invalidated value never is.
    pub fn stale_if_error(mut self, time: Duration) -> Self {
        self.settings.stale_if_error = time;
        self
    }

    /// Sets when a load is cancelled and counts as failed. Default: half the node's request timeout.
    pub fn load_timeout(mut self, timeout: Duration) -> Self {
        self.settings.load_timeout = Some(timeout);
        self
    }

    /// Sets the capacity on each node; default 64 MiB. An entry counts with its encoded key and value, the size of `V`
    /// and 128 bytes. A value that does not fit is returned, but not kept.
    pub fn max_bytes(mut self, bytes: u64) -> Self {
        self.settings.max_bytes = bytes;
        self
    }

    /// Sets the function that loads a missing value, and returns the cache. `Ok(None)` means that the key does not
    /// exist. A load runs on one node for the whole cluster, and continues if its callers are cancelled.
    #[must_use]
    pub fn loader<F, E>(self, load: impl Fn(K, LoadContext) -> F + Send + Sync + 'static) -> Cache<K, V>
    where
        F: Future<Output = Result<Option<V>, E>> + Send + 'static,
        E: Into<BoxError>,
    {
        let loader = move |key: Bytes, context| {
            let loading = value::decode(&key).map(|key| load(key, context));
            let loading = loading.map_err(|error| format!("cannot decode the key; increase the version: {error}"));
            async move { loading?.await.map_err(Into::into) }.boxed()
        };
        Cache::new(self.settings, Arc::new(loader))
    }
}

impl<K, V> fmt::Debug for CacheBuilder<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("CacheBuilder").field(&self.settings).finish()
    }
}
