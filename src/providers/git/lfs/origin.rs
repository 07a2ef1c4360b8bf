//! The LFS server of an origin, at git-lfs's default location below the repository URL.
//!
//! ```text
//!   POST URL.git/info/lfs/objects/batch   -->  origin
//!   links, with headers for each          <--
//!   GET LINK                              -->  origin, or another host such as an object store
//! ```
//!
//! The egress policy applies to links as to redirects. The node's credentials go only to the repository's host, and the headers
//! of a link only to the link's host.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, future::ready};
use headers::{ContentRange, HeaderMapExt};
use http::{HeaderMap, HeaderName, Method, Response, StatusCode, header};
use url::Url;

use super::{
    messages::{self, Download, MEDIA_TYPE, ObjectError},
    pointer::Pointer,
};
use crate::{
    key::Key,
    provider::{Body, UpdateError},
    providers::{
        credentials::take_user,
        git::{
            origin::{
                client::{NotInstalled, OriginClient},
                template::{Remote, Scheme},
            },
            path::lfs_url,
        },
        origin::{
            client::{Target, chunks, read_body, request},
            error::{OriginError, host, is_denial, parse_url, successful},
            transport::Bulk,
        },
        parts::ByteStream,
    },
    util::header::header_value,
};

/// The size limit of a batch response: a thousand signed links with their headers.
const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// The LFS server of one repository.
pub(super) struct Server<'a> {
    origin: &'a OriginClient,
    pub(super) remote: Remote,
    not_installed: Option<NotInstalled>,
    /// The URL of the repository.
    url: Url,
    batch_url: String,
    /// Further headers for batch requests.
    headers: HeaderMap,
}

impl<'a> Server<'a> {
    /// Resolves the address and the credentials.
    ///
    /// # Errors
    /// The repository is not allowed, is local, or the node cannot get its credentials.
    pub(super) async fn new(origin: &'a OriginClient, repository: &Key) -> Result<Self, UpdateError> {
        let mut remote = origin.allowed(repository)?;
        let url = origin.pin_host(&mut remote).await?;
        match remote.scheme {
            Scheme::File => Err(UpdateError::Forbidden("Git LFS needs an HTTP, HTTPS or ssh origin".to_owned())),
            Scheme::Ssh => Self::over_ssh(origin, remote).await,
            Scheme::Http | Scheme::Https => {
                let not_installed = origin.authenticate(&mut remote, &url).await?;
                Ok(Self {
                    not_installed,
                    origin,
                    remote,
                    batch_url: lfs_url(url.as_str(), "objects/batch"),
                    url,
                    headers: HeaderMap::new(),
                })
            }
        }
    }

    /// Asks the ssh server for the URL of its LFS server and a token, as git-lfs does.
    async fn over_ssh(origin: &'a OriginClient, mut remote: Remote) -> Result<Self, UpdateError> {
        let run = origin.program.at_remote(&remote, "git-lfs-authenticate", "download")?;
        let reply = origin
            .program
            .run(run)
            .await?
            .checked()
            .map_err(|error| UpdateError::Unavailable(format!("git-lfs-authenticate failed: {error}")))?;
        let invalid = || UpdateError::Unavailable("git-lfs-authenticate returned an invalid response".to_owned());
        let access: Download = serde_json::from_str(&reply.stdout).map_err(|_| invalid())?;
        let mut headers = headers_of(&access).ok_or_else(invalid)?;
        for value in headers.values_mut() {
            value.set_sensitive(true);
        }
        let batch_url = format!("{}/objects/batch", access.href.trim_end_matches('/'));
        remote.url = access.href;
        remote.authorization = headers.remove(header::AUTHORIZATION);
        Ok(Self { origin, url: origin.pin_host(&mut remote).await?, remote, batch_url, headers, not_installed: None })
    }

    /// Returns a link or an error for each of `objects`, in their order.
    ///
    /// # Errors
    /// The request fails as a whole.
    pub(super) async fn batch(&self, objects: &[Pointer]) -> Result<Vec<Result<Download, ObjectError>>, UpdateError> {
        let mut headers = self.headers.clone();
        headers.extend([header::ACCEPT, header::CONTENT_TYPE].map(|name| (name, MEDIA_TYPE)));
        let request = request(Method::POST, headers).map(|_| Bytes::from(messages::request(objects)));
        let batch_url = parse_url(&self.batch_url)?;
        let mut http = self.origin.http(self.url.clone(), &self.remote, Target::Repository);
        let (mut url, mut response) = http.send(&batch_url, request.clone()).await?;
        if let Some(NotInstalled(reason)) = &self.not_installed
            && (is_denial(&response) || response.status() == StatusCode::NOT_FOUND)
        {
            self.origin.reject(&self.remote, &self.url);
            return Err(UpdateError::Forbidden(reason.clone()));
        }
        if response.status() == StatusCode::UNAUTHORIZED {
            self.origin.reject(&self.remote, &self.url);
            let mut renewed = Remote { authorization: None, ..self.remote.clone() };
            self.origin.authenticate(&mut renewed, &self.url).await?;
            if renewed.authorization.is_some() && renewed.authorization != http.authorization {
                http.authorization = renewed.authorization;
                (url, response) = http.send(&batch_url, request).await?;
            }
        }
        let bytes = read_body(&self.url, successful((url, response))?.into_body(), RESPONSE_BYTES_MAX).await?;
        messages::parse_response(&bytes, objects).map_err(|_| self.unusable("an invalid batch response"))
    }

    /// Classifies the error of one object in a batch response.
    pub(super) fn classify(&self, error: &ObjectError) -> UpdateError {
        match StatusCode::from_u16(error.code) {
            _ if error.is_missing() => UpdateError::NotFound,
            Ok(status) => OriginError::from_response(&self.url, status, &HeaderMap::new()).into(),
            Err(_) => self.unusable("neither a link nor a valid error for the object"),
        }
    }

    /// Streams the object at `link`, starting at `offset`.
    ///
    /// # Errors
    /// The request fails, or the server sends a later range.
    pub(super) async fn read(&self, link: &Download, offset: u64) -> Result<ByteStream<'static>, UpdateError> {
        let response = self.follow(link, offset).await?;
        let range = response.headers().typed_get::<ContentRange>().and_then(|range| range.bytes_range());
        let first = range.map_or(0, |(first, _)| first);
        // A server may ignore the range. The object's hash shows whether its bytes are the same.
        let mut surplus = offset.checked_sub(first).ok_or_else(|| self.unusable("the wrong range of an object"))?;
        let rest = chunks(response.into_body()).try_filter_map(move |mut chunk| {
            let skipped = chunk.split_to(surplus.min(chunk.len() as u64) as usize);
            surplus -= skipped.len() as u64;
            ready(Ok(Some(chunk).filter(|chunk| !chunk.is_empty())))
        });
        Ok(rest.boxed())
    }

    async fn follow(&self, download: &Download, offset: u64) -> Result<Response<Body>, UpdateError> {
        let invalid = || self.unusable("an invalid link");
        let mut link = Url::parse(&download.href).map_err(|_| invalid())?;
        let mut headers = headers_of(download).ok_or_else(invalid)?;
        if let Some(user) = take_user(&mut link).map_err(|_| invalid())? {
            headers.insert(header::AUTHORIZATION, user);
        }
        for value in headers.values_mut() {
            value.set_sensitive(true);
        }
        if offset > 0 {
            headers.insert(header::RANGE, format!("bytes={offset}-").try_into().expect("digits are valid"));
        }
        let mut request = request(Method::GET, headers);
        request.extensions_mut().insert(Bulk);
        let http = self.origin.http(self.url.clone(), &self.remote, Target::LfsObject);
        Ok(successful(http.send(&link, request).await?)?)
    }

    fn unusable(&self, what: &str) -> UpdateError {
        UpdateError::Unavailable(format!("the LFS server at {} returned {what}", host(&self.url)))
    }
}

fn headers_of(download: &Download) -> Option<HeaderMap> {
    let parse = |(name, value): (&String, &String)| Some((name.parse::<HeaderName>().ok()?, header_value(value).ok()?));
    download.header.iter().flatten().map(parse).collect()
}
