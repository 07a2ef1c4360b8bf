//! Lets an external program fetch from a peer.
//!
//! Programs speak HTTP, but nodes use their own transport. A bridge is a loopback HTTP server that lives for one update
//! and forwards each request to [`UpdateContext::fetch`]:
//!
//! ```text
//!  git, curl --http--> bridge --UpdateContext::fetch--> peer's export
//! ```
//!
//! Other local programs can reach the port, so each request must carry a token. It is passed in the environment,
//! because all users can read arguments. The bridge spawns no tasks and ends with the update's future.

use std::{
    convert::Infallible,
    io,
    net::{Ipv4Addr, SocketAddr},
    pin::Pin,
};

use async_trait::async_trait;
use futures::{StreamExt, stream::FuturesUnordered};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, header};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use subtle::ConstantTimeEq;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpListener,
};

use crate::{
    hop,
    key::{Key, NodeName},
    provider::{Body, BoxError, UpdateContext, body, full},
};

/// Concurrent connections. git uses one or two.
const CONNECTIONS_MAX: usize = 8;

/// Headers that are not forwarded: the host is the bridge's, and trailers are dropped.
const DROPPED_HEADERS: [HeaderName; 2] = [header::HOST, header::TRAILER];

/// A connection to a [`Port`].
pub trait Stream: AsyncRead + AsyncWrite + Send {}

impl<S: AsyncRead + AsyncWrite + Send> Stream for S {}

/// A listening port.
#[async_trait]
pub trait Port: Send + Sync {
    /// Returns its address.
    fn address(&self) -> SocketAddr;

    /// Waits for the next connection. Cancel safe.
    ///
    /// # Errors
    /// A connection failed before it was accepted. Later ones may succeed.
    async fn accept(&self) -> io::Result<Pin<Box<dyn Stream>>>;
}

#[async_trait]
impl Port for TcpListener {
    fn address(&self) -> SocketAddr {
        self.local_addr().expect("a bound socket has an address")
    }

    async fn accept(&self) -> io::Result<Pin<Box<dyn Stream>>> {
        Ok(Box::pin(TcpListener::accept(self).await?.0))
    }
}

/// Listens on a loopback port.
///
/// # Errors
/// No port is available.
pub(crate) async fn listen() -> io::Result<Box<dyn Port>> {
    Ok(Box::new(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?))
}

/// The server for one peer and one key.
pub(crate) struct Bridge<'a> {
    port: Box<dyn Port>,
    token: String,
    context: &'a UpdateContext,
    peer: &'a NodeName,
    key: &'a Key,
}

impl<'a> Bridge<'a> {
    /// Creates a bridge on `port`.
    #[expect(clippy::disallowed_methods, reason = "a secret comes from the operating system and nowhere else")]
    pub(crate) fn new(port: Box<dyn Port>, context: &'a UpdateContext, peer: &'a NodeName, key: &'a Key) -> Self {
        Self { port, token: hex::encode(rand::random::<[u8; 16]>()), context, peer, key }
    }

    /// Returns the base URL, for programs that send [`Bridge::authorization`].
    #[cfg(feature = "git")]
    pub(crate) fn origin(&self) -> String {
        format!("http://{}/", self.port.address())
    }

    /// Returns the `Authorization` header that requests must carry.
    #[cfg(feature = "git")]
    pub(crate) fn authorization(&self) -> HeaderValue {
        let mut value =
            HeaderValue::try_from(format!("Bearer {}", self.token)).expect("hexadecimal digits are a value");
        value.set_sensitive(true);
        value
    }

    /// Returns a base URL that contains the token, for programs that cannot send headers.
    #[cfg(feature = "exec")]
    pub(crate) fn secret_url(&self) -> String {
        format!("http://{}/{}", self.port.address(), self.token)
    }

    /// Serves until it is dropped.
    pub(crate) async fn run(&self) -> Infallible {
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = self.port.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                    Ok(stream) => connections.push(self.connection(stream)),
                    Err(error) => tracing::debug!(%error, "cannot accept a bridge connection"),
                },
                Some(()) = connections.next() => {}
            }
        }
    }

    async fn connection(&self, stream: Pin<Box<dyn Stream>>) {
        let service = service_fn(|request| self.respond(request));
        if let Err(error) = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await {
            tracing::debug!(peer = %self.peer, key = %self.key, %error, "the bridge connection failed");
        }
    }

    async fn respond(&self, request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
        let Some(request) = self.authenticate(request) else {
            return Ok(plain(StatusCode::NOT_FOUND, "not found\n"));
        };
        Ok(self.context.fetch(self.peer, self.key, request).await.map_or_else(
            |error: BoxError| {
                tracing::debug!(peer = %self.peer, key = %self.key, %error, "the peer did not respond");
                plain(StatusCode::BAD_GATEWAY, "the peer did not respond\n")
            },
            |mut response| {
                strip(response.headers_mut());
                response
            },
        ))
    }

    /// Checks and removes the token. Returns `None` if it is wrong.
    fn authenticate(&self, request: Request<Incoming>) -> Option<Request<Body>> {
        let (mut parts, incoming) = request.into_parts();
        let target = parts.uri.path_and_query()?.as_str();
        let target = match parts.headers.remove(header::AUTHORIZATION) {
            Some(presented) => presented
                .as_bytes()
                .strip_prefix(b"Bearer ")
                .filter(|presented| self.is_token(presented))
                .map(|_| target),
            None => target
                .strip_prefix('/')
                .and_then(|path| path.split_at_checked(self.token.len()))
                .filter(|(presented, rest)| self.is_token(presented.as_bytes()) && rest.starts_with('/'))
                .map(|(_, rest)| rest),
        };
        parts.uri = target?.parse().ok()?;
        strip(&mut parts.headers);
        Some(Request::from_parts(parts, body(incoming)))
    }

    fn is_token(&self, presented: &[u8]) -> bool {
        bool::from(presented.ct_eq(self.token.as_bytes()))
    }
}

fn strip(headers: &mut HeaderMap) {
    hop::strip(headers);
    for name in DROPPED_HEADERS.iter() {
        headers.remove(name);
    }
}

fn plain(status: StatusCode, text: &'static str) -> Response<Body> {
    let mut response = Response::new(full(text));
    *response.status_mut() = status;
    response
}
