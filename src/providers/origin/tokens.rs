//! Adds the token exchange of container registries to the client.

use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use quick_cache::sync::Cache;
use serde::Deserialize;
use tokio::time::Instant;
use url::Url;

use super::{
    client::{OriginHttp, read_body, request},
    egress::is_same_host,
    error::{OriginError, host, is_denial},
};
use crate::{
    provider::{Body, UpdateError, deny::is_from_tier},
    util::single_flight::SingleFlight,
};

const TOKENS_MAX: usize = 1_024;
const TOKEN_RESPONSE_BYTES_MAX: usize = 1 << 20;
/// The lifetime of a token without `expires_in`, by the distribution specification.
const TOKEN_SECONDS: u32 = 60;

type Sent = Result<(Url, Response<Body>), UpdateError>;

/// A response extension: the responder got a token that its own token service has issued, or credentials that work for other names.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SentToken;

pub(crate) struct TokenClient {
    pub(crate) http: OriginHttp,
    /// Bearer tokens and their expiry: the origin's by scope, and those of other registries by host and realm.
    tokens: Cache<String, (HeaderValue, Instant)>,
    exchanges: SingleFlight<String, Result<HeaderValue, UpdateError>>,
    /// The latest request that succeeded, and its scope.
    granted: ArcSwapOption<(Url, String)>,
}

#[derive(Deserialize)]
struct TokenResponse {
    token: Option<String>,
    access_token: Option<String>,
    expires_in: Option<u32>,
}

impl TokenClient {
    pub(crate) fn new(http: OriginHttp) -> Self {
        Self {
            http,
            tokens: Cache::new(TOKENS_MAX),
            exchanges: SingleFlight::default(),
            granted: ArcSwapOption::empty(),
        }
    }

    /// Returns the final URL and its response. With a `scope`, it answers bearer challenges.
    pub(crate) async fn send(&self, url: &Url, request: Request<Bytes>, scope: Option<&String>) -> Sent {
        let Some(scope) = scope else { return self.http.send(url, request).await };
        let is_head = request.method() == Method::HEAD;
        let sent = self.send_scoped(self.cached(scope), url, request, scope).await;
        let is_denied = match &sent {
            Err(UpdateError::Refused(reason)) if is_from_tier(reason) => return sent,
            Ok((_, response)) if response.status().is_success() => {
                self.granted.store(Some((url.clone(), scope.clone()).into()));
                false
            }
            // Some registries refuse every HEAD like this, so a GET follows.
            Ok((_, response)) if is_head && response.status() == StatusCode::FORBIDDEN => false,
            Ok((responder, response)) => self.is_origin(responder) && is_denial(response),
            Err(error) => matches!(error, UpdateError::Denied(_) | UpdateError::Refused(_)),
        };
        if is_denied && self.http.has_credentials(url) && Box::pin(self.works_for_others(url, scope)).await {
            let mut refusal = Response::<Body>::default();
            *refusal.status_mut() = StatusCode::FORBIDDEN;
            refusal.extensions_mut().insert(SentToken);
            return Ok((url.clone(), refusal));
        }
        sent.map_err(
            |error| if let UpdateError::Refused(reason) = error { UpdateError::Unavailable(reason) } else { error },
        )
    }

    /// Returns whether the credentials still work for another name, or for a login as `docker login` does it.
    async fn works_for_others(&self, url: &Url, denied: &str) -> bool {
        let succeeded = |sent: Sent| sent.is_ok_and(|(_, response)| response.status().is_success());
        if let Some(granted) = self.granted.load_full().filter(|granted| granted.1 != denied)
            && succeeded(self.send_scoped(None, &granted.0, request(Method::HEAD, HeaderMap::new()), &granted.1).await)
        {
            return true;
        }
        let Some(root) = self.root(url) else { return false };
        let is_public = succeeded(self.anonymous().send(&root, Request::default()).await);
        !is_public && succeeded(self.send_scoped(None, &root, Request::default(), &String::new()).await)
    }

    fn root(&self, url: &Url) -> Option<Url> {
        let (base, _) = url.path().split_once("/v2/")?;
        let mut root = self.http.origin.clone();
        root.set_path(&format!("{base}/v2/"));
        Some(root)
    }

    /// Fails with [`UpdateError::Refused`] if the token service is broken or does not know the name.
    async fn send_scoped(
        &self,
        token: Option<HeaderValue>,
        url: &Url,
        request: Request<Bytes>,
        scope: &String,
    ) -> Sent {
        let (mut responder, mut response) = self.send_with(token, url, &request).await?;
        let realm = match response.status() {
            // Only the configured origin may name a realm that receives its credentials.
            _ if !self.is_origin(&responder) => None,
            // ECR Public rejects a password or an invalid token like this, without a challenge.
            StatusCode::BAD_REQUEST => self.realm_of_root(url, scope).await?,
            _ => challenge(&response, scope),
        };
        if let Some(realm) = realm {
            let token = self.exchanges.join_running(scope, Box::pin(self.exchange(&self.http, &realm, scope))).await?;
            (responder, response) = self.send_with(Some(token), url, &request).await?;
        }
        match challenge(&response, scope).filter(|_| !self.is_origin(&responder)) {
            Some(realm) => Box::pin(self.send_to_other_registry(&responder, &request, &realm)).await,
            None => Ok((responder, response)),
        }
    }

    /// Asks the root of the registry at `url` for its challenge.
    async fn realm_of_root(&self, url: &Url, scope: &str) -> Result<Option<Url>, UpdateError> {
        let Some(root) = self.root(url) else { return Ok(None) };
        let (responder, response) = Box::pin(self.anonymous().send(&root, Request::default())).await?;
        Ok(challenge(&response, scope).filter(|_| self.is_origin(&responder)))
    }

    /// Repeats a redirected request with an anonymous token.
    async fn send_to_other_registry(&self, url: &Url, request: &Request<Bytes>, realm: &Url) -> Sent {
        let name = format!("{} {realm}", host(url));
        let http = self.anonymous();
        if let Some(token) = self.cached(&name) {
            let (responder, response) = self.send_with(Some(token), url, request).await?;
            if response.status() != StatusCode::UNAUTHORIZED {
                return Ok((responder, response));
            }
        }
        let token = self.exchanges.join_running(&name, Box::pin(self.exchange(&http, realm, &name))).await?;
        self.send_with(Some(token), url, request).await
    }

    async fn send_with(&self, token: Option<HeaderValue>, url: &Url, request: &Request<Bytes>) -> Sent {
        let mut request = request.clone();
        let has_token = token.is_some();
        request.headers_mut().extend(token.map(|token| (header::AUTHORIZATION, token)));
        let (responder, mut response) = Box::pin(self.http.send(url, request)).await?;
        if has_token && is_same_host(url, &responder) {
            response.extensions_mut().insert(SentToken);
        }
        Ok((responder, response))
    }

    fn cached(&self, name: &str) -> Option<HeaderValue> {
        self.tokens.get(name).filter(|(_, expiry)| Instant::now() < *expiry).map(|(token, _)| token)
    }

    fn is_origin(&self, url: &Url) -> bool {
        is_same_host(&self.http.origin, url)
    }

    fn anonymous(&self) -> OriginHttp {
        OriginHttp { authorization: None, credentials: None, ..self.http.clone() }
    }

    /// Gets a token with the credentials of `http`, and caches it as `name`.
    async fn exchange(&self, http: &OriginHttp, realm: &Url, name: &str) -> Result<HeaderValue, UpdateError> {
        let credentials = http.authorization(&http.origin).await?.filter(|_| realm.scheme() == "https");
        let ask = |credentials: Option<HeaderValue>| {
            let headers = credentials.map(|value| (header::AUTHORIZATION, value)).into_iter().collect();
            http.send(realm, request(Method::GET, headers))
        };
        let (mut url, mut response) = ask(credentials.clone()).await?;
        if let Some(rejected) = credentials.filter(|_| is_denial(&response))
            && let Some(renewed) = http.renewed(&rejected).await
        {
            (url, response) = ask(Some(renewed)).await?;
        }
        let reason = || format!("the token service {} returned no token", host(realm));
        let no_token = || UpdateError::Unavailable(reason());
        match response.status().as_u16() {
            200..300 => {}
            400 | 404 | 410 => return Err(UpdateError::Refused(format!("{}, but {}", reason(), response.status()))),
            _ => return Err(OriginError::from_response(&url, response.status(), response.headers()).into()),
        }
        let bytes = read_body(&url, response.into_body(), TOKEN_RESPONSE_BYTES_MAX).await?;
        let issued: TokenResponse = serde_json::from_slice(&bytes).map_err(|_| no_token())?;
        let token = issued.token.filter(|token| !token.is_empty()).or(issued.access_token).ok_or_else(no_token)?;
        let mut value = HeaderValue::try_from(format!("Bearer {token}")).map_err(|_| no_token())?;
        value.set_sensitive(true);
        let lifetime = Duration::from_secs(issued.expires_in.unwrap_or(TOKEN_SECONDS).into());
        self.tokens.insert(name.to_owned(), (value.clone(), Instant::now() + lifetime));
        Ok(value)
    }
}

fn challenge(response: &Response<Body>, scope: &str) -> Option<Url> {
    token_url(response.headers(), scope).filter(|_| response.status() == StatusCode::UNAUTHORIZED)
}

/// Returns the URL at which a `Bearer` challenge offers a token for `scope`.
pub(crate) fn token_url(headers: &HeaderMap, scope: &str) -> Option<Url> {
    let mut challenges = headers.get_all(header::WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
    let parameters = challenges.find_map(|text| text.get(text.to_ascii_lowercase().find("bearer ")? + 7..))?;
    let mut url = Url::parse(parameter(parameters, "realm")?).ok()?;
    let service = parameter(parameters, "service").map(|service| ("service", service));
    let scope = Some(("scope", parameter(parameters, "scope").unwrap_or(scope))).filter(|(_, scope)| !scope.is_empty());
    url.query_pairs_mut().extend_pairs(service).extend_pairs(scope);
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
