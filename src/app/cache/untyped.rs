//! The part of a cache's handle that does not depend on its types. Its futures are boxed, so that they are compiled in this crate.

use std::{
    any::Any,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};

use super::{
    batch::KEYS_MAX,
    codec::{Value, ValueCodec},
    error::CacheError,
    key::KeyId,
    local::Local,
    messages::{Get, Purpose},
    registration::{Definition, Registration},
    settings::{Loaders, Settings},
};
use crate::{
    app::common::Service,
    client::{Client, HandlerRun},
    core::app::CacheUsage,
    runtime::Shared,
};

#[derive(Clone)]
pub(super) struct UntypedCache {
    definition: Arc<Definition>,
    /// The node to use, if the process has several.
    node: Option<Weak<Shared>>,
}

/// The keys of one call.
pub(super) trait KeyList: Sync {
    fn count(&self) -> usize;
    fn id(&self, place: usize) -> Result<KeyId, CacheError>;
    /// Encodes a key as the loader's argument.
    fn encode(&self, place: usize) -> Result<Bytes, CacheError>;
}

impl UntypedCache {
    pub(super) fn new(settings: Settings, loaders: Loaders, codec: ValueCodec) -> Self {
        Self { definition: Arc::new(Definition::new(settings, loaders, codec)), node: None }
    }

    /// Returns the local value or absence, if a read needs nothing more.
    pub(super) fn hit(&self, id: &KeyId) -> Result<Option<Option<Value>>, CacheError> {
        self.with_local(|local| local.hit(&id.0))
    }

    /// Reads an encoded key that was no hit.
    pub(super) fn get(&self, id: &KeyId, key: Bytes) -> BoxFuture<'_, Result<Option<Value>, CacheError>> {
        let get = request(id, key);
        async move { self.with_local(Arc::clone)?.get(get).await.inspect_err(note_failure) }.boxed()
    }

    pub(super) fn get_many<'a>(
        &'a self,
        keys: &'a dyn KeyList,
    ) -> BoxFuture<'a, Result<Vec<Option<Value>>, CacheError>> {
        Box::pin(async move {
            let local = self.with_local(Arc::clone)?;
            let mut values = Vec::with_capacity(keys.count());
            let mut places = Vec::new();
            let mut misses = Vec::new();
            for place in 0..keys.count() {
                tokio::task::coop::consume_budget().await;
                let id = keys.id(place)?;
                let hit = local.hit(&id.0);
                if hit.is_none() {
                    let key = keys.encode(place)?;
                    places.push(place);
                    misses.push(request(&id, key));
                }
                values.push(hit.flatten());
            }
            for (places, misses) in places.chunks(KEYS_MAX).zip(misses.chunks(KEYS_MAX)) {
                for (place, value) in places.iter().zip(Box::pin(local.get_many(misses)).await) {
                    values[*place] = value.inspect_err(note_failure)?;
                }
            }
            Ok(values)
        })
    }

    /// Returns the ids of `keys`, sorted and without duplicates.
    pub(super) fn ids(&self, keys: &dyn KeyList) -> Result<Vec<Bytes>, CacheError> {
        let mut ids = Vec::with_capacity(keys.count());
        for place in 0..keys.count() {
            ids.push(keys.id(place)?.to_bytes());
            keys.encode(place)?;
        }
        ids.sort_unstable();
        ids.dedup();
        Ok(ids)
    }

    pub(super) fn invalidate(&self, ids: Vec<Bytes>) -> BoxFuture<'_, Result<(), CacheError>> {
        async move { self.with_local(Arc::clone)?.invalidate(ids).await.inspect_err(note_failure) }.boxed()
    }

    /// Returns the future of a write and its invalidation, unless no node could invalidate.
    pub(super) fn invalidate_after(
        &self,
        ids: Vec<Bytes>,
        write: BoxFuture<'static, ()>,
    ) -> Result<BoxFuture<'static, Result<(), CacheError>>, CacheError> {
        Ok(self.with_local(Arc::clone)?.invalidate_after(ids, write).boxed())
    }

    pub(super) fn at(&self, client: &Client) -> Self {
        Self { definition: self.definition.clone(), node: Some(Arc::downgrade(client.shared())) }
    }

    pub(super) fn usage(&self) -> CacheUsage {
        self.with_local(|local| local.usage()).unwrap_or_default()
    }

    pub(super) fn settings(&self) -> &Settings {
        &self.definition.settings
    }

    /// Returns the service for a node, whose [`Client::cache`] then finds `handle`.
    pub(super) fn service(&self, handle: Arc<dyn Any + Send + Sync>) -> Box<dyn Service> {
        Box::new(Registration::new(self.definition.clone(), handle))
    }

    fn with_local<T>(&self, read: impl FnOnce(&Arc<Local>) -> T) -> Result<T, CacheError> {
        let is_chosen = |local: &&Arc<Local>| match &self.node {
            _ if !local.shared().context.is_running() => false,
            Some(node) => node.as_ptr() == Arc::as_ptr(local.shared()),
            None => local.shared().context.world.is_current(),
        };
        let found = self.definition.nodes.load().iter().find(is_chosen).map(read);
        found.ok_or_else(|| CacheError::NotRunning(self.definition.settings.name.clone()))
    }
}

fn request(id: &KeyId, key: Bytes) -> Get {
    Get { id: id.to_bytes(), key, purpose: Purpose::Read }
}

/// Marks `error` as temporary, so that a durable handler that fails with it records no outcome for its idempotency key.
fn note_failure(error: &CacheError) {
    if let Some(run) = HandlerRun::current() {
        run.note_temporary(error);
    }
}
