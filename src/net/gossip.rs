//! Outgoing gossip messages: each has a stream of its own, and may be lost.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{Arc, MutexGuard, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;

use super::{endpoint::Net, wire::gossip::encode};
use crate::{key::NodeName, util::codec};

/// A gossip message that takes longer to send is out of date.
const GOSSIP_TIMEOUT: Duration = Duration::from_secs(1);
/// Above all other streams, or a heartbeat would take turns with a thousand transfers on the same connection.
const GOSSIP_PRIORITY: i32 = 1;

impl Net {
    /// Sends a gossip message to `address` if the node there `is_meant`, or drops it. Never blocks.
    pub(crate) fn gossip(
        self: &Arc<Self>,
        address: SocketAddr,
        message: Bytes,
        is_meant: impl Fn(&NodeName) -> bool + Send + Sync + 'static,
    ) {
        let Ok(permit) = self.gossip_in_flight.clone().try_acquire_owned() else {
            return;
        };
        // One message is enough to start an exchange. Otherwise each round would add a task for a member that is down.
        let awaits_dial = !self.is_connected(address);
        if awaits_dial && (self.is_answering_slowly(address) || !self.gossip_dials().insert(address)) {
            return;
        }
        self.gossip_largest.fetch_max(message.len() as u64, Ordering::Relaxed);
        let net = self.clone();
        self.run_or_spawn(async move {
            let _permit = permit;
            let sent = async {
                let peer = net.peer(address, None).await.ok().filter(|peer| is_meant(&peer.name))?;
                let mut stream = peer.connection.open_uni().await.ok()?;
                stream.set_priority(GOSSIP_PRIORITY).ok()?;
                let message = encode(message);
                net.gossip_messages.fetch_add(1, Ordering::Relaxed);
                net.gossip_bytes.fetch_add(message.len() as u64, Ordering::Relaxed);
                codec::write(&mut stream, message).await.ok()?;
                stream.finish().ok()
            };
            tokio::select! {
                biased;
                _ = tokio::time::timeout(GOSSIP_TIMEOUT, sent) => {}
                () = net.stop.cancelled() => {}
            }
            if awaits_dial {
                net.gossip_dials().remove(&address);
            }
        });
    }

    fn gossip_dials(&self) -> MutexGuard<'_, BTreeSet<SocketAddr>> {
        self.gossip_dials.lock().expect("no panic under this lock")
    }
}
