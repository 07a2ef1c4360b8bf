//! Tokens of a GitHub App, with which a node reads the repositories of those who have installed the app.
//!
//! ```text
//! node -- signed statement --> GET  /repos/OWNER/REPO/installation          number of the installation
//!      -- signed statement --> POST /app/installations/N/access_tokens      a token, for an hour
//! ```

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use http::{HeaderValue, Method, Request, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use serde::{Deserialize, de::DeserializeOwned};
use tokio::time::Instant;
use url::{Position, Url};

use super::process::tools::Tools;
use crate::{
    provider::UpdateError,
    providers::{app_key::AppKey, credentials::basic},
};

/// How long a token is used. It holds for an hour, and a long fetch may need it again.
const USED: Duration = Duration::from_secs(40 * 60);
/// The longest answer that is read.
const ANSWER_BYTES_MAX: usize = 256 << 10;

/// The tokens that a node has, by the app, the host and the owner of the repositories.
#[derive(Debug, Default)]
pub(super) struct Tokens(Mutex<BTreeMap<String, (HeaderValue, Instant)>>);

#[derive(Deserialize)]
struct Installation {
    id: u64,
}

#[derive(Deserialize)]
struct Token {
    token: String,
}

impl Tokens {
    /// What `app` sends to fetch the repository at `url`.
    ///
    /// # Errors
    /// The app is not installed for it, or the host does not answer.
    pub(super) async fn of(&self, tools: &Arc<dyn Tools>, app: &AppKey, url: &Url) -> Result<HeaderValue, UpdateError> {
        let mut names = url.path().rsplit('/');
        let (Some(name), Some(owner)) = (names.next(), names.next()) else {
            return Err(UpdateError::Forbidden("a GitHub App reads repositories named OWNER/NAME".to_owned()));
        };
        let account = format!("{} {}{owner}", app.id, &url[..Position::BeforePath]);
        let known = self.0.lock().expect("no panic under this lock").get(&account).cloned();
        if let Some((token, _)) = known.filter(|(_, until)| Instant::now() < *until) {
            return Ok(token);
        }
        let (api, name) = (api(url), name.trim_end_matches(".git"));
        let Installation { id } =
            ask(tools, app, Method::GET, format!("{api}/repos/{owner}/{name}/installation")).await?;
        let path = format!("{api}/app/installations/{id}/access_tokens");
        let Token { token } = ask(tools, app, Method::POST, path).await?;
        let token = basic("x-access-token", &token).map_err(|reason| UpdateError::Failed(reason.to_owned()))?;
        let entry = (token.clone(), Instant::now() + USED);
        self.0.lock().expect("no panic under this lock").insert(account, entry);
        Ok(token)
    }
}

/// Where the host of `url` answers apps: github.com, or a GitHub of its own.
fn api(url: &Url) -> String {
    match url.host_str() {
        Some("github.com") => "https://api.github.com".to_owned(),
        _ => format!("{}/api/v3", &url[..Position::BeforePath]),
    }
}

async fn ask<T: DeserializeOwned>(
    tools: &Arc<dyn Tools>,
    app: &AppKey,
    method: Method,
    url: String,
) -> Result<T, UpdateError> {
    #[expect(clippy::disallowed_methods, reason = "the host compares it with its own clock")]
    let statement = app.statement(SystemTime::now());
    let failed = |reason: String| UpdateError::Unavailable(format!("no token for the GitHub App: {reason}"));
    let request = Request::builder()
        .method(method)
        .uri(url)
        .header(header::ACCEPT, "application/vnd.github+json")
        .header(header::AUTHORIZATION, format!("Bearer {statement}"))
        .body(Bytes::new())
        .map_err(|error| failed(error.to_string()))?;
    let answer = tools.ask(request, &[]).await.map_err(failed)?;
    match answer.status() {
        StatusCode::NOT_FOUND => {
            Err(UpdateError::Forbidden("the GitHub App is not installed for this repository".to_owned()))
        }
        status if !status.is_success() => Err(failed(format!("the host answers {status}"))),
        _ => {
            let body = Limited::new(answer.into_body(), ANSWER_BYTES_MAX).collect().await;
            let body = body.map_err(|error| failed(error.to_string()))?.to_bytes();
            serde_json::from_slice(&body).map_err(|error| failed(error.to_string()))
        }
    }
}
