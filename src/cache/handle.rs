//! The application's handle to a cache.

use std::{
    any::type_name,
    collections::BTreeSet,
    fmt,
    marker::PhantomData,
    sync::{Arc, Weak},
};

use super::{
    batch::KEYS_MAX,
    error::CacheError,
    key::{self, ALL_KEYS, KeyId},
    local::Local,
    messages::{Get, Purpose},
    service::{Definition, Registration},
    settings::{Cacheable, Loaders, Settings},
};
use crate::{client::Client, core::services::CacheUsage, encoding::value, runtime::Shared, services::Service};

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
/// Two keys are the same if they serialize alike, so a key must not contain a `HashMap` or `HashSet`. Encoded, a key may
/// have 16 KiB and a value 16 MiB. See the [guide](crate::guide#a-cache).
pub struct Cache<K, V> {
    definition: Arc<Definition<V>>,
    /// The node to use, if the process has several.
    node: Option<Weak<Shared>>,
    key: PhantomData<fn(K)>,
}

impl Client {
    /// Returns this node's cache of that name, for code that has no handle, such as an actor. Of several versions with these types,
    /// it returns the highest.
    ///
    /// # Errors
    /// The node has no cache with this name and these types.
    pub fn cache<K: Cacheable, V: Cacheable>(&self, name: &str) -> Result<Cache<K, V>, CacheError> {
        let caches = self.shared().context.services.caches();
        let mut named = caches.iter().rev().filter(|(id, _)| id.name.strip_prefix("cache/") == Some(name));
        let found = named.find_map(|(_, cache)| cache.handle.downcast_ref::<Cache<K, V>>());
        let missing = || CacheError::NotRunning(format!("{name} of {} to {}", type_name::<K>(), type_name::<V>()));
        Ok(found.ok_or_else(missing)?.at(self))
    }
}

impl<K: Cacheable, V: Cacheable> Cache<K, V> {
    pub(super) fn new(settings: Settings, loaders: Loaders<V>) -> Self {
        Self { definition: Arc::new(Definition::new(settings, loaders)), node: None, key: PhantomData }
    }

    /// Returns the value of `key`, or `None` if the loader has found none. Cancel safe.
    ///
    /// # Errors
    /// See [`CacheError`].
    pub async fn get(&self, key: &K) -> Result<Option<Arc<V>>, CacheError> {
        // A loop of hits would otherwise never yield, and starve the gossip.
        tokio::task::coop::consume_budget().await;
        let id = KeyId::of(key)?;
        if let Some(value) = self.with_local(|local| local.hit(&id.0))? {
            return Ok(value);
        }
        let get = self.request(key, &id)?;
        Box::pin(self.with_local(Arc::clone)?.get(get)).await
    }

    /// Returns the values of `keys`, in their order. For up to 4,096 missing keys, each leader gets one call, and runs the
    /// [batch loader](crate::CacheBuilder::batch_loader) once. Cancel safe.
    ///
    /// # Errors
    /// The first error of any key; see [`CacheError`]. The other values are cached all the same.
    pub async fn get_many(&self, keys: &[K]) -> Result<Vec<Option<Arc<V>>>, CacheError> {
        let local = self.with_local(Arc::clone)?;
        let mut values = Vec::with_capacity(keys.len());
        let mut places = Vec::new();
        let mut misses = Vec::new();
        for (place, key) in keys.iter().enumerate() {
            tokio::task::coop::consume_budget().await;
            let id = KeyId::of(key)?;
            let hit = local.hit(&id.0);
            if hit.is_none() {
                places.push(place);
                misses.push(self.request(key, &id)?);
            }
            values.push(hit.flatten());
        }
        for (places, misses) in places.chunks(KEYS_MAX).zip(misses.chunks(KEYS_MAX)) {
            for (place, value) in places.iter().zip(Box::pin(local.get_many(misses)).await) {
                values[*place] = value?;
            }
        }
        Ok(values)
    }

    /// Removes `key` from all nodes. After this returns `Ok`, no `get` at a live member returns a value or an absence
    /// whose load began before the call. It waits for every live member, so a crash delays it until it is detected.
    ///
    /// The invalidation continues if the future is dropped.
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
        let mut ids = BTreeSet::new();
        for key in keys {
            if let Ok(encoded) = value::encode(key) {
                self.check_stability(&encoded);
            }
            ids.insert(KeyId::of(key)?.to_bytes());
        }
        self.with_local(Arc::clone)?.invalidate(ids.into_iter().collect()).await
    }

    /// Like [`Cache::invalidate`], for every key.
    ///
    /// # Errors
    /// See [`CacheError`]. It is [unsupported](CacheError::Unsupported) while a live member of release 0.4.0 has the cache.
    pub async fn invalidate_all(&self) -> Result<(), CacheError> {
        self.with_local(Arc::clone)?.invalidate(vec![ALL_KEYS]).await
    }

    /// Returns a handle that uses the node of `client`. This matters only if a process gives one cache to several
    /// nodes, as tests do. Other handles use the first of them that is running, or in the simulator that of the calling machine.
    #[must_use]
    pub fn at(&self, client: &Client) -> Self {
        Self { node: Some(Arc::downgrade(client.shared())), ..self.clone() }
    }

    /// Returns what the node holds and has counted, which is nothing unless it is running.
    #[must_use]
    pub fn usage(&self) -> CacheUsage {
        self.with_local(|local| local.usage()).unwrap_or_default()
    }

    pub(crate) fn service(&self) -> Box<dyn Service> {
        Box::new(Registration::new(self.definition.clone(), Arc::new(self.clone())))
    }

    fn request(&self, key: &K, id: &KeyId) -> Result<Get, CacheError> {
        let key = value::encode(key).map_err(CacheError::Key)?;
        self.check_stability(&key);
        Ok(Get { id: id.to_bytes(), key, purpose: Some(Purpose::Read) })
    }

    fn check_stability(&self, encoded: &[u8]) {
        let warning = &self.definition.unstable_key_warning;
        if !warning.is_completed() && !key::is_stable::<K>(encoded) {
            let cache = &self.definition.settings.name;
            warning.call_once(|| {
tracing::warn!(cache, "a key does not serialize alike each time, so invalidations can miss it; use no HashMap or HashSet in it");
});
        }
    }

    fn with_local<T>(&self, read: impl FnOnce(&Arc<Local<V>>) -> T) -> Result<T, CacheError> {
        let is_chosen = |local: &&Arc<Local<V>>| match &self.node {
            _ if !local.shared().context.is_running() => false,
            Some(node) => node.as_ptr() == Arc::as_ptr(local.shared()),
            None => local.shared().context.world.is_current(),
        };
        let found = self.definition.nodes.load().iter().find(is_chosen).map(read);
        found.ok_or_else(|| CacheError::NotRunning(self.definition.settings.name.clone()))
    }
}

impl<K, V> Clone for Cache<K, V> {
    fn clone(&self) -> Self {
        Self { definition: self.definition.clone(), node: self.node.clone(), key: PhantomData }
    }
}

impl<K, V> fmt::Debug for Cache<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Cache").field(&self.definition.settings).finish()
    }
}
