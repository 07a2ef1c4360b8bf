//! Writes a download to disk while hashing it.
//!
//! Content is hashed by ring, which is faster than the crate `sha2` on processors without SHA instructions.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use ring::digest::{Context, SHA256, digest};
use tokio::time::{Instant, timeout_at};

use super::{checksums::Sums, incoming::Entry};
use crate::{
    fs::Durable,
    provider::{Capacity, UpdateError},
    providers::key_store::capacity_of,
};

/// The smallest size for which free space is checked in advance.
const SPACE_CHECK_BYTES_MIN: u64 = 1 << 20;
/// How often free space is checked if the size is unknown.
const SPACE_CHECK_INTERVAL_BYTES: u64 = 64 << 20;
/// How long bytes stay in the write buffer, where the readers of a download do not see them.
const FLUSH_DELAY: Duration = Duration::from_millis(4);

/// A blob that has been written.
#[derive(Debug)]
pub(crate) struct Written {
    pub(crate) sha256: String,
    /// In bytes.
    pub(crate) size: u64,
    /// The checksums of its pieces.
    pub(crate) sums: String,
}

impl Written {
    /// Hashes a blob in memory.
    pub(crate) fn of(content: &[u8]) -> Self {
        let mut sums = Sums::default();
        sums.update(content);
        Self { sha256: hex::encode(digest(&SHA256, content)), size: content.len() as u64, sums: sums.finish() }
    }

    /// Fails unless the size and hash are as expected.
    pub(crate) fn verify(self, expected: Expected<'_>) -> Result<Self, UpdateError> {
        if let Some(size) = expected.size.filter(|size| *size != self.size) {
            return Err(UpdateError::Unavailable(format!("received {} bytes instead of {size}", self.size)));
        }
        if expected.sha256.is_some_and(|wanted| wanted != self.sha256) {
            return Err(UpdateError::Unavailable("the download does not match its expected SHA-256".to_owned()));
        }
        Ok(self)
    }
}

/// The size and hash to verify, if known.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Expected<'e> {
    /// In bytes. Without it, the content is read to the end of the stream.
    pub(crate) size: Option<u64>,
    pub(crate) sha256: Option<&'e str>,
}

/// Writes a blob to `part`, verifies it, and renames it to `name(hash)`. It is durable once the folder is synced.
/// `incoming` receives the progress.
///
/// # Errors
/// The stream is interrupted, its size or hash is wrong, or the disk fails.
pub(crate) async fn write<S>(
    durable: &Durable,
    part: PathBuf,
    name: impl Fn(&str) -> PathBuf,
    bytes: S,
    expected: Expected<'_>,
    incoming: Option<&Entry>,
) -> Result<Written, UpdateError>
where
    S: Stream<Item = Result<Bytes, UpdateError>> + Unpin,
{
    check_free_space(durable, &part, expected.size.unwrap_or(0)).await?;
    let written = write_part(durable, &part, name, bytes, expected, incoming).await;
    if written.is_err() {
        let _ = durable.run(move |durable| durable.system().remove_file(&part)).await;
    }
    written
}

/// Fails early if `size` exceeds the free space.
async fn check_free_space(durable: &Durable, part: &Path, size: u64) -> Result<(), UpdateError> {
    if size < SPACE_CHECK_BYTES_MIN {
        return Ok(());
    }
    let folder = part.parent().expect("it is in a scratch folder");
    let Capacity { used, total } = capacity_of(durable, folder).await?;
    let free = total.saturating_sub(used);
    if size <= free {
        return Ok(());
    }
    Err(UpdateError::NoRoom(format!("No space left: {size} bytes needed, {free} free")))
}

async fn write_part<S>(
    durable: &Durable,
    part: &Path,
    name: impl Fn(&str) -> PathBuf,
    mut bytes: S,
    expected: Expected<'_>,
    incoming: Option<&Entry>,
) -> Result<Written, UpdateError>
where
    S: Stream<Item = Result<Bytes, UpdateError>> + Unpin,
{
    let size = expected.size;
    let mut hash = Context::new(&SHA256);
    let mut sums = Sums::default();
    let mut written = 0u64;
    let mut looked_at = 0u64;
    let mut file = durable.stream(part.to_owned());
    let mut reader = None;
    let mut flush_at = None;
    let mut shown = 0;
    let mut is_complete = false;
    while !is_complete && size.is_none_or(|size| written <= size) {
        let next = match flush_at {
            Some(deadline) => timeout_at(deadline, bytes.try_next()).await.ok().transpose()?,
            None => Some(bytes.try_next().await?),
        };
        is_complete = matches!(next, Some(None));
        if let Some(chunk) = next.flatten() {
            written += chunk.len() as u64;
            hash.update(&chunk);
            sums.update(&chunk);
            file.write(&chunk).await?;
        } else if incoming.is_some() {
            file.flush().await?;
        }
        if size.is_none() && written >= looked_at + SPACE_CHECK_INTERVAL_BYTES {
            looked_at = written;
            check_free_space(durable, part, SPACE_CHECK_INTERVAL_BYTES).await?;
        }
        let Some(incoming) = incoming else { continue };
        if file.readable() > shown {
            let opened = if let Some(opened) = reader { opened } else { durable.open(part.to_owned()).await? };
            shown = file.readable();
            incoming.written(&opened, shown.min(size.unwrap_or(u64::MAX)));
            reader = Some(opened);
        }
        flush_at = (shown < written).then(|| flush_at.unwrap_or_else(|| Instant::now() + FLUSH_DELAY));
    }
    let written =
        Written { sha256: hex::encode(hash.finish()), size: written, sums: sums.finish() }.verify(expected)?;
    if let Some(incoming) = incoming {
        incoming.verified();
    }
    file.finish(&name(&written.sha256)).await?;
    Ok(written)
}
