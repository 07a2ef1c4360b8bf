//! The real [`Transport`]: keeps the connections of recent destinations, and retries isolated failures.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::BodyExt;
use tokio::time::{Instant, sleep};
use url::{Position, Url};

use super::{
    connections::Connections,
    error::{backoff, may_pass, parse_url, transport_error},
    proxy::Proxy,
    tls::OriginCa,
    transport::{Bulk, Reach, Transport},
};
use crate::{
    provider::{Body, BoxError, UpdateError, async_trait, body},
    util::{trace, ttl_map::TtlMap},
};

/// Many servers reject requests without a `User-Agent`.
pub(crate) const USER_AGENT: HeaderValue =
    HeaderValue::from_static(concat!("datad-gossip/", env!("CARGO_PKG_VERSION")));
/// Bounds the file descriptors that idle connections take.
const DESTINATIONS_MAX: usize = 16;
/// Connections are replaced at this interval, so that busy ones follow DNS changes.
const DESTINATION_TTL: Duration = Duration::from_secs(10 * 60);
/// The pause before each retry.
const BACKOFFS: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(150)];
/// A failure that took longer is not retried, because the client's deadline has to cover a failover too.
const RETRY_WITHIN: Duration = Duration::from_secs(5);
/// After this many requests in a row have failed for good, retries would only add load to an outage.
const OUTAGE_FAILURES: usize = 3;

#[derive(Debug)]
pub(crate) struct Pool {
    tls: rustls::ClientConfig,
    idle_max: usize,
    /// A request never reuses a connection to an address that was not checked for it.
    destinations: Mutex<TtlMap<(String, Reach), Arc<Destination>, Instant>>,
}

#[derive(Debug)]
struct Destination {
    connections: Connections,
    failures: AtomicUsize,
}

impl Pool {
    /// Creates a pool that keeps up to `idle_max` idle connections to each destination. Blocks.
    pub(crate) fn new(ca: &OriginCa, idle_max: usize) -> Self {
        Self { tls: ca.client_config(), idle_max, destinations: Mutex::new(TtlMap::new(DESTINATIONS_MAX)) }
    }

    fn destination(&self, url: &Url, reach: &Reach) -> Result<Arc<Destination>, BoxError> {
        let mut name = (url[..Position::BeforePath].to_owned(), reach.clone());
        if let Reach::Only(addresses) = &mut name.1 {
            addresses.sort_unstable();
        }
        let mut destinations = self.destinations.lock().expect("no panic under this lock");
        if let Some(known) = destinations.get(&name, Instant::now()) {
            return Ok(known.clone());
        }
        let proxy = Proxy::of(url).map(|proxy| proxy.url()).transpose()?;
        let connections = Connections::new(url, reach, proxy, &self.tls, self.idle_max)?;
        let destination = Arc::new(Destination { connections, failures: 0.into() });
        destinations.insert(name, destination.clone(), Instant::now(), DESTINATION_TTL);
        Ok(destination)
    }
}

#[async_trait]
impl Transport for Pool {
    async fn send(&self, mut request: Request<Bytes>) -> Result<Response<Body>, UpdateError> {
        let url = parse_url(&request.uri().to_string())?;
        let failed = |error: BoxError| UpdateError::Unavailable(transport_error(&url, &*error));
        request.headers_mut().entry(header::USER_AGENT).or_insert(USER_AGENT);
        trace::pass_on(&tracing::Span::current(), request.headers_mut());
        let destination = self.destination(&url, request.extensions().get().unwrap_or(&Reach::Any)).map_err(failed)?;
        let response = destination.send(&url, request).await.map_err(failed)?;
        Ok(response.map(|content| body(content.map_err(move |error| transport_error(&url, &error)))))
    }
}

impl Destination {
    async fn send(&self, url: &Url, mut request: Request<Bytes>) -> Result<Response<Body>, BoxError> {
        let started = Instant::now();
        let mut backoffs = BACKOFFS.into_iter();
        loop {
            let result = self.connections.send(url, &request).await;
            if result.as_ref().is_ok_and(|response| !is_transient(response)) {
                self.failures.store(0, Relaxed);
                return result;
            }
            let is_isolated = self.failures.load(Relaxed) < OUTAGE_FAILURES && started.elapsed() < RETRY_WITHIN;
            let Some(backoff) = backoffs.next().filter(|_| is_isolated) else {
                self.failures.fetch_add(1, Relaxed);
                return result;
            };
            // This status asks for another connection.
            if result.is_ok_and(|response| response.status() == StatusCode::MISDIRECTED_REQUEST) {
                request.extensions_mut().insert(Bulk);
            }
            sleep(backoff).await;
        }
    }
}

/// Returns whether a server or its CDN has failed without asking for a pause.
fn is_transient(response: &Response<Body>) -> bool {
    may_pass(response.status())
        && !response.headers().contains_key(header::RETRY_AFTER)
        && backoff(response.status(), response.headers()).is_none()
}
