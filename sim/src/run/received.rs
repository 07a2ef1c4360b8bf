//! The progress of a response, for clients of the library and of the HTTP interface.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use datad_gossip::provider::{VALIDATION, VERSION};
use http::{HeaderMap, HeaderValue, header};

/// How long a slow but steady client reads slowly.
pub(super) const STEADY: Duration = Duration::from_secs(25);

/// What a client has received of a response so far.
#[derive(Debug, Default)]
pub(super) struct Received {
    /// What the head says of the version of the data, once it is there.
    pub(super) version: OnceLock<Option<HeaderValue>>,
    /// The validation header, if the response has one.
    pub(super) validation: OnceLock<String>,
    /// When the client is to ask again.
    pub(super) retry_after: OnceLock<Duration>,
    /// Whether the head or a piece has arrived since the last check.
    pub(super) has_moved: AtomicBool,
}

/// Notes that the head of a response is there.
pub(super) fn note(received: &Received, fields: &HeaderMap) {
    let _ = received.version.set(fields.get(VERSION).cloned());
    if let Some(mark) = fields.get(VALIDATION) {
        let _ = received.validation.set(mark.to_str().unwrap_or_default().to_owned());
    }
    if let Some(after) = retry_after(fields) {
        let _ = received.retry_after.set(after);
    }
    received.has_moved.store(true, Ordering::Relaxed);
}

pub(super) fn retry_after(fields: &HeaderMap) -> Option<Duration> {
    fields.get(header::RETRY_AFTER)?.to_str().ok()?.parse().ok().map(Duration::from_secs)
}
