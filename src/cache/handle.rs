//! The application's handle to a cache.

use std::{
    any::type_name,
    fmt, io,
    marker::PhantomData,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use smallvec::SmallVec;

use super::{
    error::CacheError,
    local::Local,
    service::{Definition, Registration},
    settings::{Cacheable, Loader, Settings},
};
use crate::{client::Client, runtime::Shared, services::Service, util::value};

/// The size limit of an encoded key.
const KEY_BYTES_MAX: usize = 16 << 10;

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

/// What one node holds of a [`Cache`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CacheUsage {
    /// The values and absences, including expired ones that have not been evicted.
    pub entries: usize,
    /// Their size, as [`max_bytes`](crate::CacheBuilder::max_bytes) counts it.
    pub bytes: u64,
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
    pub(super) fn new(settings: Settings, loader: Loader<V>) -> Self {
        Self { definition: Arc::new(Definition::new(settings, loader)), node: None, key: PhantomData }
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
        let local = self.with_local(Arc::clone)?;
        let key = value::encode(key).map_err(CacheError::Key)?;
        Box::pin(local.get(Bytes::copy_from_slice(&id.0), key)).await
    }

    /// Removes `key` from all nodes. After this returns `Ok`, no `get` at a live member returns a value or an absence
    /// whose load began before the call. It waits for every live member, so a crash delays it until it is detected.
    ///
    /// The invalidation continues if the future is dropped.
    ///
    /// # Errors
    /// See [`CacheError`].
    pub async fn invalidate(&self, key: &K) -> Result<(), CacheError> {
        self.with_local(Arc::clone)?.invalidate(Bytes::copy_from_slice(&KeyId::of(key)?.0)).await
    }

    /// Returns a handle that uses the node of `client`. This matters only if a process gives one cache to several
    /// nodes, as tests do. Other handles use the first of them that is running, or in the simulator that of the calling machine.
    #[must_use]
    pub fn at(&self, client: &Client) -> Self {
        Self { node: Some(Arc::downgrade(client.shared())), ..self.clone() }
    }

    /// Returns what the node holds, which is nothing unless it is running.
    #[must_use]
    pub fn usage(&self) -> CacheUsage {
        let (entries, bytes) = self.with_local(|local| local.store.usage()).unwrap_or_default();
        CacheUsage { entries, bytes }
    }

    pub(crate) fn service(&self) -> Box<dyn Service> {
        Box::new(Registration::new(self.definition.clone(), Arc::new(self.clone())))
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

/// The bytes that identify a key. Short ones stay on the stack, so that a hit does not allocate.
#[derive(Default)]
struct KeyId(SmallVec<[u8; 64]>);

impl KeyId {
    fn of(key: &impl Cacheable) -> Result<Self, CacheError> {
        let mut id = Self::default();
        ciborium::into_writer(key, &mut id).map_err(|error| CacheError::Key(error.to_string()))?;
        if id.0.len() > KEY_BYTES_MAX {
            return Err(CacheError::Key(format!("it has {} bytes, but the limit is {KEY_BYTES_MAX}", id.0.len())));
        }
        Ok(id)
    }
}

impl io::Write for KeyId {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
