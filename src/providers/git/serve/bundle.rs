//! Most of a mirror as one file: a bundle (gitformat-bundle(5)).
//!
//! ```text
//!   # v2 git bundle          `datad-bundle`: the references when this was the only pack
//!   ID refs/heads/main
//!
//!   PACK...                  objects/pack/pack-HASH.pack
//! ```
//!
//! A clone leaves one pack, with all that the references lead to, and it stays until git combines packs. So the bundle
//! takes no space of its own, costs no processor time, and can be read in parts. Nodes that copied the mirror
//! from each other have the same one. Who has it fetches what is newer as usual.
//!
//! git asks for it by protocol version 2 (`bundle-uri`, gitprotocol-v2(5)) if its user wants that.

use std::{io, ops::Range, path::Path};

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt};
use headers::ETag;
use http::{HeaderValue, Request, Response, StatusCode, header, request::Parts};
use http_body::Frame;
use http_body_util::StreamBody;
use sha2::{Digest, Sha256};

use crate::{
    durable::{Durable, FileReader},
    provider::{Body, BoxError, SECOND_OPINION, ServeError, body, full},
    providers::{
        git::protocol::{
            packets::{self, Command, FLUSH, packet, result},
            references::Format,
        },
        parts::{Validators, head_of, plain},
    },
    util::body::buffer_prefix,
};

/// The file in a mirror with the name of the bundle, which begins with the hash of its pack, and what comes before that.
const RECORD: &str = "datad-bundle";
/// Longest name of a bundle, with the end of its line.
const NAME_BYTES_MAX: u64 = 100;
/// git is told only of larger bundles: it fetches the others as quickly with one request less.
const OFFERED_BYTES_MIN: u64 = 1 << 20;
/// Longest request for bundles, and longest list of what a server can do.
const COMMAND_BYTES_MAX: usize = 4 << 10;

/// A bundle that can be read.
pub(crate) struct Bundle {
    record: FileReader,
    /// Where the part before the pack begins in the record.
    begin: u64,
    pack: FileReader,
    etag: ETag,
}

impl Bundle {
    /// That of the mirror in `slot`, if it has one.
    ///
    /// # Errors
    /// The disk fails.
    pub(crate) async fn of(durable: &Durable, slot: &Path) -> io::Result<Option<Self>> {
        let Some(record) = there(durable.open(slot.join(RECORD)).await)? else { return Ok(None) };
        let start = record.read(0..record.length.min(NAME_BYTES_MAX)).await?;
        let name = start.split(|byte| *byte == b'\n').next().and_then(|line| std::str::from_utf8(line).ok());
        let hash = name.and_then(|name| name.split_once('-')).map(|(hash, _)| hash);
        let (Some(name), Some(hash)) = (name, hash.filter(|hash| Format::of(hash).is_some())) else { return Ok(None) };
        let pack = there(durable.open(slot.join(format!("objects/pack/pack-{hash}.pack"))).await)?;
        let (Some(pack), Ok(etag)) = (pack, format!("\"{name}\"").parse()) else { return Ok(None) };
        Ok(Some(Self { begin: name.len() as u64 + 1, record, pack, etag }))
    }

    /// The size of what comes before the pack.
    fn before(&self) -> u64 {
        self.record.length.saturating_sub(self.begin)
    }

    fn size(&self) -> u64 {
        self.before() + self.pack.length
    }

    fn bytes(self, range: Range<u64>) -> impl Stream<Item = io::Result<Bytes>> + Send {
        let before = self.before();
        let first = self.begin + range.start.min(before)..self.begin + range.end.min(before);
        let rest = range.start.saturating_sub(before)..range.end.saturating_sub(before);
        self.record.bytes(first).chain(self.pack.bytes(rest))
    }

    /// Answers a GET or HEAD for the bundle of the mirror in `slot`.
    pub(crate) async fn respond(durable: &Durable, slot: &Path, request: &Parts) -> io::Result<Response<Body>> {
        let Some(bundle) = Self::of(durable, slot).await? else {
            let mut response = plain(StatusCode::NOT_FOUND, "this mirror has no bundle: clone without it\n");
            response.headers_mut().insert(SECOND_OPINION, HeaderValue::from_static("?1"));
            return Ok(response);
        };
        let known = Validators { size: bundle.size(), etag: bundle.etag.clone(), modified: None };
        let (mut response, range) = head_of(request, known);
        if response.status().is_success() {
            let kind = HeaderValue::from_static("application/x-git-bundle");
            response.headers_mut().insert(header::CONTENT_TYPE, kind);
        }
        if let Some(range) = range {
            *response.body_mut() =
                body(StreamBody::new(bundle.bytes(range).map_ok(Frame::data).map_err(BoxError::from)));
        }
        Ok(response)
    }

    /// Whether git is told of the bundle of the mirror in `slot`.
    ///
    /// # Errors
    /// The disk fails.
    pub(crate) async fn is_offered(durable: &Durable, slot: &Path) -> io::Result<bool> {
        Ok(Self::of(durable, slot).await?.is_some_and(|bundle| bundle.size() >= OFFERED_BYTES_MIN))
    }
}

/// The file, unless it is not there.
fn there(opened: io::Result<FileReader>) -> io::Result<Option<FileReader>> {
    match opened {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        opened => opened.map(Some),
    }
}

/// Records the pack with this hash and what comes before it, in a mirror. Blocks.
pub(crate) fn write_record(durable: &Durable, slot: &Path, hash: &str, head: &[u8]) -> io::Result<()> {
    let name = format!("{hash}-{}\n", hex::encode(&Sha256::digest(head)[..8]));
    durable.replace(&slot.join(RECORD), &[name.as_bytes(), head].concat())
}

/// Adds to the list of what a server can do that it has a bundle.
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

/// The same request, and whether it asks for bundles.
///
/// # Errors
/// It broke off.
pub(crate) async fn asks_for_bundles(request: Request<Body>) -> Result<(Request<Body>, bool), ServeError> {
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

/// Where the bundle is, for a client that asks: below the URL that it clones.
pub(crate) fn list(is_offered: bool) -> Response<Body> {
    let lines = ["bundle.version=1", "bundle.mode=all", "bundle.mirror.uri=./info/bundle"];
    let lines = lines.iter().filter(|_| is_offered).flat_map(|line| packet(line.as_bytes()));
    result(full(lines.chain(FLUSH.iter().copied()).collect::<Vec<u8>>()))
}
