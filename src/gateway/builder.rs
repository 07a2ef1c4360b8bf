//! The settings of a gateway, and the gateway that they make.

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
    request_feed::RequestFeed,
    server::{
        embedded::GatewayService,
        listen::{self, Limits},
        slow_readers::SlowReaders,
        tls::{Certificate, TlsListener},
    },
    service::Service,
    state::{Controls, State},
};
use crate::{client::Client, util::fair_semaphore::FairSemaphore};

/// Changes that continue after their request was answered; more are refused.
const BACKGROUND_CHANGES_MAX: usize = 256;
/// Clients that watch events; more are refused.
const WATCHERS_MAX: usize = 4_096;
/// Requests for data in progress at once, unless the program sets another number.
const REQUESTS_MAX: usize = 4_096;
/// The time within which a client has to send or read 16 KiB.
const CLIENT_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Settings of a gateway.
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
}

/// The gateway of one node, ready to serve. A clone serves the same gateway on a further listener.
#[derive(Debug, Clone)]
pub struct Gateway {
    service: Service,
    limits: Limits,
}

impl Gateway {
    /// A gateway to the node that `client` belongs to.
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
        }
    }

    /// Replaces the admin token, the secret of webhooks and the further host names of a gateway that serves; see the
    /// methods of the builder.
    pub fn replace_access(&self, token: &str, webhook_secret: Option<&str>, names: impl IntoIterator<Item = String>) {
        let names = names.into_iter().map(|name| access::normalize_host(&name)).collect();
        self.service.state.auth.access.store(Arc::new(Access { token: Some(AdminToken::new(token)), names }));
        self.service.state.webhook_secret.store(webhook_secret.map(|secret| Arc::new(WebhookSecret::new(secret))));
    }

    /// Reloads the files of the gateway's [`Rights`] now, without waiting for [`Rights::follow`].
    ///
    /// # Errors
    /// A file is unreadable or invalid. The previous rights stay in effect.
    pub fn reload_rights(&self) -> io::Result<()> {
        self.service.state.auth.reload_rights()
    }

    /// Changes [`GatewayBuilder::requests_max`] of a gateway that serves; `None` is the default.
    pub fn limit_requests(&self, requests: Option<usize>) {
        self.service.state.requests.resize(requests.unwrap_or(REQUESTS_MAX).clamp(1, Semaphore::MAX_PERMITS));
    }

    /// Limits each client, which is a subject of the rights or else an address: its requests for data at once, and the
    /// keys a minute that no node has yet. Requests beyond a limit get 429 at once. `None`, the default, is no limit.
    pub fn limit_clients(&self, requests: Option<usize>, new_keys_per_minute: Option<usize>) {
        let limits = &self.service.state.client_limits;
        limits.requests.store(requests.unwrap_or(0), Ordering::Relaxed);
        limits.new_keys_per_minute.store(new_keys_per_minute.unwrap_or(0), Ordering::Relaxed);
    }

    /// Limits the bytes a second of data that each client gets, in all of its responses together. `None`, the default, is no
    /// limit.
    pub fn limit_client_bytes(&self, per_second: Option<u64>) {
        self.service.state.client_limits.bytes_per_second.store(per_second.unwrap_or(0), Ordering::Relaxed);
    }

    /// Serves HTTP/1.1 and HTTP/2 (with prior knowledge) on `listener` until `shutdown`; then
    /// accepts no more connections, finishes the requests in progress within the drain limit, and
    /// returns.
    ///
    /// Dropping the future breaks off the requests in progress.
    ///
    /// # Errors
    /// The listener has no address. A connection that cannot be accepted is not an error: the
    /// gateway logs it and waits for the next one.
    pub async fn serve(self, listener: TcpListener, shutdown: impl Future<Output = ()>) -> io::Result<()> {
        listen::serve(self.service, self.limits, listener, shutdown).await
    }

    /// The gateway as a service that the program's own server calls, so that it can stand below a path, and behind TLS and
    /// authentication of the program's own. Connections are the server's then: how many there are, and how long a client may
    /// take for the head of a request.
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

    /// As [`Gateway::into_service`], for the program's own routes: `router.nest("/mirror", gateway.into_router())`.
    pub fn into_router(self) -> axum::Router {
        axum::Router::new().fallback_service(self.into_service())
    }

    /// Shows the metrics of this gateway and its node in a registry of the program, as well as at `/-/metrics`. Their names
    /// begin with `datad_`. Needs a runtime, which reads the state of the node every few seconds.
    #[cfg(feature = "metrics")]
    pub fn register_into(&self, registry: &mut prometheus_client::registry::Registry) {
        let state = &self.service.state;
        state.metrics.register_into(registry, state.client.clone());
    }

    /// As [`Gateway::serve`], over TLS. HTTP/2 is negotiated. Clients that speak plain HTTP are redirected to https at
    /// the same host and port.
    ///
    /// # Errors
    /// The listener has no address.
    pub async fn serve_tls(
        self,
        listener: TcpListener,
        certificate: Certificate,
        shutdown: impl Future<Output = ()>,
    ) -> io::Result<()> {
        listen::serve(self.service, self.limits, TlsListener::new(listener, certificate)?, shutdown).await
    }

    /// As [`Gateway::serve`], for programs of the users that may open the socket: changes need no
    /// admin token here.
    ///
    /// Make the socket in a folder that only the node's user can enter, or narrow its permissions
    /// before clients know it.
    ///
    /// # Errors
    /// The listener has no address.
    pub async fn serve_unix(self, listener: UnixListener, shutdown: impl Future<Output = ()>) -> io::Result<()> {
        listen::serve(self.service, self.limits, listener, shutdown).await
    }

    /// As [`Gateway::serve`], for connections that the program accepts itself, such as those behind
    /// its own TLS: each with the address of its client. When the sender is gone, the gateway goes on
    /// with the connections that it has.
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
    /// Token that changing requests have to carry, as `Authorization: Bearer` or as the password of
    /// Basic authentication. Without one, changes are refused over TCP, also from this machine, and
    /// accepted by [`Gateway::serve_unix`] only.
    #[must_use]
    pub fn admin_token(mut self, token: impl AsRef<str>) -> Self {
        self.access.token = Some(AdminToken::new(token.as_ref()));
        self
    }

    /// Secret that forges share with this node: `POST /-/webhook` accepts requests that they sign
    /// with it. Without a secret it accepts none.
    #[must_use]
    pub fn webhook_secret(mut self, secret: impl AsRef<str>) -> Self {
        self.webhook_secret = Some(WebhookSecret::new(secret.as_ref()));
        self
    }

    /// A host name or address, without a port, under which clients reach this node; call it once
    /// for each. `localhost`, loopback addresses and the address that a client connected to are
    /// known already. Under another name, changes are refused, and on a listener of the loopback
    /// interface all requests are: the owner of a web page may have made that name resolve to this
    /// node.
    #[must_use]
    pub fn host_name(mut self, name: impl AsRef<str>) -> Self {
        self.access.names.insert(access::normalize_host(name.as_ref()));
        self
    }

    /// Requests for data in progress at once, at least 1; more get 503. The last quarter is kept
    /// for addresses with few requests. Default 4,096. Operations have separate bounds, so that an
    /// overloaded node still answers status requests.
    #[must_use]
    pub fn requests_max(mut self, requests: usize) -> Self {
        self.requests_max = requests.clamp(1, Semaphore::MAX_PERMITS);
        self
    }

    /// Open connections, at least 1. A further one takes the place of the one that has been idle
    /// for the longest time; while all of them have requests in progress, new connections wait.
    /// Default 16,384.
    #[must_use]
    pub fn connections_max(mut self, connections: usize) -> Self {
        self.limits.connections_max = connections.clamp(1, Semaphore::MAX_PERMITS);
        self
    }

    /// How long requests in progress may take to end once the gateway has to stop. Default 10 s.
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

    /// What the program does when its operator asks for other settings over HTTP. Without it, that is refused.
    #[must_use]
    pub fn control(mut self, control: Arc<dyn Control>) -> Self {
        self.control = Some(Controls(control));
        self
    }

    /// What subjects may do, beside the operator with the admin token. Without it, everybody who reaches the gateway
    /// reads everything, and only the operator changes something.
    #[must_use]
    pub fn rights(mut self, rights: Rights) -> Self {
        self.rights = Some(rights);
        self
    }

    /// Asks the origin of a key whether it gives it to the client, if the client has no right by the
    /// [`rights`](Self::rights). See [`Provider::admits`].
    ///
    /// [`Provider::admits`]: crate::provider::Provider::admits
    #[must_use]
    pub fn origin_rights(mut self, settings: OriginRights) -> Self {
        self.origin_rights = Some(settings);
        self
    }

    /// The number of runtime threads that do not yield, counted by a watchdog of the program; a
    /// metric shows it, if the build has metrics.
    #[must_use]
    pub fn stuck_threads(mut self, count: Arc<AtomicU64>) -> Self {
        self.stuck_threads = Some(count);
        self
    }

    /// The time within which a client has to send 16 KiB of a request's body, or read as much of a
    /// response; otherwise the body breaks off. Default 60 s.
    #[must_use]
    pub fn client_idle_timeout(mut self, timeout: Duration) -> Self {
        self.client_idle_timeout = timeout;
        self
    }

    /// The former name of [`client_idle_timeout`](Self::client_idle_timeout).
    #[deprecated(note = "renamed to `client_idle_timeout`")]
    #[must_use]
    pub fn client_patience(self, patience: Duration) -> Self {
        self.client_idle_timeout(patience)
    }

    /// Builds the gateway.
    #[must_use]
    pub fn build(self) -> Gateway {
        let state = State {
            transport: self.client.transport(),
            client: self.client,
            // Without rights, anyone could read and no origin would be consulted.
            auth: Authenticator::new(self.access, self.rights.or_else(|| self.origin_rights.map(|_| Rights::none()))),
            origin: self.origin_rights.map(OriginAuthorizer::new),
            webhook_secret: ArcSwapOption::new(self.webhook_secret.map(Arc::new)),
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
    /// As [`Gateway::serve`].
    pub async fn serve(self, listener: TcpListener, shutdown: impl Future<Output = ()>) -> io::Result<()> {
        self.build().serve(listener, shutdown).await
    }
}
