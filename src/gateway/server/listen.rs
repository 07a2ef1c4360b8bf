//! The accept loop, connection timeouts and graceful shutdown.
//!
//! Every wait for a client has a timeout: for request headers, for request bodies (`slow_senders`), for writes
//! (`slow_readers` and `TCP_USER_TIMEOUT`), and for the last responses at shutdown.

use std::{
    convert::Infallible,
    io,
    net::SocketAddr,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use axum::body::Body;
use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, OptionFuture},
    stream::{self, BoxStream, FuturesUnordered},
};
use http::Request;
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    server::conn::auto,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream, UnixListener, UnixStream},
    sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{debug, warn};

use super::{
    backlog,
    idle_connections::{Activity, IdleConnections, slot},
    turns::Turns,
};
use crate::gateway::{auth::access::Peer, dispatch::Service, state::Closing};

/// The timeout for the next request's headers, and thus the keep-alive timeout. It matches other servers, so that load
/// balancers do not race with it.
const HEAD_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for a new connection's first request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// At shutdown, how long a new connection may take for its handshake, and again for its first request. Clients retry a
/// refused or reused connection, but not one that is closed before its first response.
const NEW_CONNECTION_GRACE: Duration = Duration::from_secs(2);
/// How long sent data may stay unacknowledged.
#[cfg(target_os = "linux")]
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(60);
/// `TCP_NOTSENT_LOWAT`. By default, the kernel buffers megabytes for each client that does not read.
#[cfg(target_os = "linux")]
const UNSENT_BYTES: u32 = 256 << 10;
/// The HTTP/2 keep-alive interval and timeout.
const PING_INTERVAL: Duration = Duration::from_secs(20);
const PING_TIMEOUT: Duration = Duration::from_secs(20);
/// The total size of a request's headers.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// Concurrent requests on one HTTP/2 connection.
const STREAMS_MAX: u32 = 256;
/// The send buffer of an HTTP/2 stream.
const SEND_BUFFER_BYTES: usize = 64 << 10;
/// The HTTP/2 flow control windows for request bodies.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 20;
/// The delay after an accept error, usually a lack of file descriptors.
pub(crate) const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The limits of one listener.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// Open connections.
    pub(crate) connections_max: usize,
    /// How long running requests may take to finish at shutdown.
    pub(crate) shutdown_timeout: Duration,
}

/// Completes when a connection's client certificate is no longer trusted. `None` if it has no certificate.
pub(crate) type Revoked = Option<BoxFuture<'static, ()>>;

/// A source of connections.
pub(crate) trait Listen: Send + Sized {
    type Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static;

    /// Returns the local address, for the log.
    fn address(&self) -> io::Result<String>;

    /// Accepts the next connection. Cancel safe.
    fn next(&mut self) -> impl Future<Output = io::Result<(Self::Stream, Peer)>> + Send;

    /// Starts watching the connection's client certificate.
    fn revoked(&self, _stream: &Self::Stream) -> Revoked {
        None
    }

    /// Stops listening, and returns the connections that clients have already begun.
    fn close(self) -> BoxStream<'static, (Self::Stream, Peer, Revoked)>;
}

impl Listen for TcpListener {
    type Stream = TcpStream;

    fn address(&self) -> io::Result<String> {
        Ok(self.local_addr()?.to_string())
    }

    async fn next(&mut self) -> io::Result<(TcpStream, Peer)> {
        let (stream, from) = self.accept().await?;
        Ok(prepare(stream, from, is_on_loopback(self)))
    }

    fn close(self) -> BoxStream<'static, (TcpStream, Peer, Revoked)> {
        let is_local = is_on_loopback(&self);
        let begun = stream::iter(backlog::close_tcp(self)).map(move |(stream, from)| prepare(stream, from, is_local));
        begun.map(|(stream, peer)| (stream, peer, None)).boxed()
    }
}

fn is_on_loopback(listener: &TcpListener) -> bool {
    listener.local_addr().is_ok_and(|address| address.ip().to_canonical().is_loopback())
}

/// Sets the options of an accepted connection, and describes its client.
fn prepare(stream: TcpStream, from: SocketAddr, is_local: bool) -> (TcpStream, Peer) {
    tune(&stream);
    let to = stream.local_addr().ok().map(|address| address.ip());
    (stream, Peer::Tcp { from, to, is_local, is_encrypted: false, certified: None })
}

impl Listen for UnixListener {
    type Stream = UnixStream;

    fn address(&self) -> io::Result<String> {
        Ok(format!("{:?}", self.local_addr()?))
    }

    async fn next(&mut self) -> io::Result<(UnixStream, Peer)> {
        Ok((self.accept().await?.0, Peer::Unix))
    }

    fn close(self) -> BoxStream<'static, (UnixStream, Peer, Revoked)> {
        stream::iter(backlog::close_unix(self)).map(|stream| (stream, Peer::Unix, None)).boxed()
    }
}

/// Connections that the program accepts itself.
impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Listen for mpsc::Receiver<(S, SocketAddr)> {
    type Stream = S;

    fn address(&self) -> io::Result<String> {
        Ok("externally accepted connections".into())
    }

    async fn next(&mut self) -> io::Result<(S, Peer)> {
        match self.recv().await {
            Some((stream, from)) => Ok((stream, external_peer(from))),
            None => std::future::pending().await,
        }
    }

    fn close(mut self) -> BoxStream<'static, (S, Peer, Revoked)> {
        mpsc::Receiver::close(&mut self);
        let queued = stream::poll_fn(move |context| self.poll_recv(context));
        queued.map(|(stream, from)| (stream, external_peer(from), None)).boxed()
    }
}

fn external_peer(from: SocketAddr) -> Peer {
    Peer::Tcp { from, to: None, is_local: false, is_encrypted: false, certified: None }
}

/// Accepts and serves until `shutdown`, then drains.
pub(crate) async fn serve(
    mut service: Service,
    limits: Limits,
    mut listener: impl Listen,
    shutdown: impl Future<Output = ()>,
) -> io::Result<()> {
    let address = listener.address()?;
    let slots = Arc::new(Semaphore::new(limits.connections_max));
    let stop = CancellationToken::new();
    service.closing = Closing(stop.clone());
    // Aborts the connections when this future ends or is dropped.
    let abort = CancellationToken::new();
    let _guard = abort.clone().drop_guard();
    let mut shutdown = pin!(shutdown);
    let idle = IdleConnections::default();
    let mut sweep = pin!(service.state.slow_readers.clone().sweep(service.state.client_idle_timeout));
    let connections = Connections {
        service,
        tasks: TaskTracker::new(),
        stop: stop.clone(),
        abort: abort.clone(),
        idle: idle.clone(),
        turns: Turns::new(),
    };
    debug!(%address, "gateway started");
    // The accepted connection that waits for a slot.
    let mut waiting = None;
    loop {
        tokio::select! {
            () = &mut shutdown => break,
            () = &mut sweep => {}
            accepted = listener.next(), if waiting.is_none() => match accepted {
                Ok((stream, peer)) => {
                    let revoked = listener.revoked(&stream);
                    waiting = Some((stream, peer, revoked));
                }
                Err(error) => {
                    warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            },
            slot = slot(&slots, &idle), if waiting.is_some() => {
                let (stream, peer, revoked) = waiting.take().expect("the branch requires it");
                connections.spawn(Box::new(stream), peer, revoked, slot);
            }
        }
    }
    let mut begun = stream::iter(waiting).chain(listener.close());
    stop.cancel();
    let serve_begun = async {
        while let Some((stream, peer, revoked)) = begun.next().await {
            connections.spawn(Box::new(stream), peer, revoked, slot(&slots, &idle).await);
        }
    };
    let _ = tokio::time::timeout(NEW_CONNECTION_GRACE.min(limits.shutdown_timeout), serve_begun).await;
    drop(begun);
    connections.tasks.close();
    if tokio::time::timeout(limits.shutdown_timeout, connections.tasks.wait()).await.is_err() {
        warn!(connections = connections.tasks.len(), "shutdown timeout reached; aborting the remaining requests");
        abort.cancel();
        connections.tasks.wait().await;
    }
    debug!(%address, "gateway stopped");
    Ok(())
}

/// A client's socket of any kind. Erasing its type compiles the HTTP server once, instead of for each kind of listener
/// in each crate that serves.
trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Socket for S {}

/// The open connections of one listener.
struct Connections {
    service: Service,
    tasks: TaskTracker,
    /// Closes each connection after its running requests.
    stop: CancellationToken,
    abort: CancellationToken,
    idle: IdleConnections,
    turns: Turns,
}

impl Connections {
    fn spawn(&self, stream: Box<dyn Socket>, peer: Peer, revoked: Revoked, slot: OwnedSemaphorePermit) {
        let revoked = OptionFuture::from(revoked);
        let abort = self.abort.child_token();
        let abort = async move {
            tokio::select! {
                Some(()) = revoked => debug!("closing a connection with a revoked client certificate"),
                () = abort.cancelled() => {}
            }
        };
        let stop = self.stop.child_token();
        let idle = self.idle.clone();
        let connection = serve_connection(self.service.clone(), stream, peer, stop, abort, idle, self.turns.clone());
        self.tasks.spawn(self.turns.share(connection).map(|()| drop(slot)));
    }
}

async fn serve_connection(
    service: Service,
    stream: Box<dyn Socket>,
    peer: Peer,
    stop: CancellationToken,
    abort: impl Future<Output = ()>,
    idle: IdleConnections,
    turns: Turns,
) {
    let has_request = AtomicBool::new(false);
    let requested = Notify::new();
    let activity = Activity::new(idle);
    // A request clones this alone, so it touches no reference count that other connections share.
    let connection_state = Arc::new((service, peer.clone()));
    let handle = service_fn(|request: Request<Incoming>| {
        if !has_request.swap(true, Ordering::Relaxed) {
            requested.notify_one();
        }
        let state = connection_state.clone();
        let active = activity.begin_request();
        async move {
            let (service, peer) = &*state;
            Ok::<_, Infallible>(service.handle(peer, request.map(Body::new), active).await)
        }
    });
    let server = server(turns);
    let mut connection = pin!(server.serve_connection(TokioIo::new(stream), handle));
    let is_silent = async {
        tokio::time::sleep(FIRST_REQUEST_TIMEOUT).await;
        !has_request.load(Ordering::Relaxed)
    };
    let close = async {
        tokio::select! {
            true = is_silent => debug!(%peer, "closing a connection that sent no request"),
            () = activity.stalled.cancelled() => debug!(%peer, "closing a connection whose client stopped reading"),
            () = abort => {}
        }
    };
    let finish = async {
        tokio::select! {
            () = activity.evicted.cancelled() => debug!(%peer, "evicting an idle connection"),
            () = stop.cancelled() => drop(tokio::time::timeout(NEW_CONNECTION_GRACE, requested.notified()).await),
        }
    };
    // These have their own wakers, so a request does not poll their timers and tokens.
    let mut endings = FuturesUnordered::from_iter([
        close.map(|()| Ending::Now).left_future(),
        finish.map(|()| Ending::Graceful).right_future(),
    ]);
    loop {
        tokio::select! {
            ended = &mut connection => return ended.unwrap_or_else(|error| debug!(%peer, %error, "connection failed")),
            Some(ending) = endings.next() => match ending {
                Ending::Now => return,
                Ending::Graceful => connection.as_mut().graceful_shutdown(),
            },
        }
    }
}

enum Ending {
    Now,
    Graceful,
}

fn server(turns: Turns) -> auto::Builder<Turns> {
    let mut server = auto::Builder::new(turns);
    server
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        .half_close(false);
    server
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .max_header_list_size(HEAD_BYTES_MAX as u32)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(STREAMS_MAX);
    server
}

/// Sets socket options. A connection also works without them.
fn tune(stream: &TcpStream) {
    let _ = stream.set_nodelay(true);
    #[cfg(target_os = "linux")]
    {
        let socket = socket2::SockRef::from(stream);
        let _ = socket.set_tcp_user_timeout(Some(TCP_USER_TIMEOUT));
        let _ = socket.set_tcp_notsent_lowat(UNSENT_BYTES);
    }
}
