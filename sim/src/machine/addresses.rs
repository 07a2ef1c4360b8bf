//! The addresses and names of machines, which may change.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
};

use crate::model::address::{after_changes, first_address};

/// The name server, and the machines' current addresses.
#[derive(Debug, Default)]
pub(crate) struct Addresses {
    /// The first address of each machine that has a name.
    pub(crate) names: BTreeMap<String, IpAddr>,
    /// How often each machine has got a new address.
    pub(crate) changes: BTreeMap<IpAddr, u8>,
    /// The machines that get no answer from the name server.
    pub(crate) without_dns: BTreeSet<IpAddr>,
    /// The machines whose addresses have gone to pods of another Deployment.
    pub(crate) foreign: BTreeSet<IpAddr>,
}

impl Addresses {
    /// Returns the current address of a machine.
    pub(crate) fn current(&self, first: SocketAddr) -> SocketAddr {
        self.changes.get(&first.ip()).map_or(first, |changes| after_changes(first, *changes))
    }

    /// Gives a machine another address, and returns how often that has happened.
    pub(crate) fn change(&mut self, machine: IpAddr) -> u8 {
        let changes = self.changes.entry(machine).or_default();
        *changes = changes.wrapping_add(1);
        *changes
    }

    /// Returns the socket that a datagram reaches, if any, and the sender that it shows there.
    pub(super) fn route(&self, from: SocketAddr, to: SocketAddr) -> Option<(SocketAddr, SocketAddr)> {
        if to.ip().is_loopback() {
            return Some((from, to));
        }
        let socket = first_address(to);
        (self.current(socket) == to).then(|| (socket, self.current(from)))
    }

    /// Resolves `host:port` at `machine`, whose hosts file has its own name as Debian writes it.
    pub(super) fn resolve(&self, machine: IpAddr, address: &str) -> Option<SocketAddr> {
        let (host, port) = address.rsplit_once(':')?;
        let first = SocketAddr::new(*self.names.get(host)?, port.parse().ok()?);
        if first.ip() == machine {
            return Some(([127, 0, 1, 1], first.port()).into());
        }
        (!self.without_dns.contains(&machine)).then(|| self.current(first))
    }
}
