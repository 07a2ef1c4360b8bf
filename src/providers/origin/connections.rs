//! The connections to one destination.
//!
//! Small requests share a few HTTP/2 connections. Ranges and other bulk requests use HTTP/1.1, which has no flow control of its
//! own and gives each a TCP window. A shared connection whose response turns out to be large takes no new requests until it ends.
//! A request that HTTP/2 delays or fails is sent over HTTP/1.1 at once.

use std::{
    any::Any,
    fmt,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use futures::stream;
use http::{Request, Response, StatusCode, header};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, BodyStream, Limited, StreamBody};
use hyper_util::client::legacy::connect::Connection;
use reqwest::{Client, ClientBuilder, redirect::Policy};
use tokio::time::{Instant, timeout};
use tokio_stream::StreamExt;
use tower::{Service, ServiceExt, layer::layer_fn, service_fn};
use url::Url;

use super::{
    egress::GuardedResolver,
    error::causes,
    shared_connection::{Io, Share, SharedConnection},
    transport::{Bulk, Reach},
};
use crate::provider::{Body, BoxError, body};

pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for each read. A whole download has none.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(60);
const TIMED_OUT: &str = "operation timed out";
/// The number of HTTP/2 connections. Further requests use HTTP/1.1.
const SHARED_MAX: usize = 4;
/// How long HTTP/2 is avoided after a connection went silent, and after the server has refused it.
const SILENCE_PAUSE: Duration = Duration::from_secs(10);
const REFUSAL_PAUSE: Duration = Duration::from_secs(3_600);
/// The size limit of the body of a redirect or an error.
const SMALL_BYTES_MAX: usize = 256 << 10;

/// Starts a client for origins. It turns off what an application's Cargo features of reqwest would turn on: a response must stay
/// as the origin has encoded it, and names must resolve as they do for git. The caller must set a proxy or `no_proxy`.
pub(crate) fn client_builder(tls: rustls::ClientConfig) -> ClientBuilder {
    Client::builder().tls_backend_preconfigured(tls).no_decompression().no_hickory_dns()
}

#[derive(Debug)]
pub(super) struct Connections {
    http1: Client,
    /// Opens the connections for HTTP/2; see [`Dialed`].
    dialer: Client,
    http2: Vec<Arc<SharedConnection>>,
    negotiation: Arc<Negotiation>,
}

impl Connections {
    pub(super) fn new(
        url: &Url,
        reach: &Reach,
        proxy: Option<Url>,
        tls: &rustls::ClientConfig,
        idle_max: usize,
    ) -> reqwest::Result<Self> {
        let host = url.host_str().unwrap_or_default();
        let negotiation = Arc::<Negotiation>::default();
        let proxy = proxy.map(reqwest::Proxy::all).transpose()?;
        let builder = |is_shared: bool| {
            let mut tls = tls.clone();
            let negotiation = negotiation.clone();
            tls.alpn_protocols = is_shared.then_some("h2").into_iter().chain(["http/1.1"]).map(Vec::from).collect();
            let negotiate = layer_fn(move |connector| {
                let negotiation = negotiation.clone();
                service_fn(move |target| negotiation.clone().connect(Clone::clone(&connector), target, is_shared))
            });
            let builder = client_builder(tls).connector_layer(negotiate);
            let builder = builder.redirect(Policy::none()).connect_timeout(CONNECT_TIMEOUT).read_timeout(READ_TIMEOUT);
            if let Some(proxy) = &proxy {
                return builder.proxy(proxy.clone());
            }
            let builder = builder.no_proxy();
            match reach {
                Reach::Any => builder,
                Reach::Public => builder.dns_resolver(Arc::new(GuardedResolver)),
                Reach::Only(addresses) => builder.resolve_to_addrs(host, addresses),
            }
        };
        let http2 =
            (0..SHARED_MAX).filter(|_| url.scheme() == "https").map(|_| Arc::new(SharedConnection::new())).collect();
        let http1 = builder(false).pool_max_idle_per_host(idle_max).build()?;
        Ok(Self { http1, dialer: builder(true).build()?, http2, negotiation })
    }

    pub(super) async fn send(&self, url: &Url, request: &Request<Bytes>) -> Result<Response<Body>, BoxError> {
        let prepare = || {
            let builder = self.http1.request(request.method().clone(), url.clone()).header(header::ACCEPT, "*/*");
            builder.headers(request.headers().clone()).body(request.body().clone())
        };
        let is_small = request.extensions().get::<Bulk>().is_none() && !request.headers().contains_key(header::RANGE);
        if is_small
            && !self.negotiation.avoids_http2()
            && let Some(share) = self.http2.iter().find_map(SharedConnection::try_share)
            && let Some(response) = Box::pin(self.send_shared(share, prepare().build()?)).await?
        {
            return Ok(response);
        }
        let response = Response::from(prepare().send().await.map_err(reqwest::Error::without_url)?);
        let keeps_connection = !response.status().is_success() && response.status() != StatusCode::MISDIRECTED_REQUEST;
        Ok(if keeps_connection { response.map(read_ahead) } else { response.map(body) })
    }

    /// Returns `None` if the request should use HTTP/1.1.
    async fn send_shared(
        &self,
        mut share: Share,
        request: reqwest::Request,
    ) -> Result<Option<Response<Body>>, BoxError> {
        let session = match share.connect(self.dial(request.url().clone())).await {
            Err(error) if causes(&*error).any(|cause| cause.is::<NoHttp2>()) => return Ok(None),
            session => session?,
        };
        let response =
            match timeout(READ_TIMEOUT, share.send(session, request.try_into()?)).await.map_err(|_| TIMED_OUT)? {
                Some(Ok(response)) if share.admit(response.body().size_hint().lower()) => response,
                Some(Err(error)) => {
                    self.negotiation.avoid_http2(pause_after(&error));
                    return Ok(None);
                }
                _ => return Ok(None),
            };
        let mut received = 0;
        let count = move |frame: Frame<Bytes>| {
            received += frame.data_ref().map_or(0, Bytes::len) as u64;
            share.grow_to(received);
            frame
        };
        Ok(Some(response.map(|content| {
            let frames = BodyStream::new(content.map_frame(count)).timeout(READ_TIMEOUT);
            body(StreamBody::new(frames.map(|frame| frame.map_err(|_| TIMED_OUT)?.map_err(BoxError::from))))
        })))
    }

    async fn dial(&self, url: Url) -> Result<Box<dyn Io>, BoxError> {
        let error = self.dialer.head(url).send().await.err().ok_or(NoHttp2)?.without_url();
        let dialed = causes(&error).find_map(|cause| cause.downcast_ref::<Dialed>()?.0.lock().ok()?.take());
        dialed.ok_or_else(|| error.into())
    }
}

/// Returns how long to avoid HTTP/2.
fn pause_after(error: &hyper::Error) -> Duration {
    match causes(error).find_map(|cause| cause.downcast_ref::<h2::Error>()?.reason()) {
        Some(h2::Reason::HTTP_1_1_REQUIRED) => REFUSAL_PAUSE,
        _ if error.is_timeout() => SILENCE_PAUSE,
        _ => Duration::ZERO,
    }
}

/// Reads a body that callers usually drop, which would close its connection.
fn read_ahead(content: reqwest::Body) -> Body {
    let read = tokio::spawn(timeout(CONNECT_TIMEOUT, Limited::new(content, SMALL_BYTES_MAX).collect()));
    body(StreamBody::new(stream::once(async { Ok::<_, BoxError>(Frame::data(read.await???.to_bytes())) })))
}

#[derive(Debug, thiserror::Error)]
#[error("HTTP/2 is not available")]
struct NoHttp2;

/// Carries a connection out of reqwest, which has resolved the name, passed the proxy and set up TLS, but has sent no request.
#[derive(thiserror::Error)]
#[error("the connection is taken for HTTP/2")]
struct Dialed(Mutex<Option<Box<dyn Io>>>);

impl fmt::Debug for Dialed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Dialed")
    }
}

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

    fn avoid_http2(&self, pause: Duration) {
        let mut until = self.http1_until.lock().expect("no panic under this lock");
        *until = Some(Instant::now() + pause).max(*until);
    }

    async fn connect<T, C: Connection + Io>(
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
            Ok(connection) if connection.connected().is_negotiated_h2() => {
                return Err(Dialed(Mutex::new(Some(Box::new(connection)))).into());
            }
            Ok(connection) => {
                *self.spare.lock().expect("no panic under this lock") = Some(Box::new(connection));
                (NoHttp2.into(), REFUSAL_PAUSE)
            }
            // Otherwise the waiting requests would each try in turn.
            Err(error) => (error, Duration::from_secs(1)),
        };
        self.avoid_http2(pause);
        Err(error)
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
        net::TcpListener,
    };

    use super::*;
    use crate::providers::origin::tls::OriginCa;

    #[tokio::test]
    async fn a_response_stays_encoded_with_any_cargo_features() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = Url::parse(&format!("http://{}/", listener.local_addr().unwrap())).unwrap();
        let connections = Connections::new(&url, &Reach::Any, None, &OriginCa::default().client_config(), 0).unwrap();
        for encoding in ["gzip", "br", "zstd", "deflate"] {
            let origin = async {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                let mut head = String::new();
                while stream.read_line(&mut head).await.unwrap() > 2 {}
                let response =
                    format!("HTTP/1.1 200 OK\r\ncontent-encoding: {encoding}\r\ncontent-length: 5\r\n\r\nbytes");
                stream.write_all(response.as_bytes()).await.unwrap();
                head
            };
            let request = Request::new(Bytes::new());
            let (head, response) = tokio::join!(origin, connections.send(&url, &request));
            assert!(!head.contains("accept-encoding"), "{head}");
            let response = response.unwrap();
            assert_eq!(response.headers()[header::CONTENT_ENCODING], encoding);
            assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "bytes");
        }
    }
}
