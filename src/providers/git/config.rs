//! The settings of a provider of git repositories, and what can be wrong with them.

use std::{fmt, io, path::PathBuf, time::Duration};

use super::process::version::GitVersion;
use crate::providers::{AllowList, OriginCredentials, programs::programs_at_once};

/// The default disk space for shared answers.
const CACHE_BYTES: u64 = 1 << 30;

/// The settings of a [`Git`](super::Git) provider. Start from [`GitConfig::new`] and change what
/// has to differ.
#[derive(Clone)]
pub struct GitConfig {
    /// Where a key is fetched from: an `http`, `https`, `ssh` or `file` URL that contains `{key}` once,
    /// either as its host and path (`https://{key}.git`) or in its path
    /// (`https://github.com/{key}.git`, `ssh://git@host/{key}.git`). A user and password in it go to that host only, and never
    /// into arguments or files.
    pub template: String,
    /// Templates for keys that begin with a prefix such as `git.corp/`, in place of that for all others. There `{key}`
    /// stands for what follows the prefix. None by default; the longest prefix decides.
    pub origins: Vec<(String, String)>,
    /// The credentials for origins whose user and password are not in the template. None by
    /// default.
    pub credentials: OriginCredentials,
    /// Settings for `ssh`, as in ssh_config(5): keys, known hosts, proxies. `None`, the default: those of the user
    /// who runs this process and of the machine. ssh never asks, and connects only to hosts whose keys it knows.
    pub ssh_config: Option<PathBuf>,
    /// The directory for mirrors. Created if needed; only one process at a time may use it.
    pub data: PathBuf,
    /// Which keys may be fetched. All by default. With a template that starts with `{key}`, any
    /// client that can reach the node chooses the host, so restrict it wherever clients are not
    /// trusted; patterns may write the host in any case.
    pub allow: AllowList,
    /// Whether the host in a key may be this machine or in a private network. Off by default:
    /// services there trust every client that reaches them. A host in the template may be anywhere.
    /// Against names whose addresses change from one moment to the next, this needs git 2.37.
    pub private_origins: bool,
    /// The git program. `git` by default, looked up in `PATH`; 2.32 or later.
    pub program: PathBuf,
    /// The program `datad-gossip`, called as `PROGRAM child LIFELINE -- git ...`: it ends git, and
    /// all that git has started, when this process is gone. `None`, the default: git is started
    /// directly. If this process is killed, git then goes on until it has finished, even in mirrors
    /// that the next start sweeps.
    pub supervisor: Option<PathBuf>,
    /// How many requests are served at a time, at least 2; further ones wait a while. A quarter of
    /// them is for other nodes that copy a mirror. By default 4 to 64, as this machine has processors and memory: each is a
    /// git process that may use a core and, for large repositories, some hundred megabytes.
    pub serving_max: usize,
    /// Disk space for the answers that requests share, in bytes: for identical requests about one state of a
    /// repository, git runs once. 1 GiB by default, and never more than a tenth of the free space. 0: it runs for
    /// each request.
    pub cache_bytes: u64,
    /// How long objects are kept that no reference leads to any more, for instance after a force
    /// push; whole seconds. Two weeks by default. The time begins when a refresh looks for them,
    /// about a fourteenth of it after they became unreachable.
    pub unreachable_kept: Duration,
    /// How long a transfer may stand still before it is given up; whole seconds. 5 minutes by
    /// default: a large origin computes for a while before it sends anything.
    pub stall: Duration,
}

impl GitConfig {
    /// The default settings, for this template and data directory.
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
            serving_max: programs_at_once(),
            cache_bytes: CACHE_BYTES,
            unreachable_kept: Duration::from_secs(14 * 24 * 60 * 60),
            stall: Duration::from_secs(300),
        }
    }
}

impl fmt::Debug for GitConfig {
    /// Leaves out the templates, which may have passwords, and shows only the hosts of the
    /// credentials.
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

/// Why a [`Git`](super::Git) provider cannot be set up. At most the data directory has changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GitError {
    /// The template breaks a rule; write another one.
    #[error("the git template cannot be used: {0}")]
    Template(String),
    /// The data directory cannot be used.
    #[error("the data directory {path}")]
    Data {
        /// Which one.
        path: PathBuf,
        /// What happened.
        #[source]
        error: io::Error,
    },
    /// git lacks a part that is needed to serve or fetch repositories. Install it.
    #[error(
        "git has no {part} in {folder}: install the package `git` (Debian, Ubuntu), `git-core` (Fedora, RHEL) or `git-daemon` \
         (Alpine), which has it"
    )]
    Incomplete {
        /// The program that is missing.
        part: &'static str,
        /// Where git looks for its parts.
        folder: PathBuf,
    },
    /// The git program cannot be run.
    #[error("{program} cannot be run")]
    Program {
        /// Which one.
        program: PathBuf,
        /// What happened.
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
