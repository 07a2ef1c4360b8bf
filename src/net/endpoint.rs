//! The endpoint of one node: how it starts and stops, and its counters.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::{
        Arc, Mutex, OnceLock, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use quinn::{ClientConfig, Endpoint, EndpointConfig, ServerConfig, TransportConfig};
use quinn_proto::RandomConnectionIdGenerator;
use tokio::sync::{Semaphore, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::debug;

use super::{
    address::OwnAddress,
    catch_up::CatchingUp,
    errors::code,
    failures::HandshakeFailures,
    identity::{Identity, ShownCertificate},
    no_socket::NoSocket,
    peer_service::PeerService,
    pulse::Pulses,
    slot::{ConnectionState, Heard},
    transport::{DIAL_TIMEOUT, HANDSHAKES_MAX, payload_max, transport},
    wire::{HelloRefusal, REVISION, REVISION_OLDEST},
};
use crate::{
    config::Profile,
    core::membership::grace_max,
    key::NodeName,
    util::rate_limiter::KeyedRateLimiter,
    world::{Sessions, Socket, World},
};
use futures::FutureExt;

/// The goodbyes that wait for the next round of membership.
const GOODBYES_MAX: usize = 64;

/// A peer that is dialled and sends nothing at all is dialled again after this number of assumed
/// round trips, but not before this time. QUIC repeats its first packet after 3, 9, 21 and 45 of
/// them: after the third, a new dial finds a link that is back sooner than a longer wait does. A
/// peer that has answered gets [`DIAL_TIMEOUT`], for it may just be busy.
const SILENT_ROUND_TRIPS: u32 = 22;
const SILENT_MIN: Duration = Duration::from_millis(1_100);
/// The round trips of a handshake and its hello. An overloaded member may need the grace period of `local_health` for each.
const HANDSHAKE_ROUND_TRIPS: u32 = 3;
/// The shortest time between two stateless resets. A peer that uses a connection that this end has
/// given up gets one, and dials again. With this value, a node with hundreds of peers resets all of
/// them at once after a crash or a cut; quinn's default allows 50 a second. A flood of strange
/// packets still costs no more than 10,000 resets a second, each shorter than the packet that it
/// answers.
const RESET_INTERVAL: Duration = Duration::from_micros(100);
/// Gossip messages in flight at once; more are dropped, as a datagram would be.
const GOSSIP_IN_FLIGHT_MAX: usize = 512;

/// The endpoint of one node and its connections. Cheap to share; everything it spawned ends with
/// [`Net::close`].
pub(crate) struct Net {
    pub(super) name: NodeName,
    pub(super) incarnation: AtomicU64,
    pub(crate) address: OwnAddress,
    pub(crate) failures: HandshakeFailures,
    /// The name and incarnation of each peer that closes its connection because it stops.
    pub(crate) goodbyes: tokio::sync::broadcast::Sender<(NodeName, u64)>,
    pub(super) endpoint: Endpoint,
    pub(super) slots: Mutex<BTreeMap<SocketAddr, ConnectionState>>,
    pub(super) inbound: OnceLock<Weak<dyn PeerService>>,
    pub(super) tasks: TaskTracker,
    pub(super) stop: CancellationToken,
    /// Makes the `open` connections close gracefully.
    pub(super) closing: CancellationToken,
    pub(super) open: TaskTracker,
    pub(super) gossip_in_flight: Arc<Semaphore>,
    /// The addresses for which a gossip message waits for a connection.
    pub(super) gossip_dials: Mutex<BTreeSet<SocketAddr>>,
    pub(super) gossip_messages: AtomicU64,
    pub(super) gossip_bytes: AtomicU64,
    pub(super) gossip_largest: AtomicU64,
    pub(super) handshakes: Arc<Semaphore>,
    /// The handshake rate limiter, by source address.
    pub(super) handshakes_had: Mutex<KeyedRateLimiter<IpAddr>>,
    pub(super) refused: watch::Sender<Option<HelloRefusal>>,
    /// This node's current TLS identity.
    proof: ArcSwap<Proof>,
    transport: Arc<TransportConfig>,
    /// The addresses with a patient dial in progress.
    pub(super) patient_dials: Mutex<BTreeMap<SocketAddr, Heard>>,
    /// What a simulated world puts in the place of TLS.
    insecure: Option<Sessions>,
    /// The revision of the messages that this node uses.
    pub(super) revision: u16,
    /// The timeout for the first packet from a dialled peer.
    pub(super) silence_max: Duration,
    /// The extra time that a handshake with an overloaded member may take.
    pub(super) grace: Duration,
    pub(super) pulses: Arc<Pulses>,
}

/// QUIC's statistics of the connection to a peer. They restart with each connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Link {
    pub(crate) round_trip: Duration,
    pub(crate) packets_sent: u64,
    pub(crate) packets_lost: u64,
    /// Send calls to the kernel. With segmentation offload, each carries several packets.
    pub(crate) batches_sent: u64,
    pub(crate) bytes_sent: u64,
    pub(crate) bytes_received: u64,
}

impl Link {
    fn of(connection: &quinn::Connection) -> Self {
        let stats = connection.stats();
        Self {
            round_trip: stats.path.rtt,
            packets_sent: stats.path.sent_packets,
            packets_lost: stats.path.lost_packets,
            batches_sent: stats.udp_tx.ios,
            bytes_sent: stats.udp_tx.bytes,
            bytes_received: stats.udp_rx.bytes,
        }
    }
}

/// The client side of a node's TLS identity.
struct Proof {
    client: ClientConfig,
    shown: ShownCertificate,
}

/// The configurations of both sides of a connection.
fn proof(identity: Identity, insecure: Option<Sessions>, transport: &Arc<TransportConfig>) -> (ServerConfig, Proof) {
    let (server, client) = insecure.unwrap_or((identity.server, identity.client));
    let mut server = ServerConfig::with_crypto(server);
    server.transport_config(transport.clone()).migration(false).max_incoming(HANDSHAKES_MAX);
    let mut client = ClientConfig::new(client);
    client.transport_config(transport.clone());
    (server, Proof { client, shown: identity.shown })
}

impl Net {
    /// Creates the endpoint. Nothing is accepted before [`Net::serve`]. If the advertised address has
    /// port 0, the bound port takes its place.
    pub(crate) fn new(
        world: &dyn World,
        name: NodeName,
        identity: Identity,
        (socket, runtime): Socket,
        advertise: Option<SocketAddr>,
        profile: &Profile,
    ) -> std::io::Result<Arc<Self>> {
        let bound = socket.local_addr()?;
        let mut transport = transport(profile, &world.limits());
        world.adjust_transport(&mut transport);
        let transport = Arc::new(transport);
        let mut config =
            EndpointConfig::new(Arc::new(ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &identity.reset_key)));
        let mut seed = [0; 32];
        rand::Rng::fill_bytes(&mut crate::world::rng(world), &mut seed);
        config.rng_seed(Some(seed)).min_reset_interval(RESET_INTERVAL);
        // Peers probe no further than this, whatever the path allows.
        config.max_udp_payload_size(payload_max(profile)).map_err(std::io::Error::other)?;
        // quinn's other identifiers carry a mark of the running endpoint: it would not reset connections from before a restart.
        config.cid_generator(|| Box::new(RandomConnectionIdGenerator::default()));
        let insecure = world.insecure_sessions(&name);
        let (server, proof) = proof(identity, insecure.clone(), &transport);
        let pulses = Arc::new(Pulses::new(profile.idle_timeout));
        let runtime = Arc::new(CatchingUp { runtime, pulses: pulses.clone() });
        let endpoint = Endpoint::new_with_abstract_socket(config, Some(server), socket, runtime)?;
        Ok(Arc::new(Self {
            name,
            incarnation: AtomicU64::new(0),
            address: OwnAddress::new(match advertise {
                Some(address) if address.port() == 0 => SocketAddr::new(address.ip(), bound.port()),
                Some(address) => address,
                None => bound,
            }),
            failures: HandshakeFailures::default(),
            goodbyes: tokio::sync::broadcast::Sender::new(GOODBYES_MAX),
            endpoint,
            slots: Mutex::default(),
            inbound: OnceLock::new(),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
            closing: CancellationToken::new(),
            open: TaskTracker::new(),
            gossip_in_flight: Arc::new(Semaphore::new(GOSSIP_IN_FLIGHT_MAX)),
            gossip_dials: Mutex::default(),
            gossip_messages: AtomicU64::new(0),
            gossip_bytes: AtomicU64::new(0),
            gossip_largest: AtomicU64::new(0),
            handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
            handshakes_had: Mutex::default(),
            refused: watch::Sender::new(None),
            proof: ArcSwap::from_pointee(proof),
            transport,
            patient_dials: Mutex::default(),
            insecure,
            revision: if world.is_previous_release() { REVISION_OLDEST } else { REVISION },
            silence_max: (profile.initial_rtt * SILENT_ROUND_TRIPS).clamp(SILENT_MIN, DIAL_TIMEOUT),
            grace: grace_max(profile) * HANDSHAKE_ROUND_TRIPS,
            pulses,
        }))
    }

    /// Polls `work` once, and spawns it only if it is pending. On a busy node, each new task would wait to be scheduled.
    pub(super) fn run_or_spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let mut work = Box::pin(work);
        if work.as_mut().now_or_never().is_none() {
            self.tasks.spawn(work);
        }
    }

    /// Where other nodes reach this one.
    pub(crate) fn advertise(&self) -> SocketAddr {
        self.address.get()
    }

    /// Why others reject this node's certificate at `unix_ms`; `None` if they accept it.
    pub(crate) fn certificate_rejection(&self, unix_ms: u64) -> Option<String> {
        self.proof.load().shown.rejection(unix_ms)
    }

    /// Returns the certificates that this node would show in a handshake now.
    pub(crate) fn certificate_chain(&self) -> Vec<Vec<u8>> {
        self.proof.load().shown.chain()
    }

    /// Returns the public key of each certificate authority that this node accepts. Each cluster key yields one authority.
    pub(crate) fn authority_keys(&self) -> Vec<Vec<u8>> {
        self.proof.load().shown.authority_keys()
    }

    /// Returns whether this node's current cluster key or authority covers `chain`.
    pub(crate) fn trusts(&self, chain: &[Vec<u8>], unix_ms: u64) -> bool {
        self.proof.load().shown.trusts(chain, unix_ms)
    }

    /// Replaces the TLS identity. Established connections continue.
    pub(crate) fn replace_identity(&self, identity: Identity) {
        let (server, proof) = proof(identity, self.insecure.clone(), &self.transport);
        self.endpoint.set_server_config(Some(server));
        self.proof.store(Arc::new(proof));
    }

    /// The configuration for dials.
    pub(super) fn client(&self) -> ClientConfig {
        self.proof.load().client.clone()
    }

    /// The last refusal from a dialled node, if no node has accepted us since.
    pub(crate) fn refusals(&self) -> watch::Receiver<Option<HelloRefusal>> {
        self.refused.subscribe()
    }

    /// Records a refusal of this node that did not come in a hello.
    #[cfg(feature = "etcd-coordination")]
    pub(crate) fn refuse(&self, refusal: HelloRefusal) {
        self.refused.send_replace(Some(refusal));
    }

    /// Returns the number of gossip messages sent, their bytes after compression, and the largest size before it.
    pub(crate) fn gossip_sent(&self) -> (u64, u64, u64) {
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        (read(&self.gossip_messages), read(&self.gossip_bytes), read(&self.gossip_largest))
    }

    /// The number of connections that are up.
    pub(crate) fn connections(&self) -> usize {
        let slots = self.slots.lock().expect("no panic under this lock");
        slots.values().filter(|slot| matches!(slot, ConnectionState::Up(peer) if peer.is_open())).count()
    }

    /// The state of the link to each peer that is connected.
    pub(crate) fn links(&self) -> BTreeMap<NodeName, Link> {
        let slots = self.slots.lock().expect("no panic under this lock");
        let open = slots.values().filter_map(|slot| match slot {
            ConnectionState::Up(peer) if peer.is_open() => Some(peer),
            _ => None,
        });
        open.map(|peer| (peer.name.clone(), Link::of(&peer.connection))).collect()
    }

    /// Takes on a new incarnation. Peers have to learn it, so all connections are closed.
    pub(crate) fn reincarnate(&self, incarnation: u64) {
        self.incarnation.store(incarnation, Ordering::Release);
        let slots = std::mem::take(&mut *self.slots.lock().expect("no panic under this lock"));
        for slot in slots.into_values() {
            if let ConnectionState::Up(peer) = slot {
                peer.connection.close(code::RESTARTED, b"restarted");
            }
        }
    }

    /// Stops everything and waits, at most `timeout`, until peers know that connections are
    /// closed. Then the port is free.
    pub(crate) async fn close(&self, timeout: Duration) {
        self.closing.cancel();
        self.open.close();
        let _ = tokio::time::timeout(timeout, self.open.wait()).await;
        self.abort();
        self.tasks.close();
        let told = async {
            self.tasks.wait().await;
            self.endpoint.wait_idle().await;
        };
        if tokio::time::timeout(timeout, told).await.is_err() {
            debug!("peers did not acknowledge the end of their connections");
        }
        // The endpoint also keeps the socket that it had before.
        for _ in 0..2 {
            if let Err(error) = self.endpoint.rebind_abstract(Arc::new(NoSocket)) {
                debug!(%error, "the port is free when the last client is dropped");
            }
        }
    }

    /// Stops everything at once; tasks end as they are next polled.
    pub(crate) fn abort(&self) {
        self.stop.cancel();
        self.endpoint.close(code::SHUTDOWN, b"stopped");
        self.slots.lock().expect("no panic under this lock").clear();
    }
}
