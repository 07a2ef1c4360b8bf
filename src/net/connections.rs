//! One connection to each address: dialled when it is needed, and kept while both ends are up.

use std::{
    collections::btree_map::Entry,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::FutureExt;
use tokio::time::Instant;
use tracing::{debug, warn};

use super::{
    address::family_mismatch,
    endpoint::Net,
    errors::{DialError, code},
    identity,
    peer::Peer,
    refusal,
    slot::{ConnectionState, Dial},
    transport::DIAL_TIMEOUT,
    wire::{Hello, HelloRefusal, HelloReply, StreamHeader, calls::Vouch},
};
use crate::{
    core::membership::Obstacle,
    key::NodeName,
    util::{codec, running_time},
};

/// The minimum and maximum backoff after a failed dial. With the handshake timeout, they let a node use a restored link
/// within a second.
const REDIAL_MIN: Duration = Duration::from_millis(100);
const REDIAL_MAX: Duration = Duration::from_millis(200);
/// The number of addresses that are remembered. Only gossip about more members than this would fill
/// it.
const ADDRESSES_MAX: usize = 4096;

impl Net {
    /// The address from which another start of the node that sent `hello` has an open connection.
    pub(super) fn connected_elsewhere(&self, hello: &Hello) -> Option<SocketAddr> {
        let slots = self.slots.lock().expect("no panic under this lock");
        let open =
            slots.values().filter_map(|slot| if let ConnectionState::Up(peer) = slot { Some(peer) } else { None });
        let other = |peer: &&Arc<Peer>| peer.incarnation != hello.incarnation && peer.advertise != hello.advertise;
        open.filter(|peer| peer.name == hello.name && peer.is_open()).find(other).map(|peer| peer.advertise)
    }

    /// Whether there is an open connection with the node at `address`.
    pub(crate) fn is_connected(&self, address: SocketAddr) -> bool {
        let slots = self.slots.lock().expect("no panic under this lock");
        matches!(slots.get(&address), Some(ConnectionState::Up(peer)) if peer.is_open())
    }

    /// Returns the connection with the node at `address`, which may have closed.
    pub(crate) fn last_connection(&self, address: SocketAddr) -> Option<Arc<Peer>> {
        match self.slots.lock().expect("no panic under this lock").get(&address) {
            Some(ConnectionState::Up(peer)) => Some(peer.clone()),
            _ => None,
        }
    }

    /// Returns whether this node has dialled `address`, so far without success.
    pub(crate) fn has_dialled(&self, address: SocketAddr) -> bool {
        let slots = self.slots.lock().expect("no panic under this lock");
        matches!(slots.get(&address), Some(ConnectionState::Dialling(_) | ConnectionState::Down { .. }))
    }

    /// The peer at `address`, dialled if need be. With `expected`, a peer of another name is an
    /// error.
    ///
    /// Cancel safe: the dial goes on for the other callers that wait for it.
    pub(crate) async fn peer(
        self: &Arc<Self>,
        address: SocketAddr,
        expected: Option<&NodeName>,
    ) -> Result<Arc<Peer>, DialError> {
        let peer = match self.slot(address)? {
            Ok(peer) => peer,
            Err(dial) => dial.await?,
        };
        match expected {
            Some(name) if *name != peer.name => {
                Err(DialError::WrongName { address, expected: name.clone(), found: vec![peer.name.to_string()] })
            }
            _ => Ok(peer),
        }
    }

    /// An open connection, or the dial to wait for.
    fn slot(self: &Arc<Self>, address: SocketAddr) -> Result<Result<Arc<Peer>, Dial>, DialError> {
        if self.stop.is_cancelled() {
            return Err(DialError::Stopping);
        }
        // After a restart at the same address, gossip still names the earlier incarnation of this
        // node.
        if address == self.advertise() {
            return Err(DialError::Unreachable {
                address,
                cause: Obstacle::OwnAddress,
                reason: "it is this node's own".into(),
            });
        }
        if self.address.postpones(address) {
            self.check_family(address)?;
            let reason = "this machine has no route to it yet".into();
            return Err(DialError::Unreachable { address, cause: Obstacle::Timeout, reason });
        }
        let mut slots = self.slots.lock().expect("no panic under this lock");
        let failures = match slots.get(&address) {
            Some(ConnectionState::Up(peer)) if peer.is_open() => return Ok(Ok(peer.clone())),
            Some(ConnectionState::Dialling(dial)) => return Ok(Err(dial.clone())),
            Some(ConnectionState::Down { error, retry, .. }) if Instant::now() < *retry => return Err(error.clone()),
            Some(ConnectionState::Down { failures, .. }) => *failures,
            Some(ConnectionState::Up(peer)) => u32::from(said_goodbye(&peer.connection)),
            None => 0,
        };
        if slots.len() >= ADDRESSES_MAX && !slots.contains_key(&address) {
            slots.retain(|_, slot| !matches!(slot, ConnectionState::Down { .. }));
        }
        let net = self.clone();
        // Spawned, so that a caller that gives up does not cancel the dial.
        let task = self.tasks.spawn(async move { net.dial(address, failures).await });
        let dial = task.map(|ended| ended.unwrap_or(Err(DialError::Stopping))).boxed().shared();
        slots.insert(address, ConnectionState::Dialling(dial.clone()));
        Ok(Err(dial))
    }

    /// Fails if the socket cannot send to the address family of `address`.
    fn check_family(&self, address: SocketAddr) -> Result<(), DialError> {
        match self.endpoint.local_addr().ok().and_then(|local| family_mismatch(local, address)) {
            // The least specific cause: if a seed has both families, the failure in the usable one says more.
            Some(reason) => Err(DialError::Unreachable { address, cause: Obstacle::Other, reason }),
            None => Ok(()),
        }
    }

    async fn dial(self: Arc<Self>, address: SocketAddr, failures: u32) -> Result<Arc<Peer>, DialError> {
        let advertised = self.advertise();
        let attempt = running_time::timeout(DIAL_TIMEOUT, self.handshake(address, self.silence_max));
        let began = Instant::now();
        let outcome = tokio::select! {
            outcome = attempt => outcome.unwrap_or_else(|| {
                Err(DialError::Unreachable { address, cause: Obstacle::Timeout, reason: format!("no answer within {DIAL_TIMEOUT:?}") })
            }),
            () = self.stop.cancelled() => Err(DialError::Stopping),
        };
        let outcome = if advertised == self.advertise() {
            outcome
        } else {
            Err(DialError::Unreachable {
                address,
                cause: Obstacle::Other,
                reason: "this node's address has changed".into(),
            })
        };
        match &outcome {
            Ok(peer) => {
                self.keep(address, peer.clone());
                self.spawn_streams(address, peer.clone(), began.elapsed());
            }
            Err(error) => self.record_failure(address, error, failures + 1),
        }
        outcome
    }

    pub(super) fn record_failure(&self, address: SocketAddr, error: &DialError, failures: u32) {
        // A node with our name at our own address is this one: a seed list may name every node.
        let is_self = matches!(
            error,
            DialError::Refused { refusal: HelloRefusal::NameInUse { at, .. }, .. } if *at == self.advertise()
        );
        if failures <= 1 && !is_self && !matches!(error, DialError::Stopping) {
            warn!(%error, "cannot connect")
        } else {
            debug!(%error, failures, "cannot connect")
        }
        let pause = REDIAL_MIN.saturating_mul(1 << failures.min(6)).min(REDIAL_MAX);
        let mut slots = self.slots.lock().expect("no panic under this lock");
        // While we dialled, the other side may have connected to us.
        let is_connected = matches!(slots.get(&address), Some(ConnectionState::Up(peer)) if peer.is_open());
        // A connected peer is not dialled again, so nothing would clear its obsolete refusal.
        if let DialError::Refused { refusal, .. } = error
            && !is_self
            && (!is_connected || self.still_applies(refusal))
        {
            self.refused.send_replace(Some(refusal.clone()));
        }
        if !is_connected {
            if let DialError::Unreachable { cause, reason, .. } = error {
                self.failures.record(address, *cause, reason.clone());
            }
            slots.insert(
                address,
                ConnectionState::Down { error: error.clone(), failures, retry: Instant::now() + pause },
            );
        }
    }

    /// Connects to `address`, whose first packet has to arrive within `silence_max`.
    pub(super) async fn handshake(&self, address: SocketAddr, silence_max: Duration) -> Result<Arc<Peer>, DialError> {
        self.check_family(address)?;
        let unreachable = |(cause, reason)| DialError::Unreachable { address, cause, reason };
        // The name in the TLS hello is not the one that is verified: see identity.rs.
        let mut connecting = self
            .endpoint
            .connect_with(self.client(), address, "datad")
            .map_err(|error| unreachable((Obstacle::Other, error.to_string())))?;
        if running_time::timeout(silence_max, connecting.handshake_data()).await.is_none() {
            return Err(unreachable((Obstacle::Timeout, format!("no answer: nothing received for {silence_max:?}"))));
        }
        let connection = connecting.await.map_err(|error| unreachable(refusal::explain(&error)))?;
        let names = identity::names_of(&connection);
        self.note_answer(address, &names);
        let hello = self.hello();
        let greeting = async {
            let (mut send, mut recv) = connection.open_bi().await.map_err(|error| error.to_string())?;
            codec::write_frame(&mut send, &StreamHeader::Hello(hello)).await.map_err(|error| error.to_string())?;
            let _ = send.finish();
            let reply = codec::read_frame::<HelloReply>(&mut recv, codec::OPENING_BYTES_MAX).await;
            reply.map_err(|error| error.to_string())?.ok_or_else(|| "no reply to the hello".to_owned())
        };
        let reply = greeting
            .await
            .map_err(|reason| unreachable(refusal::refusal_of(&connection).unwrap_or((Obstacle::Other, reason))))?;
        let theirs = match reply {
            HelloReply::Welcome(hello) => hello,
            HelloReply::Refused(refusal) => return Err(DialError::Refused { address, refusal }),
        };
        if !names.iter().any(|name| name == theirs.name.as_str()) {
            connection.close(code::REFUSED, b"the certificate does not carry the name");
            return Err(DialError::WrongName { address, expected: theirs.name, found: names });
        }
        if let Some(reason) = theirs.check_revision().err().or_else(|| Some(self.outdated(&theirs)?.to_string())) {
            connection.close(code::REFUSED, reason.as_bytes());
            return Err(unreachable((Obstacle::Other, reason)));
        }
        Ok(Arc::new(Peer::new(theirs, self.revision, connection)))
    }

    pub(super) fn hello(&self) -> Hello {
        Hello {
            revision: self.revision,
            name: self.name.clone(),
            incarnation: self.incarnation.load(Ordering::Acquire),
            advertise: self.advertise(),
        }
    }

    /// Makes `peer` the connection for `address`, unless an open one of a newer incarnation is
    /// there, or one of the same incarnation that may have been made at the same time.
    ///
    /// A peer dials only if it has no connection to that address. So a connection from before the
    /// dial is either dead at the other end, though this end may not notice for seconds, or the
    /// peer knows it by another address, for instance that of a seed.
    pub(super) fn keep(&self, address: SocketAddr, peer: Arc<Peer>) {
        self.failures.clear(address);
        let mut slots = self.slots.lock().expect("no panic under this lock");
        // A peer that has a connection with this node, in either direction, accepts its identity.
        self.refused.send_if_modified(|refused| refused.take_if(|refusal| !self.still_applies(refusal)).is_some());
        match slots.entry(address) {
            Entry::Occupied(mut slot) => match slot.get() {
                ConnectionState::Up(old) if old.is_open() && old.name == peer.name && old.outranks(&peer) => {}
                ConnectionState::Up(old) => {
                    self.let_go(old.clone(), &peer);
                    slot.insert(ConnectionState::Up(peer));
                }
                _ => {
                    slot.insert(ConnectionState::Up(peer));
                }
            },
            Entry::Vacant(slot) => {
                slot.insert(ConnectionState::Up(peer));
            }
        }
    }

    /// Returns whether a refusal applies even after a peer has accepted this node. That peer may not know of the later
    /// incarnation that others have seen.
    fn still_applies(&self, refusal: &HelloRefusal) -> bool {
        let own = self.incarnation.load(Ordering::Acquire);
        matches!(refusal, HelloRefusal::Outdated { incarnation, .. } if *incarnation >= own)
    }

    /// Why a node that this node dialled is not a peer: it is an older start of a node that has
    /// started again. It receives this refusal when it dials this node.
    fn outdated(&self, theirs: &Hello) -> Option<HelloRefusal> {
        let inbound = self.inbound.get().and_then(std::sync::Weak::upgrade)?;
        let refusal = inbound.admit(theirs, None).err()?;
        matches!(refusal, HelloRefusal::Outdated { .. } | HelloRefusal::Stale { .. }).then_some(refusal)
    }

    /// Closes `old`, which `new` replaces, unless its other end is still there: requests in
    /// progress on it then go on. The [idle check](super::pulse) closes it if it is unused and the peer has too many connections.
    ///
    /// Requests on a dead connection do not wait for its idle timeout: QUIC ends idle connections
    /// silently, and waits ever longer before it repeats unacknowledged packets.
    fn let_go(&self, old: Arc<Peer>, new: &Peer) {
        let close = |old: &Peer| old.connection.close(code::SUPERSEDED, b"superseded");
        if old.name != new.name || old.incarnation != new.incarnation {
            return close(&old);
        }
        // Far less than the second within which a request has to be answered.
        let timeout = self.silence_max / 3;
        self.tasks.spawn(async move {
            let question = Vouch { keys: Vec::new(), ring: 0 };
            let reply = running_time::timeout(timeout, old.call(question, Duration::MAX)).await;
            if reply.is_none_or(|reply| reply.is_err_and(|error| !error.was_answered())) {
                debug!(peer = %old.name, "an older connection is dead");
                close(&old);
            }
        });
    }

    /// Frees the slot of a connection that has ended: a node that starts again may have another
    /// address.
    pub(super) fn forget(&self, address: SocketAddr, peer: &Arc<Peer>) {
        let mut slots = self.slots.lock().expect("no panic under this lock");
        if matches!(slots.get(&address), Some(ConnectionState::Up(kept)) if Arc::ptr_eq(kept, peer)) {
            slots.remove(&address);
            if said_goodbye(&peer.connection) {
                let _ = self.goodbyes.send((peer.name.clone(), peer.incarnation));
                // Until the node connects again by itself, a failed dial to it is not worth a
                // warning.
                let error = DialError::Unreachable { address, cause: Obstacle::Other, reason: "it has stopped".into() };
                slots.insert(address, ConnectionState::Down { error, failures: 1, retry: Instant::now() });
            }
        }
    }
}

/// Whether the peer closed the connection because it stops.
fn said_goodbye(connection: &quinn::Connection) -> bool {
    let Some(quinn::ConnectionError::ApplicationClosed(close)) = connection.close_reason() else { return false };
    [code::SHUTDOWN, code::ANSWERED].contains(&close.error_code)
}
