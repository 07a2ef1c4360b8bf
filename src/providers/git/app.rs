//! Installation tokens of a GitHub App.
//!
//! ```text
//! node -- JWT --> GET  /repos/OWNER/REPO/installation          the installation's id
//!      -- JWT --> POST /app/installations/ID/access_tokens     a token, valid for an hour
//! ```
//!
//! The first request is redirected for a repository that has been renamed, perhaps to another owner.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, header};
use http_body_util::{BodyExt, Limited};
use serde::{Deserialize, de::DeserializeOwned};
use tokio::time::Instant;
use url::{Position, Url};

use super::process::tools::Tools;
use crate::{
    provider::{Body, UpdateError},
    providers::{
        app_key::AppKey,
        credentials::basic,
        origin::{
            client::location,
            egress::is_same_host,
            error::{OriginError, successful},
        },
    },
    util::{single_flight::SingleFlight, ttl_map::TtlMap},
};

/// How long a token is reused. The rest of its hour is left for a long fetch.
const TOKEN_TTL: Duration = Duration::from_secs(40 * 60);
/// How long the API is not asked again about a repository without the app, while that is public.
const ABSENCE_TTL: Duration = Duration::from_secs(10 * 60);
const REDIRECTS_MAX: usize = 3;
/// The number of accounts whose tokens are cached.
const ACCOUNTS_MAX: usize = 10_000;
/// The size limit of an API response.
const RESPONSE_BYTES_MAX: usize = 256 << 10;

/// A cache of installation tokens.
#[derive(Debug)]
pub(super) struct Tokens {
    cache: Mutex<TtlMap<Subject, CachedToken, Instant>>,
    /// Keyed by app and repository, because an app may be installed for only some repositories of an account.
    requests: SingleFlight<(String, Url), Result<(HeaderValue, Subject), OriginError>>,
}

/// What a cache entry applies to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Account(Account),
    Repository(Url),
}

/// A user or organization on one server.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Account {
    server: String,
    owner: String,
}

#[derive(Debug)]
struct CachedToken {
    app_id: String,
    /// `None` if the app is not installed.
    authorization: Option<HeaderValue>,
}

#[derive(Deserialize)]
struct Installation {
    id: u64,
}

#[derive(Deserialize)]
struct Token {
    token: String,
}

impl Default for Tokens {
    fn default() -> Self {
        Self { cache: Mutex::new(TtlMap::new(ACCOUNTS_MAX)), requests: SingleFlight::default() }
    }
}

impl Tokens {
    /// Returns the `Authorization` header with which `app` fetches the repository at `url`.
    ///
    /// # Errors
    /// The app is not installed for the repository, or the API request fails.
    pub(super) async fn of(&self, tools: &Arc<dyn Tools>, app: &AppKey, url: &Url) -> Result<HeaderValue, UpdateError> {
        let Some((account, _)) = Account::of(url) else {
            return Err(UpdateError::Forbidden("a GitHub App needs repositories named OWNER/NAME".to_owned()));
        };
        let app_id = app.id.to_string();
        for subject in [Subject::Repository(url.clone()), Subject::Account(account)] {
            if let Some(cached) = self.cache().get(&subject, Instant::now()).filter(|cached| cached.app_id == app_id) {
                return cached.authorization.clone().ok_or_else(|| explain(OriginError::NotFound));
            }
        }
        let requested = self.request(tools, app, url).await;
        if requested == Err(OriginError::NotFound) {
            let absence = CachedToken { app_id, authorization: None };
            self.cache().insert(Subject::Repository(url.clone()), absence, Instant::now(), ABSENCE_TTL);
        }
        requested.map_err(explain)
    }

    /// Asks for the repository's token, and caches it. A failure leaves the cache as it is.
    pub(super) async fn request(
        &self,
        tools: &Arc<dyn Tools>,
        app: &AppKey,
        url: &Url,
    ) -> Result<HeaderValue, OriginError> {
        let (account, repository) = Account::of(url).ok_or(OriginError::NotFound)?;
        let app_id = app.id.to_string();
        let request = async {
            let (token, has_moved) = request_token(tools.as_ref(), app, &account, repository).await?;
            Ok((token, if has_moved { Subject::Repository(url.clone()) } else { Subject::Account(account.clone()) }))
        };
        let (token, subject) = self.requests.join_running(&(app_id.clone(), url.clone()), request).await?;
        self.cache().insert(
            subject,
            CachedToken { app_id, authorization: Some(token.clone()) },
            Instant::now(),
            TOKEN_TTL,
        );
        Ok(token)
    }

    /// Drops the token for the repository at `url`, after the origin has rejected it.
    pub(super) fn invalidate(&self, url: &Url) {
        let own = self.cache().remove(&Subject::Repository(url.clone()));
        if let (None, Some((account, _))) = (own, Account::of(url)) {
            self.cache().remove(&Subject::Account(account));
        }
    }

    fn cache(&self) -> MutexGuard<'_, TtlMap<Subject, CachedToken, Instant>> {
        self.cache.lock().expect("no panic under this lock")
    }
}

impl Account {
    /// Splits the URL of a repository into its account and its name.
    fn of(url: &Url) -> Option<(Self, &str)> {
        let mut names = url.path().rsplit('/').filter(|name| !name.is_empty());
        let repository = names.next()?.trim_end_matches(".git");
        let owner = names.next()?.to_owned();
        Some((Self { server: url[..Position::BeforePath].to_owned(), owner }, repository))
    }

    /// Returns the base URL of the API of github.com or of a GitHub Enterprise Server.
    fn api(&self) -> String {
        match self.server.split_once("://") {
            Some((_, "github.com")) => "https://api.github.com".to_owned(),
            _ => format!("{}/api/v3", self.server),
        }
    }
}

fn explain(error: OriginError) -> UpdateError {
    let reason = format!("cannot get a token for the GitHub App: {error}");
    match error {
        OriginError::NotFound => {
            UpdateError::Forbidden("the GitHub App is not installed for this repository".to_owned())
        }
        OriginError::Denied(_) => UpdateError::Denied(reason),
        OriginError::RateLimited { after, .. } => UpdateError::Later { reason, after },
        OriginError::Unavailable(_) | OriginError::Loop(_) => UpdateError::Unavailable(reason),
    }
}

/// Returns a token, and whether the repository has moved.
async fn request_token(
    tools: &dyn Tools,
    app: &AppKey,
    account: &Account,
    repository: &str,
) -> Result<(HeaderValue, bool), OriginError> {
    let api = |path: String| Url::parse(&format!("{}/{path}", account.api())).map_err(unavailable);
    let url = api(format!("repos/{}/{repository}/installation", account.owner))?;
    let (found_at, Installation { id }) = call(tools, app, Method::GET, url.clone()).await?;
    let (_, Token { token }) =
        call(tools, app, Method::POST, api(format!("app/installations/{id}/access_tokens"))?).await?;
    Ok((basic("x-access-token", &token).map_err(unavailable)?, found_at != url))
}

/// Follows redirects within the API's host. Returns the final URL and its response.
async fn call<T: DeserializeOwned>(
    tools: &dyn Tools,
    app: &AppKey,
    method: Method,
    mut url: Url,
) -> Result<(Url, T), OriginError> {
    for _ in 0..=REDIRECTS_MAX {
        let response = send(tools, app, method.clone(), url.as_str()).await?;
        if let Some(next) = location(&response, &url).filter(|next| is_same_host(&url, next)) {
            url = next;
            continue;
        }
        let body = successful((url.clone(), response))?.into_body();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(unavailable)?.to_bytes();
        // The parser's message could quote the token.
        let parsed = serde_json::from_slice(&body).map_err(|_| unavailable("the response is not the expected JSON"))?;
        return Ok((url, parsed));
    }
    Err(unavailable("too many redirects"))
}

async fn send(tools: &dyn Tools, app: &AppKey, method: Method, url: &str) -> Result<Response<Body>, OriginError> {
    #[expect(clippy::disallowed_methods, reason = "the server compares the time with its own clock")]
    let jwt = app.jwt(SystemTime::now());
    let request = Request::builder()
        .method(method)
        .uri(url)
        .header(header::ACCEPT, "application/vnd.github+json")
        .header(header::AUTHORIZATION, format!("Bearer {jwt}"))
        .body(Bytes::new())
        .map_err(unavailable)?;
    tools.ask(request, &[]).await.map_err(unavailable)
}

fn unavailable(reason: impl ToString) -> OriginError {
    OriginError::Unavailable(reason.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_shared_within_one_account_of_one_server() {
        let account = |url: &str| Account::of(&url.parse().unwrap()).unwrap().0;
        assert_eq!(account("https://git.example/org/a.git"), account("https://git.example/org/b"));
        assert_ne!(account("https://git.example/org/a"), account("https://git.example/other/a"));
        assert_ne!(account("https://git.example:81/1org/a"), account("https://git.example:811/org/a"));
    }
}
