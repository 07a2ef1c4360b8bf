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

/// Explains why a socket that is bound to `local` cannot send to `peer`, if their address families are the reason.
pub(super) fn family_mismatch(local: SocketAddr, peer: SocketAddr) -> Option<String> {
    let (own, theirs) = match (local.ip().to_canonical(), peer.ip().to_canonical()) {
        (IpAddr::V4(_), IpAddr::V6(_)) => ("IPv4", "IPv6"),
        (IpAddr::V6(own), IpAddr::V4(_)) if !own.is_unspecified() => ("IPv6", "IPv4"),
        _ => return None,
    };
    let port = local.port();
    Some(format!(
        "it has an {theirs} address, but this node listens only on {own} ({local}); set `listen` to [::]:{port}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_ipv6_wildcard_reaches_both_families() {
        let mismatch = |local: &str, peer: &str| family_mismatch(local.parse().unwrap(), peer.parse().unwrap());
        assert!(mismatch("0.0.0.0:7", "[fd00::2]:1").unwrap().contains("only on IPv4 (0.0.0.0:7)"));
        assert!(mismatch("[fd00::1]:7", "10.0.0.2:1").unwrap().contains("only on IPv6"));
        assert_eq!(mismatch("[::]:7", "10.0.0.2:1"), None);
        assert_eq!(mismatch("[::]:7", "[fd00::2]:1"), None);
        assert_eq!(mismatch("10.0.0.1:7", "10.0.0.2:1"), None);
    }
}
