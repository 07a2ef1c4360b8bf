//! What all requests of one gateway share.

use std::{
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use arc_swap::ArcSwapOption;
use tokio_util::sync::CancellationToken;

#[cfg(feature = "metrics")]
use super::metrics::Metrics;
use super::{
    admin::{
        audit::RejectionLimiter,
        background::Background,
        control::Control,
        limits::AdminLimits,
        webhook::{aliases::Renames, signature::WebhookSecret},
    },
    auth::{authenticator::Authenticator, origin::OriginAuthorizer},
    client_limits::{Caller, ClientLimits},
    request_feed::RequestFeed,
    server::slow_readers::SlowReaders,
};
use crate::{client::Client, transport::PathTransport, util::fair_semaphore::FairSemaphore};

/// Cancelled when a listener begins to close, which ends the responses that would last for ever. An extension of
/// requests.
#[derive(Debug, Clone, Default)]
pub(crate) struct Closing(pub(crate) CancellationToken);

/// The program's [`Control`].
#[derive(Clone)]
pub(crate) struct Controls(pub(crate) Arc<dyn Control>);

impl std::fmt::Debug for Controls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Controls(..)")
    }
}

/// What all requests share.
#[derive(Debug)]
pub(crate) struct State {
    pub(crate) client: Client,
    pub(crate) transport: PathTransport,
    pub(crate) auth: Authenticator,
    /// Whom the origins let read, beside the subjects.
    pub(crate) origin: Option<OriginAuthorizer>,
    pub(crate) webhook_secret: ArcSwapOption<WebhookSecret>,
    pub(crate) renames: Renames,
    pub(crate) control: Option<Controls>,
    /// Places for requests for data.
    pub(crate) requests: FairSemaphore<Caller>,
    /// What each client may cost.
    pub(crate) client_limits: ClientLimits,
    pub(crate) slow_readers: SlowReaders,
    /// How long a client may send or read next to nothing.
    pub(crate) client_idle_timeout: Duration,
    pub(crate) admin_limits: Arc<AdminLimits>,
    pub(crate) background: Background,
    pub(crate) rejections: Arc<RejectionLimiter>,
    pub(crate) request_feed: RequestFeed,
    /// Places for clients that watch events or requests.
    pub(crate) watchers: FairSemaphore<Caller>,
    #[cfg(feature = "metrics")]
    pub(crate) metrics: Metrics,
    /// Whether the node has joined; it stays true.
    pub(crate) joined: AtomicBool,
}

impl State {
    /// Counts a request that a limit holds back.
    pub(crate) fn count_throttled(&self, caller: &Caller, limit: &'static str) {
        #[cfg(feature = "metrics")]
        self.metrics.count_throttled(limit, caller);
        tracing::debug!(client = %caller, limit, "a request was refused or slowed down by a limit");
    }
}
