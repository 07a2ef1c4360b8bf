//! Reference discovery (gitprotocol-http(5)) without a git process: one GET on a pooled connection.

use std::time::Duration;

use futures::TryStreamExt;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};
use url::Url;

use super::{client::OriginClient, template::Remote};
use crate::{
    provider::{Admission, Body, UpdateError},
    providers::{
        git::protocol::{
            advertisement::{AdvertisementParser, MEDIA_TYPE, Stage, is_dumb_advertisement},
            capabilities::{Capabilities, Protocol},
        },
        origin::{
            client::{Target, chunks, request},
            error::{OriginError, parse_url, successful},
        },
    },
};

/// The path and query of the request, relative to the repository.
pub(super) const INFO_REFS: &str = "/info/refs?service=git-upload-pack";
pub(crate) const VERSION_2: (HeaderName, HeaderValue) =
    (HeaderName::from_static("git-protocol"), HeaderValue::from_static("version=2"));
/// Enough of a dumb server's response to recognize its first line.
const SNIFF_BYTES: usize = 128;

impl OriginClient {
    /// Checks that `remote` really is a repository. git takes a web page without a newline for an empty repository on a
    /// dumb server, and fetching from that would delete every reference of a mirror.
    ///
    /// # Errors
    /// It is not, or the request failed.
    pub(crate) async fn confirm_repository(&self, remote: &Remote) -> Result<(), UpdateError> {
        if !remote.scheme.is_http() || is_advertisement(successful(self.discover(remote).await?)?).await? {
            return Ok(());
        }
        Err(UpdateError::Denied(format!(
            "{} sent a web page instead of git references; it may want credentials",
            remote.origin
        )))
    }

    /// Returns whether the origin advertises the repository to a client with this credential.
    ///
    /// # Errors
    /// The origin is unavailable or rate limits the request.
    pub(crate) async fn authorize_client(
        &self,
        mut remote: Remote,
        credential: Option<&HeaderValue>,
    ) -> Result<Admission, UpdateError> {
        if !remote.scheme.is_http() {
            return Err(UpdateError::Failed("only an HTTP origin can authorize clients".to_owned()));
        }
        self.pin_host(&mut remote).await?;
        // Replaces the node's own credentials, even if the client has none.
        remote.authorization = credential.cloned().map(|mut credential| {
            credential.set_sensitive(true);
            credential
        });
        // A sign-in page counts as 401, because git sends credentials only after that status.
        let (url, response) = match self.discover(&remote).await {
            Err(UpdateError::Forbidden(_)) => return Ok(Admission::Unauthorized),
            result => result?,
        };
        if response.status().is_success() {
            return Ok(if is_advertisement(response).await? { Admission::Granted } else { Admission::Unauthorized });
        }
        match OriginError::from_response(&url, response.status(), response.headers()) {
            _ if response.status() == StatusCode::UNAUTHORIZED => Ok(Admission::Unauthorized),
            OriginError::NotFound | OriginError::Denied(_) => Ok(Admission::Refused),
            error => Err(error.into()),
        }
    }

    /// Returns what the origin advertises to a client of `protocol`, or `None` unless it is a smart server.
    pub(crate) async fn capabilities(
        &self,
        remote: &Remote,
        protocol: Protocol,
    ) -> Result<Option<Capabilities>, UpdateError> {
        let headers = HeaderMap::from_iter((protocol == Protocol::V2).then_some(VERSION_2));
        let response = successful(self.discover_with(remote, headers).await?)?;
        if !is_smart(&response) {
            return Ok(None);
        }
        let mut body = chunks(response.into_body());
        let mut parser = AdvertisementParser::default();
        while let Some(chunk) = body.try_next().await? {
            match parser.push(&chunk, |_| {}) {
                Ok(Stage::References | Stage::Complete) => return Ok(Some(parser.capabilities)),
                Ok(_) => {}
                Err(_) => return Ok(None),
            }
        }
        Ok(parser.version_2().map(|_| parser.capabilities))
    }

    /// Requests the advertisement. Returns the final URL and its response.
    pub(super) async fn discover(&self, remote: &Remote) -> Result<(Url, Response<Body>), UpdateError> {
        self.discover_with(remote, HeaderMap::new()).await
    }

    /// Like [`Self::discover`], but a server with protocol version 2 lists only its capabilities.
    pub(super) async fn handshake(&self, remote: &Remote) -> Result<(Url, Response<Body>), UpdateError> {
        self.discover_with(remote, HeaderMap::from_iter([VERSION_2])).await
    }

    async fn discover_with(
        &self,
        remote: &Remote,
        mut headers: HeaderMap,
    ) -> Result<(Url, Response<Body>), UpdateError> {
        let url = parse_url(&format!("{}{INFO_REFS}", remote.url.trim_end_matches('/')))?;
        // git sends this too, to bypass caching proxies.
        headers.insert(header::PRAGMA, HeaderValue::from_static("no-cache"));
        self.http(url.clone(), remote, Target::Repository).send(&url, request(Method::GET, headers)).await
    }

    /// Lets the current update observe whether an upstream tier is stale, which git would not report. Errors are left to git.
    pub(crate) async fn observe_staleness(&self, remote: &Remote) {
        /// Longer than the upstream's validation. If it takes longer still, it is fetching, and will not be stale.
        const TIMEOUT: Duration = Duration::from_secs(5);
        let _ = tokio::time::timeout(TIMEOUT, self.discover(remote)).await;
    }
}

pub(super) fn is_smart(response: &Response<Body>) -> bool {
    let content_type = response.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    content_type
        .and_then(|value| value.split(';').next())
        .is_some_and(|name| name.trim().eq_ignore_ascii_case(MEDIA_TYPE))
}

/// Reads a response up to its first reference. The content type is not proof: servers also use it for error packets.
async fn is_advertisement(response: Response<Body>) -> Result<bool, UpdateError> {
    let is_smart = is_smart(&response);
    let mut body = chunks(response.into_body());
    if is_smart {
        let mut parser = AdvertisementParser::default();
        while let Some(chunk) = body.try_next().await? {
            match parser.push(&chunk, |_| {}) {
                Ok(stage) if stage < Stage::References => {}
                result => return Ok(result.is_ok()),
            }
        }
        return Ok(false);
    }
    let mut start = Vec::new();
    while start.len() < SNIFF_BYTES
        && let Some(chunk) = body.try_next().await?
    {
        start.extend_from_slice(&chunk);
    }
    Ok(is_dumb_advertisement(&start))
}
