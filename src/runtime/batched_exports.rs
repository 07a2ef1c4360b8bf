//! The small keys that have arrived in a batch, until their jobs store them.
//!
//! This is only a cache: a job that finds nothing here asks the peer itself.

use std::{
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use http::{Request, Response};

use crate::{
    key::{Key, NodeName},
    net::wire::calls::SmallExport,
    provider::{AtLeast, Body, VERSION, full},
    util::{memory, ttl_map::TtlMap},
};

/// Enough for the full batches of the default number of repairs.
const BYTES_MAX: usize = 8 << 20;
/// A job starts within milliseconds, unless long copies fill its lane.
const TTL: Duration = Duration::from_secs(2);

/// The response of `peer` to a request for `path` of `key`.
#[derive(Debug)]
pub(crate) struct BatchedExport {
    pub(crate) key: Key,
    pub(crate) peer: NodeName,
    pub(crate) path: &'static str,
    pub(crate) export: SmallExport,
}

impl BatchedExport {
    /// Returns the response if it belongs to this request.
    pub(crate) fn respond(&self, peer: &NodeName, key: &Key, request: &Request<Body>) -> Option<Response<Body>> {
        if *peer != self.peer || *key != self.key || request.uri() != self.path {
            return None;
        }
        let mut response = Response::new(full(self.export.body.clone()));
        response.headers_mut().insert(VERSION, AtLeast::Version(self.export.version).to_value());
        Some(response)
    }
}

/// The exports that wait for their jobs.
#[derive(Debug)]
pub(crate) struct BatchedExports(Mutex<TtlMap<Key, BatchedExport>>);

impl Default for BatchedExports {
    fn default() -> Self {
        Self(TtlMap::new(memory::scaled(BYTES_MAX)).into())
    }
}

impl BatchedExports {
    pub(crate) fn insert(&self, batched: BatchedExport, now: Duration) {
        let bytes = batched.export.body.len();
        self.lock().insert_weighted(batched.key.clone(), batched, bytes, now, TTL);
    }

    /// Returns the peer from which `key` has arrived.
    pub(crate) fn source_of(&self, key: &Key, now: Duration) -> Option<NodeName> {
        self.lock().get(key, now).map(|batched| batched.peer.clone())
    }

    /// Removes the export of `key`, and returns it unless it has expired.
    pub(crate) fn take(&self, key: &Key, now: Duration) -> Option<BatchedExport> {
        let mut exports = self.lock();
        let is_current = exports.get(key, now).is_some();
        exports.remove(key).filter(|_| is_current)
    }

    fn lock(&self) -> MutexGuard<'_, TtlMap<Key, BatchedExport>> {
        self.0.lock().expect("no panic under this lock")
    }
}
