//! Measures how long a call has waited for its origin's next byte.

use std::{
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use http_body::{Frame, SizeHint};
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

use super::body::{Body, BodyError, body};

/// A request has failed after this long without a byte.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(20);

/// The clock of one call. Clones share it. By default it runs only while the node's HTTP client waits, so a slow disk does not count.
#[derive(Debug, Clone, Default)]
pub(crate) struct SilenceClock(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    state: Mutex<State>,
    jumped: Notify,
}

#[derive(Debug, Default)]
struct State {
    since: Option<Instant>,
    is_continuous: bool,
    has_waited: bool,
    has_received: bool,
}

impl SilenceClock {
    /// Starts a clock that each byte resets, but that never stops. It also suits providers with a client of their own.
    pub(crate) fn continuous() -> Self {
        let state = State { since: Some(Instant::now()), is_continuous: true, ..State::default() };
        Self(Arc::new(Inner { state: Mutex::new(state), jumped: Notify::new() }))
    }

    pub(crate) fn note_waiting(&self) {
        let mut state = self.state();
        state.since.get_or_insert_with(Instant::now);
        state.has_waited = true;
    }

    /// Returns whether the node's HTTP client has waited for the origin at all.
    pub(crate) fn has_waited(&self) -> bool {
        self.state().has_waited
    }

    pub(crate) fn note_received(&self) {
        let mut state = self.state();
        state.since = state.is_continuous.then(Instant::now);
        state.has_received = true;
    }

    pub(crate) fn has_received(&self) -> bool {
        self.state().has_received
    }

    /// Corrects the start of the current silence, by what an upstream tier says about the real origin.
    pub(crate) fn note_silent_since(&self, since: Instant) {
        self.state().since = Some(since);
        self.0.jumped.notify_waiters();
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.state().since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Completes when the origin has been silent for `limit`. Cancel safe.
    pub(crate) async fn reaches(&self, limit: Duration) {
        loop {
            let jumped = self.0.jumped.notified();
            let left = limit.saturating_sub(self.elapsed());
            if left.is_zero() {
                return;
            }
            let _ = timeout(left, jumped).await;
        }
    }

    /// Makes the reads of `content` drive this clock.
    pub(crate) fn time_body(self, content: Body) -> Body {
        body(TimedBody { clock: self, content })
    }

    /// As [`Self::time_body`], for a download that another call has begun.
    pub(crate) fn time_stream<'a, T: Send + 'a>(self, mut chunks: BoxStream<'a, T>) -> BoxStream<'a, T> {
        let timed = stream::poll_fn(move |context| {
            let polled = chunks.poll_next_unpin(context);
            self.note_poll(&polled);
            polled
        });
        timed.boxed()
    }

    fn note_poll<T>(&self, polled: &Poll<T>) {
        match polled {
            Poll::Pending => self.note_waiting(),
            Poll::Ready(_) => self.note_received(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().expect("no panic under this lock")
    }
}

struct TimedBody {
    clock: SilenceClock,
    content: Body,
}

impl http_body::Body for TimedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let polled = Pin::new(&mut self.content).poll_frame(context);
        self.clock.note_poll(&polled);
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.content.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.content.size_hint()
    }
}
