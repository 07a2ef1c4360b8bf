//! Serves clients and peers from the local copies. Bodies are streamed.

use std::{io, ops::Range, sync::Arc};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header, request::Parts};
use http_body::Frame;
use http_body_util::StreamBody;

use super::{
    head::head_of,
    manifest::{Object, ReadyHead, is_sha256},
    memory::{Memory, cache_key},
    setup::Files,
};
use crate::providers::parts::is_intact;
use crate::{
    fs::FileReader,
    key::Key,
    provider::{
        AtLeast, Body, BoxError, CachedResponse, DataVersion, SECOND_OPINION, ServeError, VERSION, WholeKey, body,
        empty, expiry::CacheMeta, full, header_names::BLOCK_MAP, header_names::SHA256,
    },
    providers::{
        escape::object_key,
        parts::{CONDITIONS, Outcome, checked, decide, plain},
    },
};

/// A concurrent update may delete a blob before it is opened, so the lookup is retried.
const ATTEMPTS: usize = 3;
/// The headers that the node and its gateway add to a response.
const ADDED_HEADERS: usize = 5;

/// Asks a peer for a manifest. The content of a single small object follows it after a [`SEPARATOR`], which JSON cannot contain.
pub(super) const WITH_CONTENT: &str = "/manifest?with-content";
pub(super) const SEPARATOR: u8 = 0;
/// The size limit of content that is sent with its manifest, or read without leaving the path of a hit.
const SMALL_BYTES_MAX: u64 = 64 << 10;

impl Files {
    /// Rejects a request that no copy can satisfy.
    pub(super) fn refusal(&self, key: &Key, request: &Parts) -> Option<Response<Body>> {
        // This also covers hidden files that were cached under an earlier setting.
        if object_name(key, request.uri.path()).is_some_and(|path| self.source.hides(path.as_str())) {
            return Some(plain(StatusCode::NOT_FOUND, "the key has no such object\n"));
        }
        if request.method != Method::GET && request.method != Method::HEAD {
            let mut response = plain(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are allowed here\n");
            response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
            return Some(response);
        }
        self.source.check_query(request.uri.query()).err().map(|reason| plain(StatusCode::BAD_REQUEST, reason + "\n"))
    }

    /// Responds to a client.
    pub(super) async fn respond(&self, key: &Key, request: &Parts) -> Result<Response<Body>, ServeError> {
        for _ in 0..ATTEMPTS {
            let manifest = self.cache.manifest(key).await?.ok_or(ServeError::NotHeld)?;
            if let Some(refusal) = self.refusal(key, request) {
                return Ok(refusal);
            }
            let version = AtLeast::Version(manifest.data).to_value();
            let Some(object) = path_below(key, request.uri.path()).and_then(|path| manifest.objects.get(&path)) else {
                let mut response = plain(StatusCode::NOT_FOUND, "the key has no such object\n");
                response.headers_mut().insert(VERSION, version);
                // During an update another copy may have it already.
                response.headers_mut().insert(SECOND_OPINION, HeaderValue::from_static("?1"));
                return Ok(response);
            };
            match self.serve_object(key, request, object).await {
                Ok(mut response) => {
                    response.headers_mut().insert(VERSION, version);
                    return Ok(response);
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => self.cache.forget(key),
                Err(error) => return Err(error.into()),
            }
        }
        Err(ServeError::Failed("a file listed in the manifest is missing".into()))
    }

    async fn serve_object(&self, key: &Key, request: &Parts, object: &Object) -> io::Result<Response<Body>> {
        let (mut response, range) = head_of(request, object)?;
        let Some(range) = range.filter(|range| !range.is_empty()) else { return Ok(response) };
        *response.body_mut() = match cache_key(object).and_then(|hash| self.read_from_memory(hash, &range)) {
            Some(content) => content,
            // Boxed, to keep the future of a memory hit small.
            None => Box::pin(self.read_from_disk(key, object, range)).await?,
        };
        Ok(response)
    }

    /// Responds with the key's own object, if that needs no wait for the disk.
    pub(crate) fn cached_object(&self, key: &Key, request: &Parts) -> Option<CachedResponse> {
        (request.method == Method::GET).then_some(())?;
        let may_read = self.cache.store.durable.reads_inline();
        let manifest = match self.cache.memory.manifest(key) {
            Some((manifest, true)) => manifest,
            None if !may_read => return None,
            _ => self.cache.manifest(key).now_or_never()?.ok()??,
        };
        let object = manifest.objects.get("")?;
        let version = manifest.data;
        let ReadyHead { headers, meta, hash } = manifest.ready.get_or_init(|| ready_head(object, version)).as_ref()?;
        let mut response;
        if request.headers.keys().any(|name| CONDITIONS.contains(name) || name == SHA256) {
            let range;
            (response, range) = head_of(request, object).ok().filter(|(head, _)| !head.status().is_client_error())?;
            *response.body_mut() = self.read_from_memory(*hash, &range.unwrap_or_default())?;
            response.headers_mut().insert(VERSION, AtLeast::Version(version).to_value());
        } else {
            response = Response::new(match self.read_from_memory(*hash, &(0..object.size)) {
                None if may_read => full(self.read_small(key, object).now_or_never()??),
                content => content?,
            });
            *response.headers_mut() = HeaderMap::with_capacity(headers.len() + ADDED_HEADERS);
            for (name, value) in headers.iter() {
                response.headers_mut().insert(name, value.clone());
            }
        }
        Some(CachedResponse { response, meta: *meta, version })
    }

    /// Returns the verified content of a small object.
    async fn read_small(&self, key: &Key, object: &Object) -> Option<Bytes> {
        let hash = cache_key(object).filter(|_| object.size <= SMALL_BYTES_MAX)?;
        if let Some(mut pieces) = self.cache.memory.read(hash, &(0..object.size)) {
            return pieces.pop();
        }
        let content = self.cache.open(key, object).await.ok()?.read(0..object.size).await.ok()?;
        is_intact(&object.sums, 0, &content).then_some(())?;
        self.cache.memory.note(hash, 0, &content);
        Some(content)
    }

    fn read_from_memory(&self, hash: [u8; 32], range: &Range<u64>) -> Option<Body> {
        let mut pieces = self.cache.memory.read(hash, range)?;
        Some(match pieces.len() {
            0 | 1 => full(pieces.pop().unwrap_or_default()),
            _ => body(StreamBody::new(
                stream::iter(pieces.into_vec()).map(|piece| Ok::<_, BoxError>(Frame::data(piece))),
            )),
        })
    }

    async fn read_from_disk(&self, key: &Key, object: &Object, range: Range<u64>) -> io::Result<Body> {
        let file = self.cache.open(key, object).await?;
        let kept = cache_key(object).map(|hash| (self.cache.memory.clone(), hash));
        content(file, object.sums.clone(), range, kept).await
    }

    /// Serves a peer the manifest, a blob by its hash, or a range of one.
    pub(super) async fn export_to_peer(&self, key: &Key, request: &Parts) -> Result<Response<Body>, ServeError> {
        let path = request.uri.path();
        let manifest = self.cache.manifest(key).await?.ok_or(ServeError::NotHeld)?;
        if path == "/manifest" {
            let mut bytes = manifest.to_bytes();
            let mut response = Response::new(empty());
            // After a failure, the peer's request for the content reports it.
            if request.uri == WITH_CONTENT
                && manifest.objects.len() == 1
                && let Some(object) = manifest.objects.get("")
                && let Some(content) = self.read_small(key, object).await
            {
                bytes.push(SEPARATOR);
                bytes.extend_from_slice(&content);
                response.extensions_mut().insert(WholeKey);
            }
            *response.body_mut() = full(bytes);
            response.headers_mut().insert(VERSION, AtLeast::Version(manifest.data).to_value());
            return Ok(response);
        }
        let Some(sha256) = path.strip_prefix("/contents/").filter(|name| is_sha256(name)) else {
            return Ok(plain(StatusCode::NOT_FOUND, "not found\n"));
        };
        let Some(object) = manifest.object_of(sha256) else { return Ok(plain(StatusCode::NOT_FOUND, "replaced\n")) };
        match self.cache.open(key, object).await {
            Ok(file) => {
                let (status, range) = match decide(&request.method, &request.headers, &object.validators()) {
                    Outcome::Part(range) => (StatusCode::PARTIAL_CONTENT, range),
                    _ => (StatusCode::OK, 0..file.length),
                };
                let mut response = Response::new(content(file, object.sums.clone(), range, None).await?);
                *response.status_mut() = status;
                Ok(response)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(plain(StatusCode::NOT_FOUND, "replaced\n")),
            Err(error) => Err(error.into()),
        }
    }
}

/// Parses the headers of an object that the memory cache can hold. The stub of a split file is not its content.
fn ready_head(object: &Object, version: DataVersion) -> Option<ReadyHead> {
    let hash = cache_key(object).filter(|_| !object.headers.contains_key(BLOCK_MAP.as_str()))?;
    let (mut response, _) = head_of(&Request::new(()).into_parts().0, object).ok()?;
    response.headers_mut().insert(VERSION, AtLeast::Version(version).to_value());
    let headers = response.headers().iter().map(|(name, value)| (name.clone(), value.clone())).collect();
    Some(ReadyHead { headers, meta: CacheMeta::parse(response.headers()), hash })
}

/// Returns the full name of the object that a request path refers to. The path `/` means the key's own object.
pub(super) fn object_name(key: &Key, path: &str) -> Option<Key> {
    let is_verbatim = path.strip_prefix('/') == Some(key.as_str()) && !path.contains('%');
    if path == "/" || is_verbatim { Some(key.clone()) } else { object_key(path).ok() }
}

/// Returns a request path relative to its key.
fn path_below(key: &Key, path: &str) -> Option<String> {
    let path = object_name(key, path)?;
    let rest = path.as_str().strip_prefix(key.as_str())?;
    if rest.is_empty() { Some(String::new()) } else { rest.strip_prefix('/').map(str::to_owned) }
}

/// Streams and verifies `range`, and adds its pieces to the memory cache in `kept`.
async fn content(
    file: FileReader,
    sums: String,
    range: Range<u64>,
    kept: Option<(Arc<Memory>, [u8; 32])>,
) -> io::Result<Body> {
    let keep = move |number, piece: &Bytes| {
        if let Some((memory, hash)) = &kept {
            memory.note(*hash, number, piece);
        }
    };
    checked(file, sums, range, keep).await
}
