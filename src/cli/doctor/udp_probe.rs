//! Probes the UDP path to other nodes. Some firewalls pass packets in one direction only, and some tunnels drop large
//! ones.
//!
//! The probes need no credentials. A QUIC endpoint responds to a long-header packet of an unknown version with version
//! negotiation (RFC 9000, section 6.1), and to a short-header packet of an unknown connection with a stateless reset
//! (section 10.3).

use std::{io, net::SocketAddr, time::Duration};

use datad_gossip::{
    admin::Obstacle,
    internal::api::{Member, Status},
};
use futures::{StreamExt, future::join_all, stream};
use quinn::udp::{UdpSockRef, UdpSocketState};
use tokio::net::{UdpSocket, lookup_host};

use super::{cluster::advice, finding::Finding};

/// The size of the first packet of each connection: the smallest that QUIC allows.
const LARGE_BYTES: usize = 1_200;
const SMALL_BYTES: usize = 64;
/// The start of a long header: the form, an unused version, and the length of the connection ID.
const UNKNOWN_VERSION: [u8; 6] = [0xc0, 0x1a, 0x2a, 0x3a, 0x4a, 8];
/// The first byte of a short packet.
const SHORT_FORM: u8 = 0x40;
/// Attempts per probe, to tolerate packet loss.
const TRIES: usize = 4;
const TIMEOUT: Duration = Duration::from_millis(400);
/// Members that are probed concurrently.
const CONCURRENCY: usize = 64;

/// Which packets make the round trip to a node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reachability {
    Open,
    SmallOnly,
    Closed,
}

/// Probes each live member and each unreachable seed. Symptoms that a finding explains are removed from `status`.
pub(super) async fn check(status: &mut Status, members: &[Member]) -> Vec<Finding> {
    for seed in &status.seeds {
        let Some(reason) = seed.reason.as_deref().filter(|reason| status.cause_of(reason) == Obstacle::Timeout) else {
            continue;
        };
        let addresses = lookup_host(&seed.address).await.into_iter().flatten().collect();
        if any_drops_large_packets(addresses).await {
            for missing in status.waiting_for.iter_mut().filter(|missing| missing.contains(reason)) {
                *missing = missing.replace(reason, "only small packets arrive there");
                status.causes.insert(missing.clone(), Obstacle::Mtu);
            }
        }
    }
    let others = members.iter().filter(|member| member.name != status.node && member.state == "serving");
    let ways = stream::iter(others).map(async |member| (member, way(member.address).await));
    let ways: Vec<(&Member, Reachability)> = ways.buffered(CONCURRENCY).collect().await;
    let mut found = Vec::new();
    for (Member { name, address, .. }, way) in ways {
        let (wrong, advice) = match way {
            Reachability::Open => continue,
            Reachability::SmallOnly => {
                (format!("only small packets arrive at {name} ({address})"), advice(Obstacle::Mtu))
            }
            Reachability::Closed => (
                format!("{name} is alive, but {address} is unreachable from here"),
                "allow UDP between the two nodes in both directions, or fix that node's --advertise",
            ),
        };
        status.avoided.retain(|avoided| avoided.node != *name);
        found.push(Finding::new(wrong, advice));
    }
    found
}

/// Probes the addresses of one seed. The first may well be this node's own, or that of a node that is gone.
async fn any_drops_large_packets(addresses: Vec<SocketAddr>) -> bool {
    join_all(addresses.into_iter().take(CONCURRENCY).map(way)).await.contains(&Reachability::SmallOnly)
}

async fn way(to: SocketAddr) -> Reachability {
    let mut large = [0; LARGE_BYTES];
    let mut small = [0; SMALL_BYTES];
    large[..UNKNOWN_VERSION.len()].copy_from_slice(&UNKNOWN_VERSION);
    small[0] = SHORT_FORM;
    if is_answered(to, &large).await.unwrap_or_default() {
        Reachability::Open
    } else if is_answered(to, &small).await.unwrap_or_default() {
        Reachability::SmallOnly
    } else {
        Reachability::Closed
    }
}

async fn is_answered(to: SocketAddr, packet: &[u8]) -> io::Result<bool> {
    let any: SocketAddr = if to.is_ipv4() { ([0; 4], 0).into() } else { ([0; 16], 0).into() };
    let socket = UdpSocket::bind(any).await?;
    // Forbid fragmentation, as QUIC does.
    UdpSocketState::new(UdpSockRef::from(&socket))?;
    socket.connect(to).await?;
    for _ in 0..TRIES {
        // The error may be an ICMP reply to an earlier packet.
        let _ = socket.send(packet).await;
        if let Ok(Ok(_)) = tokio::time::timeout(TIMEOUT, socket.recv(&mut [0; LARGE_BYTES])).await {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts a server that answers packets of up to `bytes_max`.
    async fn responder(bytes_max: usize) -> SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut packet = [0; LARGE_BYTES];
            while let Ok((bytes, from)) = socket.recv_from(&mut packet).await {
                if bytes <= bytes_max {
                    socket.send_to(b"reply", from).await.unwrap();
                }
            }
        });
        address
    }

    #[tokio::test]
    async fn a_small_mtu_is_found_at_any_address_of_a_seed() {
        let open = responder(LARGE_BYTES).await;
        let narrow = responder(SMALL_BYTES).await;
        assert!(!any_drops_large_packets(vec![open]).await);
        assert!(any_drops_large_packets(vec![open, narrow]).await);
    }
}
