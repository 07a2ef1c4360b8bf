//! The state that all requests of a gateway share.

use std::{
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use arc_swap::ArcSwapOption;
use http::HeaderValue;
use tokio_util::sync::CancellationToken;

#[cfg(feature = "metrics")]
use super::metrics::Metrics;
use super::{
    access_log::file::AccessLog,
    admin::{
        audit::RejectionLimiter,
        background::Background,
        control::Control,
        limits::AdminLimits,
        webhook::{aliases::Renames, signature::WebhookSecret},
    },
    auth::{
        authenticator::Authenticator,
        origin::OriginAuthorizer,
        principal::{Identity, Principal},
    },
    client_limits::{Caller, ClientLimits},
    request_feed::RequestFeed,
    server::slow_readers::SlowReaders,
};
use crate::{
    api,
    client::{Client, transport::PathTransport},
    runtime::access_files::FileProblems,
    util::fair_semaphore::FairSemaphore,
};

/// A request extension that is cancelled when the listener shuts down, to end event streams.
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

#[derive(Debug)]
pub(crate) struct State {
    pub(crate) client: Client,
    pub(crate) transport: PathTransport,
    pub(crate) auth: Authenticator,
    /// Set if origins authorize clients.
    pub(crate) origin: Option<OriginAuthorizer>,
    pub(crate) webhook_secret: ArcSwapOption<WebhookSecret>,
    /// What the program reports about the files of the admin token and the webhook secret.
    pub(crate) secret_problems: Arc<FileProblems>,
    pub(crate) mirrors: Vec<api::Mirror>,
    pub(crate) access_log: Option<AccessLog>,
    pub(crate) renames: Renames,
    pub(crate) control: Option<Controls>,
    /// Permits for data requests.
    pub(crate) requests: FairSemaphore<Caller>,
    pub(crate) client_limits: ClientLimits,
    pub(crate) slow_readers: SlowReaders,
    pub(crate) client_idle_timeout: Duration,
    pub(crate) admin_limits: Arc<AdminLimits>,
    pub(crate) background: Background,
    pub(crate) rejections: Arc<RejectionLimiter>,
    pub(crate) request_feed: RequestFeed,
    /// Permits for event streams.
    pub(crate) watchers: FairSemaphore<Caller>,
    #[cfg(feature = "metrics")]
    pub(crate) metrics: Metrics,
    /// Set once the node has joined the cluster.
    pub(crate) joined: AtomicBool,
}

impl State {
    /// Returns the authorizer for a client that is unknown here, if origins decide about such clients.
    pub(crate) fn origin_for(
        &self,
        principal: &Principal,
        credential: Option<&HeaderValue>,
    ) -> Option<&OriginAuthorizer> {
        self.origin.as_ref().filter(|_| {
            matches!(principal.identity, Identity::Anonymous | Identity::Unknown)
                && credential.is_none_or(|value| !self.auth.is_cluster_token(value))
        })
    }

    /// Counts a request that a limit rejected or slowed down.
    pub(crate) fn count_throttled(&self, caller: &Caller, limit: &'static str) {
        #[cfg(feature = "metrics")]
        self.metrics.count_throttled(limit, caller);
        tracing::debug!(client = %caller, limit, "a request was refused or slowed down by a limit");
    }
}
