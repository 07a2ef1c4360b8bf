//! A node's interface to its machine: sockets, storage, the wall clock and randomness.
//!
//! The deterministic simulator replaces this interface, so no other part of a node may open a socket, read the wall
//! clock or use the system's random generator. Monotonic time comes from tokio, where a paused runtime controls it.

pub(crate) mod resources;

use std::{
    fmt, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::{SystemTime, UNIX_EPOCH},
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use quinn::{AsyncUdpSocket, Runtime, TokioRuntime, TransportConfig, crypto};
use rand::{SeedableRng, rngs::StdRng};

pub use self::resources::Resources;
pub use crate::fs::{About, FileSystem, Listed, OpenAs, OpenFile, Space, Work};
use crate::{fs::Durable, key::NodeName, limits::Limits};

/// The requested socket buffer size, enough for a full send window. The kernel may grant less (`net.core.rmem_max`).
const SOCKET_BUFFER_BYTES: usize = 4 << 20;

/// A bound UDP socket and the quinn runtime that drives it.
pub type Socket = (Arc<dyn AsyncUdpSocket>, Arc<dyn Runtime>);

/// The QUIC crypto configurations for incoming and outgoing connections.
pub type Sessions = (Arc<dyn crypto::ServerConfig>, Arc<dyn crypto::ClientConfig>);

/// A step of an application, for [`World::before`].
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Step<'a> {
    /// An actor of this type replies.
    Reply(&'a str),
    /// The application invalidates keys of this cache.
    Invalidation(&'a str),
    /// The node reports that an actor in memory has ended with an error.
    ActorFailure {
        /// The name of its type.
        actor: &'a str,
        /// The error of its handler.
        error: &'a str,
    },
}

/// The machine as a node sees it.
pub trait World: Send + Sync + fmt::Debug + 'static {
    /// Binds the node's UDP socket.
    ///
    /// # Errors
    /// The address is in use or not local.
    fn bind(&self, listen: SocketAddr) -> io::Result<Socket>;

    /// Returns the storage for the node's own state, or `None` if nothing is persisted.
    fn disk(&self) -> Option<Arc<dyn Disk>>;

    /// Returns the Unix time in milliseconds. It may jump, so nodes use it only for comparisons across machines or
    /// restarts.
    fn unix_ms(&self) -> u64;

    /// Returns the local address on the route to `target`, without sending anything. A node that listens on a wildcard
    /// address advertises it.
    ///
    /// # Errors
    /// There is no route, or the lookup is unsupported.
    fn source_for(&self, target: SocketAddr) -> io::Result<IpAddr> {
        let _ = target;
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Resolves `host:port`, by default with the system's resolver.
    ///
    /// # Errors
    /// The name is unknown, or no name server answers.
    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        Box::pin(async move { Ok(tokio::net::lookup_host(address).await?.collect()) })
    }

    /// Returns a new random seed on each call.
    fn seed(&self) -> u64;

    /// Returns the version reported in gossip and events. It affects message sizes and thus timing, so a simulation
    /// that must be reproducible across releases returns a constant.
    fn program_version(&self) -> &str {
        env!("CARGO_PKG_VERSION")
    }

    /// Returns whether to use only the protocol and the capabilities of release 0.7.0. For simulating rolling upgrades.
    fn is_previous_release(&self) -> bool {
        false
    }

    /// Returns a future that delays this step of the application. For simulators, which inject faults there.
    fn before(&self, step: Step<'_>) -> Option<BoxFuture<'static, ()>> {
        let _ = step;
        None
    }

    /// Returns whether the calling code runs on this machine. In a simulator, many machines share a process, and a
    /// [`Cache`](crate::Cache) must not use the node of another one.
    fn is_current(&self) -> bool {
        true
    }

    /// Returns whether this is a simulation. The node that loads a cached value then keeps the decoded copy, as in a
    /// [test cluster](crate::testing::Cluster).
    fn is_simulated(&self) -> bool {
        false
    }

    /// Returns a replacement for mutual TLS, or `None` to keep it. For simulated networks only: the node ignores its
    /// credentials and trusts the [`NodeName`] that a session reports for the peer.
    fn insecure_sessions(&self, name: &NodeName) -> Option<Sessions> {
        let _ = name;
        None
    }

    /// Adjusts the QUIC settings. For tests; does nothing by default.
    fn adjust_transport(&self, transport: &mut TransportConfig) {
        let _ = transport;
    }

    /// Overrides the number of virtual nodes for a member of default weight. For simulations only: all nodes must use
    /// the same value, or they disagree about owners.
    fn virtual_nodes(&self) -> Option<u32> {
        None
    }

    /// Returns what the node may use of the machine. It sizes the [lanes](crate::provider::Lane) of updates.
    fn resources(&self) -> Resources {
        Resources::default()
    }

    /// Returns the internal limits, which must pass [`Limits::check`].
    fn limits(&self) -> Limits {
        Limits::default()
    }
}

/// Creates a random generator seeded by the world.
pub(crate) fn rng(world: &dyn World) -> StdRng {
    StdRng::seed_from_u64(world.seed())
}

/// Storage for a few small named records. Every write is durable when it returns.
#[async_trait]
pub trait Disk: Send + Sync + fmt::Debug + 'static {
    /// Reads a record, or returns `None` if it does not exist.
    ///
    /// # Errors
    /// An I/O error.
    async fn read(&self, name: &str) -> io::Result<Option<Bytes>>;

    /// Atomically replaces a record.
    ///
    /// # Errors
    /// An I/O error. The record is not left partially written.
    async fn replace(&self, name: &str, bytes: Bytes) -> io::Result<()>;

    /// Appends to a record, creating it if necessary. After a crash or error, the previous content is intact but may be
    /// followed by part of `bytes`. The caller must detect the torn write and [replace](Disk::replace) the record
    /// before appending again.
    ///
    /// # Errors
    /// An I/O error, which may leave a torn write.
    async fn append(&self, name: &str, bytes: Bytes) -> io::Result<()>;
}

/// Returns a [`Disk`] that stores records as files in `folder`, which is created on first use.
#[must_use]
pub fn records(files: Arc<dyn FileSystem>, folder: impl Into<PathBuf>) -> Arc<dyn Disk> {
    Arc::new(Folder::new(folder.into(), Durable::on(files)))
}

/// The real machine.
#[derive(Debug, Default)]
pub struct Machine {
    folder: Option<Folder>,
}

impl Machine {
    /// Creates a machine that stores the node's records in `folder`, which is created on first use.
    #[must_use]
    pub fn with_folder(folder: impl Into<PathBuf>) -> Self {
        Self { folder: Some(Folder::new(folder.into(), Durable::default())) }
    }
}

#[expect(clippy::disallowed_methods, reason = "this is where they are allowed")]
impl World for Machine {
    fn bind(&self, listen: SocketAddr) -> io::Result<Socket> {
        let socket = socket2::Socket::new(socket2::Domain::for_address(listen), socket2::Type::DGRAM, None)?;
        if listen.ip() == Ipv6Addr::UNSPECIFIED {
            // The default depends on `net.ipv6.bindv6only`.
            socket.set_only_v6(false)?;
        }
        socket.bind(&listen.into())?;
        // Best effort: a small buffer costs throughput, not correctness.
        let _ = socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES);
        let _ = socket.set_send_buffer_size(SOCKET_BUFFER_BYTES);
        let runtime: Arc<dyn Runtime> = Arc::new(TokioRuntime);
        Ok((runtime.wrap_udp_socket(socket.into())?, runtime))
    }

    fn disk(&self) -> Option<Arc<dyn Disk>> {
        Some(Arc::new(self.folder.clone()?))
    }

    fn unix_ms(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }

    fn source_for(&self, target: SocketAddr) -> io::Result<IpAddr> {
        let any: IpAddr = if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0))?;
        // Connecting a UDP socket only looks up the route.
        socket.connect(target)?;
        Ok(socket.local_addr()?.ip())
    }

    fn seed(&self) -> u64 {
        rand::random()
    }

    fn resources(&self) -> Resources {
        Resources::detect()
    }
}

/// Records as files in one folder. A handle; clones share the folder.
#[derive(Debug, Clone)]
pub(crate) struct Folder {
    path: PathBuf,
    durable: Durable,
    /// Whether this process has synced the folder. The lock also serializes operations, which keep running when their
    /// caller is cancelled.
    is_durable: Arc<Mutex<bool>>,
}

impl Folder {
    pub(crate) fn new(path: PathBuf, durable: Durable) -> Self {
        Self { path, durable, is_durable: Arc::default() }
    }

    /// Runs `work` on the file of a record, after all operations that began earlier.
    async fn on<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce(&Durable, &Path, &mut bool) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let file = self.path.join(name);
        let is_durable = self.is_durable.clone();
        let done = self.durable.run(move |durable| {
            // An operation that panicked leaves the same state as a crash.
            work(durable, &file, &mut is_durable.lock().unwrap_or_else(PoisonError::into_inner))
        });
        done.await
    }

    /// Like [`Self::on`], but first creates and syncs the folder.
    async fn change(
        &self,
        name: &str,
        change: impl FnOnce(&Durable, &Path) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let folder = self.path.clone();
        let changed = self.on(name, move |durable, file, is_durable| {
            if !*is_durable || !durable.exists(&folder)? {
                durable.create_folder(&folder)?;
                // An earlier process may have died after syncing a file but before syncing the folder.
                durable.sync(&folder)?;
                *is_durable = true;
            }
            change(durable, file)
        });
        changed.await
    }
}

#[async_trait]
impl Disk for Folder {
    async fn read(&self, name: &str) -> io::Result<Option<Bytes>> {
        let read = self.on(name, |durable, file, _| match durable.read(file) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        });
        read.await
    }

    async fn replace(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.change(name, move |durable, file| durable.replace(file, &bytes)).await
    }

    async fn append(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.change(name, move |durable, file| durable.append(file, &bytes)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_record_is_what_was_last_written() {
        let folder = tempfile::tempdir().unwrap();
        let disk = Machine::with_folder(folder.path().join("below")).disk().unwrap();
        assert_eq!(disk.read("x").await.unwrap(), None);
        disk.replace("x", Bytes::from_static(b"one")).await.unwrap();
        disk.replace("x", Bytes::from_static(b"two")).await.unwrap();
        assert_eq!(disk.read("x").await.unwrap().unwrap(), "two");
        disk.append("x", Bytes::from_static(b" three")).await.unwrap();
        disk.append("y", Bytes::from_static(b"four")).await.unwrap();
        assert_eq!(disk.read("x").await.unwrap().unwrap(), "two three");
        assert_eq!(disk.read("y").await.unwrap().unwrap(), "four");
    }
}
