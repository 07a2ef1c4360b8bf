//! The entry point of every request: authenticates it, records it, and dispatches it to the data path or the admin API.

use std::sync::Arc;

use axum::{body::Body, response::IntoResponse};
use http::{Method, Request, Response};
use tower::ServiceExt;
use tracing::{Instrument, Span};

use super::{
    access_log::{AccessLogEntry, line::LogLine},
    admin::{audit::AuditEntry, routes::routes},
    auth::{access::Peer, principal::Principal},
    data,
    git_errors::GitRequest,
    headers,
    server::{
        idle_connections::ActiveRequest,
        slow_readers::{Guards, MonitoredBody},
    },
    stale_prefix,
    state::{Closing, State},
};
use crate::util::trace;

/// Handles the requests of all connections of a gateway.
#[derive(Debug, Clone)]
pub(crate) struct Service {
    pub(crate) state: Arc<State>,
    admin: axum::Router,
    /// The shutdown signal of this clone's listener.
    pub(crate) closing: Closing,
}

impl Service {
    pub(crate) fn new(state: Arc<State>) -> Self {
        Self { admin: routes(state.clone()), state, closing: Closing::default() }
    }

    /// Handles a request. It stays active until its response body ends.
    pub(crate) async fn handle(
        &self,
        peer: &Peer,
        mut request: Request<Body>,
        active: ActiveRequest,
    ) -> Response<MonitoredBody> {
        let is_admin = is_admin(request.uri().path()) && !stale_prefix::strip(&mut request);
        #[cfg(feature = "metrics")]
        let measured = match is_admin {
            true => self.state.metrics.operations.begin(),
            false => self.state.metrics.data.begin(),
        };
        let log_entry = AccessLogEntry::of(&request);
        let is_change = is_admin && !matches!(*request.method(), Method::GET | Method::HEAD);
        let now_ms = self.state.client.unix_ms();
        let principal = self.state.auth.authenticate(peer, request.headers(), now_ms).await;
        let identity = principal.identity.clone();
        let change =
            is_change.then(|| AuditEntry::of(&self.state.client, &self.state.rejections, peer, &identity, &request));
        // Status requests are not traced, because monitors poll them.
        let is_traced = is_change || !is_admin;
        let span = if is_traced {
            trace::span!("gateway", method = %request.method(), path = request.uri().path())
        } else {
            Span::none()
        };
        trace::continue_from(&span, request.headers());
        let log = self.state.access_log.as_ref().filter(|_| !is_admin);
        let mut guards =
            Guards { log: log.map(|log| LogLine::begin(log, now_ms, peer, &identity, &request)), ..Guards::default() };
        let git_request = GitRequest::of(&request);
        let mut response =
            self.dispatch(peer, principal, is_admin, is_change, request, &mut guards).instrument(span).await;
        if let Some(line) = &mut guards.log {
            line.set_response(&response);
        }
        if let Some(change) = change {
            change.finish(response.status());
        }
        if let Some(log_entry) = log_entry {
            log_entry.finish(peer, &identity, &response);
        }
        #[cfg(feature = "metrics")]
        guards.in_flight.replace(measured.finish(&self.state.client.shared().context.name, &response));
        if let Some(git_request) = git_request {
            response = Box::pin(git_request.explain(response)).await;
        }
        response.map(|body| self.state.slow_readers.watch(body, guards, active))
    }

    async fn dispatch(
        &self,
        peer: &Peer,
        principal: Principal,
        is_admin: bool,
        is_change: bool,
        mut request: Request<Body>,
        guards: &mut Guards,
    ) -> Response<Body> {
        if is_change || matches!(peer, Peer::Tcp { is_local: true, .. }) {
            let (parts, body) = request.into_parts();
            if let Err(problem) = self.state.auth.access.load().check_host(peer, &parts) {
                return problem.into_response();
            }
            request = Request::from_parts(parts, body);
        }
        if !is_admin {
            if matches!(peer, Peer::Tcp { is_encrypted: true, .. }) {
                headers::mark_https(request.headers_mut());
            }
            return data::serve(&self.state, &principal, request, guards).await;
        }
        request.extensions_mut().insert(principal);
        request.extensions_mut().insert(peer.clone());
        request.extensions_mut().insert(self.closing.clone());
        let response = Box::pin(self.admin.clone().oneshot(request)).await;
        response.unwrap_or_else(|never| match never {})
    }
}

fn is_admin(path: &str) -> bool {
    path.strip_prefix("/-").is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}
