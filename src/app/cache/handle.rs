//! The application's handle to a cache.

use std::{any::type_name, fmt, marker::PhantomData, sync::Arc};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::{
    bounds::{CacheKey, Cacheable},
    codec::{ValueCodec, downcast},
    error::CacheError,
    key::{self, ALL_KEYS, KeyId},
    settings::{Loaders, Settings},
    untyped::{KeyList, UntypedCache},
    write::Written,
};
use crate::{app::common::Service, client::Client, core::app::CacheUsage};

/// A read-through cache that all nodes share. Cheap to clone.
///
/// ```no_run
/// # use std::time::Duration;
/// # use datad_gossip::{Cache, Node};
/// # async fn load_name(id: u64) -> std::io::Result<Option<String>> { Ok(None) }
/// # async fn run() -> anyhow::Result<()> {
/// let names = Cache::<u64, String>::builder("names").ttl(Duration::from_secs(60)).loader(|id, _| load_name(id));
/// let node = Node::from_env()?.cache(&names).start().await?;
/// let name = names.get(&7).await?;
/// names.invalidate(&7).await?;
/// # Ok(()) }
/// ```
///
/// Two keys are the same if they serialize alike. A key that differs from its decoded copy is an error, and so is one with a `HashMap`
/// or a `HashSet`. Encoded, a key may have 16 KiB and a value 16 MiB. See the [guide](crate::guide::caches).
pub struct Cache<K, V> {
    untyped: UntypedCache,
    types: PhantomData<fn(K) -> V>,
}

/// # Caches
impl Client {
    /// Returns this node's cache of that name, for code that has no handle, such as an actor. Of several versions with these types,
    /// it returns the highest.
    ///
    /// # Errors
    /// The node has no cache with this name and these types.
    pub fn cache<K: CacheKey, V: Cacheable>(&self, name: &str) -> Result<Cache<K, V>, CacheError> {
        let caches = self.shared().context.services.caches();
        let mut named = caches.iter().rev().filter(|(id, _)| id.name.strip_prefix("cache/") == Some(name));
        let found = named.find_map(|(_, cache)| cache.handle.downcast_ref::<Cache<K, V>>());
        let missing = || CacheError::NotRunning(format!("{name} of {} to {}", type_name::<K>(), type_name::<V>()));
        Ok(found.ok_or_else(missing)?.at(self))
    }
}

impl<K: CacheKey, V: Cacheable> Cache<K, V> {
    pub(super) fn new(settings: Settings, loaders: Loaders) -> Self {
        Self { untyped: UntypedCache::new(settings, loaders, ValueCodec::of::<V>()), types: PhantomData }
    }

    /// Returns the value of `key`, or `None` if the loader has found none. Cancel safe.
    ///
    /// # Errors
    /// See [`CacheError`].
    pub async fn get(&self, key: &K) -> Result<Option<Arc<V>>, CacheError> {
        // A loop of hits would otherwise never yield, and starve the gossip.
        tokio::task::coop::consume_budget().await;
        let id = KeyId::exact(key)?;
        if let Some(value) = self.untyped.hit(&id)? {
            return Ok(value.map(downcast));
        }
        let key = key::encode(key)?;
        let value = self.untyped.get(&id, key).await?;
        Ok(value.map(downcast))
    }

    /// Returns the values of `keys`, in their order. For up to 4,096 missing keys, each leader gets one call, and runs the
    /// [batch loader](crate::CacheBuilder::batch_loader) once. Cancel safe.
    ///
    /// # Errors
    /// The first error of any key; see [`CacheError`]. The other values are cached all the same.
    pub async fn get_many(&self, keys: &[K]) -> Result<Vec<Option<Arc<V>>>, CacheError> {
        let values = self.untyped.get_many(&keys).await?;
        Ok(values.into_iter().map(|value| value.map(downcast)).collect())
    }

    /// Removes `key` from all nodes. After this returns `Ok`, no `get` at a live member returns a value or an absence
    /// whose load began before the call. It waits for every live member, so a crash delays it until it is detected.
    ///
    /// A node that has seeds, has met no member and may not start alone completes no invalidation: the call waits, and then times out
    /// with the reason. If this node dies during the call, the others cache the key again once they have declared it dead.
    ///
    /// The invalidation continues if the future is dropped. For a change that this process makes, use [`Cache::invalidate_after`].
    ///
    /// # Errors
    /// See [`CacheError`].
    pub async fn invalidate(&self, key: &K) -> Result<(), CacheError> {
        self.invalidate_many(std::slice::from_ref(key)).await
    }

    /// Like [`Cache::invalidate`], for many keys in the same two round trips.
    ///
    /// # Errors
    /// See [`CacheError`].
    pub async fn invalidate_many(&self, keys: &[K]) -> Result<(), CacheError> {
        let ids = self.untyped.ids(&keys)?;
        self.untyped.invalidate(ids).await
    }

    /// Runs `write`, and then invalidates `keys`, whatever its outcome: a commit whose reply was lost has changed the data too.
    ///
    /// Both run to their end in a task of their own, even if this future is dropped, and a [shutdown](crate::Node::shutdown) waits
    /// for them for up to 10 s. Only a [`ttl`](crate::CacheBuilder::ttl) covers a crash in between, or a commit that takes effect
    /// after `write` has returned.
    ///
    /// ```no_run
    /// # async fn rename(id: u64, name: String) -> std::io::Result<()> { Ok(()) }
    /// # async fn run(names: datad_gossip::Cache<u64, String>) -> anyhow::Result<()> {
    /// let written = names.invalidate_after(&[7], rename(7, "Ada".to_owned())).await?;
    /// written.write?;
    /// written.invalidation?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// A key cannot be used, or the cache has no running node. `write` has not started then, unless the runtime is shutting down.
    ///
    /// # Panics
    /// `write` panics. The keys are invalidated first.
    pub async fn invalidate_after<T: Send + 'static>(
        &self,
        keys: &[K],
        write: impl Future<Output = T> + Send + 'static,
    ) -> Result<Written<T>, CacheError> {
        let ids = self.untyped.ids(&keys)?;
        let (sender, output) = oneshot::channel();
        let write = async move { drop(sender.send(write.await)) };
        let invalidation = self.untyped.invalidate_after(ids, Box::pin(write))?.await;
        let write = output.await.map_err(|_| CacheError::NotRunning(self.untyped.settings().name.clone()))?;
        Ok(Written { write, invalidation })
    }

    /// Like [`Cache::invalidate`], for every key.
    ///
    /// # Errors
    /// See [`CacheError`].
    pub async fn invalidate_all(&self) -> Result<(), CacheError> {
        self.untyped.invalidate(vec![ALL_KEYS]).await
    }

    /// Returns a handle that uses the node of `client`. This matters only if a process gives one cache to several
    /// nodes, as tests do. Other handles use the first of them that is running, or in the simulator that of the calling machine.
    #[must_use]
    pub fn at(&self, client: &Client) -> Self {
        Self { untyped: self.untyped.at(client), types: PhantomData }
    }

    /// Returns what the node holds and has counted, which is nothing unless it is running.
    #[must_use]
    pub fn usage(&self) -> CacheUsage {
        self.untyped.usage()
    }

    pub(crate) fn service(&self) -> Box<dyn Service> {
        self.untyped.service(Arc::new(self.clone()))
    }
}

impl<K: CacheKey> KeyList for &[K] {
    fn count(&self) -> usize {
        self.len()
    }

    fn id(&self, place: usize) -> Result<KeyId, CacheError> {
        KeyId::exact(&self[place])
    }

    fn encode(&self, place: usize) -> Result<Bytes, CacheError> {
        key::encode(&self[place])
    }
}

impl<K, V> Clone for Cache<K, V> {
    fn clone(&self) -> Self {
        Self { untyped: self.untyped.clone(), types: PhantomData }
    }
}

impl<K, V> fmt::Debug for Cache<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Cache").field(self.untyped.settings()).finish()
    }
}
