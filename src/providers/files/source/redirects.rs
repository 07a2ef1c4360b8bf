//! The HTTP client of a web source. It follows redirects itself, to apply the egress policy to each one and to send the
//! source's credentials to its own host only, also after an upgrade to HTTPS.

use std::sync::Arc;

use async_trait::async_trait;
use http::{HeaderValue, Method, header, request::Parts};
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpService};
use reqwest::redirect::Policy;
use tracing::Span;
use url::Url;

use crate::{
    providers::{
        client,
        credentials::{OriginCredentials, Secret, take_user},
        egress_policy::{GuardedResolver, REDIRECTS_MAX, is_same_host, redirect_refusal},
        files::config::FilesConfig,
        origin_error::{OriginError, host, transport_error},
    },
    util::trace,
};

#[derive(Debug, Clone)]
pub(super) struct RedirectingClient {
    client: reqwest::Client,
    /// The source's URL, without user and password.
    pub(super) origin: Url,
    /// From the source's URL. Takes precedence over `credentials`.
    authorization: Option<HeaderValue>,
    credentials: OriginCredentials,
    private_origins: bool,
}

impl RedirectingClient {
    pub(super) fn new(mut origin: Url, config: &FilesConfig) -> Result<Self, String> {
        let (credentials, private_origins) = (config.credentials.clone(), config.private_origins);
        let authorization = take_user(&mut origin)?;
        if matches!((&authorization, credentials.of(&origin)), (None, Some(Secret::Helper(_) | Secret::App(_)))) {
            return Err("credential helpers and GitHub Apps are for git only".to_owned());
        }
        let mut builder = client::builder(credentials.ca()).redirect(Policy::none());
        if !private_origins {
            builder = builder.dns_resolver(Arc::new(GuardedResolver::new(origin.host_str().unwrap_or_default())));
        }
        let client = builder.build().map_err(|error| error.to_string())?;
        Ok(Self { client, origin, authorization, credentials, private_origins })
    }

    pub(super) fn authorization(&self) -> Option<HeaderValue> {
        self.authorization.clone().or_else(|| match self.credentials.of(&self.origin)? {
            Secret::Header(header) => Some(header),
            Secret::Helper(_) | Secret::App(_) => None,
        })
    }

    /// Sends `request` to `url`. Returns the final response and the targets of all redirects.
    pub(super) async fn send(&self, url: &Url, request: HttpRequest) -> Result<(HttpResponse, Vec<Url>), OriginError> {
        let refused = |reason: &str| OriginError::Unavailable(format!("cannot follow {}: {reason}", host(url)));
        let (parts, body) = request.into_parts();
        let mut redirects = Vec::new();
        while redirects.len() <= REDIRECTS_MAX {
            let current = redirects.last().unwrap_or(url);
            let response = self.send_once(current, &parts, &body).await?;
            let Some(next) = location(&response, current) else { return Ok((response, redirects)) };
            // Servers redirect a directory to its name with a slash. Its generated index is not an object.
            let is_directory = next.path().strip_suffix('/') == Some(current.path()) && next.host() == current.host();
            if is_directory && matches!(parts.method, Method::GET | Method::HEAD) {
                return Err(OriginError::NotFound);
            }
            if let Some(reason) = redirect_refusal(current, &next, &self.origin, self.private_origins) {
                return Err(refused(reason));
            }
            redirects.push(next);
        }
        Err(refused("it redirects too often"))
    }

    async fn send_once(&self, url: &Url, parts: &Parts, body: &HttpRequestBody) -> Result<HttpResponse, OriginError> {
        let mut request = HttpRequest::from_parts(parts.clone(), body.clone());
        *request.uri_mut() = url
            .as_str()
            .parse::<http::Uri>()
            .map_err(|error| OriginError::Unavailable(transport_error(url, &error)))?;
        if is_same_host(&self.origin, url)
            && let Some(authorization) = self.authorization()
        {
            request.headers_mut().insert(header::AUTHORIZATION, authorization);
        }
        trace::pass_on(&Span::current(), request.headers_mut());
        self.client.call(request).await.map_err(|error| OriginError::Unavailable(transport_error(url, &error)))
    }
}

#[async_trait]
impl HttpService for RedirectingClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let url =
            Url::parse(&request.uri().to_string()).map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        let (response, _) =
            self.send(&url, request).await.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        Ok(response)
    }
}

fn location(response: &HttpResponse, base: &Url) -> Option<Url> {
    let is_redirect = response.status().is_redirection() && response.status() != http::StatusCode::NOT_MODIFIED;
    base.join(response.headers().get(header::LOCATION).filter(|_| is_redirect)?.to_str().ok()?).ok()
}
