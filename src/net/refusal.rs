//! Explains a failed handshake to the operator.
//!
//! TLS states the reason as the number of an alert (RFC 8446, section 6.2), which QUIC carries in
//! its own error codes (RFC 9001, section 4.8). An alert that this side raises is about the peer's
//! certificate; one that it receives is about this node's.

use quinn::{ConnectionError, TransportErrorCode};

use crate::core::membership::{Explained, Obstacle};

const BAD_CERTIFICATE: u8 = 42;
const CERTIFICATE_REVOKED: u8 = 44;
const CERTIFICATE_EXPIRED: u8 = 45;
const UNKNOWN_CA: u8 = 48;
const ACCESS_DENIED: u8 = 49;
const DECRYPT_ERROR: u8 = 51;
const CERTIFICATE_REQUIRED: u8 = 116;
const NO_APPLICATION_PROTOCOL: u8 = 120;

/// Describes why a connection failed.
pub(super) fn explain(error: &ConnectionError) -> Explained {
    let (code, whose) = match error {
        ConnectionError::TransportError(local) => (local.code, "its"),
        ConnectionError::ConnectionClosed(remote) => (remote.error_code, "this node's"),
        ConnectionError::ApplicationClosed(close) => {
            return (Obstacle::Other, String::from_utf8_lossy(&close.reason).into_owned());
        }
        ConnectionError::TimedOut => return (Obstacle::Timeout, "no answer".to_owned()),
        other => return (Obstacle::Other, other.to_string()),
    };
    let is = |alerts: &[u8]| alerts.iter().any(|alert| code == TransportErrorCode::crypto(*alert));
    if code == TransportErrorCode::CONNECTION_REFUSED {
        (Obstacle::Other, "refused: it is stopping, or has too many connections at once".to_owned())
    } else if is(&[CERTIFICATE_EXPIRED]) {
        (
            Obstacle::Certificate,
            format!("refused: {whose} certificate has expired or is not valid yet, or a clock is wrong"),
        )
    } else if is(&[UNKNOWN_CA, DECRYPT_ERROR, BAD_CERTIFICATE]) {
        (Obstacle::ClusterKey, format!("refused: {whose} certificate is from another cluster key or another authority"))
    } else if is(&[ACCESS_DENIED]) {
        (Obstacle::ClusterName, format!("refused: {whose} certificate is for a cluster with another name"))
    } else if is(&[CERTIFICATE_REVOKED, CERTIFICATE_REQUIRED]) {
        (Obstacle::Other, format!("refused: {whose} certificate is revoked or missing"))
    } else if is(&[NO_APPLICATION_PROTOCOL]) {
        (
            Obstacle::Protocol,
            "refused: it speaks another protocol, or a version of this program that is too old or too new".to_owned(),
        )
    } else {
        (Obstacle::Other, error.to_string())
    }
}

/// The reason that a peer gave for closing a connection, if it gave one.
pub(super) fn refusal_of(connection: &quinn::Connection) -> Option<Explained> {
    let (cause, words) = explain(&connection.close_reason()?);
    Some((cause, if words.is_empty() { "the peer closed it".into() } else { words }))
}
