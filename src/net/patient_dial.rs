//! Dials a node that may be too busy for the usual timeouts.
//!
//! No caller waits for such a dial, and the usual ones go on beside it. So it delays no request, and a node that starts at that address
//! is found as soon as without it.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    net::SocketAddr,
    sync::{Arc, MutexGuard},
};

use tokio::time::Instant;

use super::{
    endpoint::Net,
    slot::{ConnectionState, Heard},
    transport::ACCEPT_TIMEOUT,
};
use crate::{
    core::membership::{Obstacle, SignOfLife},
    key::NodeName,
    util::running_time,
};

impl Net {
    /// Starts a patient dial if the last usual one has timed out, unless one is in progress.
    pub(crate) fn dial_patiently(self: &Arc<Self>, address: SocketAddr) {
        let has_timed_out = matches!(self.failures.last(address), Some((Obstacle::Timeout, _)));
        if !has_timed_out || self.address.postpones(address) {
            return;
        }
        match self.patient_dials().entry(address) {
            Entry::Occupied(_) => return,
            Entry::Vacant(dial) => dial.insert(Heard::default()),
        };
        let net = self.clone();
        self.tasks.spawn(async move {
            net.stop.run_until_cancelled(net.connect_patiently(address)).await;
            net.patient_dials().remove(&address);
        });
    }

    /// Returns the evidence, if any, that the node with this name still runs at `address`.
    pub(crate) fn sign_of_life(&self, address: SocketAddr, name: &NodeName) -> Option<SignOfLife> {
        let is_meant =
            |slot: &ConnectionState| matches!(slot, ConnectionState::Up(it) if it.name == *name && it.is_open());
        if self.slots.lock().expect("no panic under this lock").get(&address).is_some_and(is_meant) {
            return Some(SignOfLife::Answer);
        }
        match self.patient_dials().get(&address)? {
            heard if heard.names.iter().any(|it| it == name.as_str()) => Some(SignOfLife::Answer),
            heard => heard.has_packet.then_some(SignOfLife::Packet),
        }
    }

    /// Returns whether a patient dial has got an answer. Further dials would only take the time that the node needs to finish it.
    pub(super) fn is_answering_slowly(&self, address: SocketAddr) -> bool {
        self.patient_dials().get(&address).is_some_and(|heard| !heard.names.is_empty())
    }

    /// Records that the start of a handshake has come from `address`.
    pub(super) fn note_packet(&self, address: SocketAddr) {
        if let Some(heard) = self.patient_dials().get_mut(&address) {
            heard.has_packet = true;
        }
    }

    /// Records that the node at `address` has shown a valid certificate with these names.
    pub(super) fn note_answer(&self, address: SocketAddr, names: &[String]) {
        if let Some(heard) = self.patient_dials().get_mut(&address) {
            heard.names = names.to_vec();
        }
    }

    /// Connects, and leaves it to the usual dials to report a failure.
    async fn connect_patiently(self: &Arc<Self>, address: SocketAddr) {
        let hello = self.hello();
        let began = Instant::now();
        let limit = ACCEPT_TIMEOUT + self.grace;
        let Some(Ok(peer)) = running_time::timeout(limit, self.handshake(address, limit)).await else { return };
        // This node's address or incarnation may have changed meanwhile.
        if hello == self.hello() {
            self.keep(address, peer.clone());
            self.spawn_streams(address, peer, began.elapsed());
        }
    }

    fn patient_dials(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, Heard>> {
        self.patient_dials.lock().expect("no panic under this lock")
    }
}
