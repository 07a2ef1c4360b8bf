//! The state of one address: a connection, a dial in progress, or why there is none.

use std::sync::Arc;

use futures::future::{BoxFuture, Shared};
use tokio::time::Instant;

use super::{errors::DialError, peer::Peer};

/// A dial in progress, shared by all callers that wait for it.
pub(super) type Dial = Shared<BoxFuture<'static, Result<Arc<Peer>, DialError>>>;

/// The state of one address.
pub(super) enum ConnectionState {
    Dialling(Dial),
    Up(Arc<Peer>),
    Down { error: DialError, failures: u32, retry: Instant },
}

/// What has arrived from an address during a [dial with a long timeout](super::patient_dial).
#[derive(Default)]
pub(super) struct Heard {
    pub(super) has_packet: bool,
    /// The names in its certificate.
    pub(super) names: Vec<String>,
}
