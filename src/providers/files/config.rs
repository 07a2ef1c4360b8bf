//! Settings and setup errors of the files provider.

use std::{fmt, io, path::PathBuf, sync::Arc, time::Duration};

use url::Url;

use crate::providers::{
    AllowList, OriginCredentials, UpstreamUrls,
    credentials::{Secret, take_user},
    origin::{
        client::{OriginHttp, Target},
        pool::Pool,
        transport::{Reach, Transport},
    },
};

/// The settings of a [`Files`](super::Files) provider. Start from [`FilesConfig::new`].
#[derive(Clone)]
#[non_exhaustive]
pub struct FilesConfig {
    /// A directory, or a URL: `file:///directory`, `https://host/path`, `s3://bucket/path`. S3
    /// takes its credentials and endpoint from the usual `AWS_*` variables. A plain HTTP server
    /// cannot list its objects, so a key depth needs one with WebDAV. Opening a URL installs ring
    /// as the process's rustls provider if it has none.
    pub source: String,
    /// Credentials for a web server, used if the URL has none, and private CAs to trust. Empty by default.
    pub credentials: OriginCredentials,
    /// Whether a web server may redirect to loopback or private addresses. Off by default. The source's own host is
    /// always allowed.
    pub private_origins: bool,
    /// The cache directory, created if needed. Only one process may use it at a time. If it is inside a source
    /// directory, it is excluded from the source.
    pub data: PathBuf,
    /// Other paths to exclude from a source directory, such as the node's data. Each must exist. Empty by default.
    pub except: Vec<PathBuf>,
    /// Whether a source directory serves hidden files and folders, such as `.git` and `.env`, and links to them. Off by
    /// default.
    pub hidden: bool,
    /// The number of leading path components that form a key, at least 1. With `None`, the default, each file is a key.
    pub key_depth: Option<usize>,
    /// Which keys may be fetched. All by default.
    pub allow: AllowList,
    /// Where symbolic links in a source directory may point. The default is [`Symlinks::WithinFolder`] while the allow
    /// list has patterns, and [`Symlinks::WithinSource`] otherwise. Choose the former if clients have rights by folder.
    pub symlinks: Option<Symlinks>,
    /// How long clients wait for the disk after a file of up to 1 MiB has been downloaded and verified. They then get it from
    /// memory, before the key is held. By default they wait until it is durable.
    pub commit_wait: Option<Duration>,
    /// The nodes between which to fail over, if the source is on one of them.
    pub upstream_urls: Option<UpstreamUrls>,
}

impl FilesConfig {
    /// Creates the default settings for this source and cache directory.
    pub fn new(source: impl Into<String>, data: impl Into<PathBuf>) -> Self {
        Self {
            source: source.into(),
            credentials: OriginCredentials::default(),
            private_origins: false,
            data: data.into(),
            except: Vec::new(),
            hidden: false,
            key_depth: None,
            allow: AllowList::everything(),
            symlinks: None,
            commit_wait: None,
            upstream_urls: None,
        }
    }

    /// Creates the client for a web source, by default on the real network.
    pub(crate) fn client(&self, mut origin: Url, transport: Option<Arc<dyn Transport>>) -> Result<OriginHttp, String> {
        /// Covers the concurrent small requests to one origin.
        const IDLE_MAX: usize = 256;
        let authorization = take_user(&mut origin)?;
        if matches!((&authorization, self.credentials.of(&origin)), (None, Some(Secret::App(_)))) {
            return Err("GitHub Apps are for git only".to_owned());
        }
        Ok(OriginHttp {
            transport: transport.unwrap_or_else(|| Arc::new(Pool::new(self.credentials.ca(), IDLE_MAX))),
            target: Target::File,
            origin,
            reach: Reach::Any,
            authorization,
            credentials: Some(self.credentials.clone()),
            private_origins: self.private_origins,
            upstreams: self.upstream_urls.clone().map(Arc::new),
            hosts: Arc::default(),
        })
    }
}

impl fmt::Debug for FilesConfig {
    /// Omits the source, which may contain a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FilesConfig")
            .field("data", &self.data)
            .field("except", &self.except)
            .field("hidden", &self.hidden)
            .field("key_depth", &self.key_depth)
            .field("allow", &self.allow)
            .finish_non_exhaustive()
    }
}

/// Where a symbolic link in a source directory may point; see [`FilesConfig::symlinks`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Symlinks {
    /// Only below the folder that contains the link, so that access to one folder gives no access to another.
    WithinFolder,
    /// Anywhere in the source directory.
    WithinSource,
}

/// Which files are split into blocks; see [`Files::with_blocks`](crate::providers::Files::with_blocks). Nodes may differ in
/// these settings, and a change applies to versions that are fetched afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct BlockConfig {
    /// Files of at least this size are split. 256 MiB by default; `None` keeps all files whole.
    pub threshold_bytes: Option<u64>,
    /// The size of a block. 32 MiB by default, and raised to [`BlockConfig::BLOCK_BYTES_MIN`]. Smaller blocks waste less on
    /// sparse reads, but each is an entry in the registry of every node.
    pub block_bytes: u64,
    /// Whether a file of 16 MiB or more that is first read by a small range gets small blocks. On by default. It applies only
    /// while the other fields have their defaults.
    pub adaptive: bool,
}

impl BlockConfig {
    /// The smallest block size.
    pub const BLOCK_BYTES_MIN: u64 = 1 << 20;
}

impl Default for BlockConfig {
    fn default() -> Self {
        Self { threshold_bytes: Some(256 << 20), block_bytes: 32 << 20, adaptive: true }
    }
}

/// Why a [`Files`](super::Files) provider cannot be set up. At most the data directory has changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FilesError {
    /// The source cannot be used.
    #[error("the source {source_name} cannot be used: {reason}")]
    Source {
        /// The source, without credentials.
        source_name: String,
        /// The cause.
        reason: String,
    },
    /// The key depth is zero.
    #[error("the key depth must be at least 1")]
    KeyDepth,
    /// The data directory cannot be used.
    #[error("cannot use the data directory {path}")]
    Data {
        /// The directory.
        path: PathBuf,
        /// The cause.
        #[source]
        error: io::Error,
    },
}
