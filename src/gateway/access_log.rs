//! Logs requests: each at `debug` level with the target `datad_gossip::access`, and data requests also to an access log.

pub(super) mod file;
pub(super) mod line;

use http::{Method, Request, Response, Uri};
use tokio::time::Instant;

use super::auth::{access::Peer, principal::Identity};

const TARGET: &str = "datad_gossip::access";

/// A request that is waiting for its response.
pub(crate) struct AccessLogEntry {
    method: Method,
    uri: Uri,
    started: Instant,
}

impl AccessLogEntry {
    /// Starts an entry, or returns `None` if the access log is disabled.
    pub(crate) fn of<B>(request: &Request<B>) -> Option<Self> {
        tracing::enabled!(target: TARGET, tracing::Level::DEBUG).then(|| Self {
            method: request.method().clone(),
            uri: request.uri().clone(),
            started: Instant::now(),
        })
    }

    /// Writes the line.
    pub(crate) fn finish<B>(self, peer: &Peer, who: &Identity, response: &Response<B>) {
        let Self { method, uri, started } = self;
        let status = response.status().as_u16();
        let took = started.elapsed();
        let node = response.headers().get("x-datad-node").and_then(|node| node.to_str().ok());
        tracing::debug!(target: TARGET, %peer, %who, %method, path = uri.path(), status, node, ?took, "answered");
    }
}
