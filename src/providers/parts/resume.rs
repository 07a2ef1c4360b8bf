//! Resumes an interrupted or silent download.
//!
//! The caller must ensure that the rest belongs to the same version. Any progress resets the retry count, so only a
//! stall ends a long download.

use std::time::Duration;

use bytes::Bytes;
use futures::{
    StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};

use crate::{
    provider::UpdateError,
    providers::origin::hedge::{self, Rest},
};

/// The number of retries without progress, and the initial backoff, which doubles each time.
const ATTEMPTS: u32 = 4;
const BACKOFF: Duration = Duration::from_millis(250);

/// The bytes of a download.
pub(crate) type ByteStream<'a> = BoxStream<'a, Result<Bytes, UpdateError>>;

struct Download<'a, F> {
    /// For the log.
    name: String,
    /// Requests the rest from an offset.
    rest: F,
    offset: u64,
    /// Attempts since the last byte.
    attempts: u32,
    bytes: ByteStream<'a>,
}

/// Wraps `bytes` so that after an error they continue with `rest(offset)`. That is also their second attempt after a silence.
///
/// `rest` fails with [`UpdateError::NotFound`] if the origin no longer has this version. The bytes then fail as [`hedge::replaced`].
pub(crate) fn resumable<'a, F>(name: String, bytes: ByteStream<'a>, rest: F) -> ByteStream<'a>
where
    F: Fn(u64) -> BoxFuture<'a, Result<ByteStream<'a>, UpdateError>> + Send + 'a,
{
    let download = Download { name, rest, offset: 0, attempts: 0, bytes };
    stream::try_unfold(
        download,
        |mut download| async move { Ok(download.next().await?.map(|bytes| (bytes, download))) },
    )
    .boxed()
}

impl<'a, F> Download<'a, F>
where
    F: Fn(u64) -> BoxFuture<'a, Result<ByteStream<'a>, UpdateError>> + Send,
{
    async fn next(&mut self) -> Result<Option<Bytes>, UpdateError> {
        loop {
            let Self { rest, offset, bytes, .. } = self;
            let second = async move {
                match rest(*offset).await {
                    Ok(bytes) => Some(Rest::Bytes(bytes)),
                    Err(UpdateError::NotFound) => Some(Rest::Replaced),
                    Err(_) => None,
                }
            };
            let error = match hedge::next_chunk(bytes, second).await {
                Ok(None) => return Ok(None),
                Ok(Some(bytes)) => {
                    self.offset += bytes.len() as u64;
                    self.attempts = 0;
                    return Ok(Some(bytes));
                }
                Err(error) if hedge::is_replaced(&error) => return Err(error),
                Err(error) => error,
            };
            self.resume(error).await?;
        }
    }

    /// Retries with backoff. Fails with the original error, or immediately with a rate limit or a replaced version.
    async fn resume(&mut self, interruption: UpdateError) -> Result<(), UpdateError> {
        while self.attempts < ATTEMPTS {
            tokio::time::sleep(BACKOFF * 2u32.pow(self.attempts)).await;
            self.attempts += 1;
            tracing::debug!(path = self.name, offset = self.offset, error = %interruption, "download interrupted; resuming");
            match (self.rest)(self.offset).await {
                Ok(bytes) => {
                    self.bytes = bytes;
                    return Ok(());
                }
                Err(error @ UpdateError::Later { .. }) => return Err(error),
                Err(UpdateError::NotFound) => return Err(hedge::replaced()),
                Err(error) => tracing::debug!(path = self.name, %error, "cannot resume the download"),
            }
        }
        Err(interruption)
    }
}
