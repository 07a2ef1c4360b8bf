//! The HTTP client of plain HTTP sources.
//!
//! Web servers redirect a directory to its name with a slash and answer that with a page they make
//! up. Such a page is not an object, so this redirect is not followed but reported as 404. Other
//! redirects are followed here and not by the client, which would not send the source's credentials
//! to the same host over HTTPS.

use std::{error::Error, io, sync::Arc};

use async_trait::async_trait;
use http::{HeaderValue, StatusCode, header, request::Parts};
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpService,
    },
};
use reqwest::redirect::Policy;
use tracing::Span;
use url::Url;

use crate::{
    provider::UpdateError,
    providers::{
        client::client,
        credentials::{OriginCredentials, Secret},
        later::asks_for_patience,
        reach::{GuardedResolver, REDIRECTS_MAX, is_same_host, is_sign_in, redirect_refusal},
    },
    util::trace,
};

/// Why a redirect was not followed. It is the source of the client's error.
#[derive(Debug, thiserror::Error)]
enum Refused {
    #[error("it redirects to a sign-in page")]
    SignIn,
    #[error(transparent)]
    Later(UpdateError),
}

/// The connector's reason in an error that came through a store or a client.
pub(crate) fn refusal_in(error: &(dyn Error + 'static)) -> Option<UpdateError> {
    let mut next = Some(error);
    while let Some(error) = next {
        match error.downcast_ref::<Refused>() {
            Some(Refused::SignIn) => {
                return Some(UpdateError::Forbidden(format!("the origin refuses it: {}", Refused::SignIn)));
            }
            Some(Refused::Later(UpdateError::Later { reason, after })) => {
                return Some(UpdateError::Later { reason: reason.clone(), after: *after });
            }
            _ => next = error.source(),
        }
    }
    None
}

/// Makes clients that send `authorization` to the source, and not to a host that it redirects to.
/// Such a host may not be in a private network, unless that is allowed: the source chooses it, and
/// not the operator.
#[derive(Debug, Clone)]
pub(crate) struct Connector {
    pub(crate) origin: Url,
    /// What the source's URL said; otherwise it is among the credentials, which may change.
    pub(crate) authorization: Option<HeaderValue>,
    pub(crate) credentials: OriginCredentials,
    pub(crate) private_origins: bool,
}

impl Connector {
    fn authorization(&self) -> Option<HeaderValue> {
        self.authorization.clone().or_else(|| match self.credentials.of(&self.origin)? {
            Secret::Header(header) => Some(header),
            Secret::Helper(_) | Secret::App(_) => None,
        })
    }
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        let mut client = client().redirect(Policy::none());
        if !self.private_origins {
            client = client.dns_resolver(Arc::new(GuardedResolver::new(self.origin.host_str().unwrap_or_default())));
        }
        let client =
            client.build().map_err(|error| object_store::Error::Generic { store: "HTTP", source: error.into() })?;
        Ok(HttpClient::new(Objects { client, connector: self.clone() }))
    }
}

#[derive(Debug)]
struct Objects {
    /// Does not follow redirects by itself.
    client: reqwest::Client,
    connector: Connector,
}

impl Objects {
    /// One request, without following redirects.
    async fn ask(&self, parts: &Parts, body: &HttpRequestBody, at: &Url) -> Result<HttpResponse, HttpError> {
        let mut request = HttpRequest::from_parts(parts.clone(), body.clone());
        *request.uri_mut() = at.as_str().parse().map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        if is_same_host(&self.connector.origin, at)
            && let Some(authorization) = self.connector.authorization()
        {
            request.headers_mut().insert(header::AUTHORIZATION, authorization);
        }
        trace::pass_on(&Span::current(), request.headers_mut());
        self.client.call(request).await
    }
}

#[async_trait]
impl HttpService for Objects {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let refused = |reason: &str| HttpError::new(HttpErrorKind::Unknown, io::Error::other(reason.to_owned()));
        let (parts, body) = request.into_parts();
        let mut at =
            Url::parse(&parts.uri.to_string()).map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        for _ in 0..=REDIRECTS_MAX {
            let mut response = self.ask(&parts, &body, &at).await?;
            if let Some(later) = asks_for_patience(response.status(), response.headers()) {
                return Err(HttpError::new(HttpErrorKind::Unknown, Refused::Later(later)));
            }
            let Some(next) = target(&response, &at) else { return Ok(response) };
            if is_sign_in(&next) && !is_sign_in(&at) {
                return Err(HttpError::new(HttpErrorKind::Unknown, Refused::SignIn));
            }
            if next.path().strip_suffix('/') == Some(at.path()) && next.host() == at.host() {
                *response.status_mut() = StatusCode::NOT_FOUND;
                return Ok(response);
            }
            if let Some(reason) = redirect_refusal(&at, &next, &self.connector.origin, self.connector.private_origins) {
                return Err(refused(reason));
            }
            at = next;
        }
        Err(refused("it redirects too often"))
    }
}

/// The target of a redirect from `at`, if the answer is one.
fn target(response: &HttpResponse, at: &Url) -> Option<Url> {
    let moved = response.status().is_redirection().then(|| response.headers().get(header::LOCATION))??;
    at.join(moved.to_str().ok()?).ok()
}
