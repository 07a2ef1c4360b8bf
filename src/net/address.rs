//! This node's advertised address.

use std::{
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use arc_swap::{ArcSwap, ArcSwapOption};

pub(crate) struct OwnAddress {
    current: ArcSwap<SocketAddr>,
    /// Whether it is a loopback address that stands in for an unknown one.
    is_provisional: AtomicBool,
    postponed_peer: ArcSwapOption<SocketAddr>,
}

impl OwnAddress {
    pub(super) fn new(address: SocketAddr) -> Self {
        let current = ArcSwap::from_pointee(address);
        Self { current, is_provisional: AtomicBool::new(false), postponed_peer: ArcSwapOption::empty() }
    }

    pub(super) fn get(&self) -> SocketAddr {
        **self.current.load()
    }

    /// Sets an address that comes from a route. Peers accept a changed one only with a new incarnation.
    pub(crate) fn set_derived(&self, ip: IpAddr) {
        self.current.store(Arc::new(SocketAddr::new(ip, self.get().port())));
        self.is_provisional.store(ip.is_loopback(), Ordering::Release);
    }

    /// Returns whether a connection with `peer` has to wait, because that would spread a provisional address.
    pub(super) fn postpones(&self, peer: SocketAddr) -> bool {
        let has_to_wait = self.is_provisional.load(Ordering::Acquire) && !peer.ip().is_loopback();
        if has_to_wait {
            self.postponed_peer.store(Some(Arc::new(peer)));
        }
        has_to_wait
    }

    /// Returns the last peer that had to wait. The route to it shows this node's address, even without DNS.
    pub(crate) fn postponed_peer(&self) -> Option<SocketAddr> {
        self.postponed_peer.load().as_deref().copied()
    }
}
