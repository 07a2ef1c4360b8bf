//! What all requests of one gateway share.

use std::{
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use arc_swap::{ArcSwap, ArcSwapOption};
use http::HeaderMap;
use tokio_util::sync::CancellationToken;

#[cfg(feature = "metrics")]
use super::metrics::Metrics;
use super::{
    access::{Access, Peer},
    admission::Admission,
    answered::Answers,
    audit::Refused,
    background::Background,
    callers::{Caller, ClientLimits},
    control::Control,
    progress::Responses,
    rights::{Rights, asker::Asker, origin::AtOrigin},
    signature::WebhookSecret,
};
use crate::{client::Client, transport::PathTransport, util::fair_semaphore::FairSemaphore};

/// Cancelled when a listener begins to close, which ends the responses that would last for ever. An extension of
/// requests.
#[derive(Debug, Clone, Default)]
pub(super) struct Closing(pub(super) CancellationToken);

/// The program's [`Control`].
#[derive(Clone)]
pub(super) struct Controls(pub(super) Arc<dyn Control>);

impl std::fmt::Debug for Controls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Controls(..)")
    }
}

/// What all requests share.
#[derive(Debug)]
pub(super) struct State {
    pub(super) client: Client,
    pub(super) transport: PathTransport,
    pub(super) access: ArcSwap<Access>,
    /// What subjects may do. Without it everybody reads, and only the operator changes something.
    pub(super) rights: Option<Rights>,
    /// Whom the origins let read, beside the subjects.
    pub(super) origin: Option<AtOrigin>,
    pub(super) webhook_secret: ArcSwapOption<WebhookSecret>,
    pub(super) control: Option<Controls>,
    /// Places for requests for data.
    pub(super) requests: FairSemaphore<Caller>,
    /// What each client may cost.
    pub(super) client_limits: ClientLimits,
    pub(super) responses: Responses,
    /// How long a client may send or read next to nothing.
    pub(super) client_patience: Duration,
    pub(super) admission: Arc<Admission>,
    pub(super) background: Background,
    pub(super) refused: Arc<Refused>,
    pub(super) answers: Answers,
    /// Places for clients that watch events or requests.
    pub(super) watchers: FairSemaphore<Caller>,
    #[cfg(feature = "metrics")]
    pub(super) metrics: Metrics,
    /// Whether the node has joined; it stays true.
    pub(super) joined: AtomicBool,
}

impl State {
    /// Counts a request that a limit holds back.
    pub(super) fn held(&self, caller: &Caller, limit: &'static str) {
        #[cfg(feature = "metrics")]
        self.metrics.held(limit, caller);
        tracing::debug!(client = %caller, limit, "a request was refused or slowed down by a limit");
    }

    /// Who sent a request with these `fields` from `peer`.
    pub(super) fn asker(&self, peer: &Peer, fields: &HeaderMap) -> Asker {
        let rights = self.rights.as_ref().map(Rights::present);
        self.access.load().asker(peer, fields, rights, self.client.unix_ms())
    }
}
