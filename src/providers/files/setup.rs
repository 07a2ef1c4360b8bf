//! Constructs the files provider.

use std::{fmt, path::PathBuf, sync::Arc, time::Duration};

use super::{
    cache::Cache,
    config::{BlockConfig, FilesConfig, FilesError},
    downloads::Downloads,
    source::Source,
    upstream::Upstream,
};
use crate::{
    fs::{Durable, FileSystem, Os},
    key::Key,
    provider::{Block, Freshness, Mount, RemovalPolicy, UpdateError},
    providers::{
        AllowList, Origin,
        key_store::KeyStore,
        origin::{client::OriginHttp, error::Access},
        parts::Incoming,
        removal_policies::RemovalPolicies,
    },
};

/// A provider of files; see the [module](super).
///
/// ```
/// use datad_gossip::{
///     provider::Provider,
///     providers::{Files, FilesConfig},
/// };
///
/// let folder = tempfile::tempdir()?;
/// let mut config = FilesConfig::new("https://mirror.example/pub", folder.path());
/// config.key_depth = Some(2);
/// let files = Files::open(config)?;
/// assert_eq!(files.key_of("/debian/dists/stable/Release")?.as_str(), "debian/dists");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Files {
    pub(super) source: Source,
    pub(super) key_depth: Option<usize>,
    pub(super) blocks: BlockConfig,
    pub(super) downloads: Downloads,
    pub(super) allow: AllowList,
    pub(super) freshness: Box<dyn Fn(&Key) -> Freshness + Send + Sync>,
    pub(super) removal_policies: RemovalPolicies,
    pub(super) cache: Arc<Cache>,
    pub(super) incoming: Incoming,
    /// With `None`, clients wait for the commit of a small file that has arrived at once.
    pub(super) commit_wait: Option<Duration>,
    pub(super) mount: Option<Mount>,
}

impl fmt::Debug for Files {
    /// Omits the source, which may contain a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key_depth, allow, .. } = self;
        f.debug_struct("Files").field("key_depth", key_depth).field("allow", allow).finish_non_exhaustive()
    }
}

impl Files {
    /// Validates the settings, opens the cache directory and cleans up after a crash. Blocks.
    ///
    /// # Errors
    /// See [`FilesError`].
    pub fn open(config: FilesConfig) -> Result<Self, FilesError> {
        Self::open_with(config, Arc::new(Os), Source::open)
    }

    /// Opens the cache of a mirror.
    pub(crate) fn through(
        config: FilesConfig,
        client: OriginHttp,
        upstream: Arc<dyn Upstream>,
        files: Arc<dyn FileSystem>,
    ) -> Result<Self, FilesError> {
        Self::open_with(config, files, |_, _| Source::through(client, upstream))
    }

    /// Serves a directory or a bucket below the name of `mount`.
    pub(crate) fn mounted(mut self, mount: Mount) -> Self {
        self.source.skip_name();
        Self { mount: Some(mount), ..self }
    }

    /// Returns whether `source` names a web server. A [`Mirror`](crate::providers::mirror::Mirror) caches one by the rules of
    /// HTTP, and can take over this provider's data directory.
    #[must_use]
    pub fn is_web_source(source: &str) -> bool {
        Source::is_web(source)
    }

    /// Sets how fresh the file at each path must be. By default it expires as its origin says, or after a minute. The results
    /// of [`Files::keep`] are served until an update replaces them.
    #[must_use]
    pub fn with_freshness(self, freshness: impl Fn(&Key) -> Freshness + Send + Sync + 'static) -> Self {
        Self { freshness: Box::new(freshness), ..self }
    }

    /// Sets what clients get of each key after the origin has removed or denied it. By default they get the origin's answer.
    #[must_use]
    pub fn with_removal_policy(self, policy: impl Fn(&Key) -> RemovalPolicy + Send + Sync + 'static) -> Self {
        Self { removal_policies: RemovalPolicies::new(policy), ..self }
    }

    /// Caches the results of `origin`, such as a slow function or a service call, in the directory `data`, which only
    /// one process may use at a time. Results are durable, checksummed, replicated and served with ranges. `origin` is
    /// called again only to refresh them. Each result must fit into memory.
    ///
    /// # Errors
    /// See [`FilesError`].
    pub fn keep(origin: impl Origin, data: impl Into<PathBuf>) -> Result<Self, FilesError> {
        Self::keep_on(origin, data, Arc::new(Os))
    }

    /// Like [`Files::keep`], on a custom file system.
    ///
    /// # Errors
    /// See [`FilesError`].
    #[doc(hidden)]
    pub fn keep_on(
        origin: impl Origin,
        data: impl Into<PathBuf>,
        files: Arc<dyn FileSystem>,
    ) -> Result<Self, FilesError> {
        Self::open_with(FilesConfig::new("", data), files, |_, _| Ok(Source::Code(Arc::new(origin))))
    }

    /// Sets the size of the memory cache for metadata and for files of up to 1 MiB. By default it is up to 96 MiB,
    /// within a budget that all sources share. Metadata always gets at least 1 MiB.
    #[must_use]
    pub fn with_memory_bytes(self, bytes: u64) -> Self {
        self.cache.memory.resize(bytes);
        self
    }

    /// Sets which files are split into blocks that are placed and replicated by themselves. That requires a web server or
    /// object store with ranges and strong `ETag`s.
    #[must_use]
    pub fn with_blocks(self, blocks: BlockConfig) -> Self {
        Self { blocks, ..self }
    }

    fn open_with(
        config: FilesConfig,
        files: Arc<dyn FileSystem>,
        source: impl FnOnce(&FilesConfig, &[PathBuf]) -> Result<Source, FilesError>,
    ) -> Result<Self, FilesError> {
        if config.key_depth == Some(0) {
            return Err(FilesError::KeyDepth);
        }
        let at = |error| FilesError::Data { path: config.data.clone(), error };
        let cache = KeyStore::open_on(&config.data, Durable::on(files)).and_then(Cache::new).map_err(at)?;
        let mut except = vec![cache.store.root().to_owned()];
        for path in &config.except {
            except.push(path.canonicalize().map_err(|error| FilesError::Data { path: path.clone(), error })?);
        }
        let source = source(&config, &except)?;
        let freshness = if source.has_metadata() { Freshness::ByHeaders } else { Freshness::Any };
        Ok(Self {
            source,
            key_depth: config.key_depth,
            blocks: BlockConfig::default(),
            downloads: Downloads::default(),
            allow: config.allow,
            freshness: Box::new(move |_| freshness),
            removal_policies: RemovalPolicies::default(),
            cache: Arc::new(cache),
            incoming: Incoming::default(),
            commit_wait: config.commit_wait,
            mount: None,
        })
    }

    /// Returns the data directory, for the temporary files of a mirror.
    pub(crate) fn key_store(&self) -> Arc<KeyStore> {
        self.cache.store.clone()
    }

    /// Returns whether each key is one object of a bucket.
    pub(crate) fn has_bucket_objects(&self) -> bool {
        matches!(self.source, Source::Store(_)) && self.key_depth.is_none()
    }

    /// Checks that `key` may be fetched.
    pub(super) fn check(&self, key: &Key) -> Result<(), UpdateError> {
        if let Some(block) = Block::parse(key) {
            return self.check(&block.version.file);
        }
        self.allow.check(key)?;
        if self.key_depth.is_some_and(|depth| key.components().count() > depth) {
            return Err(UpdateError::Forbidden("a key must not have more components than the key depth".to_owned()));
        }
        Ok(())
    }

    /// Decides whether an error of the source is a credentials problem.
    pub(super) fn resolve(&self, error: UpdateError, holds_copy: bool) -> UpdateError {
        let access = Access { sent_credentials: self.source.is_authenticated(), holds_copy };
        match (&self.source, error) {
            // A sign-in page.
            (Source::Web(_), UpdateError::Forbidden(reason)) if access.is_expected() => UpdateError::Denied(reason),
            (_, error) => access.resolve(error),
        }
    }

    /// Returns whether `key` stands for everything below it.
    pub(super) fn is_prefix(&self, key: &Key) -> bool {
        self.key_depth.is_some_and(|depth| key.components().count() >= depth && Block::parse(key).is_none())
    }
}
