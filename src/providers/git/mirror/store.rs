//! All mirrors of a node.

use std::{sync::Arc, time::Duration};

use super::{indexing::Indexing, pending::PendingClones, queries::RepoQueries, readers::Readers};
use crate::providers::{
    git::{process::program::Program, serve::pack_cache::PackCache},
    key_store::KeyStore,
};

/// All mirrors of a node.
#[derive(Debug)]
pub(crate) struct Mirrors {
    pub(crate) program: Program,
    pub(crate) store: Arc<KeyStore>,
    pub(crate) pack_cache: PackCache,
    pub(crate) readers: Readers,
    /// How long unreachable objects are kept.
    pub(crate) unreachable_kept: Duration,
    pub(crate) pending: PendingClones,
    pub(crate) queries: RepoQueries,
    pub(crate) indexing: Indexing,
}
