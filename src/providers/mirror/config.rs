//! Settings and setup errors of a mirror.

use std::{fmt, str::FromStr, time::Duration};

use url::Url;

use super::{releases, rules::CacheRule};
use crate::{
    key::{Key, NodeName},
    provider::StalePolicy,
    providers::{
        files::{FilesConfig, FilesError},
        origin::identity,
    },
};

/// The protocol of a mirror's origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum MirrorKind {
    /// Any web server, directory or bucket.
    Files,
    /// A Python package index.
    Pypi,
    /// An npm registry.
    Npm,
    /// A container registry.
    Oci,
    /// A Hugging Face hub.
    Hf,
    /// A sparse Cargo index.
    Cargo,
    /// A Go module proxy.
    Go,
    /// A Maven repository.
    Maven,
    /// A conda channel, or a server of channels.
    Conda,
    /// A Debian repository.
    Apt,
}

const KINDS: [(MirrorKind, &str); 10] = [
    (MirrorKind::Files, "files"),
    (MirrorKind::Pypi, "pypi"),
    (MirrorKind::Npm, "npm"),
    (MirrorKind::Oci, "oci"),
    (MirrorKind::Hf, "hf"),
    (MirrorKind::Cargo, "cargo"),
    (MirrorKind::Go, "go"),
    (MirrorKind::Maven, "maven"),
    (MirrorKind::Conda, "conda"),
    (MirrorKind::Apt, "apt"),
];

impl MirrorKind {
    pub(super) fn versions(self) -> Option<&'static dyn releases::Versions> {
        match self {
            Self::Pypi => Some(&releases::pypi::Pypi),
            Self::Npm => Some(&releases::npm::Npm),
            Self::Cargo => Some(&releases::cargo::Cargo),
            Self::Oci => Some(&releases::paths::Oci),
            Self::Hf => Some(&releases::paths::Hf),
            Self::Apt => Some(&releases::paths::Apt),
            Self::Conda => Some(&releases::paths::Conda),
            Self::Go => Some(&releases::go::Go),
            Self::Maven => Some(&releases::maven::Maven),
            Self::Files => None,
        }
    }

    /// Returns the name that settings use.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        KINDS.iter().find(|(kind, _)| *kind == self).expect("every kind is listed").1
    }
}

impl fmt::Display for MirrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for MirrorKind {
    type Err = MirrorError;

    fn from_str(text: &str) -> Result<Self, MirrorError> {
        let found = KINDS.iter().find(|(_, name)| *name == text);
        found.map(|(kind, _)| *kind).ok_or_else(|| MirrorError::Kind(text.to_owned()))
    }
}

/// The index, the tag or the branch that clients of npm, PyPI, conda's shards, images and models get while the origin fails.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum IndexFallback {
    /// The origin's last one. A client that chooses a version that is not held fails.
    #[default]
    Last,
    /// One that leads to held versions, which clients may write into their lock files. An offline node always serves this.
    Held,
}

/// The settings of a [`Mirror`](super::Mirror). Start from [`MirrorConfig::new`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct MirrorConfig {
    /// The origin's protocol.
    pub kind: MirrorKind,
    /// The first component of all paths and keys, which the origin does not see. The default is the name of the kind. With
    /// `None`, paths have no prefix.
    pub name: Option<String>,
    /// The origin's URL, its credentials, the cache directory and the allow list. A key depth does not apply.
    pub files: FilesConfig,
    /// Overrides for keys that match a glob. Empty by default.
    pub rules: Vec<CacheRule>,
    /// The cluster's URL, for links that must be absolute. The default is the host of each request.
    pub public_url: Option<Url>,
    /// For npm and PyPI: hides and refuses releases until they are this old. The default of 0 allows all.
    pub min_age: Duration,
    /// The packages and versions without a minimum age, such as `@team/*` or `demo@1.0.2`.
    pub min_age_exempt: Vec<String>,
    /// For npm, PyPI, conda, images and models: the index, the tag or the branch in an outage. The default is the origin's last one.
    pub fallback: IndexFallback,
    /// What clients get for an index, a tag or another mutable name that the origin cannot confirm. The default is its last answer.
    pub stale: StalePolicy,
}

impl MirrorConfig {
    /// Names an origin by its host and a hash of its URL, whose path may contain a token.
    #[must_use]
    pub fn describe_origin(url: &Url) -> String {
        identity::describe(url)
    }

    /// Creates the default settings for an origin of this kind.
    #[must_use]
    pub fn new(kind: MirrorKind, files: FilesConfig) -> Self {
        Self {
            kind,
            name: Some(kind.to_string()),
            files,
            rules: Vec::new(),
            public_url: None,
            min_age: Duration::ZERO,
            min_age_exempt: Vec::new(),
            fallback: IndexFallback::default(),
            stale: StalePolicy::default(),
        }
    }

    /// Validates the name, the URL, the minimum age and the stale policy.
    ///
    /// # Errors
    /// See [`MirrorError`].
    pub fn check(&self) -> Result<(), MirrorError> {
        let is_valid = |name: &str| name != "v2" && NodeName::new(name).is_ok();
        if let Some(name) = self.name.as_ref().filter(|name| !is_valid(name)) {
            return Err(MirrorError::Name(name.clone()));
        }
        self.exemptions()?;
        if self.stale == StalePolicy::Refuse && self.fallback == IndexFallback::Held {
            return Err(MirrorError::Stale("fallback=held serves stale indexes, so choose one of the two"));
        }
        if self.stale == StalePolicy::Refuse && self.name.is_none() && self.is_store() {
            return Err(MirrorError::Stale("a directory or a bucket needs a mirror with a name"));
        }
        if self.is_store() { Ok(()) } else { self.url().map(drop) }
    }

    /// Returns whether the origin is a directory or a bucket, which [`open_store`](super::open_store) opens. Only the kind
    /// `files` can have one.
    #[must_use]
    pub fn is_store(&self) -> bool {
        let source = self.files.source.to_ascii_lowercase();
        self.kind == MirrorKind::Files
            && !source.is_empty()
            && !source.starts_with("http:")
            && !source.starts_with("https:")
    }

    /// Checks the minimum age, and returns the exempt patterns as keys spell them.
    pub(super) fn exemptions(&self) -> Result<Vec<Key>, MirrorError> {
        const MIN_AGE_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);
        if self.min_age > MIN_AGE_MAX {
            return Err(MirrorError::MinAge("the limit is 100 years".to_owned()));
        }
        if (!self.min_age.is_zero() || !self.min_age_exempt.is_empty())
            && !matches!(self.kind, MirrorKind::Npm | MirrorKind::Pypi)
        {
            return Err(MirrorError::MinAge(format!("only npm and pypi mirrors can have one, not {}", self.kind)));
        }
        let prefix = self.name.as_ref().map(|name| format!("{name}/")).unwrap_or_default();
        let parse = |text: &String| {
            let path = releases::normalize_rule(self.kind.versions(), text.strip_prefix(&prefix).unwrap_or(text))?;
            Key::new(format!("{prefix}{path}")).map_err(|error| error.to_string())
        };
        self.min_age_exempt.iter().map(parse).collect::<Result<_, _>>().map_err(MirrorError::MinAge)
    }

    pub(super) fn url(&self) -> Result<Url, MirrorError> {
        let url = Url::parse(&self.files.source).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        url.ok_or_else(|| MirrorError::Origin("expected an http:// or https:// URL".to_owned()))
    }
}

/// Why a [`Mirror`](super::Mirror) cannot be set up. At most its data directory has changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MirrorError {
    /// There is no such kind.
    #[error("unknown kind `{0}`; expected one of: {kinds}", kinds = KINDS.map(|(_, name)| name).join(", "))]
    Kind(String),
    /// The name is invalid or reserved.
    #[error("invalid mirror name `{0}`: use lowercase letters, digits, `-`, `_` and `.`; `v2` is reserved")]
    Name(String),
    /// The origin's URL or credentials cannot be used.
    #[error("invalid origin: {0}")]
    Origin(String),
    /// The cache cannot be opened.
    #[error(transparent)]
    Files(#[from] FilesError),
    /// This kind has no publication times, or an exempt pattern is invalid.
    #[error("invalid min-age: {0}")]
    MinAge(String),
    /// Another setting rules out refusing stale answers.
    #[error("cannot use stale=refuse: {0}")]
    Stale(&'static str),
}
