//! One HTTP/2 connection at a time, and its load. It uses hyper directly, because reqwest hides the server's stream limit.

use std::{
    future::poll_fn,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::FutureExt;
use http::{Request, Response};
use hyper::{
    body::Incoming,
    client::conn::http2::{Builder, Connection, SendRequest},
    rt::{Read, Write},
};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use tokio::time::{sleep, timeout};

use crate::provider::BoxError;

/// A connection with this many bytes in flight would delay a new request.
const BUSY_BYTES: u64 = 2 << 20;
/// Beyond this, a further large response is cancelled and requested over HTTP/1.1. That bounds the buffers of slow readers.
const FULL_BYTES: u64 = 32 << 20;
/// Servers usually allow 100.
const STREAMS_MAX: usize = 96;
/// How often a waiting request looks at the server's limit, which arrives after the first requests are sent.
const LIMIT_INTERVAL: Duration = Duration::from_millis(100);
/// Allows at least 100 MB/s with a round trip of 80 ms.
const WINDOW_BYTES: u32 = 16 << 20;
const HEADER_BYTES_MAX: u32 = 256 << 10;
/// A connection with requests that is silent for this long gets a ping, and is closed if that has no reply either.
const PING_AFTER: Duration = Duration::from_secs(1);
const PING_TIMEOUT: Duration = Duration::from_secs(2);
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);

pub(super) trait Io: Read + Write + Send + Unpin + 'static {}

impl<T: Read + Write + Send + Unpin + 'static> Io for T {}

#[derive(Debug)]
pub(super) struct SharedConnection {
    session: tokio::sync::Mutex<Option<Session>>,
    bytes: AtomicU64,
    requests: AtomicUsize,
    streams_max: AtomicUsize,
    was_used: AtomicBool,
}

#[derive(Debug, Clone)]
pub(super) struct Session {
    sender: SendRequest<reqwest::Body>,
    driver: Weak<Driver>,
}

type Driver = Mutex<Connection<Box<dyn Io>, reqwest::Body, TokioExecutor>>;

/// One request's part of the load.
pub(super) struct Share {
    connection: Arc<SharedConnection>,
    /// The requests that were in flight before it.
    position: usize,
    bytes: u64,
}

impl SharedConnection {
    pub(super) fn new() -> Self {
        Self {
            session: None.into(),
            bytes: 0.into(),
            requests: 0.into(),
            streams_max: STREAMS_MAX.into(),
            was_used: false.into(),
        }
    }

    /// Adds a request, unless the connection is busy.
    pub(super) fn try_share(self: &Arc<Self>) -> Option<Share> {
        let is_free = |requests| requests < self.streams_max.load(Relaxed) && self.bytes.load(Relaxed) < BUSY_BYTES;
        let position =
            self.requests.try_update(Relaxed, Relaxed, |requests| is_free(requests).then_some(requests + 1)).ok()?;
        self.was_used.store(true, Relaxed);
        Some(Share { connection: self.clone(), position, bytes: 0 })
    }

    fn is_in_use(&self) -> bool {
        self.was_used.swap(false, Relaxed) || self.requests.load(Relaxed) > 0
    }
}

impl Share {
    /// Returns the open session, or opens one with `dial`. Concurrent requests wait for one handshake.
    pub(super) async fn connect(
        &self,
        dial: impl Future<Output = Result<Box<dyn Io>, BoxError>>,
    ) -> Result<Session, BoxError> {
        let mut session = self.connection.session.lock().await;
        if let Some(open) = session.as_ref().filter(|session| !session.sender.is_closed()) {
            return Ok(open.clone());
        }
        let (sender, driver) = Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(1 << 30)
            .max_header_list_size(HEADER_BYTES_MAX)
            .keep_alive_interval(PING_AFTER)
            .keep_alive_timeout(PING_TIMEOUT)
            .handshake(dial.await?)
            .await?;
        let driver = Arc::new(Mutex::new(driver));
        let opened = Session { sender, driver: Arc::downgrade(&driver) };
        tokio::spawn(drive(driver, Arc::downgrade(&self.connection)));
        Ok(session.insert(opened).clone())
    }

    /// Returns `None` if the request exceeds the server's stream limit.
    pub(super) async fn send(
        &self,
        session: Session,
        request: Request<reqwest::Body>,
    ) -> Option<hyper::Result<Response<Incoming>>> {
        let Session { mut sender, driver } = session;
        let exceeds_limit = async {
            while self.position < self.update_limit(&driver) {
                sleep(LIMIT_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = exceeds_limit => None,
            result = async { sender.send_request(request).await } => Some(result),
        }
    }

    fn update_limit(&self, driver: &Weak<Driver>) -> usize {
        let Some(driver) = driver.upgrade() else { return STREAMS_MAX };
        let limit = driver.lock().expect("no panic under this lock").current_max_send_streams();
        self.connection.streams_max.store(limit.clamp(1, STREAMS_MAX), Relaxed);
        limit
    }

    /// Counts a response, and returns whether it may stay on this connection.
    pub(super) fn admit(&mut self, bytes: u64) -> bool {
        self.grow_to(bytes) < FULL_BYTES || bytes < BUSY_BYTES
    }

    /// Returns the bytes that were in flight before.
    pub(super) fn grow_to(&mut self, bytes: u64) -> u64 {
        let more = bytes.min(FULL_BYTES).saturating_sub(self.bytes);
        self.bytes += more;
        self.connection.bytes.fetch_add(more, Relaxed)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.connection.bytes.fetch_sub(self.bytes, Relaxed);
        self.connection.requests.fetch_sub(1, Relaxed);
    }
}

/// Runs a session until it ends or is idle.
async fn drive(driver: Arc<Driver>, connection: Weak<SharedConnection>) {
    let mut running = poll_fn(|context| driver.lock().expect("no panic under this lock").poll_unpin(context));
    while timeout(IDLE_TIMEOUT, &mut running).await.is_err() {
        if !connection.upgrade().is_some_and(|connection| connection.is_in_use()) {
            break;
        }
    }
}
