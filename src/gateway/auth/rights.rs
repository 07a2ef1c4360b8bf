//! Loads the rules, tokens and JWT keys, and reloads them when their files change.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    jwt::Signers,
    lines::ParseError,
    rules::{Rules, Subject},
    tokens::Tokens,
};
use crate::gateway::reloadable::{Reloadable, file_error};

/// The files of [`Rights`].
#[derive(Debug, Clone, Default)]
pub struct RightsFiles {
    /// Which subjects may do what with which keys; see [`Rules`]. Without this file, only the operator has rights.
    pub rules: Option<PathBuf>,
    /// Their tokens, a line of [`token_line`] each.
    pub tokens: Option<PathBuf>,
    /// The public keys of the issuer of signed tokens (JWKS), and the audience that these have to name.
    pub jwt: Option<(PathBuf, String)>,
}

/// The rights of those who ask, from files that may change while the gateway serves. A handle; clones share it.
#[derive(Debug, Clone)]
pub struct Rights(Arc<Reloadable<Policy>>);

/// What the files say.
#[derive(Debug)]
pub(crate) struct Policy {
    pub(crate) rules: Rules,
    tokens: Tokens,
    signers: Option<Signers>,
}

impl Rights {
    /// Reads the files.
    ///
    /// # Errors
    /// One cannot be read; the error names the file and, for a mistake in it, the line and the column.
    pub fn read(files: RightsFiles) -> io::Result<Self> {
        let jwt = files.jwt.as_ref().map(|(keys, _)| keys);
        let watched: Vec<PathBuf> =
            [files.rules.as_ref(), files.tokens.as_ref(), jwt].into_iter().flatten().cloned().collect();
        Reloadable::new(watched, move || Policy::from(&files)).map(|read| Self(Arc::new(read)))
    }

    /// The operator's rights alone.
    pub(crate) fn none() -> Self {
        Self::read(RightsFiles::default()).expect("there is no file that could be wrong")
    }

    /// Reads the files again whenever they change, for as long as it is polled. Files that cannot be used change
    /// nothing, and are logged.
    pub async fn follow(&self) {
        self.0.follow().await;
    }

    pub(crate) fn current(&self) -> Arc<Policy> {
        self.0.current.load_full()
    }
}

impl Rules {
    /// Reads a file with rules.
    ///
    /// # Errors
    /// It cannot be read, or has a mistake; the error names the file, the line and the column.
    pub fn read(file: &Path) -> io::Result<Self> {
        parsed(file, Self::parse)
    }
}

impl Policy {
    fn from(files: &RightsFiles) -> io::Result<Self> {
        let tokens = files.tokens.as_deref().map(|file| parsed(file, Tokens::parse)).transpose()?;
        let signers = files.jwt.as_ref().map(|(keys, audience)| {
            let text = fs::read_to_string(keys).map_err(|error| file_error(keys, error))?;
            Signers::parse(&text, audience).map_err(|error| file_error(keys, error))
        });
        Ok(Self {
            rules: files.rules.as_deref().map(Rules::read).transpose()?.unwrap_or_default(),
            tokens: tokens.unwrap_or_default(),
            signers: signers.transpose()?,
        })
    }

    /// The subject that has this token.
    pub(crate) fn owner(&self, token: &str, unix_ms: u64) -> Option<Arc<Subject>> {
        self.tokens.owner(token).or_else(|| self.signers.as_ref()?.subject(token, unix_ms))
    }
}

/// `FILE:LINE:COLUMN: what is wrong`, as compilers say it.
fn parsed<T>(file: &Path, parse: impl Fn(&str) -> Result<T, ParseError>) -> io::Result<T> {
    let text = fs::read_to_string(file).map_err(|error| file_error(file, error))?;
    parse(&text).map_err(|error| io::Error::other(format!("{}:{error}", file.display())))
}
