//! Turns a download into the stored form of a document, on the blocking pool.

use std::{io::Read, sync::Arc};

use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::Semaphore;
use url::Url;

use super::document::{BYTES_MAX, Document, Editor};
use crate::{
    provider::UpdateError,
    providers::{origin::error::host, parts::ByteStream},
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
    },
}

impl Parser {
    fn bytes_max(self) -> usize {
        match self {
            Self::Text(_) => BYTES_MAX,
            Self::Binary { bytes_max, .. } => bytes_max,
        }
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
    pub(super) permits: Arc<Semaphore>,
}

impl Rewriting {
    /// Yields an empty chunk for each one that it buffers, as a sign of progress, and then the stored form.
    pub(super) fn apply(self, download: ByteStream<'static>) -> ByteStream<'static> {
        let batches = stream::try_unfold(Some((self, download, Vec::new())), |state| async move {
            let Some((job, mut download, mut bytes)) = state else { return Ok::<_, UpdateError>(None) };
            if bytes.len() <= job.parser.bytes_max()
                && let Some(chunk) = download.try_next().await?
            {
                bytes.extend_from_slice(&chunk);
                return Ok(Some((vec![Bytes::new()], Some((job, download, bytes)))));
            }
            Ok(Some((job.run(bytes).await?.into_chunks().collect(), None)))
        });
        batches.map_ok(|chunks| stream::iter(chunks).map(Ok)).try_flatten().boxed()
    }

    async fn run(self, bytes: Vec<u8>) -> Result<Document, UpdateError> {
        let permit = self.permits.clone().acquire_owned().await;
        let is_compressed = self.is_gzip || matches!(self.parser, Parser::Binary { .. });
        let task = compute(if is_compressed { usize::MAX } else { bytes.len() }, move || {
            let _permit = permit;
            self.parse(bytes).map_err(|reason| invalid(&self.url, reason))
        });
        task.await.map_err(|error| UpdateError::Failed(error.to_string()))?
    }

    fn parse(&self, mut bytes: Vec<u8>) -> Result<Document, String> {
        let limit = self.parser.bytes_max();
        check_size(&bytes, limit)?;
        if self.is_gzip {
            bytes = read_all(MultiGzDecoder::new(bytes.as_slice()), limit)?;
        }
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

/// Runs `work` on the blocking pool, unless it reads so few `bytes` that the change of threads would cost more.
pub(super) async fn compute<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, tokio::task::JoinError> {
    const INLINE_BYTES_MAX: usize = 16 << 10;
    if bytes <= INLINE_BYTES_MAX { Ok(work()) } else { tokio::task::spawn_blocking(work).await }
}

/// Decompresses at most `limit` bytes.
pub(super) fn read_all(decoder: impl Read, limit: usize) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    decoder.take(limit as u64 + 1).read_to_end(&mut bytes).map_err(|error| format!("cannot decompress it: {error}"))?;
    check_size(&bytes, limit).map(|()| bytes)
}

fn check_size(bytes: &[u8], limit: usize) -> Result<(), String> {
    if bytes.len() > limit { Err(format!("it exceeds the limit of {} MiB", limit >> 20)) } else { Ok(()) }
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
