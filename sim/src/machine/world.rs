//! The machine below one simulated node: a socket on the fabric, a disk, a wall clock that may be
//! wrong, a generator.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, OnceLock, atomic::AtomicI64},
    time::Duration,
};

use datad_gossip::{
    internal::{
        limits::Limits,
        world::{self, Disk, Sessions, Socket, Step, World},
    },
    key::NodeName,
};
use futures::future::BoxFuture;
use rand::{Rng, SeedableRng, rngs::StdRng};
use tokio::runtime::{self, Handle};

use super::{
    disk::SimDisk,
    fabric::Fabric,
    plaintext,
    socket::{FabricSocket, VirtualRuntime},
    wall_clock::WallClock,
};
use crate::model::Clock;

/// The folder of a node's records.
const RECORDS: &str = "/node";
/// Streams of a connection of a lean node: more than an idle pair of nodes uses. quinn reserves memory for each.
const LEAN_STREAMS: u32 = 16;
/// How long a resolver waits for a name server that is down.
const DNS_TIMEOUT: Duration = Duration::from_secs(2);

/// The name that resolves to all running machines, like a headless Service of Kubernetes.
pub(crate) const ALL_PODS: &str = "pods:7000";

/// The error of a wall clock, in milliseconds. A handle; clones belong to the same clock.
pub type Skew = Arc<AtomicI64>;

type StepHook = fn(Step<'_>) -> Option<BoxFuture<'static, ()>>;

/// One start of one simulated machine.
#[derive(Debug)]
pub struct SimWorld {
    fabric: Fabric,
    disk: Option<Arc<dyn Disk>>,
    rng: Mutex<StdRng>,
    wall_clock: WallClock,
    /// The process of its node.
    runtime: OnceLock<runtime::Id>,
    limits: Limits,
    is_behind: bool,
    is_plaintext: bool,
    is_lean: bool,
    /// The machine's first address, for a node that listens on all interfaces.
    interface: IpAddr,
    before_step: StepHook,
}

impl SimWorld {
    /// A machine on `fabric`.
    #[must_use]
    pub fn new(fabric: Fabric, disk: &SimDisk, seed: u64, clock: Clock, skew: Skew, limits: Limits) -> Self {
        let disk = world::records(disk.files(), RECORDS);
        Self {
            fabric,
            disk: Some(disk),
            rng: Mutex::new(StdRng::seed_from_u64(seed)),
            wall_clock: WallClock { clock, skew_ms: skew },
            runtime: OnceLock::new(),
            limits,
            is_behind: false,
            is_plaintext: false,
            is_lean: false,
            interface: Ipv4Addr::UNSPECIFIED.into(),
            before_step: |_| None,
        }
    }

    pub(crate) fn with_interface(self, interface: IpAddr) -> Self {
        Self { interface, ..self }
    }

    pub(crate) fn with_step_hook(self, before_step: StepHook) -> Self {
        Self { before_step, ..self }
    }

    pub(crate) fn without_data_folder(self) -> Self {
        Self { disk: None, ..self }
    }

    /// Sets whether the node uses the protocol and the capabilities of release 0.7.0.
    #[must_use]
    pub fn behind(self, is_behind: bool) -> Self {
        Self { is_behind, ..self }
    }

    /// The same; the node may use no cryptography, and little memory for each peer.
    #[must_use]
    pub fn saving(self, is_plaintext: bool, is_lean: bool) -> Self {
        Self { is_plaintext, is_lean, ..self }
    }
}

impl World for SimWorld {
    fn bind(&self, listen: SocketAddr) -> io::Result<Socket> {
        if let Ok(runtime) = Handle::try_current() {
            self.runtime.get_or_init(|| runtime.id());
        }
        let listen = if listen.ip().is_unspecified() { SocketAddr::new(self.interface, listen.port()) } else { listen };
        Ok((FabricSocket::bind(&self.fabric, listen), Arc::new(VirtualRuntime)))
    }

    fn source_for(&self, target: SocketAddr) -> io::Result<IpAddr> {
        if target.ip().is_loopback() {
            return Ok(Ipv4Addr::LOCALHOST.into());
        }
        Ok(self.fabric.with_addresses(|addresses| addresses.current((self.interface, 0).into())).ip())
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        Box::pin(async move {
            if address == ALL_PODS
                && self.fabric.with_addresses(|addresses| !addresses.without_dns.contains(&self.interface))
            {
                return Ok(self.fabric.bound_addresses());
            }
            let look_up = || self.fabric.with_addresses(|addresses| addresses.resolve(self.interface, address));
            if let Some(found) = address.parse().ok().or_else(look_up) {
                return Ok(vec![found]);
            }
            tokio::time::sleep(DNS_TIMEOUT).await;
            Err(io::ErrorKind::TimedOut.into())
        })
    }

    fn disk(&self) -> Option<Arc<dyn Disk>> {
        self.disk.clone()
    }

    fn unix_ms(&self) -> u64 {
        self.wall_clock.unix_ms()
    }

    fn is_simulated(&self) -> bool {
        true
    }

    fn is_current(&self) -> bool {
        // A property is checked outside of all machines.
        Handle::try_current().map_or(true, |runtime| self.runtime.get() == Some(&runtime.id()))
    }

    /// Any fixed text would do. With another one, each seed has another run, and those in `bugs/` and `regressions/` may stop
    /// showing their faults.
    fn program_version(&self) -> &str {
        "0.2.999"
    }

    fn is_previous_release(&self) -> bool {
        self.is_behind
    }

    fn before(&self, step: Step<'_>) -> Option<BoxFuture<'static, ()>> {
        (self.before_step)(step)
    }

    fn insecure_sessions(&self, name: &NodeName) -> Option<Sessions> {
        self.is_plaintext.then(|| plaintext::sessions(name))
    }

    fn adjust_transport(&self, transport: &mut quinn::TransportConfig) {
        // Without jumbo frames, so that small values span several packets.
        transport.mtu_discovery_config(Some(quinn::MtuDiscoveryConfig::default().upper_bound(1_472).clone()));
        if self.is_lean {
            transport.max_concurrent_bidi_streams(LEAN_STREAMS.into()).max_concurrent_uni_streams(LEAN_STREAMS.into());
        }
    }

    fn virtual_nodes(&self) -> Option<u32> {
        self.is_lean.then_some(1)
    }

    fn limits(&self) -> Limits {
        self.limits.clone()
    }

    fn seed(&self) -> u64 {
        self.rng.lock().expect("nothing panics while it holds this lock").next_u64()
    }
}
