//! The LFS server of an origin. It is where git-lfs expects it, below the URL of the repository, and gets the
//! same credentials.
//!
//! ```text
//!   POST URL.git/info/lfs/objects/batch   -->  origin
//!   a link, and fields for its request    <--
//!   GET LINK                              -->  origin, or another host such as an object store
//! ```
//!
//! A link is like a redirect: it may lead to a private network only if the operator allows that. The node's own
//! credentials go to the host of the repository alone, and the fields of a link to the host of the link.

use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt};
use headers::{ContentRange, HeaderMapExt};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, header};
use http_body_util::BodyDataStream;
use url::Url;

use super::{
    messages::{self, Download, MEDIA_TYPE, Missing},
    pointer::Pointer,
};
use crate::{
    key::Key,
    provider::{Body, UpdateError},
    providers::{
        credentials::take_user,
        git::{
            origin::{
                client::{pin, redirected},
                template::Remote,
            },
            setup::Git,
        },
        later::asks_for_patience,
        parts::{Arriving, resumable},
        reach::{REDIRECTS_MAX, is_same_host, redirect_refusal},
    },
    util::body::buffer_prefix,
};

/// Longest answer about objects: a thousand signed links with their fields.
const ANSWER_BYTES_MAX: usize = 8 << 20;

/// The LFS server for one repository.
pub(super) struct Server<'g> {
    git: &'g Git,
    pub(super) remote: Remote,
    /// The URL of the repository.
    url: Url,
}

impl Git {
    /// The LFS server of the origin.
    ///
    /// # Errors
    /// The origin cannot be reached by HTTP, or may not be reached.
    pub(super) async fn lfs_server(&self, repository: &Key) -> Result<Server<'_>, UpdateError> {
        let mut remote = self.origin.allowed(repository)?;
        if !remote.scheme.is_http() {
            return Err(UpdateError::Forbidden("its origin is not reached by HTTP, and so has no Git LFS".to_owned()));
        }
        let url = self.origin.prepare(&mut remote).await?;
        Ok(Server { git: self, remote, url })
    }

    /// Fails unless the origin has `object`.
    pub(in crate::providers::git) async fn is_object_at_origin(
        &self,
        repository: &Key,
        object: &Pointer,
    ) -> Result<(), UpdateError> {
        self.lfs_server(repository).await?.place_of(object).await.map(drop)
    }
}

impl Server<'_> {
    /// Where the origin has each of `objects`.
    ///
    /// # Errors
    /// It does not say so.
    pub(super) async fn find(&self, objects: &[Pointer]) -> Result<Vec<Result<Download, Missing>>, UpdateError> {
        let request = Request::post(batch_url(&self.url))
            .header(header::ACCEPT, MEDIA_TYPE)
            .header(header::CONTENT_TYPE, MEDIA_TYPE)
            .body(Bytes::from(messages::question(objects)));
        let request = request.map_err(|error| UpdateError::Failed(error.to_string()))?;
        let (_, answer) = self.git.origin.exchange(request, &self.remote).await?;
        let body = found(answer)?.into_body();
        let unusable = |reason: String| UpdateError::Unavailable(format!("the answer of the LFS server: {reason}"));
        match buffer_prefix(body, ANSWER_BYTES_MAX).await.map_err(|error| unusable(error.to_string()))?.into_bytes() {
            Ok(bytes) => messages::read_answer(&bytes, objects).map_err(|error| unusable(error.to_string())),
            Err(_) => Err(unusable("it is too long".to_owned())),
        }
    }

    /// The content of an object. If it breaks off, it continues with a new link.
    ///
    /// # Errors
    /// The origin does not have it, or does not give it.
    pub(super) async fn read<'s>(&'s self, object: &'s Pointer) -> Result<Arriving<'s>, UpdateError> {
        let from = move |at| self.read_from(object, at).boxed();
        Ok(resumable(object.oid.clone(), from(0).await?, from))
    }

    async fn place_of(&self, object: &Pointer) -> Result<Download, UpdateError> {
        let place = self.find(std::slice::from_ref(object)).await?.pop();
        place.ok_or(UpdateError::NotFound)?.map_err(|missing| match missing.code {
            404 | 410 | 422 => UpdateError::NotFound,
            code => UpdateError::Unavailable(format!("the LFS server answered {code}: {}", missing.message)),
        })
    }

    async fn read_from(&self, object: &Pointer, at: u64) -> Result<Arriving<'_>, UpdateError> {
        let download = self.place_of(object).await?;
        let answer = found(self.download(&download, at).await?)?;
        let begins = answer.headers().typed_get::<ContentRange>().and_then(|range| range.bytes_range());
        if begins.map_or(0, |(first, _)| first) != at {
            return Err(UpdateError::Unavailable("the origin does not give the rest of an object".to_owned()));
        }
        let broken = |error| UpdateError::Unavailable(format!("an object of Git LFS broke off: {error}"));
        Ok(BodyDataStream::new(answer.into_body()).map_err(broken).boxed())
    }

    /// The answer to a GET of `download`, from this byte on.
    async fn download(&self, download: &Download, from: u64) -> Result<Response<Body>, UpdateError> {
        let unusable = |error: &str| UpdateError::Unavailable(format!("the link of the LFS server: {error}"));
        let mut link = Url::parse(&download.href).map_err(|error| unusable(&error.to_string()))?;
        let mut fields = fields_of(download).ok_or_else(|| unusable("its fields are not valid"))?;
        if let Some(user) = take_user(&mut link).map_err(unusable)? {
            fields.insert(header::AUTHORIZATION, user);
        }
        let (mut before, mut at) = (self.url.clone(), link.clone());
        for _ in 0..=REDIRECTS_MAX {
            if let Some(reason) = redirect_refusal(&before, &at, &self.url, self.git.origin.private_origins) {
                return Err(UpdateError::Forbidden(format!("the LFS server of the origin cannot be used: {reason}")));
            }
            let answer = self.get(&at, if is_same_host(&link, &at) { fields.clone() } else { HeaderMap::new() }, from);
            let answer = answer.await?;
            let target = answer.headers().get(header::LOCATION).filter(|_| answer.status().is_redirection());
            let Some(target) = target else { return Ok(answer) };
            let next = target.to_str().ok().and_then(|target| at.join(target).ok());
            before = std::mem::replace(&mut at, next.ok_or_else(|| redirected("it has no target"))?);
        }
        Err(redirected("too often"))
    }

    async fn get(&self, at: &Url, fields: HeaderMap, from: u64) -> Result<Response<Body>, UpdateError> {
        let is_origins = is_same_host(&self.url, at);
        let addresses = match is_origins {
            true => self.remote.addresses.clone(),
            false if self.git.origin.private_origins => Vec::new(),
            false => pin(at).await?,
        };
        let mut request = Request::get(at.as_str())
            .body(Bytes::new())
            .map_err(|error| UpdateError::Unavailable(format!("the link of the LFS server: {error}")))?;
        *request.headers_mut() = fields;
        if let Some(own) = self.remote.authorization.as_ref().filter(|_| is_origins) {
            request.headers_mut().entry(header::AUTHORIZATION).or_insert_with(|| own.clone());
        }
        if from > 0 {
            let rest = HeaderValue::from_str(&format!("bytes={from}-")).expect("digits are visible");
            request.headers_mut().insert(header::RANGE, rest);
        }
        self.git.origin.program.tools.ask(request, &addresses).await.map_err(UpdateError::Unavailable)
    }
}

/// Where git-lfs asks for the objects of the repository at `url`.
fn batch_url(url: &Url) -> String {
    let url = url.as_str().trim_end_matches('/');
    format!("{}.git/info/lfs/objects/batch", url.strip_suffix(".git").unwrap_or(url))
}

fn fields_of(download: &Download) -> Option<HeaderMap> {
    let field = |(name, value): (&String, &String)| Some((name.parse::<HeaderName>().ok()?, value.parse().ok()?));
    download.header.iter().flatten().map(field).collect()
}

/// The answer, if it has what was asked for.
fn found(answer: Response<Body>) -> Result<Response<Body>, UpdateError> {
    if let Some(later) = asks_for_patience(answer.status(), answer.headers()) {
        return Err(later);
    }
    match answer.status() {
        status if status.is_success() => Ok(answer),
        StatusCode::NOT_FOUND | StatusCode::GONE => Err(UpdateError::NotFound),
        status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
            Err(UpdateError::Forbidden(format!("the LFS server of the origin answered {status}")))
        }
        status => Err(UpdateError::Unavailable(format!("the LFS server of the origin answered {status}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lfs_server_is_where_git_lfs_expects_it() {
        for url in ["https://h.example/a/b", "https://h.example/a/b.git", "https://h.example/a/b.git/"] {
            assert_eq!(batch_url(&Url::parse(url).unwrap()), "https://h.example/a/b.git/info/lfs/objects/batch");
        }
    }
}
