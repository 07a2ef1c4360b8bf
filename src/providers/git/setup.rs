//! Constructs and configures the git provider.

use std::{
    collections::BTreeMap,
    fmt,
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::sync::Semaphore;
use tokio_util::sync::{CancellationToken, DropGuard};
use url::Url;

use super::{
    app::Tokens,
    browse::Browser,
    config::{GitConfig, GitError, PushPolicy},
    freshness::FreshnessPolicy,
    lfs::LfsObjects,
    mirror::{
        activity::Activities, findings::Findings, maintenance::Maintenance, objects::Objects, offers::FirstPacks,
        queries::RepoQueries, readers::Readers, snapshots::Snapshots, store::Mirrors,
    },
    origin::{client::OriginClient, templates::Origins},
    process::{cat_file::CatFilePool, program::Program, system::System, tools::Tools},
    protocol::ref_filter::RefFilter,
    resource::Caller,
    serve::{backend::Backend, long_request::LongRequests, pack_cache::PackCache, relay_state::Relays},
};
use crate::{
    fs::{Durable, FileSystem, Os},
    key::Key,
    provider::{RemovalPolicy, StalePolicy},
    providers::{key_store::KeyStore, origin::identity, removal_policies::RemovalPolicies},
    util::ttl_map::TtlMap,
};

/// 1/N of the serving processes are reserved for peers.
const EXPORT_SHARE: usize = 4;
/// There is one long-lived `git cat-file` for every N serving processes.
const CAT_FILE_SHARE: usize = 2;
/// Concurrent `git fetch` processes. Most of them wait for the network.
const FETCHES_MAX: usize = 64;
/// Origins whose protocol version is remembered.
const ORIGINS_MAX: usize = 1_024;

/// A provider that mirrors git repositories; see the [module documentation](super).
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
    pub(super) origin_settings: BTreeMap<String, String>,
    pub(super) mirrors: Arc<Mirrors>,
    /// Ends the maintenance of mirrors.
    _stop: DropGuard,
    pub(super) backend: Arc<Backend>,
    pub(super) exports: Arc<Backend>,
    pub(super) browser: Browser,
    pub(super) freshness: FreshnessPolicy,
    pub(super) removal_policies: RemovalPolicies,
    pub(super) lfs: LfsObjects,
    pub(super) push: PushPolicy,
    pub(super) relays: Relays,
    pub(super) long_requests: LongRequests,
}

/// Describes the templates of remote origins. A directory may be mounted anywhere.
fn origin_settings(default: &str, overrides: &[(String, String)]) -> BTreeMap<String, String> {
    let overrides = overrides.iter().map(|(prefix, template)| (format!("git_origin.{prefix}"), template.as_str()));
    let describe = |(name, template): (String, &str)| {
        Some((name, identity::describe(&Url::parse(template).ok().filter(Url::has_host)?)))
    };
    overrides.chain([("git".to_owned(), default)]).filter_map(describe).collect()
}

fn ref_filter(excluded: &[String]) -> Result<Arc<RefFilter>, GitError> {
    let mut filter = RefFilter::default();
    for prefix in excluded {
        filter.exclude(prefix).map_err(|reason| GitError::ExcludedRefs { prefix: prefix.clone(), reason })?;
    }
    Ok(Arc::new(filter))
}

impl fmt::Debug for Git {
    /// Omits the templates, which may contain passwords.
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
    /// Checks the configuration, opens the data directory and cleans up after a crash. Blocks.
    ///
    /// # Errors
    /// See [`GitError`].
    pub fn open(config: GitConfig) -> Result<Self, GitError> {
        let speaks_http = Origins::parse(&config.template, &config.origins, false)?.is_any_http();
        let system = System::new(&config, speaks_http)?;
        Self::open_on(config, Arc::new(Os), Arc::new(system))
    }

    /// Like [`Git::open`], with a custom file system and tools.
    ///
    /// # Errors
    /// See [`GitError`].
    #[doc(hidden)]
    pub fn open_on(config: GitConfig, files: Arc<dyn FileSystem>, tools: Arc<dyn Tools>) -> Result<Self, GitError> {
        let origins = Origins::parse(&config.template, &config.origins, config.private_origins)?;
        let ref_filter = ref_filter(&config.excluded_refs)?;
        let at = |error| GitError::Data { path: config.data.clone(), error };
        let store = Arc::new(KeyStore::open_on(&config.data, Durable::on(files)).map_err(at)?);
        let program = Program::new(tools, &store.durable, store.root(), &config).map_err(at)?;
        let copies_max = config.serving_max.div_ceil(EXPORT_SHARE);
        let readers = Readers::default();
        let serving_max = config.serving_max.saturating_sub(copies_max);
        let backend_for = |caller, concurrency| {
            Arc::new(Backend::new(caller, program.clone(), store.durable.clone(), concurrency, readers.clone()))
        };
        let pack_cache = PackCache::new(&store.durable, store.staging_area(), config.cache_bytes, config.serving_max);
        let long_requests = LongRequests::new(store.clone());
        let backend = backend_for(Caller::Client, serving_max);
        let exports = backend_for(Caller::Peer, copies_max);
        let unreachable_kept = config.unreachable_kept;
        let stall = config.stall;
        let allow = if origins.host_in_key() { config.allow.with_hosts() } else { config.allow };
        let origin = Arc::new(OriginClient {
            origins,
            allow,
            credentials: config.credentials,
            tokens: Tokens::default(),
            private_origins: config.private_origins,
            program: program.clone(),
            upstreams: config.upstream_urls.map(Arc::new),
            hosts: Arc::default(),
            has_ls_refs: TtlMap::new(ORIGINS_MAX).into(),
            hidden_causes: TtlMap::new(ORIGINS_MAX).into(),
            denials: TtlMap::new(ORIGINS_MAX).into(),
        });
        let lfs = LfsObjects::new(origin.clone(), store.clone());
        let stop = CancellationToken::new();
        let pool = CatFilePool::new(program.clone(), config.serving_max / CAT_FILE_SHARE);
        let mirrors = Mirrors {
            objects: Arc::new(Objects::new(pool)),
            program,
            store,
            pack_cache,
            readers,
            unreachable_kept,
            stall,
            origin: origin.clone(),
            ref_filter,
            fetch_by_id: config.fetch_by_id,
            activities: Activities::default(),
            first_packs: FirstPacks::default(),
            findings: Findings::default(),
            fetch_permits: Semaphore::new(FETCHES_MAX),
            queries: RepoQueries::default(),
            maintenance: Maintenance::new(stop.clone()),
            snapshots: Snapshots::default(),
        };
        let mut browser = Browser::new(&mirrors, backend.queue.clone());
        browser.depth = config.repository_depth;
        browser.export_subst = config.export_subst;
        let origin_settings = origin_settings(&config.template, &config.origins);
        Ok(Self {
            origin,
            origin_settings,
            mirrors: Arc::new(mirrors),
            _stop: stop.drop_guard(),
            backend,
            exports,
            browser,
            freshness: FreshnessPolicy { max_ages: config.max_ages, serves_stale: false.into() },
            removal_policies: RemovalPolicies::default(),
            lfs,
            push: config.push,
            relays: Relays::default(),
            long_requests,
        })
    }

    /// Sets what a client gets if a listing cannot be validated. By default it gets an error, unless its URL has the gateway's prefix
    /// `/-/stale/`: with a stale listing, `git pull --rebase` drops the commits that its user has pushed since.
    #[must_use]
    pub fn with_stale_policy(self, stale: StalePolicy) -> Self {
        self.set_stale_policy(stale);
        self
    }

    /// Like [`Git::with_stale_policy`], for a provider that is in use.
    pub fn set_stale_policy(&self, stale: StalePolicy) {
        self.freshness.serves_stale.store(stale == StalePolicy::Serve, Ordering::Relaxed);
    }

    /// Sets what clients get of each repository after the origin has removed or denied it. By default they get the origin's answer.
    #[must_use]
    pub fn with_removal_policy(self, policy: impl Fn(&Key) -> RemovalPolicy + Send + Sync + 'static) -> Self {
        Self { removal_policies: RemovalPolicies::new(policy), ..self }
    }

    /// Sets [`RemovalPolicy::Refuse`] with this grace period for all repositories. The default is 15 minutes.
    #[must_use]
    pub fn with_denial_grace(self, grace: Duration) -> Self {
        self.with_removal_policy(move |_| RemovalPolicy::Refuse { grace })
    }

    /// Returns the path of the mirror of `key`, which need not exist.
    pub fn path_of(&self, key: &Key) -> PathBuf {
        self.mirrors.store.key_dir(key)
    }
}
