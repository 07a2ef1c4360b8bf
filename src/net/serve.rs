//! The accepting side: handshakes, hellos, and one task for each stream that a peer opens.
//!
//! Invariants against a broken, slow or foreign peer: handshakes and hellos have a timeout and a concurrency limit,
//! half of which is reserved for validated addresses. A silent stream is reset after a timeout. QUIC limits the number
//! of streams. No frame is read beyond its limit. No input can end the accept loop.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use futures::{FutureExt, StreamExt, stream::BoxStream};
use serde::Serialize;
use tokio::{sync::OwnedSemaphorePermit, time::Instant};
use tracing::{Instrument, Span, debug, debug_span, info, warn};

use super::{
    endpoint::Net,
    errors::code,
    exchange,
    headers::{self, HeaderList},
    identity, multiplex_server,
    peer::Peer,
    peer_service::PeerService,
    refusal,
    transport::{
        ACCEPT_TIMEOUT, GOSSIP_AHEAD, GOSSIP_COST, HANDSHAKE_COST, HANDSHAKES_AHEAD, HANDSHAKES_MAX, OPENING_TIMEOUT,
    },
    wire::{GOSSIP_BYTES_MAX, Hello, HelloRefusal, HelloReply, Rejection, Reply, StreamHeader, gossip},
};
use crate::{
    core::membership::Obstacle,
    util::{
        codec::{self, CodecError, FRAME_BYTES_MAX, OPENING_BYTES_MAX},
        rate_limiter::subscriber,
        running_time, trace,
    },
};

impl Net {
    /// Starts accepting connections. `inbound` handles their streams, and those of dialled connections.
    pub(crate) fn serve(self: &Arc<Self>, inbound: &Arc<dyn PeerService>) {
        if self.inbound.set(Arc::downgrade(inbound)).is_err() {
            return;
        }
        self.tasks.spawn(self.pulses.clone().close_silent_connections(self.stop.clone()));
        let net = self.clone();
        self.tasks.spawn(async move {
            loop {
                let incoming = tokio::select! {
                    incoming = net.endpoint.accept() => incoming,
                    () = net.stop.cancelled() => None,
                };
                let Some(incoming) = incoming else { break };
                net.note_packet(incoming.remote_address());
                let Some((incoming, permit)) = net.admit(incoming) else { continue };
                let accepting = net.clone();
                net.tasks.spawn(async move {
                    let remote = incoming.remote_address();
                    let began = Instant::now();
                    tokio::select! {
                        biased;
                        outcome = accepting.accept(incoming) => match outcome {
                            Ok(None) => debug!(%remote, "this node dialled itself"),
                            Ok(Some(peer)) => {
                                accepting.keep(peer.advertise, peer.clone());
                                accepting.spawn_streams(peer.advertise, peer, began.elapsed());
                            }
                            Err(reason) => warn!(%remote, %reason, "refused a connection"),
                        },
                        () = accepting.handshake_timeout() => warn!(%remote, "refused a connection: the handshake timed out"),
                        () = accepting.stop.cancelled() => {}
                    }
                    drop(permit);
                });
            }
        });
    }

    /// Admits a handshake, within the concurrency limit and the rate limit of its address.
    fn admit(&self, incoming: quinn::Incoming) -> Option<(quinn::Incoming, OwnedSemaphorePermit)> {
        let from = subscriber(incoming.remote_address().ip());
        let now = Instant::now();
        let mut had = self.handshakes_had.lock().expect("no panic under this lock");
        let ahead = had.delay(&from, now);
        let busy = self.has_many_handshakes() || ahead > HANDSHAKES_AHEAD / 2;
        // A spoofed address never receives the retry packet, so it cannot exhaust the permits or another address's
        // rate.
        if busy && !incoming.remote_address_validated() && incoming.may_retry() {
            let _ = incoming.retry();
            return None;
        }
        if ahead > HANDSHAKES_AHEAD {
            // The peer retransmits later, which is cheaper for both sides than a refusal and a new handshake.
            incoming.ignore();
            return None;
        }
        let Ok(permit) = self.handshakes.clone().try_acquire_owned() else {
            incoming.refuse();
            return None;
        };
        had.acquire(&from, HANDSHAKE_COST, now);
        Some((incoming, permit))
    }

    /// Completes when an incoming handshake has taken too long.
    async fn handshake_timeout(&self) {
        running_time::sleep(ACCEPT_TIMEOUT).await;
        if !self.has_many_handshakes() {
            running_time::sleep(self.grace).await;
        }
    }

    fn has_many_handshakes(&self) -> bool {
        self.handshakes.available_permits() <= HANDSHAKES_MAX / 2
    }

    /// The accepting side of a handshake: certificate, then hello. Returns `None` if the dialler is this process,
    /// which happens when a seed is another address of its host.
    async fn accept(&self, incoming: quinn::Incoming) -> Result<Option<Arc<Peer>>, String> {
        let remote = incoming.remote_address();
        let connection = match incoming.await {
            Ok(connection) => connection,
            Err(error) => {
                if let (cause @ (Obstacle::ClusterKey | Obstacle::Certificate), reason) = refusal::explain(&error) {
                    self.failures.record(remote, cause, reason);
                }
                return Err(format!("the handshake failed: {error}"));
            }
        };
        let refuse = |reason: String| {
            connection.close(code::REFUSED, reason.as_bytes());
            reason
        };
        let (mut send, mut recv) = connection.accept_bi().await.map_err(|error| error.to_string())?;
        let hello = match codec::read_frame::<StreamHeader>(&mut recv, OPENING_BYTES_MAX).await {
            Ok(Some(StreamHeader::Hello(hello))) => hello,
            Ok(_) => return Err(refuse("the first message must be a hello".into())),
            Err(error) => return Err(refuse(error.to_string())),
        };
        hello.check_revision().map_err(refuse)?;
        if let Err(refusal) = self.check(&hello, &connection) {
            let reason = format!("{} at {}: {refusal}", hello.name, hello.advertise);
            let is_self = matches!(refusal, HelloRefusal::NameInUse { .. }) && hello == self.hello();
            if matches!(refusal, HelloRefusal::NameInUse { .. }) && hello.advertise != self.advertise() {
                self.failures.record(hello.advertise, Obstacle::NameInUse, refusal.to_string());
            }
            // The reply has to arrive before the close does.
            let _ = codec::write_frame(&mut send, &HelloReply::Refused(refusal)).await;
            let _ = send.finish();
            let _ = send.stopped().await;
            let reason = refuse(reason);
            return if is_self { Ok(None) } else { Err(reason) };
        }
        if self.address.postpones(hello.advertise) {
            return Err(refuse(format!("{} does not know its own address yet", self.name)));
        }
        let reply = HelloReply::Welcome(self.hello());
        codec::write_frame(&mut send, &reply).await.map_err(|error| error.to_string())?;
        let _ = send.finish();
        Ok(Some(Arc::new(Peer::new(hello, self.revision, connection))))
    }

    fn check(&self, hello: &Hello, connection: &quinn::Connection) -> Result<(), HelloRefusal> {
        if !identity::names_of(connection).iter().any(|name| name == hello.name.as_str()) {
            return Err(HelloRefusal::WrongName { claimed: hello.name.clone() });
        }
        if hello.name == self.name {
            return Err(HelloRefusal::NameInUse { name: hello.name.clone(), at: self.advertise() });
        }
        let inbound = self.inbound.get().and_then(std::sync::Weak::upgrade);
        inbound.map_or(Ok(()), |inbound| inbound.admit(hello, self.connected_elsewhere(hello)))
    }

    /// Answers the streams that `peer`, kept for `address`, opens, until the connection ends.
    pub(super) fn spawn_streams(self: &Arc<Self>, address: SocketAddr, peer: Arc<Peer>, handshake_time: Duration) {
        self.pulses.watch(&peer, handshake_time);
        let net = self.clone();
        let span = debug_span!("peer", name = %peer.name);
        // When all gossip of the peer so far will be within its rate.
        let mut gossip_paid = Instant::now();
        let serving = async move {
            info!(peer = %peer.name, address = %peer.advertise, incarnation = peer.incarnation, "connected");
            loop {
                tokio::select! {
                    stream = peer.connection.accept_bi() => match stream {
                        Ok((send, recv)) => drop(net.tasks.spawn(net.serve_stream(&peer, |inbound, peer| answer(inbound, peer, send, recv)))),
                        Err(_) => break,
                    },
                    stream = next_gossip(&peer, gossip_paid) => match stream {
                        Ok(recv) => {
                            gossip_paid = gossip_paid.max(Instant::now()) + GOSSIP_COST;
                            net.run_or_spawn(net.serve_stream(&peer, |inbound, peer| recv_gossip(inbound, peer, recv)));
                        }
                        Err(_) => break,
                    },
                    () = net.closing.cancelled().then(|()| peer.messages.close(&peer.connection)) => break,
                    () = net.stop.cancelled() => break,
                }
            }
            let reason =
                refusal::refusal_of(&peer.connection).map_or_else(|| "this node stops".into(), |(_, words)| words);
            info!(peer = %peer.name, %reason, "disconnected");
            net.forget(address, &peer);
        };
        self.tasks.spawn(self.open.track_future(serving.instrument(span)));
    }

    /// Returns the work for one stream, which ends with the node.
    fn serve_stream<F, T>(&self, peer: &Arc<Peer>, task: F) -> impl Future<Output = ()> + Send + use<F, T>
    where
        F: FnOnce(Arc<dyn PeerService>, Arc<Peer>) -> T,
        T: Future<Output = Result<(), CodecError>> + Send + 'static,
    {
        let work = self.inbound.get().and_then(std::sync::Weak::upgrade).map(|inbound| task(inbound, peer.clone()));
        let stop = self.stop.clone();
        let served = async move {
            if let Some(work) = work
                && let Some(Err(error)) = stop.run_until_cancelled(work).await
            {
                debug!(%error, "stream aborted");
            }
        };
        served.in_current_span()
    }
}

/// Accepts a peer's next gossip message. While the peer exceeds its rate, messages stay queued in QUIC.
async fn next_gossip(peer: &Peer, paid: Instant) -> Result<quinn::RecvStream, quinn::ConnectionError> {
    if paid > Instant::now() + GOSSIP_AHEAD {
        tokio::time::sleep_until(paid - GOSSIP_AHEAD).await;
    }
    peer.connection.accept_uni().await
}

/// A unidirectional stream: one gossip message.
async fn recv_gossip(
    inbound: Arc<dyn PeerService>,
    peer: Arc<Peer>,
    mut recv: quinn::RecvStream,
) -> Result<(), CodecError> {
    let read = running_time::timeout(OPENING_TIMEOUT, recv.read_to_end(GOSSIP_BYTES_MAX)).await;
    let message = read
        .ok_or_else(|| CodecError::Broken("read timed out".into()))?
        .map_err(|error| CodecError::Broken(error.to_string()))?;
    inbound.gossip(peer.advertise, gossip::decode(message.into())?);
    Ok(())
}

/// A bidirectional stream: its header says what it is for.
async fn answer(
    inbound: Arc<dyn PeerService>,
    peer: Arc<Peer>,
    mut send: quinn::SendStream,
    mut recv: quinn::RecvStream,
) -> Result<(), CodecError> {
    let opening = running_time::timeout(
        OPENING_TIMEOUT,
        codec::read_frame_with::<StreamHeader, HeaderList>(&mut recv, OPENING_BYTES_MAX),
    );
    let (opening, headers) = match opening.await {
        Some(Ok(Some(opening))) => opening,
        Some(Ok(None)) => return Ok(()),
        Some(Err(error)) => {
            let refusal = Rejection::Malformed(error.to_string());
            let _ = codec::write_frame(&mut send, &Reply::Refused(refusal)).await;
            let _ = send.finish();
            let _ = recv.stop(code::BROKEN);
            return Err(error);
        }
        None => {
            let _ = send.reset(code::OVERLOADED);
            return Err(CodecError::Broken("read timed out".into()));
        }
    };
    match opening {
        StreamHeader::Hello(_) => Err(CodecError::Malformed("a second hello".into())),
        StreamHeader::Call(call) => {
            let span = if headers.is_empty() { Span::none() } else { trace::span!("answer", peer = %peer.name) };
            trace::continue_from(&span, &headers::map(headers).unwrap_or_default());
            let mut reply = tokio::select! {
                reply = inbound.call(&peer, call).instrument(span) => reply.for_revision(peer.revision),
                _ = send.stopped() => return Ok(()),
            };
            match reply.failure_kind().copied() {
                Some(kind) => codec::write_frame(&mut send, &(reply, kind)).await?,
                None => codec::write_frame(&mut send, &reply).await?,
            }
            let _ = send.finish();
            Ok(())
        }
        StreamHeader::Feed(position) => {
            let deltas = inbound.feed(&peer.name, position);
            drop((inbound, peer));
            tell(deltas, send).await
        }
        StreamHeader::Watch => {
            let Some(news) = inbound.watch(&peer.name) else {
                let _ = send.reset(code::OVERLOADED);
                return Ok(());
            };
            drop((inbound, peer));
            tell(news, send).await
        }
        StreamHeader::Multiplex => multiplex_server::answer(inbound, &peer, send, None, recv).await,
        StreamHeader::MultiplexPaired(pair) => multiplex_server::answer_paired(inbound, &peer, pair, send, recv).await,
        StreamHeader::LargeReplies(pair) => {
            peer.pairing.offer(pair, send);
            Ok(())
        }
        StreamHeader::Exchange(head) => exchange::answer(inbound, &peer, head, send, recv).await,
    }
}

/// Sends one item after the other, until there are no more or the peer stops reading.
async fn tell<T: Serialize>(mut told: BoxStream<'static, T>, mut send: quinn::SendStream) -> Result<(), CodecError> {
    loop {
        let next = tokio::select! {
            next = told.next() => next,
            _ = send.stopped() => return Ok(()),
        };
        let Some(next) = next else { break };
        let bytes = codec::frame(&next)?;
        if bytes.len() > FRAME_BYTES_MAX {
            return Err(CodecError::TooLong { bytes: bytes.len(), limit: FRAME_BYTES_MAX });
        }
        codec::write(&mut send, bytes.into()).await.map_err(|error| CodecError::Broken(error.to_string()))?;
    }
    let _ = send.finish();
    Ok(())
}
