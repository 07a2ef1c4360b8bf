//! Adds the token exchange of container registries to the client.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use quick_cache::sync::Cache;
use serde::Deserialize;
use tokio::time::Instant;
use url::Url;

use super::{
    client::{OriginHttp, read_body, request},
    egress::is_same_host,
    error::{OriginError, host},
};
use crate::{
    provider::{Body, UpdateError},
    util::single_flight::SingleFlight,
};

const TOKENS_MAX: usize = 1_024;
const TOKEN_RESPONSE_BYTES_MAX: usize = 1 << 20;
/// The lifetime of a token without `expires_in`, by the distribution specification.
const TOKEN_SECONDS: u32 = 60;

pub(crate) struct TokenClient {
    pub(crate) http: OriginHttp,
    /// Bearer tokens and their expiry, by scope.
    tokens: Cache<String, (HeaderValue, Instant)>,
    exchanges: SingleFlight<String, Result<HeaderValue, UpdateError>>,
}

#[derive(Deserialize)]
struct TokenResponse {
    token: Option<String>,
    access_token: Option<String>,
    expires_in: Option<u32>,
}

impl TokenClient {
    pub(crate) fn new(http: OriginHttp) -> Self {
        Self { http, tokens: Cache::new(TOKENS_MAX), exchanges: SingleFlight::default() }
    }

    /// Returns the final URL and its response. With a `scope`, it answers a bearer challenge of the origin.
    pub(crate) async fn send(
        &self,
        url: &Url,
        mut request: Request<Bytes>,
        scope: Option<&String>,
    ) -> Result<(Url, Response<Body>), UpdateError> {
        let Some(scope) = scope else { return self.http.send(url, request).await };
        if let Some((token, _)) = self.tokens.get(scope).filter(|(_, expiry)| Instant::now() < *expiry) {
            request.headers_mut().insert(header::AUTHORIZATION, token);
        }
        let (responder, response) = self.http.send(url, request.clone()).await?;
        // Only the configured origin may name a realm, because the realm receives its credentials.
        let is_challenge = response.status() == StatusCode::UNAUTHORIZED && is_same_host(&self.http.origin, &responder);
        let Some(realm) = token_url(response.headers(), scope).filter(|_| is_challenge) else {
            return Ok((responder, response));
        };
        let token = self.exchanges.join_running(scope, Box::pin(self.exchange(&realm, scope))).await?;
        request.headers_mut().insert(header::AUTHORIZATION, token);
        self.http.send(url, request).await
    }

    async fn exchange(&self, realm: &Url, scope: &str) -> Result<HeaderValue, UpdateError> {
        let credentials = self.http.authorization(&self.http.origin).await?.filter(|_| realm.scheme() == "https");
        let headers = credentials.map(|value| (header::AUTHORIZATION, value)).into_iter().collect();
        let (url, response) = self.http.send(realm, request(Method::GET, headers)).await?;
        let no_token = || UpdateError::Unavailable(format!("the token service {} returned no token", host(realm)));
        if !response.status().is_success() {
            return Err(match OriginError::from_response(&url, response.status(), response.headers()) {
                OriginError::NotFound => no_token(),
                error => error.into(),
            });
        }
        let bytes = read_body(&url, response.into_body(), TOKEN_RESPONSE_BYTES_MAX).await?;
        let issued: TokenResponse = serde_json::from_slice(&bytes).map_err(|_| no_token())?;
        let token = issued.token.filter(|token| !token.is_empty()).or(issued.access_token).ok_or_else(no_token)?;
        let mut value = HeaderValue::try_from(format!("Bearer {token}")).map_err(|_| no_token())?;
        value.set_sensitive(true);
        let lifetime = Duration::from_secs(issued.expires_in.unwrap_or(TOKEN_SECONDS).into());
        self.tokens.insert(scope.to_owned(), (value.clone(), Instant::now() + lifetime));
        Ok(value)
    }
}

/// Returns the URL at which a `Bearer` challenge offers a token for `scope`.
pub(crate) fn token_url(headers: &HeaderMap, scope: &str) -> Option<Url> {
    let mut challenges = headers.get_all(header::WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
    let parameters = challenges.find_map(|text| text.get(text.to_ascii_lowercase().find("bearer ")? + 7..))?;
    let mut url = Url::parse(parameter(parameters, "realm")?).ok()?;
    let service = parameter(parameters, "service").map(|service| ("service", service));
    url.query_pairs_mut().extend_pairs(service).append_pair("scope", parameter(parameters, "scope").unwrap_or(scope));
    Some(url)
}

fn parameter<'a>(mut parameters: &'a str, wanted: &str) -> Option<&'a str> {
    loop {
        let (name, rest) = parameters.split_once('=')?;
        let (value, rest) = match rest.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"')?,
            None => rest.split_once(',').unwrap_or((rest, "")),
        };
        if name.trim_matches([' ', ',']).eq_ignore_ascii_case(wanted) {
            return Some(value);
        }
        parameters = rest;
    }
}
