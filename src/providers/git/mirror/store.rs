//! The state shared by all mirrors of a node.

use std::{io, path::Path, sync::Arc, time::Duration};

use tokio::sync::Semaphore;

use super::{
    activity::Activities, findings::Findings, indexing::Indexing, objects::Objects, pending::PendingClones,
    queries::RepoQueries, readers::Readers,
};
use crate::{
    key::Key,
    providers::{
        git::{
            origin::client::OriginClient, process::program::Program, protocol::ref_filter::RefFilter,
            serve::pack_cache::PackCache,
        },
        key_store::KeyStore,
    },
};

/// All mirrors of a node.
pub(crate) struct Mirrors {
    pub(crate) program: Program,
    pub(crate) origin: Arc<OriginClient>,
    pub(crate) store: Arc<KeyStore>,
    pub(crate) pack_cache: PackCache,
    pub(crate) readers: Readers,
    /// How long unreachable objects and hidden references are kept.
    pub(crate) unreachable_kept: Duration,
    pub(crate) ref_filter: RefFilter,
    /// Whether objects that no advertised reference reaches are fetched on request.
    pub(crate) fetch_by_id: bool,
    pub(crate) pending: PendingClones,
    pub(crate) activities: Activities,
    pub(crate) findings: Findings,
    /// Limits the processes that fetch into existing mirrors.
    pub(crate) fetch_permits: Semaphore,
    pub(crate) queries: RepoQueries,
    pub(crate) objects: Arc<Objects>,
    pub(crate) indexing: Indexing,
}

impl Mirrors {
    /// Drops everything that is cached about a mirror, after it was removed or replaced, or has lost objects.
    pub(crate) fn invalidate(&self, key: &Key) {
        self.pack_cache.forget(&self.store.key_dir(key));
        self.pack_cache.forget_immutable(&self.store.key_dir(key));
        self.objects.invalidate(key);
        self.queries.invalidate(key);
    }
}

pub(crate) fn path_text(path: &Path) -> io::Result<String> {
    path.to_str().map(str::to_owned).ok_or_else(|| io::Error::other("the data directory's name is not UTF-8"))
}
