//! Whether packets get through from this machine to other nodes. Some firewalls let them pass in one direction only, and
//! some tunnels lose the large ones.
//!
//! This needs no secret. A QUIC endpoint answers a long packet of an unknown version with the versions that it knows
//! (RFC 9000, section 6.1), and a short packet of an unknown connection with a reset (section 10.3).

use std::{io, net::SocketAddr, time::Duration};

use datad_gossip::api::{Member, Status};
use futures::{StreamExt, stream};
use quinn::udp::{UdpSockRef, UdpSocketState};
use tokio::net::{UdpSocket, lookup_host};

use super::finding::Finding;

/// The size of the first packet of each connection: the smallest that QUIC allows.
const LARGE_BYTES: usize = 1_200;
const SMALL_BYTES: usize = 64;
/// The first bytes of a long packet: its form, a version that nobody speaks, and the length of the identifier that follows.
const UNKNOWN_VERSION: [u8; 6] = [0xc0, 0x1a, 0x2a, 0x3a, 0x4a, 8];
/// The first byte of a short packet.
const SHORT_FORM: u8 = 0x40;
/// Packets get lost now and then, so each is sent several times.
const TRIES: usize = 4;
const TIMEOUT: Duration = Duration::from_millis(400);
/// Members that are asked at the same time.
const AT_ONCE: usize = 64;

/// What gets through to a node and back.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    Open,
    SmallOnly,
    Closed,
}

/// Looks at the way to each live member, and to the seeds that do not answer. What it finds is taken out of `status`.
pub(super) async fn look(status: &mut Status, members: &[Member]) -> Vec<Finding> {
    for seed in &status.seeds {
        let Some(reason) = seed.reason.as_deref().filter(|reason| reason.contains("no answer")) else { continue };
        let address = lookup_host(&seed.address).await.ok().and_then(|mut addresses| addresses.next());
        if let Some(address) = address
            && way(address).await == Way::SmallOnly
        {
            for missing in &mut status.waiting_for {
                *missing = missing.replace(reason, "only small packets arrive there");
            }
        }
    }
    let others = members.iter().filter(|member| member.name != status.node && member.state == "serving");
    let ways = stream::iter(others).map(async |member| (member, way(member.address).await));
    let ways: Vec<(&Member, Way)> = ways.buffered(AT_ONCE).collect().await;
    let mut found = Vec::new();
    for (Member { name, address, .. }, way) in ways {
        let (wrong, advice) = match way {
            Way::Open => continue,
            Way::SmallOnly => (
                format!("only small packets arrive at {name} ({address})"),
                "let packets of 1,280 bytes through: raise the MTU of the interfaces and tunnels between the two",
            ),
            Way::Closed => (
                format!("{name} is alive, but no packets get through from here to {address} and back"),
                "let UDP through between the two, in both directions; or correct --advertise of that node",
            ),
        };
        status.avoided.retain(|avoided| avoided.node != *name);
        found.push(Finding::new(wrong, advice));
    }
    found
}

async fn way(to: SocketAddr) -> Way {
    let (mut large, mut small) = ([0; LARGE_BYTES], [0; SMALL_BYTES]);
    large[..UNKNOWN_VERSION.len()].copy_from_slice(&UNKNOWN_VERSION);
    small[0] = SHORT_FORM;
    if is_answered(to, &large).await.unwrap_or_default() {
        Way::Open
    } else if is_answered(to, &small).await.unwrap_or_default() {
        Way::SmallOnly
    } else {
        Way::Closed
    }
}

async fn is_answered(to: SocketAddr, packet: &[u8]) -> io::Result<bool> {
    let any: SocketAddr = if to.is_ipv4() { ([0; 4], 0).into() } else { ([0; 16], 0).into() };
    let socket = UdpSocket::bind(any).await?;
    // As for QUIC: packets that are too large get lost instead of being cut into parts.
    UdpSocketState::new(UdpSockRef::from(&socket))?;
    socket.connect(to).await?;
    for _ in 0..TRIES {
        // An earlier packet may have been refused on its way.
        let _ = socket.send(packet).await;
        if let Ok(Ok(_)) = tokio::time::timeout(TIMEOUT, socket.recv(&mut [0; LARGE_BYTES])).await {
            return Ok(true);
        }
    }
    Ok(false)
}
