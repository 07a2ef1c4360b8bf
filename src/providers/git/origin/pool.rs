//! Keeps connections to origins open, so that validating a mirror takes a single round trip.

use std::{net::SocketAddr, sync::Mutex, time::Duration};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::BodyExt;
use reqwest::{Client, redirect::Policy};
use tokio::time::Instant;
use tracing::Span;
use url::Url;

use crate::{
    provider::{Body, body},
    providers::{client, origin_ca::OriginCa, origin_error::transport_error},
    util::{trace, ttl_map::TtlMap},
};

/// Some forges serve the smart protocol only to user agents that start with `git/`.
const USER_AGENT: &str = "git/2 (datad-gossip)";
/// Together, these bound the file descriptors that idle connections take.
const CLIENTS_MAX: usize = 16;
const IDLE_PER_HOST_MAX: usize = 8;
/// Clients are replaced at this interval, so that busy connections follow DNS changes.
const CLIENT_TTL: Duration = Duration::from_secs(10 * 60);

/// A host and its pinned addresses. A request never reuses a connection to an address that was not checked for it.
type Destination = (String, Vec<SocketAddr>);

/// An HTTP client for each recently used destination.
#[derive(Debug)]
pub(crate) struct ConnectionPool {
    ca: OriginCa,
    clients: Mutex<TtlMap<Destination, Client, Instant>>,
}

impl ConnectionPool {
    pub(crate) fn new(ca: OriginCa) -> Self {
        Self { ca, clients: Mutex::new(TtlMap::new(CLIENTS_MAX)) }
    }

    /// Sends a request to one of `addresses`, or resolves its host if there are none. Does not follow redirects.
    pub(crate) async fn send(
        &self,
        request: Request<Bytes>,
        addresses: &[SocketAddr],
    ) -> Result<Response<Body>, String> {
        let (mut parts, content) = request.into_parts();
        let url = Url::parse(&parts.uri.to_string()).map_err(|error| error.to_string())?;
        trace::pass_on(&Span::current(), &mut parts.headers);
        let client = self.client(&url, addresses).map_err(|error| transport_error(&url, &error))?;
        let send = || {
            client
                .request(parts.method.clone(), url.clone())
                .headers(parts.headers.clone())
                .body(content.clone())
                .send()
        };
        let result = match send().await {
            // The origin may have closed an idle connection just as it was reused. All these requests are safe to repeat.
            Err(error) if !error.is_connect() && !error.is_timeout() => send().await,
            result => result,
        };
        let describe = move |error: reqwest::Error| transport_error(&url, &error.without_url());
        let response = Response::from(result.map_err(&describe)?);
        Ok(response.map(|content| body(content.map_err(describe))))
    }

    fn client(&self, url: &Url, addresses: &[SocketAddr]) -> reqwest::Result<Client> {
        let host = url.host_str().unwrap_or_default();
        let mut destination = (host.to_owned(), addresses.to_vec());
        destination.1.sort_unstable();
        let mut clients = self.clients.lock().expect("no panic under this lock");
        if let Some(client) = clients.get(&destination, Instant::now()) {
            return Ok(client.clone());
        }
        let builder = client::builder(&self.ca)
            .redirect(Policy::none())
            .user_agent(USER_AGENT)
            .pool_max_idle_per_host(IDLE_PER_HOST_MAX);
        let client = if addresses.is_empty() { builder } else { builder.resolve_to_addrs(host, addresses) }.build()?;
        clients.insert(destination, client.clone(), Instant::now(), CLIENT_TTL);
        Ok(client)
    }
}
