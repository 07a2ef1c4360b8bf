//! The public gateway type and its builder.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwapOption;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, UnixListener},
    sync::{Semaphore, mpsc},
};

#[cfg(feature = "metrics")]
use super::metrics::Metrics;
use super::{
    access_log::file::AccessLog,
    admin::{
        background::Background,
        control::Control,
        limits::AdminLimits,
        webhook::{aliases::Renames, signature::WebhookSecret},
    },
    auth::{
        access::{self, Access, AdminToken},
        authenticator::Authenticator,
        origin::{OriginAuthorizer, OriginRights},
        rights::Rights,
    },
    client_limits::ClientLimits,
    dispatch::Service,
    request_feed::RequestFeed,
    server::{
        embedded::GatewayService,
        listen::{self, Limits},
        slow_readers::SlowReaders,
        tls::{Certificate, TlsListener},
    },
    state::{Controls, State},
};
use crate::{api, client::Client, runtime::access_files::FileProblems, util::fair_semaphore::FairSemaphore};

/// The limit on concurrent updates through the admin API.
const BACKGROUND_CHANGES_MAX: usize = 256;
/// The limit on open event streams.
const WATCHERS_MAX: usize = 4_096;
/// The default limit on concurrent data requests.
const REQUESTS_MAX: usize = 4_096;
/// The default time for a client to send or read 16 KiB.
const CLIENT_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Configures a [`Gateway`].
///
/// ```no_run
/// use datad_gossip::{Node, gateway::Gateway};
///
/// async fn serve(node: &Node) -> std::io::Result<()> {
///     let listener = tokio::net::TcpListener::bind("127.0.0.1:8400").await?;
///     let forever = std::future::pending();
///     Gateway::builder(node.client()).admin_token("secret").serve(listener, forever).await
/// }
/// ```
#[derive(Debug)]
pub struct GatewayBuilder {
    client: Client,
    access: Access,
    webhook_secret: Option<WebhookSecret>,
    requests_max: usize,
    client_idle_timeout: Duration,
    limits: Limits,
    stuck_threads: Option<Arc<AtomicU64>>,
    control: Option<Controls>,
    rights: Option<Rights>,
    origin_rights: Option<OriginRights>,
    mirrors: Vec<api::Mirror>,
    access_log: Option<AccessLog>,
}

/// A node's HTTP gateway. Clone it to serve on several listeners.
#[derive(Debug, Clone)]
pub struct Gateway {
    service: Service,
    limits: Limits,
}

impl Gateway {
    /// Starts building a gateway for the node of `client`.
    #[must_use]
    pub fn builder(client: Client) -> GatewayBuilder {
        GatewayBuilder {
            client,
            access: Access::default(),
            webhook_secret: None,
            requests_max: REQUESTS_MAX,
            client_idle_timeout: CLIENT_IDLE_TIMEOUT,
            limits: Limits { connections_max: 16_384, shutdown_timeout: Duration::from_secs(10) },
            stuck_threads: None,
            control: None,
            rights: None,
            origin_rights: None,
            mirrors: Vec::new(),
            access_log: None,
        }
    }

    /// Replaces the admin token, the webhook secret and the host names at run time. Event streams that depend on the
    /// old token end.
    pub fn replace_access(&self, token: &str, webhook_secret: Option<&str>, names: impl IntoIterator<Item = String>) {
        let names = names.into_iter().map(|name| access::normalize_host(&name)).collect();
        self.service.state.auth.access.store(Arc::new(Access { token: Some(AdminToken::new(token)), names }));
        self.service.state.webhook_secret.store(webhook_secret.map(|secret| Arc::new(WebhookSecret::new(secret))));
    }

    /// Reloads the files of the gateway's [`Rights`] now, without waiting for [`Rights::follow`].
    ///
    /// # Errors
    /// A file is unreadable or invalid. The valid lines and the other files apply all the same.
    pub fn reload_rights(&self) -> io::Result<()> {
        self.service.state.auth.reload_rights()
    }

    /// Sets the problems that [`Client::check`] reports about the files from which the secrets for
    /// [`replace_access`](Self::replace_access) are read. Pass one message for each unusable file. The list replaces the previous one.
    pub fn report_unusable_secrets(&self, problems: Vec<String>) {
        self.service.state.secret_problems.publish(problems.into());
    }

    /// Changes [`GatewayBuilder::requests_max`] at run time. `None` restores the default.
    pub fn limit_requests(&self, requests: Option<usize>) {
        self.service.state.requests.resize(requests.unwrap_or(REQUESTS_MAX).clamp(1, Semaphore::MAX_PERMITS));
    }

    /// Limits each client's concurrent data requests, and its requests per minute for keys that no node holds. A client
    /// is a subject, or else an IP address. Requests over a limit get 429. `None`, the default, means no limit.
    pub fn limit_clients(&self, requests: Option<usize>, new_keys_per_minute: Option<usize>) {
        let limits = &self.service.state.client_limits;
        limits.requests.store(requests.unwrap_or(0), Ordering::Relaxed);
        limits.new_keys_per_minute.store(new_keys_per_minute.unwrap_or(0), Ordering::Relaxed);
    }

    /// Limits each client's total download rate, in bytes per second. `None`, the default, means no limit.
    pub fn limit_client_bytes(&self, per_second: Option<u64>) {
        self.service.state.client_limits.bytes_per_second.store(per_second.unwrap_or(0), Ordering::Relaxed);
    }

    /// Serves HTTP/1.1 and HTTP/2 (with prior knowledge) on `listener`. When `shutdown` completes, stops accepting
    /// connections and waits up to [`GatewayBuilder::shutdown_timeout`] for running requests.
    ///
    /// Dropping the future aborts the running requests.
    ///
    /// # Errors
    /// The listener has no local address. Accept errors are logged and retried.
    pub async fn serve(self, listener: TcpListener, shutdown: impl Future<Output = ()>) -> io::Result<()> {
        listen::serve(self.service, self.limits, listener, shutdown).await
    }

    /// Converts the gateway to a `tower` service, to mount it in your own server behind your TLS and middleware. That
    /// server is then responsible for connection limits and header timeouts.
    ///
    /// ```
    /// use axum::Router;
    /// use datad_gossip::{Client, gateway::Gateway};
    ///
    /// fn app(client: Client) -> Router {
    ///     Router::new().nest_service("/mirror", Gateway::builder(client).build().into_service())
    /// }
    /// ```
    #[must_use]
    pub fn into_service(self) -> GatewayService {
        GatewayService::new(self.service)
    }

    /// Converts the gateway to an `axum` router: `router.nest("/mirror", gateway.into_router())`.
    pub fn into_router(self) -> axum::Router {
        axum::Router::new().fallback_service(self.into_service())
    }

    /// Adds the metrics of `/-/metrics` to your own registry, with the prefix `datad_`. Call it within a Tokio runtime:
    /// it spawns a task that samples the node every few seconds.
    #[cfg(feature = "metrics")]
    pub fn register_into(&self, registry: &mut prometheus_client::registry::Registry) {
        let state = &self.service.state;
        state.metrics.register_into(registry, state.client.clone());
    }

    /// Like [`Gateway::serve`], but over TLS, with HTTP/2 negotiated by ALPN. Plain HTTP requests are redirected to
    /// HTTPS on the same port.
    ///
    /// # Errors
    /// The listener has no address.
    pub async fn serve_tls(
        self,
        listener: TcpListener,
        certificate: Certificate,
        shutdown: impl Future<Output = ()>,
    ) -> io::Result<()> {
        let node = self.service.state.client.clone();
        let listener = TlsListener::new(listener, certificate.clone())?;
        tokio::select! {
            biased;
            never = certificate.report_to(&node) => match never {},
            served = listen::serve(self.service, self.limits, listener, shutdown) => served,
        }
    }

    /// Like [`Gateway::serve`], but on a Unix socket. Anyone who can open it is the operator, without a token.
    ///
    /// Create the socket in a folder that only the node's user can enter.
    ///
    /// # Errors
    /// The listener has no address.
    pub async fn serve_unix(self, listener: UnixListener, shutdown: impl Future<Output = ()>) -> io::Result<()> {
        listen::serve(self.service, self.limits, listener, shutdown).await
    }

    /// Like [`Gateway::serve`], but for connections that you accept yourself, each with its client's address. Open
    /// connections continue after the sender is dropped.
    pub async fn serve_accepted<S>(
        self,
        connections: mpsc::Receiver<(S, SocketAddr)>,
        shutdown: impl Future<Output = ()>,
    ) where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let served = listen::serve(self.service, self.limits, connections, shutdown).await;
        debug_assert!(served.is_ok(), "only a listener can lack an address");
    }
}

impl GatewayBuilder {
    /// Logs each data request when its response ends. Off by default.
    #[must_use]
    pub fn access_log(self, log: AccessLog) -> Self {
        Self { access_log: Some(log), ..self }
    }

    /// Sets what `/-/mirrors` lists, from which `datad-gossip setup` derives the configuration of clients. Empty by default.
    #[must_use]
    pub fn mirrors(self, mirrors: Vec<api::Mirror>) -> Self {
        Self { mirrors, ..self }
    }

    /// Sets the token that authorizes changes, as a bearer token or a Basic password. Without one, the operator must
    /// use [`Gateway::serve_unix`], even on this machine.
    #[must_use]
    pub fn admin_token(mut self, token: impl AsRef<str>) -> Self {
        self.access.token = Some(AdminToken::new(token.as_ref()));
        self
    }

    /// Sets the secret that authenticates `POST /-/webhook`. Without one, webhooks are rejected.
    #[must_use]
    pub fn webhook_secret(mut self, secret: impl AsRef<str>) -> Self {
        self.webhook_secret = Some(WebhookSecret::new(secret.as_ref()));
        self
    }

    /// Adds a host name or address of this node, without a port. `localhost`, loopback addresses and the address that
    /// the client connected to are always accepted. To prevent DNS rebinding, other names get 421 for changes, and for
    /// all requests on a loopback listener.
    #[must_use]
    pub fn host_name(mut self, name: impl AsRef<str>) -> Self {
        self.access.names.insert(access::normalize_host(name.as_ref()));
        self
    }

    /// Limits concurrent data requests; further ones get 503. A quarter is reserved for clients with few requests.
    /// Minimum 1, default 4,096. The admin API has separate limits, so an overloaded node still reports its status.
    #[must_use]
    pub fn requests_max(mut self, requests: usize) -> Self {
        self.requests_max = requests.clamp(1, Semaphore::MAX_PERMITS);
        self
    }

    /// Limits open connections. At the limit, a new connection evicts the longest-idle one, or waits if none is idle.
    /// Minimum 1, default 16,384.
    #[must_use]
    pub fn connections_max(mut self, connections: usize) -> Self {
        self.limits.connections_max = connections.clamp(1, Semaphore::MAX_PERMITS);
        self
    }

    /// Sets how long running requests may take to finish at shutdown. Default 10 s.
    #[must_use]
    pub fn shutdown_timeout(mut self, timeout: Duration) -> Self {
        self.limits.shutdown_timeout = timeout;
        self
    }

    /// Another name for [`shutdown_timeout`](Self::shutdown_timeout).
    #[must_use]
    pub fn drain(self, drain: Duration) -> Self {
        self.shutdown_timeout(drain)
    }

    /// Enables `POST /-/reload` and `POST /-/log`.
    #[must_use]
    pub fn control(mut self, control: Arc<dyn Control>) -> Self {
        self.control = Some(Controls(control));
        self
    }

    /// Enables access control. Without it, anyone may read everything, and only the operator may make changes.
    #[must_use]
    pub fn rights(mut self, rights: Rights) -> Self {
        self.rights = Some(rights);
        self
    }

    /// Lets a key's origin authorize the clients that [`rights`](Self::rights) does not know. See
    /// [`Provider::authorize`].
    ///
    /// [`Provider::authorize`]: crate::provider::Provider::authorize
    #[must_use]
    pub fn origin_rights(mut self, settings: OriginRights) -> Self {
        self.origin_rights = Some(settings);
        self
    }

    /// Exports your watchdog's count of blocked runtime threads as `datad_stuck_threads`.
    #[must_use]
    pub fn stuck_threads(mut self, count: Arc<AtomicU64>) -> Self {
        self.stuck_threads = Some(count);
        self
    }

    /// Sets the time within which a client must send or read 16 KiB of a body. Slower transfers are aborted. Default 60
    /// s.
    #[must_use]
    pub fn client_idle_timeout(mut self, timeout: Duration) -> Self {
        self.client_idle_timeout = timeout;
        self
    }

    /// Builds the gateway.
    #[must_use]
    pub fn build(self) -> Gateway {
        let secret_problems = Arc::new(FileProblems::new(Vec::new()));
        let access_files = &self.client.shared().lifecycle.access_files;
        access_files.monitor(&secret_problems);
        if let Some(rights) = &self.rights {
            rights.report_to(access_files);
        }
        let state = State {
            transport: self.client.transport(),
            client: self.client,
            // Without rights, anyone could read and no origin would be consulted.
            auth: Authenticator::new(self.access, self.rights.or_else(|| self.origin_rights.map(|_| Rights::none()))),
            origin: self.origin_rights.map(OriginAuthorizer::new),
            webhook_secret: ArcSwapOption::new(self.webhook_secret.map(Arc::new)),
            secret_problems,
            mirrors: self.mirrors,
            access_log: self.access_log,
            renames: Renames::default(),
            control: self.control,
            requests: FairSemaphore::new(self.requests_max),
            client_limits: ClientLimits::default(),
            slow_readers: SlowReaders::default(),
            client_idle_timeout: self.client_idle_timeout,
            admin_limits: Arc::new(AdminLimits::default()),
            background: Background::new(BACKGROUND_CHANGES_MAX),
            rejections: Arc::default(),
            request_feed: RequestFeed::new(),
            watchers: FairSemaphore::new(WATCHERS_MAX),
            #[cfg(feature = "metrics")]
            metrics: Metrics::new(self.stuck_threads),
            joined: AtomicBool::new(false),
        };
        Gateway { service: Service::new(Arc::new(state)), limits: self.limits }
    }

    /// Builds the gateway and serves; see [`Gateway::serve`].
    ///
    /// # Errors
    /// See [`Gateway::serve`].
    pub async fn serve(self, listener: TcpListener, shutdown: impl Future<Output = ()>) -> io::Result<()> {
        self.build().serve(listener, shutdown).await
    }
}
