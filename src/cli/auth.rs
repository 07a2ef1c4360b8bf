//! The `--auth` options, and the `token` command.

mod explain;
mod jwks_url;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Args, ValueEnum};
use datad_gossip::{
    gateway::{ClientCertificate, JwtConfig, OriginRights, Rights, RightsFiles, Rules, token_line},
    internal::syntax::parse_duration,
};
use serde::{Deserialize, Serialize};

pub(crate) use self::explain::Whose;
use self::jwks_url::JwksUrl;
use super::{failure::Failure, key_patterns::KeySpelling, output, provider::ProviderOptions, secret};

/// The defaults of `--auth-cache-ttl` and `--auth-stale-ttl`.
const KEPT: Duration = Duration::from_secs(60);
const KEPT_OFFLINE: Duration = Duration::from_secs(60 * 60);

/// How clients authenticate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Auth {
    /// Anyone may read.
    #[default]
    None,
    /// Clients present a token or certificate, and get the rights in --rules.
    Tokens,
    /// Clients present their git credentials, and the repository's origin decides.
    Origin,
}

#[derive(Args, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct AuthOptions {
    /// How clients authenticate. A node with credentials for an origin needs it to listen beyond loopback [default: none]
    #[arg(long, env = "DATAD_AUTH", value_name = "MODE")]
    pub(crate) auth: Option<Auth>,
    /// File with access rules: lines of WHO RIGHTS KEYS, such as `alice read github.com/our-org/*`. Reloaded when it
    /// changes
    #[arg(long, env = "DATAD_RULES", value_name = "FILE")]
    pub(crate) rules: Option<PathBuf>,
    /// File with the hashes of client tokens, as printed by `datad-gossip token`. Reloaded when it changes
    #[arg(long, env = "DATAD_TOKENS", value_name = "FILE")]
    pub(crate) tokens: Option<PathBuf>,
    /// Public keys (JWKS) of a JWT issuer: a file, or an https URL, which is fetched again when the issuer rotates its
    /// keys. Needs --jwt-issuer and --jwt-audience
    #[arg(long, env = "DATAD_JWT_KEYS", value_name = "FILE|URL")]
    pub(crate) jwt_keys: Option<PathBuf>,
    /// Audience (`aud`) that JWTs must name, so that tokens for other services are rejected
    #[arg(long, env = "DATAD_JWT_AUDIENCE", value_name = "AUDIENCE")]
    pub(crate) jwt_audience: Option<String>,
    /// Issuer (`iss`) that JWTs must name exactly, such as `https://token.actions.githubusercontent.com`
    #[arg(long, env = "DATAD_JWT_ISSUER", value_name = "ISSUER")]
    pub(crate) jwt_issuer: Option<String>,
    /// With --auth origin: how long the origin's decision is cached [default: 1m]
    #[arg(long, env = "DATAD_AUTH_CACHE_TTL")]
    #[arg(value_name = "TIME", value_parser = parse_duration)]
    #[serde(with = "humantime_serde::option")]
    pub(crate) auth_cache_ttl: Option<Duration>,
    /// With --auth origin: how long a client keeps its access while the origin is unavailable [default: 1h]
    #[arg(long, env = "DATAD_AUTH_STALE_TTL")]
    #[arg(value_name = "TIME", value_parser = parse_duration)]
    #[serde(with = "humantime_serde::option")]
    pub(crate) auth_stale_ttl: Option<Duration>,
}

impl AuthOptions {
    /// Loads the clients' rights. Returns `None` if anyone may read.
    pub(crate) fn rights(&self, provider: &ProviderOptions) -> Result<Option<Rights>, Failure> {
        let wrong = |what: &str| Err(Failure::Usage(what.to_owned()));
        if self.auth.unwrap_or_default() == Auth::None {
            let are_given = self.files().next().is_some()
                || self.jwt_keys.is_some()
                || self.jwt_audience.is_some()
                || self.jwt_issuer.is_some();
            return if are_given { wrong("--rules, --tokens and --jwt-* need --auth") } else { Ok(None) };
        }
        if self.auth == Some(Auth::Tokens) && self.rules.is_none() {
            return wrong("--auth tokens needs --rules, a file with lines such as `alice read github.com/our-org/*`");
        }
        let mut files = RightsFiles::default();
        files.rules.clone_from(&self.rules);
        files.tokens.clone_from(&self.tokens);
        files.jwt = self.jwt().map_err(Failure::Usage)?;
        let spelling = KeySpelling::of(provider);
        let rights = Rights::read_normalized(files, move |pattern| spelling.normalize(pattern));
        rights.map(Some).map_err(|error| Failure::Usage(error.to_string()))
    }

    /// Fails if the rules have warnings, which a node only logs. Their errors are reported when they are loaded.
    pub(crate) fn deny_warnings(&self) -> Result<(), Failure> {
        let Some((file, Ok(rules))) = self.rules.as_ref().map(|file| (file.display(), Rules::read(file))) else {
            return Ok(());
        };
        let warnings: Vec<_> = rules.warnings().iter().map(|warning| format!("{file}:{warning}")).collect();
        if warnings.is_empty() { Ok(()) } else { Err(Failure::Usage(warnings.join("\n"))) }
    }

    fn jwt(&self) -> Result<Option<JwtConfig>, String> {
        let (keys, audience) = match (&self.jwt_keys, &self.jwt_audience, &self.jwt_issuer) {
            (None, None, None) => return Ok(None),
            (Some(keys), Some(audience), _) => (keys, audience),
            _ => return Err("JWT authentication needs both --jwt-keys and --jwt-audience".into()),
        };
        Ok(Some(match (self.jwks_url(), &self.jwt_issuer) {
            (_, Some(issuer)) if issuer.is_empty() => return Err("--jwt-issuer must not be empty".into()),
            (_, None) => return Err("--jwt-keys needs --jwt-issuer, the `iss` of the tokens to accept".into()),
            (Some(url), Some(issuer)) => JwtConfig::from_source(JwksUrl::new(url)?, audience).issuer(issuer),
            (None, Some(issuer)) => JwtConfig::from_file(keys, audience).issuer(issuer),
        }))
    }

    fn jwks_url(&self) -> Option<&str> {
        self.jwt_keys.as_deref()?.to_str().filter(|text| text.contains("://"))
    }

    /// Returns the settings of `--auth origin`, if it is enabled.
    pub(crate) fn origin_rights(&self, provider: &ProviderOptions) -> Result<Option<OriginRights>, Failure> {
        if self.auth != Some(Auth::Origin) {
            let are_given = self.auth_cache_ttl.is_some() || self.auth_stale_ttl.is_some();
            let wrong = || Err(Failure::Usage("--auth-cache-ttl and --auth-stale-ttl need --auth origin".into()));
            return if are_given { wrong() } else { Ok(None) };
        }
        let Some(template) = &provider.git else {
            return Err(Failure::Usage("--auth origin needs --git: only git origins can authorize clients".into()));
        };
        // Otherwise a link that names an attacker's host would leak the credentials of anyone who follows it.
        let names_host = |pattern: &String| pattern.split(['*', '?']).next().is_some_and(|plain| plain.contains('/'));
        let hosts = provider.allow.as_deref().unwrap_or_default();
        if template.contains("://{key}") && (hosts.is_empty() || !hosts.iter().all(names_host)) {
            return Err(Failure::Usage(
                "--auth origin sends clients' credentials to the host in the key, so list the trusted \
                 hosts with --allow 'HOST/*'"
                    .into(),
            ));
        }
        Ok(Some(OriginRights {
            kept: self.auth_cache_ttl.unwrap_or(KEPT),
            kept_offline: self.auth_stale_ttl.unwrap_or(KEPT_OFFLINE),
        }))
    }

    /// Returns the client certificate policy for this CA file.
    pub(crate) fn client_certificate(&self, authorities: Option<&Path>) -> ClientCertificate {
        match (authorities, self.auth.unwrap_or_default()) {
            (None, _) => ClientCertificate::NotAsked,
            (Some(file), Auth::None) => ClientCertificate::Demanded(file.to_owned()),
            (Some(file), Auth::Tokens | Auth::Origin) => ClientCertificate::Accepted(file.to_owned()),
        }
    }

    /// Lists the files that must never be served.
    pub(crate) fn files(&self) -> impl Iterator<Item = &PathBuf> {
        let keys = self.jwt_keys.as_ref().filter(|_| self.jwks_url().is_none());
        [self.rules.as_ref(), self.tokens.as_ref(), keys].into_iter().flatten()
    }
}

#[derive(Args)]
#[command(after_help = "\
Example:
  datad-gossip token alice --out alice.token >> /etc/datad/tokens

Only the file in --out contains the token; the printed line has its hash.")]
pub(crate) struct Token {
    /// Subject that the token identifies
    #[arg(value_name = "NAME", value_parser = subject_name)]
    name: String,
    /// File to create for the token, readable only by its owner. It must not exist
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

fn subject_name(text: &str) -> Result<String, String> {
    let is_word = !text.is_empty() && !text.contains(char::is_whitespace) && !text.starts_with(['#', '@']);
    if is_word { Ok(text.to_owned()) } else { Err("expected one word that does not start with # or @".to_owned()) }
}

/// Generates a token, and prints its line for the tokens file.
pub(super) fn token(token: &Token) -> Result<(), Failure> {
    let secret = secret::fresh();
    secret::create(&token.out, &secret)?;
    Ok(output::line(&token_line(&token.name, &secret))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answers_of_origins_count_for_as_long_as_the_operator_says() {
        let provider =
            ProviderOptions { git: Some("https://git.example/{key}.git".into()), ..ProviderOptions::default() };
        let times = |kept, offline| {
            let options = AuthOptions {
                auth: Some(Auth::Origin),
                auth_cache_ttl: kept,
                auth_stale_ttl: offline,
                ..AuthOptions::default()
            };
            let Ok(Some(rights)) = options.origin_rights(&provider) else { panic!("these options are valid") };
            (rights.kept, rights.kept_offline)
        };
        let [short, long] = [2, 3].map(Duration::from_secs);
        assert_eq!(times(None, None), (KEPT, KEPT_OFFLINE));
        assert_eq!(times(Some(short), Some(long)), (short, long));
    }
}
