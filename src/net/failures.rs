//! The recent handshakes that have failed, in either direction, for health checks.

use std::{
    net::SocketAddr,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use tokio::time::Instant;

use crate::{
    core::membership::{Explained, Obstacle},
    util::ttl_map::TtlMap,
};

const ADDRESSES_MAX: usize = 64;
/// Longer than the time between two dials of a seed, and than a service manager's pause before a restart.
const TTL: Duration = Duration::from_secs(15);

type ByAddress = TtlMap<SocketAddr, Explained, Instant>;

pub(crate) struct HandshakeFailures(Mutex<ByAddress>);

impl Default for HandshakeFailures {
    fn default() -> Self {
        Self(Mutex::new(TtlMap::new(ADDRESSES_MAX)))
    }
}

impl HandshakeFailures {
    pub(super) fn record(&self, peer: SocketAddr, cause: Obstacle, reason: String) {
        let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
        self.lock().insert(peer, (cause, reason), Instant::now(), TTL);
    }

    pub(super) fn clear(&self, peer: SocketAddr) {
        self.lock().remove(&peer);
    }

    /// Returns the last failure with `peer`, unless that has connected since.
    pub(crate) fn last(&self, peer: SocketAddr) -> Option<Explained> {
        self.lock().get(&peer, Instant::now()).cloned()
    }

    /// Returns the last failure with each peer that has not connected since.
    pub(crate) fn recent(&self) -> Vec<(SocketAddr, Explained)> {
        let failures = self.lock();
        failures.keys().filter_map(|peer| Some((*peer, failures.get(peer, Instant::now())?.clone()))).collect()
    }

    fn lock(&self) -> MutexGuard<'_, ByAddress> {
        self.0.lock().expect("no panic under this lock")
    }
}
