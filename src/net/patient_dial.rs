//! Dials a node that may be too busy for the usual timeouts.
//!
//! No caller waits for such a dial, and the usual ones go on beside it. So it delays no request, and a node that starts at that address
//! is found as soon as without it.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{Arc, MutexGuard},
};

use tokio::time::timeout;

use super::{endpoint::Net, transport::ACCEPT_TIMEOUT};
use crate::core::membership::Obstacle;

impl Net {
    /// Starts a patient dial if the last usual one has timed out, unless one is in progress.
    pub(crate) fn dial_patiently(self: &Arc<Self>, address: SocketAddr) {
        let has_timed_out = matches!(self.failures.last(address), Some((Obstacle::Timeout, _)));
        if !has_timed_out || self.address.postpones(address) || !self.patient_dials().insert(address) {
            return;
        }
        let net = self.clone();
        self.tasks.spawn(async move {
            net.stop.run_until_cancelled(net.connect_patiently(address)).await;
            net.patient_dials().remove(&address);
        });
    }

    /// Connects, and leaves it to the usual dials to report a failure.
    async fn connect_patiently(self: &Arc<Self>, address: SocketAddr) {
        let hello = self.hello();
        let mut client = self.client();
        client.transport_config(self.patient_transport.clone());
        let Ok(Ok(peer)) = timeout(ACCEPT_TIMEOUT, self.handshake(address, client, ACCEPT_TIMEOUT)).await else {
            return;
        };
        // This node's address or incarnation may have changed meanwhile.
        if hello == self.hello() {
            self.keep(address, peer.clone());
            self.spawn_streams(address, peer);
        }
    }

    fn patient_dials(&self) -> MutexGuard<'_, BTreeSet<SocketAddr>> {
        self.patient_dials.lock().expect("no panic under this lock")
    }
}
