//! The gateway as a `tower` service.

use std::{
    convert::Infallible,
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, OnceLock},
    task::{Context, Poll},
};

use axum::{body::Body, extract::ConnectInfo};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response};
use tokio_util::task::AbortOnDropHandle;

use super::idle_connections::{Activity, IdleConnections};
use crate::{
    client::transport::unrouted,
    gateway::{auth::access::Peer, dispatch::Service, state::Closing},
    provider::BoxError,
};

/// A gateway for your own HTTP server; see [`Gateway::into_service`](crate::gateway::Gateway::into_service).
///
/// Per-client limits need the client's address, which `axum` provides with
/// `into_make_service_with_connect_info::<SocketAddr>()`. Without it, all anonymous clients count as one.
#[derive(Debug, Clone)]
pub struct GatewayService {
    service: Service,
    /// The task that drops stalled responses. The first request starts it.
    sweeping: Arc<OnceLock<AbortOnDropHandle<()>>>,
}

impl GatewayService {
    pub(crate) fn new(mut service: Service) -> Self {
        service.closing = Closing::default();
        Self { service, sweeping: Arc::default() }
    }

    /// Ends all event streams. Call it before a graceful shutdown, which would otherwise wait for them forever.
    pub fn close(&self) {
        self.service.closing.0.cancel();
    }
}

impl<B> tower::Service<Request<B>> for GatewayService
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        self.respond(request.map(Body::new))
    }
}

impl GatewayService {
    /// Handles a request. It is not generic, so the caller's crate does not compile the gateway again.
    fn respond(&self, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, Infallible>> {
        let from = request.extensions().get::<ConnectInfo<SocketAddr>>();
        let from = from.map_or_else(|| SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)), |ConnectInfo(from)| *from);
        let state = &self.service.state;
        let sweep =
            || AbortOnDropHandle::new(tokio::spawn(state.slow_readers.clone().sweep(state.client_idle_timeout)));
        self.sweeping.get_or_init(sweep);
        let service = self.service.clone();
        let active = Activity::new(IdleConnections::default()).begin_request();
        let peer = Peer::Tcp { from, to: None, is_local: false, is_encrypted: false, certified: None };
        Box::pin(async move { Ok(service.handle(&peer, unrouted(request).await, active).await.map(Body::new)) })
    }
}
