//! Loads the rules, tokens and JWT keys, and keeps them current.

use std::{
    fs, io,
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
    runtime::access_files::AccessFiles,
    syntax::{decode_valid_lines, lines::ParseError, read_text},
    util::plural::counted,
};

/// The files that define [`Rights`]. Start from [`RightsFiles::default`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct RightsFiles {
    /// The access [`Rules`]. Without them, only the operator has rights.
    pub rules: Option<PathBuf>,
    /// The subjects' token hashes, one [`token_line`](crate::gateway::token_line) each.
    pub tokens: Option<PathBuf>,
    /// The JSON Web Tokens to accept.
    pub jwt: Option<JwtConfig>,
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

    /// Requires exactly this `iss` claim. [`Rights`] refuses a configuration without it, because identity providers may
    /// sign for all their tenants with the same keys.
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
    /// Reads the files. Makes no network request.
    ///
    /// # Errors
    /// A file is unreadable or invalid, or `jwt` has no [issuer](JwtConfig::issuer). The error names the file, and the line and
    /// column of a syntax error.
    pub fn read(files: RightsFiles) -> io::Result<Self> {
        Self::read_normalized(files, str::to_owned)
    }

    /// Reads the files, and the rules as [`Rules::read_normalized`] does.
    ///
    /// # Errors
    /// See [`Rights::read`].
    pub fn read_normalized(
        files: RightsFiles,
        normalize: impl Fn(&str) -> String + Send + 'static,
    ) -> io::Result<Self> {
        let jwt = files.jwt.clone();
        if jwt.as_ref().is_some_and(|jwt| jwt.verifier.issuer.as_deref().is_none_or(str::is_empty)) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "JWT keys need an issuer: call `JwtConfig::issuer`",
            ));
        }
        let paths = [files.rules.as_ref(), files.tokens.as_ref(), jwt.as_ref().and_then(JwtConfig::file)];
        let paths: Vec<PathBuf> = paths.into_iter().flatten().cloned().collect();
        Reloadable::new(paths, move |_, errors| Ok(Policy::read(&files, jwt.as_ref(), &normalize, errors)))
            .map(|policy| Self(Arc::new(policy)))
    }

    /// Returns rights that admit only the operator.
    pub(crate) fn none() -> Self {
        Self::read(RightsFiles::default()).expect("there is no file to read")
    }

    /// Reloads the files when they change, and refreshes the keys of a [`JwksSource`]. Never returns.
    ///
    /// An invalid line grants nothing, and neither does a file that is missing or unreadable. The other lines and files apply.
    /// The log and [`Client::check`](crate::Client::check) name the problem.
    pub async fn follow(&self) {
        let remote = self.current().remote_keys().cloned();
        tokio::join!(self.0.follow(), OptionFuture::from(remote.as_deref().map(RemoteKeys::follow)));
    }

    /// Has the health check report the problems of these files and keys.
    pub(crate) fn report_to(&self, files: &AccessFiles) {
        files.monitor(&self.0.problems);
        if let Some(remote) = self.current().remote_keys() {
            files.monitor(&remote.problems);
        }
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
        Self::read_normalized(file, str::to_owned)
    }

    /// Reads a rules file in which each key pattern also applies as `normalize` spells it. With git, that can make
    /// `org/repo.git` match the key `org/repo`.
    ///
    /// # Errors
    /// See [`Rules::read`].
    pub fn read_normalized(file: &Path, normalize: impl Fn(&str) -> String) -> io::Result<Self> {
        let mut errors = Vec::new();
        let rules = read_valid_lines(file, |text| Self::parse_valid_lines(text, &normalize), &mut errors);
        errors.pop().map_or(Ok(rules), Err)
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
    /// Reads the valid parts of each file, and adds an error for each file that is unreadable or partly invalid.
    /// An invalid JWKS file leaves no keys, so all JWTs are rejected.
    fn read(
        files: &RightsFiles,
        jwt: Option<&JwtConfig>,
        normalize: impl Fn(&str) -> String,
        errors: &mut Vec<io::Error>,
    ) -> Self {
        let mut policy =
            Self { rules: Rules::default(), tokens: Tokens::default(), jwt: jwt.cloned(), file_keys: Arc::default() };
        if let Some(file) = &files.rules {
            policy.rules = read_valid_lines(file, |text| Rules::parse_valid_lines(text, &normalize), errors);
        }
        if let Some(file) = &files.tokens {
            policy.tokens = read_valid_lines(file, Tokens::parse_valid_lines, errors);
        }
        if let Some(file) = jwt.and_then(JwtConfig::file) {
            match read_text(file).and_then(|text| Ok(KeySet::parse(&text)?)) {
                Ok(keys) => policy.file_keys = Arc::new(keys),
                Err(error) => errors.push(file_error(file, error)),
            }
        }
        // Warn only if there are no errors: files with errors are reread at every poll, which would repeat the warnings.
        if let Some(file) = files.rules.as_ref().filter(|_| errors.is_empty()) {
            for warning in policy.rules.warnings() {
                warn!("{}:{warning}", file.display());
            }
        }
        policy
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

/// Parses the valid lines of a file. Adds its first error to `errors`, as `FILE:LINE:COLUMN: message`.
fn read_valid_lines<T>(file: &Path, parse: impl Fn(&str) -> (T, Vec<ParseError>), errors: &mut Vec<io::Error>) -> T {
    let (text, unreadable) = match fs::read(file) {
        Ok(bytes) => decode_valid_lines(&bytes),
        Err(error) => (String::new(), Some(error)),
    };
    let (value, invalid) = parse(&text);
    match (unreadable, invalid.as_slice()) {
        (Some(error), _) => errors.push(file_error(file, error)),
        (None, []) => {}
        (None, [only]) => errors.push(io::Error::other(format!("{}:{only}", file.display()))),
        (None, [first, others @ ..]) => {
            let others = counted(others.len(), "more line is", "more lines are");
            errors.push(io::Error::other(format!("{}:{first}; {others} invalid", file.display())));
        }
    }
    value
}
