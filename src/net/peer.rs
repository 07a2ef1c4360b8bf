//! A connected peer, and the requests that can be sent to it.

use std::sync::Arc;
use std::{
    net::SocketAddr,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use futures::Stream;
use http::{HeaderMap, HeaderValue};
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use tracing::Instrument;

use super::{
    errors::CallError,
    graceful_close::Messages,
    headers::list,
    multiplex_client::{Multiplexer, Streams},
    multiplex_pair::{PIECE_BYTES, Pairing},
    transport::DIAL_TIMEOUT,
    wire::{Call, Delta, Hello, MemberNews, NodeRequest, Position, Reply, StreamHeader, multiplex::ServiceCall},
};
use crate::{
    key::NodeName,
    provider::Replies,
    route_error::FailureKind,
    util::{
        codec,
        fair_semaphore::{FairSemaphore, Permit},
        keyed_window::KeyedWindow,
        trace,
    },
};

/// The streams to one peer that client requests and copies may use. The rest are reserved for calls and feeds, so that
/// stalled downloads cannot block the control traffic.
const CLIENT_STREAMS_MAX: usize = 512;
const EXPORT_STREAMS_MAX: usize = 160;
/// Likewise for requests that are answered from a part of a key: they last as long as the origin
/// takes.
pub(super) const PART_STREAMS_MAX: usize = 160;

/// A connected, verified peer.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) name: NodeName,
    pub(crate) incarnation: u64,
    /// The revision of the messages that both ends know.
    pub(crate) revision: u16,
    pub(crate) advertise: SocketAddr,
    pub(super) connection: quinn::Connection,
    /// When the connection was accepted, by this node or by the peer.
    pub(super) since: Instant,
    pub(super) rooms: StreamLimits,
    pub(super) messages: Messages,
    pub(super) pairing: Pairing,
    small_requests: Arc<Multiplexer>,
    large_requests: Arc<Multiplexer>,
    /// When the peer last answered on this connection, in milliseconds after `since`; 0 if never.
    answered_ms: AtomicU64,
    /// Likewise, when this node last probed it.
    probed_ms: AtomicU64,
}

/// The semaphores for the data streams of one connection.
#[derive(Debug)]
pub(super) struct StreamLimits {
    pub(super) clients: FairSemaphore<Option<HeaderValue>>,
    pub(super) exports: FairSemaphore<Option<HeaderValue>>,
    pub(super) parts: FairSemaphore<Option<HeaderValue>>,
    /// Orders the requests of each client that wait for one of `clients`.
    queue: KeyedWindow<Option<HeaderValue>>,
}

/// A permit for a stream, held on behalf of a [`CLIENT`](crate::provider::CLIENT).
pub(super) type StreamPermit = Permit<Option<HeaderValue>>;

impl Default for StreamLimits {
    fn default() -> Self {
        Self {
            clients: FairSemaphore::new(CLIENT_STREAMS_MAX),
            exports: FairSemaphore::new(EXPORT_STREAMS_MAX),
            parts: FairSemaphore::new(PART_STREAMS_MAX),
            queue: KeyedWindow::new(0, 0),
        }
    }
}

impl StreamLimits {
    /// Waits for a stream for a request of `client`.
    pub(super) async fn wait(&self, client: &Option<HeaderValue>) -> StreamPermit {
        let _turn = self.queue.enter(client.clone()).await;
        self.clients.acquire(client).await
    }
}

impl Peer {
    /// A peer that introduced itself with `hello` to a node that uses messages up to `revision`.
    pub(super) fn new(hello: Hello, revision: u16, connection: quinn::Connection) -> Self {
        let Hello { revision: theirs, name, incarnation, advertise } = hello;
        let revision = revision.min(theirs);
        let rooms = StreamLimits::default();
        let since = Instant::now();
        let answered_ms = AtomicU64::new(0);
        let probed_ms = AtomicU64::new(0);
        Self {
            name,
            incarnation,
            revision,
            advertise,
            connection,
            since,
            rooms,
            messages: Messages::default(),
            pairing: Pairing::default(),
            small_requests: Multiplexer::new(Streams::Pair),
            large_requests: Multiplexer::new(Streams::One),
            answered_ms,
            probed_ms,
        }
    }

    /// Whether this connection stays although the peer has opened `other`.
    pub(super) fn outranks(&self, other: &Self) -> bool {
        let may_have_crossed = other.since.saturating_duration_since(self.since) <= DIAL_TIMEOUT;
        self.incarnation > other.incarnation || (self.incarnation == other.incarnation && may_have_crossed)
    }

    /// Records a reply on this connection.
    pub(super) fn note_answer(&self) {
        self.answered_ms.store(self.age_ms(), Ordering::Relaxed);
    }

    /// Whether the peer has answered something on this connection within the last `time`, so that
    /// both directions work.
    pub(crate) fn has_answered_within(&self, time: Duration) -> bool {
        let answered = self.answered_ms.load(Ordering::Relaxed);
        answered > 0 && self.since.elapsed() <= Duration::from_millis(answered) + time
    }

    /// Returns true to one caller per `pause`, which then probes the peer.
    pub(crate) fn begin_probe(&self, pause: Duration) -> bool {
        let last = self.probed_ms.load(Ordering::Relaxed);
        let now = self.age_ms();
        Duration::from_millis(now.saturating_sub(last)) >= pause
            && self.probed_ms.compare_exchange(last, now, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }

    /// The age of the connection; never 0.
    fn age_ms(&self) -> u64 {
        u64::try_from(self.since.elapsed().as_millis()).unwrap_or(u64::MAX).max(1)
    }

    /// Whether a call to a service or a data request of this node is in progress.
    pub(super) fn awaits_replies(&self) -> bool {
        let StreamLimits { clients, exports, parts, .. } = &self.rooms;
        [clients, exports, parts].iter().any(|streams| streams.taken() > 0)
            || [&self.small_requests, &self.large_requests].iter().any(|calls| calls.has_calls())
    }

    /// Whether the connection is still good.
    pub(crate) fn is_open(&self) -> bool {
        self.connection.close_reason().is_none()
    }

    /// Like [`Self::is_open`], but avoids quinn's lock if a stream of calls exists, since such a stream ends with its connection.
    pub(crate) fn takes_calls(&self) -> bool {
        self.small_requests.has_stream() || self.is_open()
    }

    /// Sends a call, and waits at most `timeout` for the answer. Dropping the future cancels the
    /// call.
    pub(crate) async fn call<R: NodeRequest>(&self, request: R, timeout: Duration) -> Result<R::Answer, CallError> {
        tracing::trace!(peer = %self.name, call = std::any::type_name::<R>().rsplit("::").next(), "calls");
        let call: Call = request.into();
        let call = call.for_revision(self.revision).ok_or(CallError::Unknown)?;
        match self.ask(call, timeout).await? {
            Reply::Refused(refusal) => Err(CallError::Refused(refusal)),
            reply => R::read(reply).map_err(|_| CallError::Unexpected),
        }
    }

    /// Starts a call to an actor or a cache on a shared stream.
    pub(crate) fn call_service(&self, call: ServiceCall) -> Replies<CallError> {
        let multiplexer = if call.body.len() > PIECE_BYTES { &self.large_requests } else { &self.small_requests };
        let mut context = HeaderMap::new();
        trace::pass_on(&trace::current(), &mut context);
        multiplexer.call(&self.connection, call, list(&context))
    }

    async fn ask(&self, call: Call, timeout: Duration) -> Result<Reply, CallError> {
        let span = trace::span_within!("call", peer = %self.name);
        let mut fields = HeaderMap::new();
        trace::pass_on(&span, &mut fields);
        let exchange = async {
            let (mut send, mut recv) = self.open().await?;
            let opening = StreamHeader::Call(call);
            if fields.is_empty() {
                codec::write_frame(&mut send, &opening).await?;
            } else {
                codec::write_frame(&mut send, &(opening, list(&fields))).await?;
            }
            let _ = send.finish();
            codec::read_frame_with(&mut recv, codec::FRAME_BYTES_MAX)
                .await?
                .map(|(reply, kind)| with_failure_kind(reply, kind))
                .ok_or_else(|| CallError::Broken("the peer closed the stream without a response".into()))
        };
        let reply = tokio::time::timeout(timeout, exchange.instrument(span))
            .await
            .unwrap_or(Err(CallError::Timeout(timeout)))?;
        self.note_answer();
        Ok(reply)
    }

    /// Follows the peer's own ledger. The stream ends with an error when the connection does.
    pub(crate) async fn follow(
        &self,
        position: Position,
    ) -> Result<impl Stream<Item = Result<Delta, CallError>> + Send + use<>, CallError> {
        self.listen(StreamHeader::Feed(position)).await
    }

    /// Follows what the peer sees of the members. The stream ends with an error when the connection
    /// does.
    pub(crate) async fn watch(
        &self,
    ) -> Result<impl Stream<Item = Result<MemberNews, CallError>> + Send + use<>, CallError> {
        self.listen(StreamHeader::Watch).await
    }

    /// Opens a stream on which the peer sends one item after the other.
    async fn listen<T: DeserializeOwned + Send>(
        &self,
        opening: StreamHeader,
    ) -> Result<impl Stream<Item = Result<T, CallError>> + Send + use<T>, CallError> {
        let (mut send, recv) = self.open().await?;
        codec::write_frame(&mut send, &opening).await?;
        let _ = send.finish();
        Ok(futures::stream::unfold(Some(recv), |state| async move {
            let mut recv = state?;
            match codec::read_frame::<T>(&mut recv, codec::FRAME_BYTES_MAX).await {
                Ok(Some(told)) => Some((Ok(told), Some(recv))),
                Ok(None) => None,
                Err(error) => Some((Err(error.into()), None)),
            }
        }))
    }

    pub(super) async fn open(&self) -> Result<(quinn::SendStream, quinn::RecvStream), CallError> {
        self.connection.open_bi().await.map_err(|error| CallError::Broken(error.to_string()))
    }
}

fn with_failure_kind(mut reply: Reply, sent: FailureKind) -> Reply {
    if let Some(kind) = reply.failure_kind() {
        *kind = sent;
    }
    reply
}
