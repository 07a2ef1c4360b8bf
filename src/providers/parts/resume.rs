//! Continues to read where an origin broke off.
//!
//! Only for a content whose rest certainly belongs to what came before. After each progress, the
//! origin has the full number of attempts again: a fetch is limited by standing still, not by its
//! length.

use std::time::Duration;

use bytes::Bytes;
use futures::{
    StreamExt, TryStreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};

use crate::provider::UpdateError;

/// Attempts without a byte in between, and the pause before the first one. Each pause is twice as
/// long.
const ATTEMPTS: u32 = 4;
const PAUSE: Duration = Duration::from_millis(250);

/// The bytes of a content, as they arrive.
pub(crate) type Arriving<'a> = BoxStream<'a, Result<Bytes, UpdateError>>;

struct Reading<'a, F> {
    /// The content's name, for the log.
    name: String,
    /// Asks the origin for the rest from a position on.
    rest: F,
    at: u64,
    /// Attempts since the last byte.
    attempts: u32,
    bytes: Arriving<'a>,
}

/// `bytes` of the content `name`. If they break off, they continue with what `rest` returns: the rest
/// from a position on.
pub(crate) fn resumable<'a, F>(name: String, bytes: Arriving<'a>, rest: F) -> Arriving<'a>
where
    F: Fn(u64) -> BoxFuture<'a, Result<Arriving<'a>, UpdateError>> + Send + 'a,
{
    let reading = Reading { name, rest, at: 0, attempts: 0, bytes };
    stream::try_unfold(reading, |mut reading| async move { Ok(reading.next().await?.map(|bytes| (bytes, reading))) })
        .boxed()
}

impl<'a, F> Reading<'a, F>
where
    F: Fn(u64) -> BoxFuture<'a, Result<Arriving<'a>, UpdateError>> + Send,
{
    async fn next(&mut self) -> Result<Option<Bytes>, UpdateError> {
        loop {
            let error = match self.bytes.try_next().await {
                Ok(None) => return Ok(None),
                Ok(Some(bytes)) => {
                    self.at += bytes.len() as u64;
                    self.attempts = 0;
                    return Ok(Some(bytes));
                }
                Err(error) => error,
            };
            self.go_on(error).await?;
        }
    }

    /// Asks for the rest. Fails with the error that broke it off if there is no rest.
    async fn go_on(&mut self, broken: UpdateError) -> Result<(), UpdateError> {
        while self.attempts < ATTEMPTS {
            tokio::time::sleep(PAUSE * 2u32.pow(self.attempts)).await;
            self.attempts += 1;
            tracing::debug!(path = self.name, at = self.at, error = %broken, "broke off; asking for the rest");
            match (self.rest)(self.at).await {
                Ok(bytes) => {
                    self.bytes = bytes;
                    return Ok(());
                }
                Err(error @ UpdateError::Later { .. }) => return Err(error),
                Err(error) => tracing::debug!(path = self.name, %error, "no rest"),
            }
        }
        Err(broken)
    }
}
