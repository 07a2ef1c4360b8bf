//! Chooses the address that a node advertises, from its routes to the other nodes (pure).

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// What Debian's installer writes into the hosts file for the machine's own name.
pub(crate) const OWN_NAME: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 1, 1));

/// The address families that a node may advertise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Families {
    Ipv4,
    /// IPv6 only if IPv4 leads to no other machine.
    PreferIpv4,
    /// Both, in the resolver's order.
    Any,
}

/// Returns the best of `sources`, which are the local addresses on the routes to other nodes.
///
/// A change restarts the node's actors. So `current` stays if it is as good, or if no route leads to another machine.
pub(crate) fn choose(current: Option<IpAddr>, sources: &[IpAddr], families: Families) -> Option<IpAddr> {
    let usable = sources.iter().copied().filter(|source| source.is_ipv4() || families != Families::Ipv4);
    let best = usable.filter(|source| !needs_interface(*source)).min_by_key(|source| {
        let is_second_choice = families == Families::PreferIpv4 && source.is_ipv6();
        (source.is_loopback(), is_second_choice, Some(*source) != current)
    });
    match best {
        Some(best) if !best.is_loopback() => Some(best),
        _ => current.or(best),
    }
}

/// Returns whether an address is unusable without an interface name. A booting machine has only such IPv6 addresses.
fn needs_interface(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.is_unicast_link_local())
}

/// Returns whether `seed` is on this machine, whatever a name server says.
pub(crate) fn is_loopback_seed(seed: &str) -> bool {
    seed.starts_with("localhost:") || seed.parse().is_ok_and(|address: SocketAddr| address.ip().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_follows_the_routes_to_other_machines() {
        for (current, sources, families, expected) in [
            ("", "", Families::Ipv4, ""),
            ("", "127.0.0.1", Families::Ipv4, "127.0.0.1"),
            ("127.0.0.1", "127.0.0.1 10.0.0.1", Families::Ipv4, "10.0.0.1"),
            ("127.0.1.1", "127.0.0.1", Families::Ipv4, "127.0.1.1"),
            ("10.0.0.1", "127.0.0.1", Families::Ipv4, "10.0.0.1"),
            ("10.0.0.1", "", Families::Ipv4, "10.0.0.1"),
            ("10.0.0.1", "10.0.0.2", Families::Ipv4, "10.0.0.2"),
            ("10.0.0.1", "10.0.0.2 10.0.0.1", Families::Ipv4, "10.0.0.1"),
            ("", "fd00::1", Families::Ipv4, ""),
            ("", "127.0.0.1 fe80::1 fd00::1", Families::PreferIpv4, "fd00::1"),
            ("fd00::1", "fd00::1 10.0.0.1", Families::PreferIpv4, "10.0.0.1"),
            ("", "fd00::1 10.0.0.1", Families::Any, "fd00::1"),
        ] {
            let sources: Vec<IpAddr> = sources.split_whitespace().map(|source| source.parse().unwrap()).collect();
            assert_eq!(
                choose(current.parse().ok(), &sources, families),
                expected.parse().ok(),
                "{current} {sources:?}"
            );
        }
    }
}
