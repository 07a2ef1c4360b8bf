//! The state shared by all mirrors of a node.

use std::{io, path::Path, sync::Arc, time::Duration};

use tokio::sync::Semaphore;

use super::{
    activity::Activities, findings::Findings, maintenance::Maintenance, objects::Objects, offers::FirstPacks,
    queries::RepoQueries, readers::Readers, snapshots::Snapshots,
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
    /// How long a transfer may pause.
    pub(crate) stall: Duration,
    pub(crate) ref_filter: Arc<RefFilter>,
    /// Whether objects that no advertised reference reaches are fetched on request.
    pub(crate) fetch_by_id: bool,
    pub(crate) activities: Activities,
    pub(crate) first_packs: FirstPacks,
    pub(crate) findings: Findings,
    /// Limits the processes that fetch into existing mirrors.
    pub(crate) fetch_permits: Semaphore,
    pub(crate) queries: RepoQueries,
    pub(crate) objects: Arc<Objects>,
    pub(crate) maintenance: Maintenance,
    pub(crate) snapshots: Snapshots,
}

impl Mirrors {
    /// Prepares to remove or replace a mirror. Until the result is dropped, its updates wait and its readers are disturbed.
    pub(crate) async fn begin_replacement(&self, key: &Key) -> impl Send + use<> {
        let updates = self.activities.replace(key).await;
        (self.readers.replace(&self.store.key_dir(key)), updates)
    }

    /// Drops everything that is cached about a mirror, after it was removed or replaced, or has lost objects.
    pub(crate) fn invalidate(&self, key: &Key) {
        self.pack_cache.forget(&self.store.key_dir(key));
        self.snapshots.forget(key);
        self.objects.invalidate(&self.store.key_dir(key));
        self.queries.invalidate(key);
    }
}

pub(crate) fn path_text(path: &Path) -> io::Result<String> {
    path.to_str().map(str::to_owned).ok_or_else(|| io::Error::other("the data directory's name is not UTF-8"))
}
