//! Drops responses that their clients do not read.
//!
//! Such a body is not polled, so it cannot time out by itself; a periodic sweep checks all bodies instead. If a client
//! has read less than [`BYTES_MIN`] within the timeout, the sweep drops the inner body. That frees the request's
//! permit, the stream to the holder and the holder's work. Time spent waiting for a slow source does not count. A
//! connection closes once all its responses have stalled.

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use axum::body::Body;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use tokio::time::Instant;
use tracing::debug;

use super::idle_connections::ActiveRequest;
use crate::{
    gateway::{access_log::line::LogLine, client_limits::Caller},
    util::{fair_semaphore::Permit, sharded::Sharded},
};

/// The minimum that a client must transfer within the idle timeout. Even a slow link carries more in a minute.
pub(crate) const BYTES_MIN: u64 = 16 << 10;
/// The chunk size for slow clients. Progress is visible only between chunks, so one must take less than the timeout.
const CHUNK_BYTES: usize = BYTES_MIN as usize / 4;
/// A client that has read this much since the last sweep gets chunks of [`FAST_CHUNK_BYTES`].
const FAST_BYTES: u64 = 256 << 10;
const FAST_CHUNK_BYTES: usize = 64 << 10;
/// Sweeps per timeout period.
const SWEEPS: u32 = 6;

/// Monitors all responses in progress.
#[derive(Debug, Clone, Default)]
pub(crate) struct SlowReaders(Arc<Registry>);

#[derive(Debug, Default)]
struct Registry {
    next: AtomicU64,
    bodies: Sharded<BTreeMap<u64, Weak<Mutex<State>>>>,
}

/// What a request holds until its response body ends or stalls.
#[derive(Default)]
pub(crate) struct Guards {
    pub(crate) permit: Option<Permit<Caller>>,
    pub(crate) log: Option<Box<LogLine>>,
    #[cfg(feature = "metrics")]
    pub(crate) in_flight: Option<crate::gateway::metrics::InFlight>,
}

struct State {
    /// `None` after the client has stalled.
    body: Option<Body>,
    guards: Guards,
    /// The remainder of the last frame.
    rest: Bytes,
    active: Option<ActiveRequest>,
    /// Bytes sent since `since`.
    bytes: u64,
    since: Instant,
    /// Set if the body had no data when it was last polled.
    source: Option<Arc<SourceWaker>>,
}

/// Records that the source has data again, and forwards the wake-up. The next poll may come much later, when the client
/// reads.
struct SourceWaker {
    waits_for_source: AtomicBool,
    task: Waker,
}

impl Wake for SourceWaker {
    fn wake(self: Arc<Self>) {
        self.waits_for_source.store(false, Ordering::Relaxed);
        self.task.wake_by_ref();
    }
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("State").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

impl SlowReaders {
    /// Wraps a body, so that the sweep monitors it.
    pub(crate) fn watch(&self, body: Body, guards: Guards, active: ActiveRequest) -> MonitoredBody {
        let state = State {
            body: Some(body),
            rest: Bytes::new(),
            active: Some(active),
            bytes: 0,
            since: Instant::now(),
            source: None,
            guards,
        };
        let state = Arc::new(Mutex::new(state));
        let number = self.0.next.fetch_add(1, Ordering::Relaxed);
        self.0.bodies.of(number).insert(number, Arc::downgrade(&state));
        MonitoredBody { state, number, responses: self.clone() }
    }

    /// Sweeps periodically. Never returns.
    pub(crate) async fn sweep(self, limit: Duration) {
        loop {
            tokio::time::sleep(limit / SWEEPS).await;
            let now = Instant::now();
            let responses: Vec<_> = self.0.bodies.each().flat_map(|shard| shard.clone().into_values()).collect();
            for response in responses.iter().filter_map(Weak::upgrade) {
                // Dropping a body runs provider code, so do it outside the lock.
                let stalled = lock(&response).take_if_stalled(now, limit);
                if let Some((body, active)) = stalled {
                    debug!("dropping a response whose client stopped reading");
                    drop(body);
                    active.stalled();
                    lock(&response).active = Some(active);
                }
            }
        }
    }
}

impl State {
    /// Takes the next chunk of `rest`.
    fn chunk(&mut self) -> Bytes {
        let max = if self.bytes < FAST_BYTES { CHUNK_BYTES } else { FAST_CHUNK_BYTES };
        let chunk = self.rest.split_to(max.min(self.rest.len()));
        self.bytes += chunk.len() as u64;
        if let Some(line) = &mut self.guards.log {
            line.bytes += chunk.len() as u64;
        }
        chunk
    }

    /// Takes the body if its client has stalled.
    fn take_if_stalled(&mut self, now: Instant, limit: Duration) -> Option<(Body, ActiveRequest)> {
        if self.source.as_ref().is_some_and(|source| source.waits_for_source.load(Ordering::Relaxed))
            || self.bytes >= BYTES_MIN
        {
            self.since = now;
            self.bytes = 0;
            return None;
        }
        if now.duration_since(self.since) < limit {
            return None;
        }
        (self.rest, self.guards) = Default::default();
        Some((self.body.take()?, self.active.take()?))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing panics while it holds this lock")
}

/// A response body that the sweep may abort.
pub(crate) struct MonitoredBody {
    state: Arc<Mutex<State>>,
    number: u64,
    responses: SlowReaders,
}

impl Drop for MonitoredBody {
    fn drop(&mut self) {
        self.responses.0.bodies.of(self.number).remove(&self.number);
    }
}

impl http_body::Body for MonitoredBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let mut state = lock(&self.state);
        let state = &mut *state;
        let Some(body) = &mut state.body else {
            return Poll::Ready(Some(Err(axum::Error::new("timed out waiting for the client to read"))));
        };
        if !state.rest.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(state.chunk()))));
        }
        let mut polled = Pin::new(&mut *body).poll_frame(context);
        if polled.is_pending() {
            // Only now, so that a body in memory needs no waker of its own.
            let waker = state
                .source
                .insert(Arc::new(SourceWaker { waits_for_source: true.into(), task: context.waker().clone() }));
            polled = Pin::new(body).poll_frame(&mut Context::from_waker(&waker.clone().into()));
        }
        state.source.take_if(|_| polled.is_ready());
        polled.map_ok(|frame| match frame.into_data() {
            Ok(data) => {
                state.rest = data;
                Frame::data(state.chunk())
            }
            Err(other) => other,
        })
    }

    fn is_end_stream(&self) -> bool {
        let state = lock(&self.state);
        state.rest.is_empty() && state.body.as_ref().is_some_and(http_body::Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        let state = lock(&self.state);
        SizeHint::with_exact(state.rest.len() as u64)
            + state.body.as_ref().map(http_body::Body::size_hint).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::{
        super::idle_connections::{Activity, IdleConnections},
        *,
    };

    const LIMIT: Duration = Duration::from_secs(60);

    /// Reads a 1 MiB body at `rate` bytes per minute, and returns how much arrived.
    async fn read_at(rate: u64) -> usize {
        let responses = SlowReaders::default();
        let sweeping = tokio::spawn(responses.clone().sweep(LIMIT));
        let mut body = responses.watch(
            Body::from(vec![7; 1 << 20]),
            Guards::default(),
            Activity::new(IdleConnections::default()).begin_request(),
        );
        let mut arrived = 0;
        while let Some(Ok(frame)) = body.frame().await {
            let length = frame.into_data().unwrap().len();
            arrived += length;
            tokio::time::sleep(LIMIT.mul_f64(length as f64 / rate as f64)).await;
        }
        sweeping.abort();
        arrived
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_gets_everything_if_it_reads_a_little_more_than_the_least() {
        assert_eq!(read_at(BYTES_MIN + BYTES_MIN / 4).await, 1 << 20);
        assert!(read_at(BYTES_MIN / 2).await < 64 << 10);
    }
}
