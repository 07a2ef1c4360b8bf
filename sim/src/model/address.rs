//! Links and faults know a machine by its first address, `10.0.x.y`. Its later ones are `10.1.x.y` and so on.

use std::net::{IpAddr, SocketAddr};

pub(crate) fn first_address(address: SocketAddr) -> SocketAddr {
    after_changes(address, 0)
}

pub(crate) fn after_changes(address: SocketAddr, changes: u8) -> SocketAddr {
    let IpAddr::V4(ip) = address.ip() else { return address };
    let [network, _, high, low] = ip.octets();
    ([network, changes, high, low], address.port()).into()
}
