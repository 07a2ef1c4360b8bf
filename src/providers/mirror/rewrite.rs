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
    providers::{origin_error::host, parts::ByteStream},
};

/// Edits a document, given its path below the mirror and its final URL at the origin.
pub(super) type Rewrite = fn(&mut Editor<'_>, &str, &Url) -> Result<(), String>;

#[derive(Clone)]
pub(super) struct Rewriting {
    pub(super) path: String,
    pub(super) url: Url,
    pub(super) rewrite: Rewrite,
    pub(super) is_gzip: bool,
    pub(super) permits: Arc<Semaphore>,
}

impl Rewriting {
    /// Yields an empty chunk for each one that it buffers, as a sign of progress, and then the stored form.
    pub(super) fn apply(self, download: ByteStream<'static>) -> ByteStream<'static> {
        let batches = stream::try_unfold(Some((self, download, Vec::new())), |state| async move {
            let Some((job, mut download, mut bytes)) = state else { return Ok::<_, UpdateError>(None) };
            if bytes.len() <= BYTES_MAX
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
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            self.parse(bytes).map_err(|reason| invalid(&self.url, reason))
        });
        task.await.map_err(|error| UpdateError::Failed(error.to_string()))?
    }

    fn parse(&self, mut bytes: Vec<u8>) -> Result<Document, String> {
        if self.is_gzip && bytes.len() <= BYTES_MAX {
            let compressed = std::mem::take(&mut bytes);
            let mut decoder = MultiGzDecoder::new(compressed.as_slice()).take(BYTES_MAX as u64 + 1);
            decoder.read_to_end(&mut bytes).map_err(|error| error.to_string())?;
        }
        if bytes.len() > BYTES_MAX {
            return Err(format!("it exceeds the limit of {} MiB", BYTES_MAX >> 20));
        }
        let text = str::from_utf8(&bytes).map_err(|error| error.to_string())?;
        let mut editor = Editor::new(text.trim_start_matches('\u{feff}'));
        (self.rewrite)(&mut editor, &self.path, &self.url)?;
        Ok(editor.finish())
    }
}

/// Reports broken metadata.
pub(super) fn invalid(url: &Url, reason: impl std::fmt::Display) -> UpdateError {
    UpdateError::Unavailable(format!("invalid metadata from {}: {reason}", host(url)))
}

/// Parses JSON. The error does not quote the input, because it reaches clients.
pub(super) fn json<'a, T: serde::Deserialize<'a>>(text: &'a str) -> Result<T, String> {
    serde_json::from_str(text).map_err(|error| match error.is_data() {
        true => format!("unexpected JSON structure at line {} column {}", error.line(), error.column()),
        false => format!("malformed JSON: {error}"),
    })
}
