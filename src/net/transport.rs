//! QUIC's timeouts and flow control windows.

use std::{sync::Arc, time::Duration};

use quinn::{IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt};

use super::congestion::FlooredCubic;
use crate::{config::Profile, limits::Limits};

/// A peer that is dialled and has answered has this long to finish the handshake, or counts as
/// unreachable.
pub(super) const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// A peer that opens a stream has this long to send its header.
pub(super) const OPENING_TIMEOUT: Duration = Duration::from_secs(5);
/// The accepting side's timeout for a handshake and its hello. It is extended for overloaded members while few handshakes run.
pub(super) const ACCEPT_TIMEOUT: Duration = DIAL_TIMEOUT.saturating_add(OPENING_TIMEOUT);
/// QUIC's own idle timeout, as a multiple of the profile's. The [idle check](super::pulse) usually closes a connection after one.
pub(super) const QUIC_IDLE_TIMEOUTS: u32 = 10;
/// Handshakes in progress before further ones are refused.
pub(super) const HANDSHAKES_MAX: usize = 256;

/// The processor time that the handshakes of one address may take is limited: each counts as this long,
pub(super) const HANDSHAKE_COST: Duration = Duration::from_millis(10);
/// and this much of it may come at once.
pub(super) const HANDSHAKES_AHEAD: Duration = Duration::from_secs(5);

/// Likewise for the gossip messages of one peer, of which it sends some ten a second.
pub(super) const GOSSIP_COST: Duration = Duration::from_millis(2);
pub(super) const GOSSIP_AHEAD: Duration = Duration::from_secs(1);

/// Streams that one peer may have open towards us: requests, and gossip messages.
const PEER_STREAMS_MAX: u32 = 1024;
const PEER_GOSSIP_STREAMS_MAX: u32 = 128;
/// Bytes of one connection that may be sent and not acknowledged yet. A peer also acknowledges
/// bytes that it never reads.
const SEND_WINDOW_BYTES: u64 = 32 << 20;

/// Returns the largest UDP payload to send or accept. QUIC requires 1,200 bytes. quinn passes up to ten packets to the kernel
/// at once, and such a batch is dropped if it exceeds the 65,507 bytes of a datagram.
pub(super) fn payload_max(profile: &Profile) -> u16 {
    profile.mtu_max.clamp(1_200, 6_500)
}

/// The settings of every connection.
pub(super) fn transport(profile: &Profile, limits: &Limits) -> TransportConfig {
    let stream_window = limits.stream_window_bytes as u64;
    // Each stream may be ahead of its reader as far as its own window lets it. With less, a few slow
    // clients would use it up, and gossip and calls, which share the connection, would not get through.
    let connection_window = u64::from(PEER_STREAMS_MAX) * stream_window;
    let bytes = |bytes| VarInt::from_u64(bytes).unwrap_or(VarInt::MAX);
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(payload_max(profile));
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(VarInt::from_u32(PEER_STREAMS_MAX))
        .max_concurrent_uni_streams(VarInt::from_u32(PEER_GOSSIP_STREAMS_MAX))
        .stream_receive_window(bytes(stream_window))
        .receive_window(bytes(connection_window))
        .send_window(SEND_WINDOW_BYTES)
        .max_idle_timeout(IdleTimeout::try_from(profile.idle_timeout.saturating_mul(QUIC_IDLE_TIMEOUTS)).ok())
        .keep_alive_interval(Some(profile.keep_alive))
        .initial_rtt(profile.initial_rtt)
        .congestion_controller_factory(Arc::new(FlooredCubic))
        .datagram_receive_buffer_size(None)
        .mtu_discovery_config(Some(mtu));
    transport
}
