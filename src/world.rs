//! Everything a node uses of its machine: sockets, a little disk space, the wall clock, randomness.
//!
//! This is where the deterministic simulator replaces the world. Nothing else in a node may open a
//! socket, read the wall clock or draw from the operating system's generator. Monotonic time is not
//! here: nodes use tokio's, which a paused runtime already controls.

use std::{
    fmt, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::{SystemTime, UNIX_EPOCH},
};

use async_trait::async_trait;
use bytes::Bytes;
use quinn::{AsyncUdpSocket, Runtime, TokioRuntime, TransportConfig, crypto};
use rand::{SeedableRng, rngs::StdRng};

pub use crate::durable::{About, FileSystem, Listed, OpenAs, OpenFile, Space, Work};
use crate::{durable::Durable, key::NodeName, limits::Limits};

/// Bytes of socket buffer that a node asks of the kernel. Large enough for a burst of a full send
/// window; the kernel may grant less (`net.core.rmem_max`).
const SOCKET_BUFFER_BYTES: usize = 4 << 20;

/// A bound UDP socket and the runtime that drives it, as quinn wants them.
pub type Socket = (Arc<dyn AsyncUdpSocket>, Arc<dyn Runtime>);

/// What starts the sessions of connections that a node accepts, and of those that it dials.
pub type Sessions = (Arc<dyn crypto::ServerConfig>, Arc<dyn crypto::ClientConfig>);

/// The machine as a node sees it.
pub trait World: Send + Sync + fmt::Debug + 'static {
    /// Binds the one UDP socket of a node.
    ///
    /// # Errors
    /// The address is taken, or this machine does not have it.
    fn bind(&self, listen: SocketAddr) -> io::Result<Socket>;

    /// Where the node keeps its own small records; `None` for a node that remembers nothing.
    fn disk(&self) -> Option<Arc<dyn Disk>>;

    /// Milliseconds since 1970. The clock may jump; nodes use it only for times that they compare
    /// across machines or restarts.
    fn unix_ms(&self) -> u64;

    /// The address of this machine from which packets to `target` are sent. Sends nothing. A node
    /// that listens on all interfaces can be reached at this address by nodes in that direction.
    ///
    /// # Errors
    /// No route leads there, or this world does not know it.
    fn source_for(&self, target: SocketAddr) -> io::Result<IpAddr> {
        let _ = target;
        Err(io::ErrorKind::Unsupported.into())
    }

    /// A fresh seed for a generator. Each call returns a different one.
    fn seed(&self) -> u64;

    /// The version of the program, as the node tells it in gossip and events. It changes the size of messages, and with it their
    /// timing, so a world whose runs have to repeat across releases returns a fixed one.
    fn program_version(&self) -> &str {
        env!("CARGO_PKG_VERSION")
    }

    /// Whether the node uses only messages that the oldest supported version knows, as a node that is not
    /// upgraded yet. For tests of rolling upgrades.
    fn is_behind(&self) -> bool {
        false
    }

    /// Sessions that the node `name` uses in place of mutual TLS; `None` keeps TLS. Only for simulated networks: the
    /// node ignores its credentials, and trusts the [`NodeName`] that a session returns as the identity of its peer.
    fn insecure_sessions(&self, name: &NodeName) -> Option<Sessions> {
        let _ = name;
        None
    }

    /// Changes the settings of QUIC that the node has chosen. For tests; the usual world changes nothing.
    fn adjust_transport(&self, transport: &mut TransportConfig) {
        let _ = transport;
    }

    /// How many points a node of usual weight has on the ring; `None` keeps the usual number. Only for simulated clusters,
    /// in which all nodes get the same answer: nodes with different rings do not agree on the owners of a key.
    fn virtual_nodes(&self) -> Option<u32> {
        None
    }

    /// Sizes and times inside the node. The usual ones, unless a test wants to see what happens at
    /// others. They have to pass [`Limits::check`].
    fn limits(&self) -> Limits {
        Limits::default()
    }
}

/// A generator for one purpose, seeded by the world.
pub(crate) fn rng(world: &dyn World) -> StdRng {
    StdRng::seed_from_u64(world.seed())
}

/// A few small named records. Each is replaced as a whole or added to, and is durable when the call
/// returns.
#[async_trait]
pub trait Disk: Send + Sync + fmt::Debug + 'static {
    /// The record, if it was ever written.
    ///
    /// # Errors
    /// The medium failed.
    async fn read(&self, name: &str) -> io::Result<Option<Bytes>>;

    /// Replaces the record; after a crash it is the old or the new one, never a mixture.
    ///
    /// # Errors
    /// The old record still stands.
    async fn replace(&self, name: &str, bytes: Bytes) -> io::Result<()>;

    /// Adds to the end of the record, which is empty at first. After a crash or an error, the
    /// record has all that was there before, and any part of `bytes`. The caller has to recognise a
    /// torn end, and to [replace](Disk::replace) the record before it adds more.
    ///
    /// # Errors
    /// As after a crash.
    async fn append(&self, name: &str, bytes: Bytes) -> io::Result<()>;
}

/// The records of a node in a folder of this file system: what a real node uses. `folder` is created
/// when it is first needed.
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
    /// A machine whose node keeps its records in `folder`, which is created when first needed.
    #[must_use]
    pub fn with_folder(folder: impl Into<PathBuf>) -> Self {
        Self { folder: Some(Folder::new(folder.into(), Durable::default())) }
    }
}

#[expect(clippy::disallowed_methods, reason = "this is where they are allowed")]
impl World for Machine {
    fn bind(&self, listen: SocketAddr) -> io::Result<Socket> {
        let socket = UdpSocket::bind(listen)?;
        let options = socket2::SockRef::from(&socket);
        // Best effort: a small buffer costs throughput, not correctness.
        let _ = options.set_recv_buffer_size(SOCKET_BUFFER_BYTES);
        let _ = options.set_send_buffer_size(SOCKET_BUFFER_BYTES);
        let runtime: Arc<dyn Runtime> = Arc::new(TokioRuntime);
        Ok((runtime.wrap_udp_socket(socket)?, runtime))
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
        // Connecting a datagram socket looks the route up, and no more.
        socket.connect(target)?;
        Ok(socket.local_addr()?.ip())
    }

    fn seed(&self) -> u64 {
        rand::random()
    }
}

/// Records as files in one folder. A handle; clones share the folder.
#[derive(Debug, Clone)]
pub(crate) struct Folder {
    path: PathBuf,
    durable: Durable,
    /// Whether this process has made the folder durable, with the names in it. Held during each
    /// operation, because an operation that has begun continues after its caller is gone.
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
        let (file, is_durable) = (self.path.join(name), self.is_durable.clone());
        let done = self.durable.run(move |durable| {
            // An operation that panicked leaves the same state as a crash.
            work(durable, &file, &mut is_durable.lock().unwrap_or_else(PoisonError::into_inner))
        });
        done.await
    }

    /// The same, in a folder that is there and lasts.
    async fn change(
        &self,
        name: &str,
        change: impl FnOnce(&Durable, &Path) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let folder = self.path.clone();
        let changed = self.on(name, move |durable, file, is_durable| {
            if !*is_durable || !durable.exists(&folder)? {
                durable.create_folder(&folder)?;
                // An earlier process may have been killed between a file and its name.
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
