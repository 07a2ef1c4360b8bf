//! chitchat's messages on our QUIC streams.
//!
//! chitchat expects a datagram socket: sending never waits and may lose messages, receiving never
//! fails. An error from `recv` would end its loop for good, so bad messages are dropped here. Their
//! size was limited when they were read, and [`super::identities`] keeps chitchat's answers below
//! chitchat's limit.
//!
//! **A remembered address leads only to a known member.** A node of another cluster with the same key may have got it since, and one
//! exchange would merge the clusters. So an exchange starts only with a seed, or with the member that was meant.

use std::{
    net::SocketAddr,
    sync::{Arc, MutexGuard},
};

use async_trait::async_trait;
use bytes::Bytes;
use chitchat::{
    ChitchatMessage, Deserializable, Serializable,
    transport::{Socket, Transport},
};
use tokio::{
    sync::{Mutex, OwnedMutexGuard, mpsc},
    time::Instant,
};
use tracing::{debug, error};

use super::{Parts, identities::Identities};
use crate::{core::membership::Pacing, key::NodeName, net::wire::GOSSIP_BYTES_MAX};

/// Messages that wait to be read; the next round replaces old information anyway.
const INBOX_MAX: usize = 256;

/// A message and the address of its sender.
pub(crate) type Gossip = (SocketAddr, Bytes);

/// Returns the queue from which chitchat takes received gossip.
pub(crate) fn gossip_channel() -> (mpsc::Sender<Gossip>, mpsc::Receiver<Gossip>) {
    mpsc::channel(INBOX_MAX)
}

/// The socket writes them, and the membership actor reads them.
#[derive(Clone)]
pub(super) struct SharedIdentities(Arc<std::sync::Mutex<Identities>>);

impl SharedIdentities {
    pub(super) fn new(identities: Identities) -> Self {
        Self(Arc::new(identities.into()))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Identities> {
        self.0.lock().expect("no panic under this lock")
    }
}

/// Opens sockets for chitchat. They share one state, so a new socket only starts working when the previous one has been dropped.
pub(super) struct QuicTransport(Arc<Mutex<QuicSocket>>);

impl QuicTransport {
    pub(super) fn new(node: Parts, inbox: mpsc::Receiver<Gossip>, identities: SharedIdentities) -> Self {
        let pacing = Pacing::new(node.context.config.profile.gossip_interval);
        Self(Arc::new(Mutex::new(QuicSocket {
            node: Arc::new(node),
            inbox,
            identities,
            pacing,
            origin: Instant::now(),
        })))
    }
}

#[async_trait]
impl Transport for QuicTransport {
    async fn open(&self, _listen_addr: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        Ok(Box::new(SocketLease { shared: self.0.clone(), held: None }))
    }
}

struct SocketLease {
    shared: Arc<Mutex<QuicSocket>>,
    held: Option<OwnedMutexGuard<QuicSocket>>,
}

impl SocketLease {
    async fn socket(&mut self) -> &mut QuicSocket {
        let held = match self.held.take() {
            Some(held) => held,
            None => self.shared.clone().lock_owned().await,
        };
        self.held.insert(held)
    }
}

#[async_trait]
impl Socket for SocketLease {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        self.socket().await.send(to, &message);
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        Ok(self.socket().await.recv().await)
    }
}

struct QuicSocket {
    node: Arc<Parts>,
    inbox: mpsc::Receiver<Gossip>,
    identities: SharedIdentities,
    pacing: Pacing,
    origin: Instant,
}

impl QuicSocket {
    fn send(&mut self, to: SocketAddr, message: &ChitchatMessage) {
        let is_opening = matches!(message, ChitchatMessage::Syn { .. });
        if !self.node.peers.net.is_connected(to) {
            self.pacing.reset(to);
        } else if is_opening && !self.pacing.admit(self.origin.elapsed(), to) {
            return;
        }
        let mut bytes = Vec::with_capacity(message.serialized_len());
        message.serialize(&mut bytes);
        if bytes.len() > GOSSIP_BYTES_MAX {
            error!(bytes = bytes.len(), "dropping an oversized gossip message");
            return;
        }
        let is_for_anyone = !is_opening || take_seed(&self.node, to);
        let gossiped = if is_for_anyone { Vec::new() } else { self.identities.lock().names_at(to) };
        let node = self.node.clone();
        self.node.peers.net.gossip(to, bytes.into(), move |name| {
            is_for_anyone || gossiped.iter().any(|other| other == name.as_str()) || is_known(&node, to, name)
        });
    }

    async fn recv(&mut self) -> (SocketAddr, ChitchatMessage) {
        loop {
            // The other end closes only when the node stops; there is nothing to report then.
            let Some((from, bytes)) = self.inbox.recv().await else { return std::future::pending().await };
            let Some(sifted) = self.identities.lock().sift(self.origin.elapsed(), from, &bytes) else {
                debug!(%from, "malformed gossip dropped");
                continue;
            };
            match ChitchatMessage::deserialize(&mut sifted.as_slice()) {
                Ok(message) => {
                    if matches!(message, ChitchatMessage::SynAck { .. }) {
                        self.pacing.reset(from);
                    }
                    return (from, message);
                }
                Err(error) => debug!(%from, %error, "malformed gossip dropped"),
            }
        }
    }
}

/// Returns true once after each lookup that has chosen `address`. Later it may have ceased to be a seed.
fn take_seed(node: &Parts, address: SocketAddr) -> bool {
    let chosen = node.gossip.seed_addresses.load();
    let is_chosen = chosen.contains(&address);
    if is_chosen {
        node.gossip
            .seed_addresses
            .publish(Arc::new(chosen.iter().copied().filter(|other| *other != address).collect()));
    }
    is_chosen
}

/// Returns whether the node that answers at `address` belongs to this cluster.
fn is_known(node: &Parts, address: SocketAddr, name: &NodeName) -> bool {
    // Storage machines may swap their addresses in a power failure.
    node.lookup.view.load().member(name).is_some_and(|member| member.address == address || !member.is_disposable())
        || node.gossip.unlisted.load().iter().any(|member| member.address == address && member.name == *name)
}

/// Reads gossip as a node does, from bytes that anything may have sent; see [`crate::malformed`].
#[cfg(any(test, fuzzing))]
pub(crate) fn read_gossip(bytes: &[u8]) {
    let address = SocketAddr::from(([127, 0, 0, 1], 1));
    let own = chitchat::ChitchatId::new("a".to_owned(), 1, address);
    let mut identities = Identities::new(own, std::time::Duration::from_secs(1));
    // Feed the message twice, because identities are admitted only after a heartbeat.
    for second in 0..2 {
        let sifted = identities.sift(std::time::Duration::from_secs(second), address, bytes);
        if let Some(sifted) = sifted {
            let _ = ChitchatMessage::deserialize(&mut sifted.as_slice());
        }
    }
}
