//! Settings and setup errors of the exec provider.

use std::{io, path::PathBuf};

use crate::providers::AllowList;

/// The settings of an [`Exec`](super::Exec).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ExecConfig {
    /// The program: a path, or a name to look up in `PATH`.
    pub program: PathBuf,
    /// The program's working directory, created if needed. Each node needs its own.
    pub folder: PathBuf,
    /// Where the data is served from: a folder, `http://127.0.0.1:PORT/`, or `unix:SOCKET`. Paths are relative to
    /// `folder`, which is also the default.
    pub data_url: String,
    /// The number of leading path components that form a key. All by default.
    pub key_depth: Option<usize>,
    /// The keys that may be fetched.
    pub allow: AllowList,
    /// A supervisor that kills child processes when this process dies; see [`GitConfig`](crate::providers::GitConfig).
    pub supervisor: Option<PathBuf>,
}

impl ExecConfig {
    /// Creates the default settings for this program.
    #[must_use]
    pub fn new(program: impl Into<PathBuf>, folder: impl Into<PathBuf>) -> Self {
        Self {
            program: program.into(),
            folder: folder.into(),
            data_url: ".".to_owned(),
            key_depth: None,
            allow: AllowList::everything(),
            supervisor: None,
        }
    }
}

/// Why a program cannot be used as a provider.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ExecError {
    /// The program does not exist or is not executable.
    #[error("cannot run {}: {reason}", program.display())]
    Program {
        /// The program as configured.
        program: PathBuf,
        /// The cause.
        reason: String,
    },
    /// The folder cannot be used.
    #[error("cannot use the folder {}", folder.display())]
    Folder {
        /// The folder.
        folder: PathBuf,
        /// The cause.
        #[source]
        error: io::Error,
    },
    /// The data URL has an unsupported form.
    #[error("invalid data URL {0}: expected a folder, http://127.0.0.1:PORT/, or unix:/path/to/socket")]
    DataUrl(String),
    /// The key depth is zero.
    #[error("the key depth must be at least 1")]
    KeyDepth,
}
