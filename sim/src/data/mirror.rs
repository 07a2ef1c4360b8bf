//! Puts the upstream behind a web server, and the real mirror in front of it.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use datad_gossip::{
    internal::world::FileSystem,
    key::Key,
    provider::{Body, Provider, UpdateError, empty},
    providers::{
        FilesConfig, Transport,
        files::BlockConfig,
        mirror::{Mirror, MirrorConfig, MirrorKind},
    },
};
use http::{HeaderValue, Request, Response, StatusCode, header};

use super::{upstream::Upstream, web};

/// Returns the number of the version that a block map stands for. The map ends with the file's `ETag`.
pub(super) fn version_in_map(stored: &[u8]) -> Option<usize> {
    str::from_utf8(stored).ok()?.strip_suffix('"')?.split_once(" \"version-")?.1.parse().ok()
}

/// Returns the keys of the blocks of `file`, if `provider` holds it split.
pub(crate) async fn blocks_of(provider: &dyn Provider, file: &Key) -> Vec<Key> {
    let Some(source) = provider.block_source(file) else { return Vec::new() };
    let map = source.block_map(file).await.map(|map| map.to_string()).unwrap_or_default();
    let size = map.split(' ').next().and_then(|size| size.parse::<u64>().ok());
    let Some((size, version)) = size.zip(version_in_map(map.as_bytes())) else { return Vec::new() };
    let block = |start: u64| {
        let end = size.min(start + BlockConfig::BLOCK_BYTES_MIN);
        Key::new(format!("{file}/%62lock/{size}.version-{version}/{start}-{end}")).expect("a valid key")
    };
    (0..size).step_by(BlockConfig::BLOCK_BYTES_MIN as usize).map(block).collect()
}

#[derive(Debug, Clone)]
pub(crate) struct WebOrigin {
    pub(crate) upstream: Upstream,
    pub(crate) ages_ms: BTreeMap<String, u64>,
}

impl WebOrigin {
    /// Opens a mirror with the smallest blocks.
    pub(super) fn mirror(&self, folder: &str, memory_bytes: u64, disk: Arc<dyn FileSystem>) -> io::Result<Mirror> {
        let mut config = MirrorConfig::new(MirrorKind::Files, FilesConfig::new("https://origin.example", folder));
        let mut blocks = BlockConfig::default();
        config.name = None;
        blocks.threshold_bytes = Some(0);
        blocks.block_bytes = BlockConfig::BLOCK_BYTES_MIN;
        let mirror = Mirror::open_on(config, disk, Some(Arc::new(self.clone()))).map_err(io::Error::other)?;
        Ok(mirror.with_storage(|files| files.with_blocks(blocks).with_memory_bytes(memory_bytes)))
    }
}

#[async_trait]
impl Transport for WebOrigin {
    async fn send(&self, request: Request<Bytes>) -> Result<Response<Body>, UpdateError> {
        let key = Key::from_path(request.uri().path()).map_err(|_| UpdateError::NotFound)?;
        let status = |status: StatusCode| Response::builder().status(status).body(empty()).expect("a valid response");
        let value = match self.upstream.fetch(&key).await {
            Err(UpdateError::NotFound) => return Ok(status(StatusCode::NOT_FOUND)),
            Err(UpdateError::Later { after, .. }) => {
                let mut response = status(StatusCode::TOO_MANY_REQUESTS);
                response.headers_mut().insert(header::RETRY_AFTER, (after.as_secs_f64().ceil() as u64).into());
                return Ok(response);
            }
            result => result?,
        };
        let tag = format!("\"version-{}\"", self.upstream.first_with(&key, &value).expect("it was published"));
        if request.headers().get(header::IF_MATCH).is_some_and(|expected| *expected != tag) {
            return Ok(status(StatusCode::PRECONDITION_FAILED));
        }
        let mut response = web::respond(&value, &tag, request.headers(), false, Duration::ZERO);
        let max_age = format!("max-age={}", web::lifetime(&self.ages_ms, &key).unwrap_or_default().as_secs());
        response.headers_mut().insert(header::CACHE_CONTROL, max_age.try_into().expect("a valid header"));
        response.headers_mut().insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
        Ok(response)
    }
}
