//! A body that yields its data no faster than a rate limiter allows.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tokio::time::{Instant, Sleep};

/// How often a delayed chunk consults the limiter again, in case the rate was raised.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Splits a body into chunks and delays each one. The source is not read while a chunk is delayed.
pub(crate) struct ThrottledBody<B, L> {
    body: B,
    chunk_bytes_max: usize,
    limiter: L,
    /// The remainder of the last frame.
    rest: Bytes,
    next: Option<Delayed>,
}

struct Delayed {
    chunk: Bytes,
    due: Instant,
    timer: Pin<Box<Sleep>>,
}

impl<B, L: FnMut(usize) -> Duration> ThrottledBody<B, L> {
    /// Wraps `body`. `limiter` is charged with the length of each chunk and returns its delay.
    pub(crate) fn new(body: B, chunk_bytes_max: usize, limiter: L) -> Self {
        Self { body, chunk_bytes_max, limiter, rest: Bytes::new(), next: None }
    }
}

impl<B: Body<Data = Bytes> + Unpin, L: FnMut(usize) -> Duration + Unpin> Body for ThrottledBody<B, L> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = self.get_mut();
        if this.next.is_none() {
            if this.rest.is_empty() {
                match ready!(Pin::new(&mut this.body).poll_frame(context)).map(|frame| frame.map(Frame::into_data)) {
                    Some(Ok(Ok(data))) => this.rest = data,
                    Some(Ok(Err(other))) => return Poll::Ready(Some(Ok(other))),
                    Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                    None => return Poll::Ready(None),
                }
            }
            let chunk = this.rest.split_to(this.rest.len().min(this.chunk_bytes_max));
            let delay = (this.limiter)(chunk.len());
            if delay.is_zero() {
                return Poll::Ready(Some(Ok(Frame::data(chunk))));
            }
            let due = Instant::now() + delay;
            let timer = Box::pin(tokio::time::sleep(delay.min(RECHECK_INTERVAL)));
            this.next = Some(Delayed { chunk, due, timer });
        }
        while let Some(Delayed { due, timer, .. }) = &mut this.next {
            ready!(timer.as_mut().poll(context));
            let now = Instant::now();
            if now >= *due {
                break;
            }
            *due = (*due).min(now + (this.limiter)(0));
            timer.as_mut().reset((*due).min(now + RECHECK_INTERVAL));
        }
        Poll::Ready(this.next.take().map(|next| Ok(Frame::data(next.chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.next.is_none() && self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let here = self.next.as_ref().map_or(0, |next| next.chunk.len()) + self.rest.len();
        SizeHint::with_exact(here as u64) + self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;
    use crate::provider::full;

    #[tokio::test(start_paused = true)]
    async fn a_delayed_chunk_is_released_when_the_limit_is_lifted() {
        let began = Instant::now();
        let mut delay = Duration::from_secs(3_600);
        ThrottledBody::new(full("data"), usize::MAX, move |_| std::mem::take(&mut delay)).collect().await.unwrap();
        assert_eq!(began.elapsed(), RECHECK_INTERVAL);
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_arrives_whole_and_evenly() {
        let per_byte = Duration::from_millis(1);
        let mut due = Duration::ZERO;
        let began = Instant::now();
        let pace = move |bytes| {
            due += per_byte * u32::try_from(bytes).unwrap();
            due.saturating_sub(began.elapsed())
        };
        let mut body = ThrottledBody::new(full(vec![7; 100_000]), 16 << 10, pace);
        assert_eq!(body.size_hint().exact(), Some(100_000));
        let mut arrived = 0;
        while let Some(frame) = body.frame().await {
            arrived += frame.unwrap().into_data().unwrap().len();
            assert_eq!(began.elapsed().as_millis(), arrived as u128, "{arrived}");
            assert_eq!(body.size_hint().exact(), Some(100_000 - arrived as u64));
        }
        assert_eq!(arrived, 100_000);
    }
}
