//! The parts of a provider of git repositories, and how they are set up.

use std::{fmt, path::PathBuf, sync::Arc};

use tokio::sync::OnceCell;

use super::{
    app::Tokens,
    config::{GitConfig, GitError},
    lfs::LfsObjects,
    mirror::{
        describing::Describing, indexing::Indexing, pending::PendingClones, queries::RepoQueries, readers::Readers,
        store::Mirrors,
    },
    origin::{client::OriginClient, templates::Origins},
    process::{program::Program, ssh::Ssh, system::System, tools::Tools},
    push::PushPolicy,
    serve::{backend::Backend, pack_cache::PackCache},
};
use crate::{
    durable::{Durable, FileSystem, Os},
    key::Key,
    providers::key_store::KeyStore,
};

/// The part of the requests at a time that is reserved for other nodes.
const EXPORT_SHARE: usize = 4;

/// A provider of git repositories; see the module.
///
/// ```no_run
/// use datad_gossip::providers::{Git, GitConfig};
///
/// let mut config = GitConfig::new("https://github.com/{key}.git", "/var/lib/mirrors");
/// config.serving_max = 16;
/// let git = Git::open(config)?;
/// # Ok::<(), datad_gossip::providers::GitError>(())
/// ```
pub struct Git {
    pub(super) origin: Arc<OriginClient>,
    pub(super) mirrors: Mirrors,
    pub(super) backend: Arc<Backend>,
    pub(super) exports: Arc<Backend>,
    pub(super) describing: Describing,
    pub(super) lfs: LfsObjects,
    pub(super) push: PushPolicy,
    /// Empty repositories, by the format of their objects' names.
    pub(super) empty_repositories: [OnceCell<PathBuf>; 2],
}

impl fmt::Debug for Git {
    /// Leaves out the templates, which may carry passwords.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let OriginClient { credentials, private_origins, allow, .. } = &*self.origin;
        f.debug_struct("Git")
            .field("credentials", credentials)
            .field("private_origins", private_origins)
            .field("allow", allow)
            .finish_non_exhaustive()
    }
}

impl Git {
    /// Checks the configuration, opens the data directory and deletes what a crash left in it.
    /// Blocks for as long as that takes.
    ///
    /// # Errors
    /// See [`GitError`].
    pub fn open(config: GitConfig) -> Result<Self, GitError> {
        let speaks_http = Origins::parse(&config.template, &config.origins, false)?.is_any_http();
        let system = System::new(config.program.clone(), config.supervisor.clone(), speaks_http)?;
        Self::open_on(config, Arc::new(Os), Arc::new(system))
    }

    /// The same, with other files and tools than those of this machine.
    ///
    /// # Errors
    /// See [`GitError`].
    pub fn open_on(config: GitConfig, files: Arc<dyn FileSystem>, tools: Arc<dyn Tools>) -> Result<Self, GitError> {
        let origins = Origins::parse(&config.template, &config.origins, config.private_origins)?;
        let at = |error| GitError::Data { path: config.data.clone(), error };
        let store = Arc::new(KeyStore::open_on(&config.data, Durable::on(files)).map_err(at)?);
        let ssh = Ssh::new(config.ssh_config.as_deref());
        let program = Program::new(tools, &store.durable, store.root(), config.stall, ssh).map_err(at)?;
        let copies_max = config.serving_max.div_ceil(EXPORT_SHARE);
        let readers = Readers::default();
        let serving_max = config.serving_max.saturating_sub(copies_max);
        let backend =
            |at_once| Arc::new(Backend::new(program.clone(), store.durable.clone(), at_once, readers.clone()));
        let pack_cache = PackCache::new(&store.durable, store.scratches(), config.cache_bytes, config.serving_max);
        let (backend, exports) = (backend(serving_max), backend(copies_max));
        let unreachable_kept = config.unreachable_kept;
        let allow = if origins.host_in_key() { config.allow.with_hosts() } else { config.allow };
        let origin = Arc::new(OriginClient {
            origins,
            allow,
            credentials: config.credentials,
            tokens: Tokens::default(),
            private_origins: config.private_origins,
            program: program.clone(),
        });
        let lfs = LfsObjects::new(origin.clone(), store.clone());
        let indexing = Indexing::new(&program, &store, &readers);
        let mirrors = Mirrors {
            program,
            store,
            pack_cache,
            readers,
            unreachable_kept,
            pending: PendingClones::default(),
            queries: RepoQueries::default(),
            indexing,
        };
        let (describing, push, empty_repositories) = Default::default();
        Ok(Self { origin, mirrors, backend, exports, describing, lfs, push, empty_repositories })
    }

    /// Sets what happens to pushes, LFS uploads and LFS locks. By default they are redirected to the origin.
    #[must_use]
    pub fn with_push(self, push: PushPolicy) -> Self {
        Self { push, ..self }
    }

    /// Where the mirror of `key` is, or would be.
    pub fn path_of(&self, key: &Key) -> PathBuf {
        self.mirrors.store.slot(key)
    }
}
