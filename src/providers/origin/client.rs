//! Sends the requests for one origin. It follows redirects itself, to apply the egress policy to each one and to send credentials
//! to their own host only, also after an upgrade to HTTPS.

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use url::Url;

use super::{
    egress::{is_same_host, redirect_refusal},
    error::{host, is_denial},
    hedge,
    hosts::KnownHosts,
    progress::UpstreamWait,
    proxy::Proxy,
    transport::{Bulk, Reach, Transport},
    upstreams::{UpstreamUrls, is_server_failure},
    wrong_content::is_substitute_page,
};
use crate::{
    provider::{
        Body, UpdateError,
        deny::from_tier,
        header_names::DENIED,
        tier::{OriginCall, Progress},
    },
    providers::credentials::OriginCredentials,
};

const REDIRECTS_MAX: usize = 5;

/// A response extension: the headers of the redirects that led to it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Redirects(pub(crate) Vec<HeaderMap>);

/// A response extension: the targets of those redirects.
#[derive(Debug, Clone)]
pub(crate) struct Visited(pub(crate) Vec<Url>);

/// What is requested, which decides what a redirect means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    File,
    Repository,
    LfsObject,
}

#[derive(Debug, Clone)]
pub(crate) struct OriginHttp {
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) target: Target,
    /// The configured URL, without user and password. Its path may be secret too.
    pub(crate) origin: Url,
    /// The addresses of its host.
    pub(crate) reach: Reach,
    /// Takes precedence over `credentials`.
    pub(crate) authorization: Option<HeaderValue>,
    pub(crate) credentials: Option<OriginCredentials>,
    pub(crate) private_origins: bool,
    /// Shared by all clones.
    pub(crate) upstreams: Option<Arc<UpstreamUrls>>,
    pub(crate) hosts: Arc<KnownHosts>,
}

impl OriginHttp {
    /// Returns the credentials for the host of `url`.
    pub(crate) async fn authorization(&self, url: &Url) -> Result<Option<HeaderValue>, UpdateError> {
        match (self.authorization.clone().filter(|_| is_same_host(&self.origin, url)), &self.credentials) {
            (None, Some(credentials)) => credentials.authorization(url).await,
            (own, _) => Ok(own),
        }
    }

    /// Returns other credentials for the origin after it has rejected these, if a helper has some.
    pub(super) async fn renewed(&self, rejected: &HeaderValue) -> Option<HeaderValue> {
        self.credentials.as_ref()?.helpers.reject(rejected);
        self.authorization(&self.origin).await.ok()?.filter(|current| current != rejected)
    }

    /// Returns whether the origin or the host of `url` gets credentials.
    pub(crate) fn has_credentials(&self, url: &Url) -> bool {
        let has_entry = |url| self.credentials.as_ref().is_some_and(|credentials| credentials.of(url).is_some());
        self.authorization.is_some() || has_entry(&self.origin) || has_entry(url)
    }

    /// Returns the final URL and its response, whatever the status. `url` may be an untrusted link. Headers that are marked as
    /// sensitive go only to its host.
    ///
    /// # Errors
    /// For a file or a repository, [`UpdateError::Forbidden`] means a sign-in page.
    pub(crate) async fn send(&self, url: &Url, request: Request<Bytes>) -> Result<(Url, Response<Body>), UpdateError> {
        let url = &self.normalize(url);
        let mut visited = Vec::new();
        let mut hops = Vec::new();
        self.check_egress(&self.origin, url)?;
        while visited.len() <= REDIRECTS_MAX {
            let current = visited.last().unwrap_or(url);
            let mut hop = request.clone();
            for (name, value) in request.headers().iter().filter(|_| !is_same_host(url, current)) {
                if value.is_sensitive() || name == header::AUTHORIZATION {
                    hop.headers_mut().remove(name);
                }
            }
            let mut response = self.send_authorized(current, hop).await?;
            let Some(next) = location(&response, current).map(|next| self.normalize(&next)) else {
                let is_file = self.target == Target::File && response.status().is_success();
                if is_file && is_substitute_page(url, &visited, response.status(), response.headers()) {
                    let reason = "returned HTML instead of the file, probably a sign-in page";
                    return Err(UpdateError::Forbidden(format!("{} {reason}", host(url))));
                }
                response.extensions_mut().insert(Redirects(hops));
                response.extensions_mut().insert(Visited(visited.clone()));
                return Ok((current.clone(), response));
            };
            self.check_redirect(request.method(), current, &next)?;
            hops.push(std::mem::take(response.headers_mut()));
            visited.push(next);
        }
        Err(UpdateError::Unavailable(self.refusal("too many redirects")))
    }

    fn check_redirect(&self, method: &Method, from: &Url, to: &Url) -> Result<(), UpdateError> {
        const SIGN_IN: &str = "the origin redirects to a sign-in page, or to another URL that is not a repository";
        let is_directory = to.path().strip_suffix('/') == Some(from.path()) && to.host() == from.host();
        match self.target {
            Target::File if is_directory && matches!(*method, Method::GET | Method::HEAD) => Err(UpdateError::NotFound),
            // The URL of a repository that has moved ends in the same endpoint.
            Target::Repository if to.path().rsplit('/').next() != from.path().rsplit('/').next() => {
                Err(UpdateError::Forbidden(SIGN_IN.to_owned()))
            }
            Target::Repository if !is_same_host(from, to) || to.authority().contains('@') => {
                Err(UpdateError::Unavailable(self.refusal("it leads to another host or port")))
            }
            _ => self.check_egress(from, to),
        }
    }

    fn check_egress(&self, from: &Url, to: &Url) -> Result<(), UpdateError> {
        let error = if self.target == Target::LfsObject { UpdateError::Forbidden } else { UpdateError::Unavailable };
        redirect_refusal(from, to, &self.origin, self.private_origins)
            .map_or(Ok(()), |why| Err(error(self.refusal(why))))
    }

    fn refusal(&self, reason: &str) -> String {
        format!("{}: the origin redirects or links to an unusable URL: {reason}", host(&self.origin))
    }

    /// Adds the origin's credentials, and repeats the request once if they have been replaced.
    async fn send_authorized(&self, url: &Url, mut request: Request<Bytes>) -> Result<Response<Body>, UpdateError> {
        let is_needed = is_same_host(&self.origin, url) && !request.headers().contains_key(header::AUTHORIZATION);
        let authorization = if is_needed { self.authorization(&self.origin).await? } else { None };
        let Some(authorization) = authorization else { return self.send_once(url, request).await };
        request.headers_mut().insert(header::AUTHORIZATION, authorization.clone());
        let response = self.send_once(url, request.clone()).await?;
        // A registry sends its challenge whatever the password is.
        let challenge = response.headers().get(header::WWW_AUTHENTICATE).and_then(|value| value.to_str().ok());
        let is_challenge = url.path().contains("/v2/") && challenge.is_some_and(|it| it.starts_with("Bearer "));
        if is_challenge || !is_denial(&response) {
            return Ok(response);
        }
        let Some(renewed) = Box::pin(self.renewed(&authorization)).await else { return Ok(response) };
        request.headers_mut().insert(header::AUTHORIZATION, renewed);
        self.send_once(url, request).await
    }

    pub(super) async fn send_once(
        &self,
        url: &Url,
        mut request: Request<Bytes>,
    ) -> Result<Response<Body>, UpdateError> {
        OriginCall::annotate(request.headers_mut(), (self.target != Target::File).then_some(Duration::ZERO));
        let clock = OriginCall::clock();
        clock.note_waiting();
        let wait = UpstreamWait::new(&self.hosts, url, &clock);
        let followed = wait.follow(|| Box::pin(self.ask_progress(url, &request)));
        let first = pin!(wait.repeat(|| self.transmit(url, &request)));
        let second = async { Box::pin(self.transmit_again(url, &request)).await };
        let mut response = tokio::select! {
            biased;
            response = hedge::request(first, second) => response?,
            never = followed, if is_same_host(&self.origin, url) => match never {},
        };
        clock.note_received();
        self.hosts.note_response(url, &response);
        OriginCall::observe(response.headers_mut());
        if response.status() == StatusCode::FORBIDDEN
            && let Some(reason) = response.headers().get(DENIED)
        {
            return Err(UpdateError::Refused(from_tier(reason.to_str().unwrap_or_default())));
        }
        Ok(response.map(|content| clock.clone().time_body(content)))
    }

    /// Sends the hedged attempt of a stalled request, on a connection of its own. Discards an error status that the
    /// extra request may have caused, such as 429.
    async fn transmit_again(&self, url: &Url, silent: &Request<Bytes>) -> Option<Response<Body>> {
        let mut request = silent.clone();
        request.extensions_mut().insert(Bulk);
        let response = self.transmit(url, &request).await.ok()?;
        matches!(response.status().as_u16(), 200..=399 | 401 | 404 | 410).then_some(response)
    }

    async fn ask_progress(&self, url: &Url, waiting: &Request<Bytes>) -> Result<HeaderMap, UpdateError> {
        let mut query = request(Method::HEAD, waiting.headers().clone());
        Progress::ask(query.headers_mut());
        let (head, _) = self.transmit(url, &query).await?.into_parts();
        Ok(head.headers)
    }

    /// Sends `request` to the host of `url`, or to the upstream node that stands in for it.
    async fn transmit(&self, url: &Url, request: &Request<Bytes>) -> Result<Response<Body>, UpdateError> {
        let is_origin = is_same_host(&self.origin, url);
        let attempt = |url: Url, reach: Reach| {
            let mut request = request.clone();
            request.extensions_mut().insert(reach);
            async move {
                let invalid = |_| UpdateError::Unavailable(self.refusal("its URL is invalid"));
                *request.uri_mut() = url.as_str().parse().map_err(invalid)?;
                let response = self.transport.send(request).await?;
                if Proxy::has_refused(&url, response.status(), response.headers()) {
                    let reason = format!("the proxy refuses requests to {} with {}", host(&url), response.status());
                    return Err(UpdateError::Unavailable(reason));
                }
                Ok(response)
            }
        };
        match self.upstreams.clone().filter(|nodes| is_origin && nodes.contains(url.as_str())) {
            Some(nodes) => Box::pin(nodes.run(url, |url| attempt(url, Reach::Any), is_server_failure)).await,
            None if is_origin => attempt(url.clone(), self.reach.clone()).await,
            None => attempt(url.clone(), if self.private_origins { Reach::Any } else { Reach::Public }).await,
        }
    }

    /// Maps a URL on any upstream node to the origin's host.
    fn normalize(&self, url: &Url) -> Url {
        self.upstreams.as_ref().map_or_else(|| url.clone(), |upstreams| upstreams.normalize(url, &self.origin))
    }
}

/// Returns the target of a redirect.
pub(crate) fn location(response: &Response<Body>, base: &Url) -> Option<Url> {
    let is_redirect = response.status().is_redirection() && response.status() != StatusCode::NOT_MODIFIED;
    let location = response.headers().get(header::LOCATION).filter(|_| is_redirect)?;
    base.join(str::from_utf8(location.as_bytes()).ok()?).ok()
}

pub(crate) fn request(method: Method, headers: HeaderMap) -> Request<Bytes> {
    let mut request = Request::default();
    *request.method_mut() = method;
    *request.headers_mut() = headers;
    request
}

/// Streams the body of a response.
pub(crate) fn chunks(body: Body) -> BoxStream<'static, Result<Bytes, UpdateError>> {
    body.into_data_stream().map_err(|error| UpdateError::Unavailable(error.to_string())).boxed()
}

/// Reads a body of at most `limit` bytes.
pub(crate) async fn read_body(url: &Url, body: Body, limit: usize) -> Result<Bytes, UpdateError> {
    match Limited::new(body, limit).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => {
            Err(UpdateError::Unavailable(format!("the metadata from {} exceeds {} MiB", host(url), limit >> 20)))
        }
        Err(error) => Err(UpdateError::Unavailable(error.to_string())),
    }
}
