//! Serves a mirror's base pack as a bundle (gitformat-bundle(5)).
//!
//! ```text
//!   # v2 git bundle          `datad-bundle`: the references that the pack was made for
//!   ID refs/heads/main
//!
//!   PACK...                  objects/pack/pack-HASH.pack
//! ```
//!
//! A clone leaves one pack with all reachable objects, which stays until the next repack. So the bundle needs no extra
//! space or CPU time, supports range requests, and is identical on nodes that copied it from each other. Its reader
//! then fetches newer objects as usual.
//!
//! Clients that opt in find it with the `bundle-uri` command (gitprotocol-v2(5)). They get it only while the origin would
//! still send all of it.

use std::{io, ops::Range, path::Path};

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt};
use headers::ETag;
use http::{HeaderValue, Request, Response, StatusCode, header, request::Parts};
use http_body::Frame;
use http_body_util::StreamBody;
use sha2::{Digest, Sha256};

use crate::{
    fs::{Durable, FileReader},
    provider::{Body, BoxError, ServeError, body, full},
    providers::{
        git::protocol::{
            object::Format,
            packets::{self, Command, FLUSH, packet, result},
            references::References,
        },
        parts::{Validators, head_of},
    },
    util::body::buffer_prefix,
};

/// The file with the bundle's name, which starts with the hash of its pack, followed by the bundle's header.
const RECORD: &str = "datad-bundle";
/// The maximum length of that name, including the newline.
const NAME_BYTES_MAX: u64 = 100;
/// Smaller bundles are not worth the extra request, and are not advertised.
const OFFERED_BYTES_MIN: u64 = 1 << 20;
/// The maximum size of a `bundle-uri` request or a capability advertisement.
const COMMAND_BYTES_MAX: usize = 4 << 10;

/// An open bundle.
pub(crate) struct Bundle {
    /// Identifies its bytes.
    pub(crate) name: String,
    pub(crate) pack_name: String,
    record: FileReader,
    /// The offset of the header in the record.
    header_offset: u64,
    pack: FileReader,
    etag: ETag,
}

impl Bundle {
    /// Opens the bundle of a mirror, if it has one.
    ///
    /// # Errors
    /// The disk fails.
    pub(crate) async fn of(durable: &Durable, key_dir: &Path) -> io::Result<Option<Self>> {
        let Some(record) = if_exists(durable.open(key_dir.join(RECORD)).await)? else { return Ok(None) };
        let start = record.read(0..record.length.min(NAME_BYTES_MAX)).await?;
        let name = start.split(|byte| *byte == b'\n').next().and_then(|line| std::str::from_utf8(line).ok());
        let hash = name.and_then(|name| name.split_once('-')).map(|(hash, _)| hash);
        let (Some(name), Some(hash)) = (name, hash.filter(|hash| Format::of(hash).is_some())) else { return Ok(None) };
        let pack = if_exists(durable.open(key_dir.join(format!("objects/pack/pack-{hash}.pack"))).await)?;
        let (Some(pack), Ok(etag)) = (pack, format!("\"{name}\"").parse()) else { return Ok(None) };
        Ok(Some(Self {
            name: name.to_owned(),
            pack_name: format!("pack-{hash}"),
            header_offset: name.len() as u64 + 1,
            record,
            pack,
            etag,
        }))
    }

    /// Returns the size of the header.
    fn header_bytes(&self) -> u64 {
        self.record.length.saturating_sub(self.header_offset)
    }

    pub(crate) async fn references(&self) -> io::Result<References> {
        let header: Vec<Bytes> = self
            .record
            .clone()
            .bytes(self.header_offset.min(self.record.length)..self.record.length)
            .try_collect()
            .await?;
        Ok(References::in_bundle(&header.concat()))
    }

    /// Reads the number of objects from the header of the pack (gitformat-pack(5)).
    pub(crate) async fn object_count(&self) -> io::Result<u64> {
        let count = self.pack.read(8..12).await?;
        Ok(u32::from_be_bytes(count[..].try_into().map_err(io::Error::other)?).into())
    }

    pub(crate) fn size(&self) -> u64 {
        self.header_bytes() + self.pack.length
    }

    fn bytes(self, range: Range<u64>) -> impl Stream<Item = io::Result<Bytes>> + Send {
        let header_bytes = self.header_bytes();
        let first =
            self.header_offset + range.start.min(header_bytes)..self.header_offset + range.end.min(header_bytes);
        let rest = range.start.saturating_sub(header_bytes)..range.end.saturating_sub(header_bytes);
        self.record.bytes(first).chain(self.pack.bytes(rest))
    }

    /// Serves a GET or HEAD request.
    pub(crate) fn respond(self, request: &Parts) -> Response<Body> {
        let known = Validators { size: self.size(), etag: self.etag.clone(), modified: None };
        let (mut response, range) = head_of(request, known);
        if response.status().is_success() {
            let kind = HeaderValue::from_static("application/x-git-bundle");
            response.headers_mut().insert(header::CONTENT_TYPE, kind);
        }
        if let Some(range) = range {
            *response.body_mut() = body(StreamBody::new(self.bytes(range).map_ok(Frame::data).map_err(BoxError::from)));
        }
        response
    }

    /// Returns whether it is large enough to be advertised.
    pub(crate) fn is_large(&self) -> bool {
        self.size() >= OFFERED_BYTES_MIN
    }
}

/// Maps "not found" to `None`.
pub(crate) fn if_exists(opened: io::Result<FileReader>) -> io::Result<Option<FileReader>> {
    match opened {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        opened => opened.map(Some),
    }
}

/// Records the pack hash and header of a mirror's bundle. Blocks.
pub(crate) fn write_record(durable: &Durable, key_dir: &Path, hash: &str, head: &[u8]) -> io::Result<()> {
    let name = format!("{hash}-{}\n", hex::encode(&Sha256::digest(head)[..8]));
    durable.replace(&key_dir.join(RECORD), &[name.as_bytes(), head].concat())
}

/// Adds `bundle-uri` to a capability advertisement.
pub(crate) async fn offer(response: Response<Body>) -> Result<Response<Body>, ServeError> {
    let (mut head, rest) = response.into_parts();
    let start = buffer_prefix(rest, COMMAND_BYTES_MAX).await.map_err(|error| ServeError::Failed(error.0))?;
    let listed = match start.into_bytes() {
        Ok(bytes) => bytes.to_vec(),
        Err(long) => return Ok(Response::from_parts(head, long)),
    };
    let added = listed.strip_suffix(FLUSH).filter(|_| head.status == StatusCode::OK);
    let listed = added.map_or(listed.clone(), |lines| [lines, &packet(b"bundle-uri\n"), FLUSH].concat());
    head.headers.remove(header::CONTENT_LENGTH);
    Ok(Response::from_parts(head, full(listed)))
}

/// Returns the request, and whether it is a `bundle-uri` command.
///
/// # Errors
/// The request body failed.
pub(crate) async fn is_bundle_uri_command(request: Request<Body>) -> Result<(Request<Body>, bool), ServeError> {
    let (head, rest) = request.into_parts();
    if !packets::speaks_version_2(&head) {
        return Ok((Request::from_parts(head, rest), false));
    }
    let start = buffer_prefix(rest, COMMAND_BYTES_MAX).await.map_err(|error| ServeError::Failed(error.0))?;
    let (asks, same) = match start.into_bytes() {
        Ok(bytes) => {
            let command = Command::read(&head, &bytes);
            (command.is_some_and(|command| command.name == "bundle-uri"), full(bytes))
        }
        Err(long) => (false, long),
    };
    Ok((Request::from_parts(head, same), asks))
}

/// Responds to `bundle-uri` with a URL relative to the repository.
pub(crate) fn list(is_offered: bool) -> Response<Body> {
    let lines = ["bundle.version=1", "bundle.mode=all", "bundle.mirror.uri=./info/bundle"];
    let lines = lines.iter().filter(|_| is_offered).flat_map(|line| packet(line.as_bytes()));
    result(full(lines.chain(FLUSH.iter().copied()).collect::<Vec<u8>>()))
}
