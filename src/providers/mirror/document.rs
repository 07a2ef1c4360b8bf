//! Metadata whose links have been rewritten, and its stored form.
//!
//! A document is rewritten once, when it is fetched. The original links are stored in front of it, so that any node can resolve
//! a cold artifact without parsing the document again:
//!
//! ```text
//!   three big-endian u64: the sizes of the links and of the body, and the number of placeholders in the body
//!   a line for each link: NAME <tab> DIGEST <tab> URL
//!   the body
//! ```
//!
//! Clients receive only the body, with the mirror's URL in place of each placeholder.

use std::{fmt::Write, io, ops::Range};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use tokio::io::{AsyncBufReadExt, AsyncReadExt};
use tokio_util::io::StreamReader;

use crate::provider::{Body, body, digest::Digest};

/// The size limit of metadata that is parsed, after decompression.
pub(super) const BYTES_MAX: usize = 256 << 20;
/// Stands for the mirror's URL. JSON cannot contain this byte.
const PLACEHOLDER: u8 = 1;

/// Where the origin has an artifact.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) url: String,
    pub(super) digest: Option<Digest>,
}

/// Collects the links of a text and the edits to it. Everything else stays byte for byte.
pub(super) struct Editor<'a> {
    pub(super) text: &'a str,
    edits: Vec<(Range<usize>, String)>,
    links: String,
    placeholders: usize,
}

impl<'a> Editor<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self { text, edits: Vec::new(), links: String::new(), placeholders: 0 }
    }

    /// Replaces `part`, which must be a slice of the text that no other edit overlaps.
    pub(super) fn replace(&mut self, part: &'a str, replacement: impl Into<String>) {
        let start = part.as_ptr().addr() - self.text.as_ptr().addr();
        self.edits.push((start..start + part.len(), replacement.into()));
    }

    /// Replaces a JSON value with the absolute URL of a percent-encoded path below the mirror.
    pub(super) fn replace_with_url(&mut self, value: &'a str, path: &str) {
        self.placeholders += 1;
        self.replace(value, format!("\"{}/{path}\"", char::from(PLACEHOLDER)));
    }

    /// Records where the artifact `name` comes from.
    pub(super) fn link(&mut self, name: &str, url: &str, digest: Option<&Digest>) {
        if [name, url].iter().all(|field| !field.contains(['\t', '\n'])) {
            let _ = writeln!(self.links, "{name}\t{}\t{url}", digest.map(Digest::to_string).unwrap_or_default());
        }
    }

    pub(super) fn finish(mut self) -> Document {
        self.edits.sort_by_key(|(range, _)| range.start);
        let mut body = String::with_capacity(self.text.len());
        let mut copied = 0;
        for (range, replacement) in &self.edits {
            body.extend([&self.text[copied..range.start], replacement]);
            copied = range.end;
        }
        body.push_str(&self.text[copied..]);
        Document { links: self.links, body: body.into_bytes(), placeholders: self.placeholders }
    }
}

/// A rewritten document.
pub(super) struct Document {
    links: String,
    pub(super) body: Vec<u8>,
    placeholders: usize,
}

impl Document {
    /// Creates a document of any bytes, with named links.
    pub(super) fn new(body: Vec<u8>, links: &[(&str, String)]) -> Self {
        let mut editor = Editor::new("");
        for (name, url) in links {
            editor.link(name, url, None);
        }
        Self { body, ..editor.finish() }
    }

    /// Returns the stored form, in chunks that are quick to hash.
    pub(super) fn into_chunks(self) -> impl Iterator<Item = Bytes> {
        const CHUNK_BYTES: usize = 256 << 10;
        let sizes = [self.links.len(), self.body.len(), self.placeholders].map(|size| (size as u64).to_be_bytes());
        [Bytes::from(sizes.concat()), self.links.into(), self.body.into()].into_iter().flat_map(|mut rest| {
            std::iter::from_fn(move || (!rest.is_empty()).then(|| rest.split_to(rest.len().min(CHUNK_BYTES))))
        })
    }
}

/// Reads the stored form as a stream.
pub(super) struct Stored {
    reader: StreamReader<BoxStream<'static, io::Result<Bytes>>, Bytes>,
    links_bytes: u64,
    body_bytes: u64,
    pub(super) placeholders: u64,
}

impl Stored {
    pub(super) async fn open(stored: Body) -> io::Result<Self> {
        let mut reader = StreamReader::new(stored.into_data_stream().map_err(io::Error::other).boxed());
        let sizes = [reader.read_u64().await?, reader.read_u64().await?, reader.read_u64().await?];
        let [links_bytes, body_bytes, placeholders] = sizes;
        if placeholders > body_bytes || sizes.iter().any(|size| *size > u32::MAX.into()) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the stored metadata has an unknown format"));
        }
        Ok(Self { reader, links_bytes, body_bytes, placeholders })
    }

    pub(super) async fn find(self, wanted: &str) -> io::Result<Option<Link>> {
        self.find_map(|name, digest, url| {
            (name == wanted).then(|| Link { url: url.to_owned(), digest: Digest::parse(digest) })
        })
        .await
    }

    /// Calls `select` with the name, the digest and the URL of each link, until it returns something.
    pub(super) async fn find_map<T>(
        self,
        mut select: impl FnMut(&str, &str, &str) -> Option<T>,
    ) -> io::Result<Option<T>> {
        let mut lines = self.reader.take(self.links_bytes).lines();
        while let Some(line) = lines.next_line().await? {
            let fields = line.split_once('\t').and_then(|(name, rest)| Some((name, rest.split_once('\t')?)));
            if let Some(found) = fields.and_then(|(name, (digest, url))| select(name, digest, url)) {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Returns the length and the body for a client that reaches the mirror at `base`.
    pub(super) async fn render(mut self, base: String) -> io::Result<(u64, Body)> {
        tokio::io::copy_buf(&mut (&mut self.reader).take(self.links_bytes), &mut tokio::io::sink()).await?;
        let Self { reader, body_bytes, placeholders, .. } = self;
        let length = body_bytes - placeholders + placeholders * base.len() as u64;
        let (rest, buffered) = reader.into_inner_with_chunk();
        let chunks = futures::stream::iter(buffered.map(Ok)).chain(rest);
        let frames =
            chunks.map_ok(move |chunk| Frame::data(if placeholders == 0 { chunk } else { fill(&chunk, &base) }));
        Ok((length, body(StreamBody::new(frames))))
    }
}

fn fill(chunk: &[u8], base: &str) -> Bytes {
    let mut filled = Vec::with_capacity(chunk.len() + chunk.len() / 8);
    let mut copied = 0;
    for at in memchr::memchr_iter(PLACEHOLDER, chunk) {
        filled.extend_from_slice(&chunk[copied..at]);
        filled.extend_from_slice(base.as_bytes());
        copied = at + 1;
    }
    filled.extend_from_slice(&chunk[copied..]);
    filled.into()
}
