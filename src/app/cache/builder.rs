//! Configures a cache.

use std::{collections::BTreeMap, fmt, marker::PhantomData, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::FutureExt;

use super::{
    bounds::{CacheKey, Cacheable},
    codec::{downcast_ref, erase},
    handle::Cache,
    key::{self, KeyId},
    settings::{Answer, LoadContext, Loader, Loaders, Settings, Weigher},
};
use crate::{encoding::value, provider::BoxError};

/// Limits how long a missed invalidation leaves an old value.
const DEFAULT_TTL: Duration = Duration::from_secs(5 * 60);

/// Configures a [`Cache`]. [`CacheBuilder::loader`] finishes it.
#[must_use]
pub struct CacheBuilder<K, V> {
    settings: Settings,
    has_ttl: bool,
    batch: AssertUnwindSafe<Option<Loader>>,
    weigher: AssertUnwindSafe<Option<Weigher>>,
    types: PhantomData<fn(K) -> V>,
}

impl<K: CacheKey, V: Cacheable> Cache<K, V> {
    /// Returns a builder. `name` identifies the cache on all nodes: letters, digits, `.`, `-` and `_`.
    pub fn builder(name: impl Into<String>) -> CacheBuilder<K, V> {
        let settings = Settings {
            name: name.into(),
            version: 1,
            ttl: DEFAULT_TTL,
            absence_ttl: None,
            stale_if_error: Duration::ZERO,
            stale_timeout: Duration::from_secs(3),
            refresh_after: Duration::MAX,
            max_concurrent_loads: None,
            load_timeout: None,
            max_bytes: 64 << 20,
        };
        CacheBuilder {
            settings,
            has_ttl: false,
            batch: AssertUnwindSafe(None),
            weigher: AssertUnwindSafe(None),
            types: PhantomData,
        }
    }
}

impl<K: CacheKey, V: Cacheable> CacheBuilder<K, V> {
    /// Sets the version; default 1. Increase it when the meaning of values changes. Versions share no values, but an
    /// invalidation applies to all of them.
    pub fn version(mut self, version: u16) -> Self {
        self.settings.version = version;
        self
    }

    /// Sets how long a value is served after its load has ended. Default: five minutes, beyond
    /// [`refresh_after`](Self::refresh_after) if that is set. With `Duration::MAX`, it stays until it is evicted or invalidated.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.settings.ttl = ttl;
        self.has_ttl = true;
        self
    }

    /// Sets how long the loader's `None` is served. Default: as long as a value.
    pub fn absence_ttl(mut self, ttl: Duration) -> Self {
        self.settings.absence_ttl = Some(ttl);
        self
    }

    /// Sets how long after its expiry a value is served if the loader fails or is slow. Default 0.
    /// An invalidated value never is.
    /// Failed reloads of such a value have a backoff of up to 4 s. Keys without a stale value have none.
    pub fn stale_if_error(mut self, time: Duration) -> Self {
        self.settings.stale_if_error = time;
        self
    }

    /// Sets how old a load may get before reads take the [stale value](Self::stale_if_error) instead; default 3 s. The load continues.
    pub fn stale_timeout(mut self, timeout: Duration) -> Self {
        self.settings.stale_timeout = timeout;
        self
    }

    /// Sets the age after which a read reloads the value in the background, once for the cluster. Default: never.
    pub fn refresh_after(mut self, age: Duration) -> Self {
        self.settings.refresh_after = age;
        if !self.has_ttl {
            // `Duration::MAX` turns refreshes off.
            self.settings.ttl = DEFAULT_TTL.checked_add(age).unwrap_or(DEFAULT_TTL);
        }
        self
    }

    /// Limits the calls of the loaders that run at once on each node. Default: no limit. Others wait for up to the request timeout.
    /// A loader does not count while it waits for a cache.
    ///
    /// A queued load is dropped when its last reader has gone, and the others then start newest first for a second. Single loads of one
    /// key take at most two slots. Refreshes and reloads of stale values stay, behind the loads with readers.
    ///
    /// # Panics
    /// `loads` is 0.
    pub fn max_concurrent_loads(mut self, loads: usize) -> Self {
        assert!(loads > 0, "max_concurrent_loads must be at least 1");
        self.settings.max_concurrent_loads = Some(loads);
        self
    }

    /// Sets when a load is cancelled and counts as failed. Default: half the node's request timeout.
    pub fn load_timeout(mut self, timeout: Duration) -> Self {
        self.settings.load_timeout = Some(timeout);
        self
    }

    /// Sets the capacity on each node; default 64 MiB. An entry counts with an estimate of its value's memory, its encoded key and
    /// 256 bytes. A value that does not fit is returned and logged, but not kept.
    pub fn max_bytes(mut self, bytes: u64) -> Self {
        self.settings.max_bytes = bytes;
        self
    }

    /// Sets the function that returns the memory of a value in bytes, in place of the estimate. Its second argument is the size of
    /// the encoded value. Use it if serde does not see all that a value holds, such as spare capacity, or if values share their data.
    pub fn weigher(mut self, weigh: impl Fn(&V, usize) -> usize + Send + Sync + 'static) -> Self {
        self.weigher.0 = Some(Arc::new(move |value, encoded_bytes| weigh(downcast_ref::<V>(value), encoded_bytes)));
        self
    }

    /// Sets the function that loads the missing keys of [`Cache::get_many`] together. It returns those that exist with their values,
    /// in any order. Without it, the loader runs for each key.
    ///
    /// If `load` returns a key that it was not given, such as another spelling of one, the loader runs for each key that `load` omitted.
    pub fn batch_loader<F, I, E>(mut self, load: impl Fn(Vec<K>, LoadContext) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<I, E>> + Send + 'static,
        I: IntoIterator<Item = (K, V)>,
        E: Into<BoxError>,
    {
        let loader = move |keys: Vec<Bytes>, context| {
            let decoded: Result<(Vec<Bytes>, Vec<K>), _> = keys.iter().map(decode).collect();
            let started = decoded.map(|(ids, keys)| (ids, load(keys, context)));
            async move {
                let (ids, loading) = started?;
                Ok(in_order(ids, loading.await.map_err(Into::into)?))
            }
            .boxed()
        };
        self.batch.0 = Some(Arc::new(loader));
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
        let loader = move |keys: Vec<Bytes>, context| {
            let started = decode(&keys[0]).map(|(id, key)| (id, load(key, context)));
            async move {
                let (id, loading) = started?;
                let value = loading.await.map_err(Into::into)?;
                Ok(vec![(id, Answer::Known(value.map(erase)))])
            }
            .boxed()
        };
        let loaders = Loaders {
            single: Arc::new(loader),
            batch: self.batch.0,
            weigher: self.weigher.0,
            understands: key::is_understood::<K>,
            shape_of: key::shape_of::<K>,
        };
        Cache::new(self.settings, loaders)
    }
}

/// Returns a key with its id.
fn decode<K: CacheKey>(encoded: &Bytes) -> Result<(Bytes, K), BoxError> {
    let key: K = value::decode(encoded).map_err(|error| format!("cannot decode the key: {error}"))?;
    Ok((KeyId::of(&key)?.to_bytes(), key))
}

/// Sorts the result of a batch loader by `ids`.
fn in_order<K: CacheKey, V: Cacheable>(
    ids: Vec<Bytes>,
    found: impl IntoIterator<Item = (K, V)>,
) -> Vec<(Bytes, Answer)> {
    let mut values = BTreeMap::new();
    for (key, value) in found {
        values.insert(KeyId::exact(&key).ok().map(|id| id.to_bytes()), erase(value));
    }
    let asked: Vec<_> = ids.into_iter().map(|id| (id.clone(), values.remove(&Some(id)))).collect();
    let answer =
        |value: Option<_>| if value.is_some() || values.is_empty() { Answer::Known(value) } else { Answer::Unknown };
    asked.into_iter().map(|(id, value)| (id, answer(value))).collect()
}

impl<K, V> fmt::Debug for CacheBuilder<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("CacheBuilder").field(&self.settings).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_ttl_is_five_minutes_beyond_a_refresh() {
        let builder = || Cache::<u8, u8>::builder("cache");
        let minutes = Duration::from_mins;
        assert_eq!(builder().settings.ttl, minutes(5));
        assert_eq!(builder().refresh_after(minutes(60)).settings.ttl, minutes(65));
        assert_eq!(builder().refresh_after(Duration::MAX).settings.ttl, minutes(5));
        assert_eq!(builder().ttl(Duration::MAX).refresh_after(minutes(1)).settings.ttl, Duration::MAX);
    }
}
