//! An idle timeout for request bodies.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tokio::time::{Instant, Sleep};

use super::slow_readers::BYTES_MIN;
use crate::provider::BoxError;

/// A body that fails if fewer than [`BYTES_MIN`] bytes arrive within `timeout`. Only the time that its reader waits is
/// counted.
pub(crate) struct IdleTimeoutBody<B> {
    inner: B,
    timeout: Duration,
    /// The timer, while the reader waits for a frame.
    waiting: Option<Pin<Box<Sleep>>>,
    /// The remaining time, while the timer is paused.
    left: Duration,
    bytes: u64,
}

impl<B> IdleTimeoutBody<B> {
    pub(crate) fn new(inner: B, timeout: Duration) -> Self {
        Self { inner, timeout, waiting: None, left: timeout, bytes: 0 }
    }
}

impl<B> Body for IdleTimeoutBody<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Into<BoxError>,
{
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = &mut *self;
        if let Poll::Ready(frame) = Pin::new(&mut this.inner).poll_frame(context) {
            if let Some(waiting) = this.waiting.take() {
                this.left = waiting.deadline().saturating_duration_since(Instant::now());
            }
            if let Some(Ok(frame)) = &frame {
                this.bytes += frame.data_ref().map_or(0, |data| data.len() as u64);
            }
            if this.bytes >= BYTES_MIN {
                this.bytes = 0;
                this.left = this.timeout;
            }
            return Poll::Ready(frame.map(|frame| frame.map_err(Into::into)));
        }
        let deadline = Instant::now() + this.left;
        let waiting = this.waiting.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(deadline)));
        ready!(waiting.as_mut().poll(context));
        let error = format!("timed out: received less than {BYTES_MIN} bytes in {:?}", this.timeout);
        Poll::Ready(Some(Err(error.into())))
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt, Channel};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_idle_body_times_out() {
        let (mut sender, body) = Channel::<Bytes, BoxError>::new(1);
        let mut body = IdleTimeoutBody::new(body, Duration::from_secs(10));
        for _ in 0..3 {
            // The reader does not poll during this time.
            tokio::time::advance(Duration::from_secs(99)).await;
            sender.send_data(Bytes::from_static(&[0; BYTES_MIN as usize])).await.unwrap();
            assert!(body.frame().await.unwrap().is_ok());
        }
        let error = body.frame().await.unwrap().unwrap_err();
        assert!(error.to_string().contains("10s"), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_arrives_a_byte_now_and_then_fails() {
        let (mut sender, body) = Channel::<Bytes, BoxError>::new(1);
        let mut body = IdleTimeoutBody::new(body, Duration::from_secs(10));
        let trickle = tokio::spawn(async move {
            while sender.send_data(Bytes::from_static(b"x")).await.is_ok() {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        });
        let began = Instant::now();
        while body.frame().await.unwrap().is_ok() {}
        assert!(began.elapsed() <= Duration::from_secs(11), "{:?}", began.elapsed());
        trickle.abort();
    }
}
