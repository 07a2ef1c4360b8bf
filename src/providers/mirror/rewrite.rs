//! Turns a download into the stored form of a document, on the blocking pool.

use std::io::Read;

use futures::{FutureExt, StreamExt, stream};
use url::Url;

use super::{
    document::{BYTES_MAX, Document, Editor},
    gzip,
    spool::{PARSE_FACTOR, Spooler, check_size, unprocessed},
};
use crate::{
    provider::UpdateError,
    providers::{
        origin::error::host,
        parts::{ByteStream, Spool},
    },
    util::memory,
};

/// Edits a document, given its path below the mirror and its final URL at the origin.
pub(super) type Rewrite = fn(&mut Editor<'_>, &str, &Url) -> Result<(), String>;

/// How a download becomes a document.
#[derive(Clone, Copy)]
pub(super) enum Parser {
    Text(Rewrite),
    /// Takes at most `bytes_max` bytes, and the URL before redirects.
    Binary {
        parse: fn(Vec<u8>, &Url) -> Result<Document, String>,
        bytes_max: usize,
        is_compressed: bool,
    },
}

impl Parser {
    fn bytes_max(self) -> usize {
        match self {
            // Parsing a larger text would exhaust the process's memory.
            Self::Text(_) => BYTES_MAX.min(memory::total_bytes() / PARSE_FACTOR),
            Self::Binary { bytes_max, .. } => bytes_max,
        }
    }

    /// Returns by how much the input is expected to grow when it is unpacked.
    fn expansion(self) -> usize {
        if matches!(self, Self::Binary { is_compressed: true, .. }) { 10 } else { 1 }
    }
}

#[derive(Clone)]
pub(super) struct Rewriting {
    pub(super) path: String,
    pub(super) requested: Url,
    /// After redirects.
    pub(super) url: Url,
    pub(super) parser: Parser,
    pub(super) is_gzip: bool,
    /// The origin's `Content-Length`, or zero.
    pub(super) announced_bytes: usize,
    pub(super) spooler: Spooler,
}

impl Rewriting {
    /// Yields empty chunks as a sign of progress, and then the stored form.
    pub(super) fn apply(self, download: ByteStream<'static>) -> ByteStream<'static> {
        let bytes_max = self.parser.bytes_max();
        if let Err(reason) = check_size(self.announced_bytes, bytes_max) {
            return stream::iter([Err(invalid(&self.url, reason))]).boxed();
        }
        let download = if self.is_gzip { gzip::decode(download) } else { download };
        let url = self.url.clone();
        let refuse = move |reason| invalid(&url, reason);
        self.spooler.clone().process(download, bytes_max, refuse, |spool| self.run(spool).boxed())
    }

    async fn run(self, spool: Spool) -> Result<ByteStream<'static>, UpdateError> {
        let spooler = self.spooler.clone();
        let expansion = self.parser.expansion();
        let parse = move |bytes| self.parse(bytes).map_err(|reason| invalid(&self.url, reason));
        let (document, reservation) = spooler.parse(spool, expansion, parse).await.map_err(unprocessed)?;
        // The document is in memory until its last chunk has been stored.
        let chunks = stream::iter(document?.into_chunks()).map(move |chunk| {
            let _held = &reservation;
            Ok(chunk)
        });
        Ok(chunks.boxed())
    }

    fn parse(&self, bytes: Vec<u8>) -> Result<Document, String> {
        match self.parser {
            Parser::Binary { parse, .. } => parse(bytes, &self.requested),
            Parser::Text(rewrite) => {
                let text = str::from_utf8(&bytes).map_err(|error| error.to_string())?;
                let mut editor = Editor::new(text.trim_start_matches('\u{feff}'));
                rewrite(&mut editor, &self.path, &self.url)?;
                Ok(editor.finish())
            }
        }
    }
}

/// Decompresses at most `limit` bytes.
pub(super) fn read_all(decoder: impl Read, limit: usize) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    decoder.take(limit as u64 + 1).read_to_end(&mut bytes).map_err(|error| format!("cannot decompress it: {error}"))?;
    check_size(bytes.len(), limit).map(|()| bytes)
}

/// Reports broken metadata.
pub(super) fn invalid(url: &Url, reason: impl std::fmt::Display) -> UpdateError {
    UpdateError::Unavailable(format!("invalid metadata from {}: {reason}", host(url)))
}

pub(super) fn json<'a, T: serde::Deserialize<'a>>(text: &'a str) -> Result<T, String> {
    serde_json::from_str(text).map_err(|error| json_error(&error))
}

/// Describes an error without quoting the input, because it reaches clients.
pub(super) fn json_error(error: &serde_json::Error) -> String {
    match error.is_data() {
        true => format!("unexpected JSON structure at line {} column {}", error.line(), error.column()),
        false => format!("malformed JSON: {error}"),
    }
}
