//! Reads objects from mirrors, and caches commits, trees and the sizes of blobs.
//!
//! The cache is keyed by repository as well as by id, or a client could read another repository's objects.

use std::{
    ffi::{OsStr, OsString},
    path::Path,
};

use bytes::Bytes;
use foldhash::quality::FixedState;
use quick_cache::{
    Equivalent, OptionsBuilder, Weighter,
    sync::{Cache, DefaultLifecycle},
};

use crate::{
    provider::ServeError,
    providers::git::{
        process::cat_file::{CatFilePool, Mode, Object},
        protocol::object::{Kind, ObjectId, ObjectInfo},
    },
    util::memory,
};

const CACHE_BYTES: usize = 32 << 20;
/// The overhead of a cache entry.
const ENTRY_BYTES: u64 = 200;

/// The objects of all mirrors. Methods fail as [`CatFilePool::query`] does.
pub(crate) struct Objects {
    pool: CatFilePool,
    /// The hasher is fixed to keep the simulator deterministic.
    cache: Cache<Name, Object, BySize, FixedState>,
}

/// The folder of a mirror, and an object in it. A `Path` would be parsed for each hash and each comparison.
#[derive(PartialEq, Eq, Hash)]
struct Name(OsString, ObjectId);

/// Looks up a [`Name`] without an allocation.
#[derive(Hash)]
struct Lookup<'a>(&'a OsStr, ObjectId);

impl Equivalent<Name> for Lookup<'_> {
    fn equivalent(&self, name: &Name) -> bool {
        self.1 == name.1 && self.0 == name.0
    }
}

#[derive(Clone)]
struct BySize;

impl Weighter<Name, Object> for BySize {
    fn weight(&self, _: &Name, object: &Object) -> u64 {
        ENTRY_BYTES + object.content.as_ref().map_or(0, |content| content.len() as u64)
    }
}

impl Objects {
    pub(crate) fn new(pool: CatFilePool) -> Self {
        let options = OptionsBuilder::new()
            .shards(1)
            .weight_capacity(memory::scaled(CACHE_BYTES) as u64)
            .estimated_items_capacity(50_000)
            .build();
        let options = options.expect("all required options are set");
        let cache = Cache::with_options(options, BySize, FixedState::default(), DefaultLifecycle::default());
        Self { pool, cache }
    }

    /// Returns the type and size of each object, or `None` for a missing one.
    pub(crate) async fn infos(&self, folder: &Path, ids: &[ObjectId]) -> Result<Vec<Option<ObjectInfo>>, ServeError> {
        let mut infos: Vec<_> =
            ids.iter().map(|id| Some(self.cache.get(&Lookup(folder.as_os_str(), *id))?.info)).collect();
        let misses: Vec<usize> = (0..ids.len()).filter(|at| infos[*at].is_none()).collect();
        if misses.is_empty() {
            return Ok(infos);
        }
        let names: Vec<String> = misses.iter().map(|at| ids[*at].to_string()).collect();
        let objects = self.pool.query(folder, Mode::Info, &names).await?;
        for (at, object) in misses.into_iter().zip(objects) {
            // git takes an id of the other hash algorithm for an abbreviation or a reference.
            if let Some(object) = object.filter(|object| object.info.id == ids[at]) {
                infos[at] = Some(object.info);
                self.cache.insert(Name(folder.into(), ids[at]), object);
            }
        }
        Ok(infos)
    }

    /// Returns the content of an object whose size the caller has checked.
    pub(crate) async fn content(&self, folder: &Path, id: ObjectId) -> Result<Option<Bytes>, ServeError> {
        if let Some(content) = self.cache.get(&Lookup(folder.as_os_str(), id)).and_then(|object| object.content) {
            return Ok(Some(content));
        }
        let Some(object) = self.query(folder, Mode::Content, id.to_string()).await? else { return Ok(None) };
        if object.info.kind != Kind::Blob {
            self.cache.insert(Name(folder.into(), id), object.clone());
        }
        Ok(object.content)
    }

    /// Reads the first of `ids`, and as many others as fit into one exchange with git. It does not cache them.
    pub(crate) async fn read_some(&self, folder: &Path, ids: &[ObjectId]) -> Result<Vec<Option<Object>>, ServeError> {
        let names = Vec::from_iter(ids.iter().map(ToString::to_string));
        self.pool.query(folder, Mode::Content, &names).await
    }

    /// Expands an unambiguous abbreviation of a commit id.
    pub(crate) async fn expand(&self, folder: &Path, digits: &[u8]) -> Result<Option<ObjectId>, ServeError> {
        if !(4..64).contains(&digits.len()) || !digits.iter().all(u8::is_ascii_hexdigit) {
            return Ok(None);
        }
        let name = format!("{}^{{commit}}", String::from_utf8_lossy(digits));
        Ok(self.query(folder, Mode::Info, name).await?.map(|object| object.info.id))
    }

    pub(super) fn invalidate(&self, folder: &Path) {
        self.pool.invalidate(folder);
        self.cache.retain(|Name(cached, _), _| Path::new(cached) != folder);
    }

    async fn query(&self, folder: &Path, mode: Mode, name: String) -> Result<Option<Object>, ServeError> {
        Ok(self.pool.query(folder, mode, &[name]).await?.pop().flatten())
    }
}
