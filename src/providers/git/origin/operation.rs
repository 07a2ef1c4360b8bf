//! Runs git against an origin, and handles the HTTP responses that git must not or cannot handle itself.
//!
//! git would follow a redirect to any host and send it the credentials, and it does not print the headers of a rate limit.
//! So the node repeats the request after such a status:
//!
//! ```text
//!   pin addresses, add credentials --> git --3xx, 403, 429, 503--> own request --> classify the response
//!                                       ^-------- moved on the same host ----------'
//! ```

use http::{HeaderMap, StatusCode};
use url::{Position, Url};

use super::{
    client::{NotInstalled, OriginClient},
    discovery::INFO_REFS,
    template::{Remote, Scheme},
};
use crate::{
    key::Key,
    provider::UpdateError,
    providers::{
        git::process::stderr::http_status,
        origin::{
            error::{Access, OriginError},
            proxy::Proxy,
        },
    },
};

impl OriginClient {
    /// Runs `operation` with the remote of `key`. `holds_copy` tells whether this node has a mirror of it.
    ///
    /// # Errors
    /// The key may not be fetched, or the classified error of `operation`.
    pub(crate) async fn run<T, F>(
        &self,
        key: &Key,
        holds_copy: bool,
        operation: impl Fn(Remote) -> F,
    ) -> Result<T, UpdateError>
    where
        F: Future<Output = Result<T, UpdateError>>,
    {
        let mut anonymous = self.allowed(key)?;
        let host_from_key = anonymous.host_from_key;
        let redacted = |error| if host_from_key { self.hide_cause(key, error) } else { error };
        let url = self.pin_host(&mut anonymous).await.map_err(redacted)?;
        let mut remote = anonymous.clone();
        let mut not_installed = self.authenticate(&mut remote, &url).await.map_err(redacted)?;
        let mut result = self.follow(&url, remote.clone(), &operation).await;
        let is_rejected = match &result {
            Err(UpdateError::Denied(_) | UpdateError::Forbidden(_)) => true,
            // Forges also answer like this if a token has lost its access.
            Err(UpdateError::NotFound) => holds_copy || not_installed.is_some(),
            _ => false,
        };
        if is_rejected {
            if matches!(result, Err(UpdateError::NotFound)) {
                Box::pin(self.renew(&remote, &url)).await;
            } else {
                self.reject(&remote, &url);
            }
            let rejected = std::mem::replace(&mut remote, anonymous);
            not_installed = self.authenticate(&mut remote, &url).await.map_err(redacted)?;
            if remote.authorization != rejected.authorization {
                result = self.follow(&url, remote.clone(), &operation).await;
            }
        }
        let access =
            Access { sent_credentials: remote.authorization.is_some() || remote.scheme == Scheme::Ssh, holds_copy };
        if matches!(result, Err(UpdateError::Denied(_))) && !access.is_expected() {
            self.note_denial(key);
        }
        result.map_err(|error| match (error, not_installed) {
            (
                UpdateError::NotFound | UpdateError::Denied(_) | UpdateError::Forbidden(_),
                Some(NotInstalled(reason)),
            ) => {
                if holds_copy {
                    UpdateError::Denied(reason)
                } else {
                    UpdateError::Forbidden(reason)
                }
            }
            // A sign-in page.
            (UpdateError::Forbidden(reason), _) if access.is_expected() => UpdateError::Denied(reason),
            (error @ UpdateError::Denied(_), _) => access.resolve(error),
            (error, _) => redacted(error),
        })
    }

    /// Runs `operation` once, or at one upstream node after another.
    async fn with_failover<T, F>(&self, remote: &Remote, operation: &impl Fn(Remote) -> F) -> Result<T, UpdateError>
    where
        F: Future<Output = Result<T, UpdateError>>,
    {
        let Some((upstreams, url)) = self.upstreams_of(&remote.url).zip(Url::parse(&remote.url).ok()) else {
            return Box::pin(operation(remote.clone())).await;
        };
        let attempt = |url: Url| {
            let origin = format!("{}/", &url[..Position::BeforePath]);
            Box::pin(operation(Remote { url: url.into(), origin, addresses: Vec::new(), ..remote.clone() }))
        };
        Box::pin(upstreams.run(&url, attempt, Result::is_err)).await
    }

    async fn follow<T, F>(
        &self,
        url: &Url,
        mut remote: Remote,
        operation: impl Fn(Remote) -> F,
    ) -> Result<T, UpdateError>
    where
        F: Future<Output = Result<T, UpdateError>>,
    {
        // The client follows all redirects, so git runs at most once more.
        for _ in 0..2 {
            let reason = match self.with_failover(&remote, &operation).await {
                Err(UpdateError::Unavailable(reason)) if remote.scheme.is_http() => reason,
                result => return result,
            };
            // git reports a missing repository in other words. This 404 came after the origin had advertised it.
            let Some(status) = http_status(&reason).filter(|status| *status != StatusCode::NOT_FOUND) else {
                // git names only the address that it could not connect to.
                let is_proxied = Proxy::of(url).is_some() && reason.contains("unable to access");
                let reason = if is_proxied { format!("through the proxy: {reason}") } else { reason };
                return Err(UpdateError::Unavailable(reason));
            };
            let by_status = || OriginError::from_response(url, status, &HeaderMap::new());
            if !matches!(status.as_u16(), 300..400 | 403 | 429 | 503) {
                return Err(by_status().into());
            }
            let (at, response) = self.handshake(&remote).await?;
            if !response.status().is_success() {
                return Err(OriginError::from_response(&at, response.status(), response.headers()).into());
            }
            let moved = at.as_str().strip_suffix(INFO_REFS).filter(|moved| *moved != remote.url.trim_end_matches('/'));
            remote.url = moved.ok_or_else(by_status)?.to_owned();
            remote.origin = format!("{}/", &at[..Position::BeforePath]);
            remote.scheme = if at.scheme() == "https" { Scheme::Https } else { Scheme::Http };
            self.pin_host(&mut remote).await?;
            tracing::debug!(to = remote.origin, "the repository has moved");
        }
        Err(UpdateError::Unavailable("the repository keeps moving: too many redirects".to_owned()))
    }
}
