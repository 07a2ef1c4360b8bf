//! The cryptography behind all TLS and QUIC connections.

use rustls::crypto::CryptoProvider;

/// Returns ring, whose randomness the simulator can control.
#[allow(deprecated, reason = "ring has no post-quantum key exchange; see docs/security.md")]
pub(crate) fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
