//! The git provider's settings and setup errors.

use std::{collections::BTreeMap, fmt, io, num::NonZeroUsize, path::PathBuf, time::Duration};

use super::process::version::GitVersion;
use crate::providers::{AllowList, OriginCredentials, UpstreamUrls, programs::default_concurrency};

/// The default size of the pack cache.
const CACHE_BYTES: u64 = 1 << 30;

/// The settings of a [`Git`](super::Git) provider. Start from [`GitConfig::new`].
#[derive(Clone)]
#[non_exhaustive]
pub struct GitConfig {
    /// The origin of a key: an `http`, `https`, `ssh` or `file` URL that contains `{key}` once, either as its host and
    /// path (`https://{key}.git`) or within its path (`https://github.com/{key}.git`). Credentials in the URL are sent
    /// only to that host, and never appear in process arguments or files.
    pub template: String,
    /// Pairs of a key prefix, such as `git.corp/`, and a template that overrides the default one. In these templates,
    /// `{key}` is the rest of the key. The longest matching prefix applies. Empty by default.
    pub origins: Vec<(String, String)>,
    /// Credentials for origins whose template has none. Empty by default.
    pub credentials: OriginCredentials,
    /// An ssh_config(5) file with keys, known hosts and proxies. By default, ssh uses the user's and the system's. It
    /// never prompts, and connects only to known hosts.
    pub ssh_config: Option<PathBuf>,
    /// The directory for mirrors. Created if needed; only one process at a time may use it.
    pub data: PathBuf,
    /// The keys that may be fetched; all by default. If the key includes the host, clients choose which hosts the node
    /// contacts, so restrict this unless they are trusted. Hosts in patterns are case-insensitive.
    pub allow: AllowList,
    /// Whether the host in a key may be a loopback or private address. Off by default, to prevent SSRF. Hosts in
    /// templates are not restricted. Protection against DNS rebinding requires git 2.37.
    pub private_origins: bool,
    /// The git program. `git` by default, looked up in `PATH`; 2.32 or later.
    pub program: PathBuf,
    /// The path of `datad-gossip`, run as `PROGRAM child LIFELINE -- git ...` to kill git and its children when this
    /// process dies. By default git is started directly; after a crash it then runs to completion, even in a mirror
    /// that the restarted node is cleaning up.
    pub supervisor: Option<PathBuf>,
    /// The maximum number of git processes that serve requests, at least 2. Further requests are queued. A quarter is
    /// reserved for peers. The default is 4 to 64, depending on CPUs and memory: each process can use a core, and
    /// hundreds of megabytes for a large repository.
    pub serving_max: usize,
    /// The size of the pack cache in bytes, which lets identical requests share one git process. The default is 1 GiB.
    /// It never exceeds a tenth of the free disk space. 0 disables it.
    pub cache_bytes: u64,
    /// How long unreachable objects are kept, for example after a force push, in whole seconds. The default is two
    /// weeks. The period starts when a refresh finds them, about a fourteenth of it after they became unreachable. An
    /// object that was fetched by id first stays reachable for the same period.
    pub unreachable_kept: Duration,
    /// How long a transfer may stall before it is aborted, in whole seconds. The default is 5 minutes, because an
    /// origin can take that long to prepare a large pack.
    pub stall: Duration,
    /// The maximum age of reference listings, by key prefix. The longest matching prefix applies, and an empty one matches all
    /// keys. The default is zero: each listing reflects all pushes that completed before it.
    pub max_ages: BTreeMap<String, Duration>,
    /// Prefixes of references that are kept out of mirrors, such as `refs/pull/`. Existing mirrors lose them at their next
    /// update. The default branch is always mirrored. Use the same prefixes on all nodes.
    pub excluded_refs: Vec<String>,
    /// Whether a requested object that no advertised reference reaches is fetched from the origin by id. On by default.
    pub fetch_by_id: bool,
    /// The number of components in the key of every repository, including the host if keys have one. With it, GitHub's
    /// `REPOSITORY/raw/...` and `REPOSITORY/archive/...` work without `/-/`. Use the same depth on all nodes.
    pub repository_depth: Option<NonZeroUsize>,
    /// Whether archives expand `export-subst` placeholders, from which tools such as setuptools-scm take a version. An
    /// archive then also depends on the repository's tags and on the version of git. Off by default.
    pub export_subst: bool,
    /// What happens to pushes, LFS uploads and LFS locks. By default they are redirected to the origin.
    pub push: PushPolicy,
    /// The nodes between which to fail over, for origins that are on one of them.
    pub upstream_urls: Option<UpstreamUrls>,
}

impl GitConfig {
    /// Returns the default settings for a template and a data directory.
    pub fn new(template: impl Into<String>, data: impl Into<PathBuf>) -> Self {
        Self {
            template: template.into(),
            origins: Vec::new(),
            credentials: OriginCredentials::default(),
            ssh_config: None,
            data: data.into(),
            allow: AllowList::everything(),
            private_origins: false,
            program: "git".into(),
            supervisor: None,
            serving_max: default_concurrency(),
            cache_bytes: CACHE_BYTES,
            unreachable_kept: Duration::from_secs(14 * 24 * 60 * 60),
            stall: Duration::from_secs(300),
            max_ages: BTreeMap::new(),
            excluded_refs: Vec::new(),
            fetch_by_id: true,
            repository_depth: None,
            export_subst: false,
            push: PushPolicy::default(),
            upstream_urls: None,
        }
    }
}

impl fmt::Debug for GitConfig {
    /// Omits the templates, which may contain passwords, and shows only the hosts of the credentials.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GitConfig")
            .field("credentials", &self.credentials)
            .field("ssh_config", &self.ssh_config)
            .field("data", &self.data)
            .field("allow", &self.allow)
            .field("private_origins", &self.private_origins)
            .field("program", &self.program)
            .field("supervisor", &self.supervisor)
            .field("serving_max", &self.serving_max)
            .field("cache_bytes", &self.cache_bytes)
            .field("unreachable_kept", &self.unreachable_kept)
            .field("stall", &self.stall)
            .finish_non_exhaustive()
    }
}

/// What a node does with pushes, LFS uploads and LFS locks; see [`GitConfig::push`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum PushPolicy {
    /// Redirect them to an HTTP(S) origin with status 307, unless the request carries a token of this cluster.
    #[default]
    Redirect,
    /// Refuse them, and explain how to push to the origin.
    Refuse,
}

/// Why a [`Git`](super::Git) provider cannot be set up. At most the data directory has changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GitError {
    /// A template is invalid.
    #[error("invalid git template: {0}")]
    Template(String),
    /// The data directory cannot be used.
    #[error("cannot use the data directory {path}")]
    Data {
        /// The path.
        path: PathBuf,
        /// The cause.
        #[source]
        error: io::Error,
    },
    /// A helper program of git is not installed.
    #[error(
        "git has no {part} in {folder}: install the package `git` (Debian, Ubuntu), `git-core` (Fedora, RHEL) or `git-daemon` \
         (Alpine)"
    )]
    Incomplete {
        /// The program that is missing.
        part: &'static str,
        /// git's exec path.
        folder: PathBuf,
    },
    /// The git program cannot be run.
    #[error("cannot run {program}")]
    Program {
        /// The path.
        program: PathBuf,
        /// The cause.
        #[source]
        error: io::Error,
    },
    /// git is older than [`GitVersion::MINIMUM`].
    #[error(
        "git {found} is too old: it would ignore the node's security settings; install git {} or later",
        GitVersion::MINIMUM
    )]
    TooOld {
        /// The installed version.
        found: GitVersion,
    },
    /// A prefix of excluded references is invalid.
    #[error("cannot exclude the references {prefix:?}: {reason}")]
    ExcludedRefs {
        /// The prefix as given.
        prefix: String,
        /// The rule that it breaks.
        reason: &'static str,
    },
}
