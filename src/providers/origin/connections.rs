//! The connections to one destination.
//!
//! Small requests share a few HTTP/2 connections. Ranges and other bulk requests use HTTP/1.1, which has no flow control of its
//! own and gives each a TCP window. A shared connection whose response turns out to be large takes no new requests until it ends.

use std::{
    any::Any,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::stream;
use http::{Request, Response, header};
use http_body::Frame;
use http_body_util::{BodyExt, Limited, StreamBody};
use hyper_util::client::legacy::connect::Connection;
use reqwest::{Client, redirect::Policy};
use tokio::time::{Instant, timeout};
use tower::{Service, ServiceExt, layer::layer_fn, service_fn};
use url::Url;

use super::{
    egress::GuardedResolver,
    error::causes,
    transport::{Bulk, Reach},
};
use crate::provider::{Body, BoxError, body};

pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for each read. A whole download has none.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of HTTP/2 connections. Further requests use HTTP/1.1.
const SHARED_MAX: usize = 4;
/// A connection with this many bytes in flight would delay a new request.
const BUSY_BYTES: u64 = 2 << 20;
/// What a request counts at least. That makes 96 streams, and servers usually allow 100.
const REQUEST_BYTES: u64 = BUSY_BYTES.div_ceil(96);
/// Allows at least 100 MB/s with a round trip of 80 ms.
const WINDOW_BYTES: u32 = 16 << 20;
/// Beyond this, a further large response is cancelled and requested over HTTP/1.1. That bounds the buffers of slow readers.
const FULL_BYTES: u64 = 32 << 20;
/// The size limit of headers, and of the body of a redirect or an error.
const SMALL_BYTES_MAX: u32 = 256 << 10;

#[derive(Debug)]
pub(super) struct Connections {
    http1: Client,
    /// Each client has one connection, and the bytes in flight on it.
    http2: Vec<(Client, Arc<AtomicU64>)>,
    negotiation: Arc<Negotiation>,
}

impl Connections {
    pub(super) fn new(url: &Url, reach: &Reach, tls: &rustls::ClientConfig, idle_max: usize) -> reqwest::Result<Self> {
        let host = url.host_str().unwrap_or_default();
        let negotiation = Arc::<Negotiation>::default();
        let builder = |is_shared: bool| {
            let mut tls = tls.clone();
            let negotiation = negotiation.clone();
            tls.alpn_protocols = is_shared.then_some("h2").into_iter().chain(["http/1.1"]).map(Vec::from).collect();
            let negotiate = layer_fn(move |connector| {
                let negotiation = negotiation.clone();
                service_fn(move |target| negotiation.clone().connect(Clone::clone(&connector), target, is_shared))
            });
            let builder = Client::builder().tls_backend_preconfigured(tls).connector_layer(negotiate);
            let builder = builder.redirect(Policy::none()).connect_timeout(CONNECT_TIMEOUT).read_timeout(READ_TIMEOUT);
            match reach {
                Reach::Any => builder,
                Reach::Public => builder.dns_resolver(Arc::new(GuardedResolver(host.to_owned()))),
                Reach::Only(addresses) => builder.resolve_to_addrs(host, addresses),
            }
        };
        let http2 = (0..SHARED_MAX).filter(|_| url.scheme() == "https").map(|_| {
            // With prior knowledge, concurrent requests wait for one handshake instead of each starting its own.
            let builder = builder(true)
                .http2_prior_knowledge()
                .http2_initial_stream_window_size(WINDOW_BYTES)
                .http2_initial_connection_window_size(1 << 30)
                .http2_max_header_list_size(SMALL_BYTES_MAX)
                .http2_keep_alive_interval(CONNECT_TIMEOUT);
            Ok((builder.build()?, Arc::default()))
        });
        let http1 = builder(false).pool_max_idle_per_host(idle_max).build()?;
        Ok(Self { http1, http2: http2.collect::<reqwest::Result<_>>()?, negotiation })
    }

    pub(super) async fn send(&self, url: &Url, request: &Request<Bytes>) -> reqwest::Result<Response<Body>> {
        let send = |client: &Client| {
            let builder = client.request(request.method().clone(), url.clone());
            builder.headers(request.headers().clone()).body(request.body().clone()).send()
        };
        let is_small = request.extensions().get::<Bulk>().is_none() && !request.headers().contains_key(header::RANGE);
        let free = self.http2.iter().find(|(_, in_flight)| in_flight.load(Relaxed) < BUSY_BYTES);
        if let Some((client, in_flight)) = free.filter(|_| is_small && !self.negotiation.avoids_http2()) {
            let mut share = Share { in_flight: in_flight.clone(), bytes: 0 };
            let mut received = 0;
            share.grow_to(REQUEST_BYTES);
            match send(client).await {
                Err(error) if causes(&error).any(|cause| cause.is::<NoHttp2>()) => {}
                Ok(response) if !share.admit(response.content_length().unwrap_or(0)) => {}
                result => {
                    let response = result?;
                    let count = move |frame: Frame<Bytes>| {
                        received += frame.data_ref().map_or(0, Bytes::len) as u64;
                        share.grow_to(received);
                        frame
                    };
                    return Ok(Response::from(response).map(|content| body(content.map_frame(count))));
                }
            }
        }
        let response = Response::from(send(&self.http1).await?);
        Ok(if response.status().is_success() { response.map(body) } else { response.map(read_ahead) })
    }
}

/// Reads a body that callers usually drop, which would close its connection.
fn read_ahead(content: reqwest::Body) -> Body {
    let read = tokio::spawn(timeout(CONNECT_TIMEOUT, Limited::new(content, SMALL_BYTES_MAX as usize).collect()));
    body(StreamBody::new(stream::once(async { Ok::<_, BoxError>(Frame::data(read.await???.to_bytes())) })))
}

/// One response's part of the bytes in flight on a shared connection.
struct Share {
    in_flight: Arc<AtomicU64>,
    bytes: u64,
}

impl Share {
    /// Counts a response, and returns whether it may stay on this connection.
    fn admit(&mut self, bytes: u64) -> bool {
        self.grow_to(bytes) < FULL_BYTES || bytes < BUSY_BYTES
    }

    /// Returns the bytes that were in flight before.
    fn grow_to(&mut self, bytes: u64) -> u64 {
        let more = bytes.min(FULL_BYTES).saturating_sub(self.bytes);
        self.bytes += more;
        self.in_flight.fetch_add(more, Relaxed)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.in_flight.fetch_sub(self.bytes, Relaxed);
    }
}

#[derive(Debug, thiserror::Error)]
#[error("HTTP/2 is not available")]
struct NoHttp2;

/// What handshakes have shown about the destination.
#[derive(Debug, Default)]
struct Negotiation {
    http1_until: Mutex<Option<Instant>>,
    /// The connection on which the server chose HTTP/1.1, for the request that falls back. reqwest hides its type.
    spare: Mutex<Option<Box<dyn Any + Send>>>,
}

impl Negotiation {
    fn avoids_http2(&self) -> bool {
        *self.http1_until.lock().expect("no panic under this lock") > Some(Instant::now())
    }

    async fn connect<T, C: Connection + Send + 'static>(
        self: Arc<Self>,
        connector: impl Service<T, Response = C, Error = BoxError>,
        target: T,
        is_shared: bool,
    ) -> Result<C, BoxError> {
        if !is_shared {
            let spare = self.spare.lock().expect("no panic under this lock").take();
            let Some(Ok(spare)) = spare.map(<Box<dyn Any + Send>>::downcast) else {
                return connector.oneshot(target).await;
            };
            return Ok(*spare);
        }
        if self.avoids_http2() {
            return Err(NoHttp2.into());
        }
        // This ends before reqwest's own timeout, which would drop the future.
        let connected = timeout(CONNECT_TIMEOUT.mul_f32(0.95), connector.oneshot(target)).await;
        let (error, pause) = match connected.unwrap_or_else(|_| Err("connecting timed out".into())) {
            Ok(connection) if connection.connected().is_negotiated_h2() => return Ok(connection),
            Ok(connection) => {
                *self.spare.lock().expect("no panic under this lock") = Some(Box::new(connection));
                (NoHttp2.into(), Duration::from_secs(3_600))
            }
            // Otherwise the waiting requests would each try in turn.
            Err(error) => (error, Duration::from_secs(1)),
        };
        *self.http1_until.lock().expect("no panic under this lock") = Some(Instant::now() + pause);
        Err(error)
    }
}
