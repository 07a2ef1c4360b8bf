//! Loads the rules, tokens and JWT keys, and keeps them current.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use futures::future::OptionFuture;
use tracing::warn;

use super::{
    jwks::{JwksSource, RemoteKeys},
    jwt::{KeySet, TokenError, Verified, Verifier},
    rules::Rules,
    tokens::Tokens,
};
use crate::{
    gateway::reloadable::{Reloadable, file_error},
    syntax::{lines::ParseError, read_text},
};

/// The files that define [`Rights`].
#[derive(Debug, Clone, Default)]
pub struct RightsFiles {
    /// The access [`Rules`]. Without them, only the operator has rights.
    pub rules: Option<PathBuf>,
    /// The subjects' token hashes, one [`token_line`](crate::gateway::token_line) each.
    pub tokens: Option<PathBuf>,
    /// A JWKS file, and the audience that JWTs must name. [`Rights::read_with_jwt`] has more options.
    pub jwt: Option<(PathBuf, String)>,
}

/// Which JSON Web Tokens a gateway accepts. The `sub` claim names the subject, and `groups` its groups.
#[derive(Debug, Clone)]
pub struct JwtConfig {
    verifier: Verifier,
    keys: KeySource,
}

#[derive(Debug, Clone)]
enum KeySource {
    File(PathBuf),
    Remote(Arc<RemoteKeys>),
}

impl JwtConfig {
    /// Accepts tokens for `audience` that are signed by a key in a JWKS file.
    pub fn from_file(file: impl Into<PathBuf>, audience: impl Into<String>) -> Self {
        Self { verifier: Verifier { audience: audience.into(), issuer: None }, keys: KeySource::File(file.into()) }
    }

    /// Accepts tokens for `audience` that are signed by a key from `source`.
    ///
    /// A token with an unknown key causes a fetch, at most once in 10 seconds. [`Rights::follow`] also fetches the keys
    /// every 5 minutes; without it, a key that the issuer has withdrawn may stay valid.
    pub fn from_source(source: impl JwksSource, audience: impl Into<String>) -> Self {
        let keys = KeySource::Remote(Arc::new(RemoteKeys::new(source)));
        Self { verifier: Verifier { audience: audience.into(), issuer: None }, keys }
    }

    /// Requires exactly this `iss` claim. Always set it: identity providers may sign for all their tenants with the
    /// same keys.
    #[must_use]
    pub fn issuer(mut self, issuer: impl Into<String>) -> Self {
        self.verifier.issuer = Some(issuer.into());
        self
    }

    fn file(&self) -> Option<&PathBuf> {
        match &self.keys {
            KeySource::File(file) => Some(file),
            KeySource::Remote(_) => None,
        }
    }
}

/// The clients' rights, from files that may change while the gateway runs. Clones share their state.
#[derive(Debug, Clone)]
pub struct Rights(Arc<Reloadable<Policy>>);

impl Rights {
    /// Reads the files.
    ///
    /// # Errors
    /// A file is unreadable or invalid. The error names the file, and the line and column of a syntax error.
    pub fn read(files: RightsFiles) -> io::Result<Self> {
        Self::read_normalized(files, None, str::to_owned)
    }

    /// Reads the files, and uses `jwt` instead of [`RightsFiles::jwt`]. Makes no network request.
    ///
    /// # Errors
    /// See [`Rights::read`].
    pub fn read_with_jwt(files: RightsFiles, jwt: JwtConfig) -> io::Result<Self> {
        Self::read_normalized(files, Some(jwt), str::to_owned)
    }

    /// Reads the files, and the rules as [`Rules::read_normalized`] does. `jwt` overrides [`RightsFiles::jwt`].
    ///
    /// # Errors
    /// See [`Rights::read`].
    pub fn read_normalized(
        files: RightsFiles,
        jwt: Option<JwtConfig>,
        normalize: impl Fn(&str) -> String + Send + 'static,
    ) -> io::Result<Self> {
        let jwt = jwt.or_else(|| files.jwt.clone().map(|(file, audience)| JwtConfig::from_file(file, audience)));
        let paths = [files.rules.as_ref(), files.tokens.as_ref(), jwt.as_ref().and_then(JwtConfig::file)];
        let paths: Vec<PathBuf> = paths.into_iter().flatten().cloned().collect();
        Reloadable::new(paths, move || Policy::read(&files, jwt.as_ref(), &normalize))
            .map(|policy| Self(Arc::new(policy)))
    }

    /// Returns rights that admit only the operator.
    pub(crate) fn none() -> Self {
        Self::read(RightsFiles::default()).expect("there is no file to read")
    }

    /// Reloads the files when they change, and refreshes the keys of a [`JwksSource`]. Never returns. Invalid content
    /// is logged and ignored.
    pub async fn follow(&self) {
        let remote = self.current().remote_keys().cloned();
        tokio::join!(self.0.follow(), OptionFuture::from(remote.as_deref().map(RemoteKeys::follow)));
    }

    pub(super) fn reload(&self) -> io::Result<()> {
        self.0.reload()
    }

    pub(super) fn current(&self) -> Arc<Policy> {
        self.0.current.load_full()
    }
}

impl Rules {
    /// Reads a rules file.
    ///
    /// # Errors
    /// The file is unreadable or invalid. The error names the file, the line and the column.
    pub fn read(file: &Path) -> io::Result<Self> {
        parse_file(file, Self::parse)
    }

    /// Reads a rules file in which each key pattern also applies as `normalize` spells it. With git, that can make
    /// `org/repo.git` match the key `org/repo`.
    ///
    /// # Errors
    /// See [`Rules::read`].
    pub fn read_normalized(file: &Path, normalize: impl Fn(&str) -> String) -> io::Result<Self> {
        parse_file(file, |text| Self::parse_normalized(text, &normalize))
    }
}

/// One version of the files' content.
#[derive(Debug)]
pub(crate) struct Policy {
    pub(super) rules: Rules,
    tokens: Tokens,
    jwt: Option<JwtConfig>,
    file_keys: Arc<KeySet>,
}

impl Policy {
    fn read(files: &RightsFiles, jwt: Option<&JwtConfig>, normalize: impl Fn(&str) -> String) -> io::Result<Self> {
        let rules = files.rules.as_deref().map(|file| {
            let rules = Rules::read_normalized(file, normalize)?;
            for warning in rules.warnings().iter() {
                warn!("{}:{warning}", file.display());
            }
            io::Result::Ok(rules)
        });
        let tokens = files.tokens.as_deref().map(|file| parse_file(file, Tokens::parse)).transpose()?;
        let keys = jwt.and_then(JwtConfig::file).map(|file| {
            let text = read_text(file).map_err(|error| file_error(file, error))?;
            KeySet::parse(&text).map_err(|error| file_error(file, error))
        });
        Ok(Self {
            rules: rules.transpose()?.unwrap_or_default(),
            tokens: tokens.unwrap_or_default(),
            jwt: jwt.cloned(),
            file_keys: Arc::new(keys.transpose()?.unwrap_or_default()),
        })
    }

    /// Finds the subject of a static token or a JWT.
    pub(super) fn verify(&self, token: &str, unix_ms: u64) -> Result<Verified, TokenError> {
        match self.tokens.owner(token) {
            Some(subject) => Ok(Verified { subject, expires_ms: None }),
            None => self.jwt.as_ref().ok_or(TokenError::Unknown)?.verifier.verify(token, &self.keys(), unix_ms),
        }
    }

    /// Returns whether `token` is meant for this cluster, even if it is not valid right now.
    pub(super) fn recognizes(&self, token: &str) -> bool {
        self.tokens.owner(token).is_some() || self.jwt.as_ref().is_some_and(|jwt| jwt.verifier.is_audience_of(token))
    }

    pub(super) fn keys(&self) -> Arc<KeySet> {
        self.remote_keys().map_or_else(|| self.file_keys.clone(), |remote| remote.current.load_full())
    }

    pub(super) fn remote_keys(&self) -> Option<&Arc<RemoteKeys>> {
        match &self.jwt.as_ref()?.keys {
            KeySource::File(_) => None,
            KeySource::Remote(remote) => Some(remote),
        }
    }
}

/// Parses a file, and reports errors as `FILE:LINE:COLUMN: message`.
fn parse_file<T>(file: &Path, parse: impl Fn(&str) -> Result<T, ParseError>) -> io::Result<T> {
    let text = read_text(file).map_err(|error| file_error(file, error))?;
    parse(&text).map_err(|error| io::Error::other(format!("{}:{error}", file.display())))
}
