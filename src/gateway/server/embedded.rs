//! The gateway as a part of the program's own server.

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
    gateway::{auth::access::Peer, service::Service, state::Closing},
    provider::BoxError,
};

/// Answers requests that a server of the program's own receives; see [`Gateway::into_service`](crate::gateway::Gateway::into_service).
///
/// Clients share the places for requests fairly if the server adds their addresses, as `axum` does with
/// `into_make_service_with_connect_info::<SocketAddr>()`. Otherwise they count as one client.
#[derive(Debug, Clone)]
pub struct GatewayService {
    service: Service,
    /// Ends responses that no client reads. Begins with the first request.
    sweeping: Arc<OnceLock<AbortOnDropHandle<()>>>,
}

impl GatewayService {
    pub(crate) fn new(mut service: Service) -> Self {
        service.closing = Closing::default();
        Self { service, sweeping: Arc::default() }
    }

    /// Ends the responses that would last for ever, such as streams of events. Call it before the server waits for its last
    /// requests.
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
        let from = request.extensions().get::<ConnectInfo<SocketAddr>>();
        let from = from.map_or_else(|| SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)), |ConnectInfo(from)| *from);
        let state = &self.service.state;
        let sweep =
            || AbortOnDropHandle::new(tokio::spawn(state.slow_readers.clone().sweep(state.client_idle_timeout)));
        self.sweeping.get_or_init(sweep);
        let (service, active) = (self.service.clone(), Activity::new(IdleConnections::default()).begin_request());
        let peer = Peer::Tcp { from, to: None, is_local: false, is_encrypted: false, certified: None };
        Box::pin(async move { Ok(service.handle(&peer, request.map(Body::new), active).await) })
    }
}
