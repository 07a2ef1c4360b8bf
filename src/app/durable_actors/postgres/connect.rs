//! Opens a connection to the primary among the hosts of a URL.
//!
//! Hosts, and the addresses of each, are tried as in Happy Eyeballs (RFC 8305, section 5): the next attempt starts when the previous one
//! fails or is slow, and the first success wins.

use std::{
    net::IpAddr,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use deadpool_postgres::{
    ClientWrapper,
    tokio_postgres::{self, Config, config::SslMode},
};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::timeout;

use super::{
    primary::NO_LOAD_BALANCE,
    process_id::announced_process_id,
    session::{PrivateSession, column},
    settings::{Endpoint, Settings, TlsMode},
    statements::STATEMENT_TIMEOUT,
    tls::TlsConnector,
};
use crate::app::common::describe;

/// For one host, with TLS and authentication. Shorter than the default timeout of a save, so that one without a connection is known
/// not to be applied.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Long enough that the order of the hosts decides among those that work.
const NEXT_ATTEMPT_DELAY: Duration = Duration::from_secs(1);

pub(super) struct OwnSession {
    pub(super) client: ClientWrapper,
    /// It is `None` behind a pooler, where session state does not carry over.
    pub(super) private: Option<PrivateSession>,
}

pub(super) struct Connector {
    settings: Settings,
    /// The host that has last worked, and is tried first.
    preferred: AtomicUsize,
}

impl Connector {
    pub(super) fn new(settings: Settings) -> Self {
        Self { settings, preferred: AtomicUsize::new(0) }
    }

    pub(super) async fn connect(&self) -> Result<OwnSession, String> {
        let count = self.settings.endpoints.len();
        let preferred = self.preferred.load(Ordering::Relaxed);
        let attempts = (0..count).map(|offset| self.connect_host((preferred + offset) % count)).collect();
        let (index, session) =
            race(attempts).await.map_err(|causes| format!("cannot connect to PostgreSQL: {causes}"))?;
        self.preferred.store(index, Ordering::Relaxed);
        Ok(session)
    }

    async fn connect_host(&self, index: usize) -> Result<(usize, OwnSession), String> {
        let endpoint = &self.settings.endpoints[index];
        let limit = self.settings.config.get_connect_timeout().copied().unwrap_or(CONNECT_TIMEOUT);
        match timeout(limit, self.connect_endpoint(endpoint)).await {
            Ok(Ok(session)) => Ok((index, session)),
            Ok(Err(cause)) => Err(format!("{endpoint}: {cause}")),
            Err(_) => Err(format!("{endpoint}: timed out after {limit:?}")),
        }
    }

    async fn connect_endpoint(&self, endpoint: &Endpoint) -> Result<OwnSession, String> {
        let mut config = self.settings.config.clone();
        config.host(&endpoint.host).port(endpoint.port);
        if endpoint.is_unix_socket() {
            let client = open_plain(config).await.map_err(|error| describe(&error))?;
            return self.start_session(client).await;
        }
        let addresses = resolve(endpoint).await?;
        race(addresses.into_iter().map(|address| self.connect_address(config.clone(), address)).collect()).await
    }

    async fn connect_address(&self, mut config: Config, address: IpAddr) -> Result<OwnSession, String> {
        config.hostaddr(address);
        // A file that cannot be read is an error in each mode with TLS, so that it never leads to a plain connection.
        let tls = TlsConnector::load(&self.settings.tls);
        let client = match self.settings.tls.mode {
            TlsMode::Disable => open_plain(config).await.map_err(|error| describe(&error))?,
            TlsMode::Allow => open_plain_first(config, tls.await?).await?,
            TlsMode::Prefer => open_tls_first(config, tls.await?).await?,
            TlsMode::Require | TlsMode::VerifyCa | TlsMode::VerifyFull => open_tls(config, tls.await?).await?,
        };
        self.start_session(client).await
    }

    /// Checks that the server is the primary, and finds out whether a pooler stands in between.
    async fn start_session(&self, client: ClientWrapper) -> Result<OwnSession, String> {
        const SERVER: &str =
            "SELECT pg_is_in_recovery(), current_setting('transaction_read_only')::bool, pg_backend_pid()";
        let messages = client.simple_query(&format!("{NO_LOAD_BALANCE} {SERVER}")).await;
        let messages = messages.map_err(|error| describe(&error))?;
        if column(&messages, 0) != Some("f") {
            return Err("it is a standby; name the primary".to_owned());
        }
        if self.settings.needs_writable && column(&messages, 1) != Some("f") {
            return Err("it is read-only; name the primary".to_owned());
        }
        let process_id = column(&messages, 2).and_then(|text| text.parse().ok());
        let is_direct = process_id.is_some() && process_id == announced_process_id(&client).await;
        let private = if is_direct { PrivateSession::start(&client, STATEMENT_TIMEOUT).await } else { None };
        Ok(OwnSession { client, private })
    }
}

async fn resolve(endpoint: &Endpoint) -> Result<Vec<IpAddr>, String> {
    if let Some(address) = endpoint.address {
        return Ok(vec![address]);
    }
    let found = tokio::net::lookup_host((endpoint.host.as_str(), endpoint.port)).await;
    Ok(found.map_err(|error| error.to_string())?.map(|address| address.ip()).collect())
}

async fn open_tls(config: Config, tls: TlsConnector) -> Result<ClientWrapper, String> {
    open(config, SslMode::Require, tls).await.map_err(|error| describe(&error))
}

async fn open_plain_first(config: Config, tls: TlsConnector) -> Result<ClientWrapper, String> {
    let plain_cause = match open_plain(config.clone()).await {
        Ok(client) => return Ok(client),
        Err(error) if error.as_db_error().is_none() => return Err(describe(&error)),
        Err(error) => describe(&error),
    };
    open_tls(config, tls).await.map_err(|cause| format!("without TLS: {plain_cause}; with TLS: {cause}"))
}

async fn open_tls_first(config: Config, tls: TlsConnector) -> Result<ClientWrapper, String> {
    let tls_cause = match open(config.clone(), SslMode::Prefer, tls.clone()).await {
        Ok(client) => return Ok(client),
        Err(error) if !tls.was_used() => return Err(describe(&error)),
        Err(error) => describe(&error),
    };
    open_plain(config).await.map_err(|error| format!("with TLS: {tls_cause}; without TLS: {}", describe(&error)))
}

async fn open_plain(config: Config) -> Result<ClientWrapper, tokio_postgres::Error> {
    open(config, SslMode::Disable, TlsConnector::unverified()).await
}

async fn open(mut config: Config, mode: SslMode, tls: TlsConnector) -> Result<ClientWrapper, tokio_postgres::Error> {
    let (client, connection) = config.ssl_mode(mode).connect(tls).await?;
    let task = tokio::spawn(async move {
        if let Err(error) = connection.await {
            tracing::debug!(error = describe(&error), "a connection to PostgreSQL has ended");
        }
    });
    Ok(ClientWrapper::new(client, task))
}

/// Returns the first success of staggered `attempts`, or all causes of their failure.
async fn race<T>(attempts: Vec<impl Future<Output = Result<T, String>>>) -> Result<T, String> {
    let mut waiting = attempts.into_iter();
    let mut running = FuturesUnordered::new();
    let mut causes = Vec::new();
    loop {
        running.extend(waiting.next());
        match timeout(NEXT_ATTEMPT_DELAY, running.next()).await {
            Ok(Some(Ok(success))) => return Ok(success),
            Ok(Some(Err(cause))) if !causes.contains(&cause) => causes.push(cause),
            Ok(None) => return Err(causes.join("; ")),
            Ok(Some(Err(_))) | Err(_) => {}
        }
    }
}
