//! Lets a provider contact the origin for a request, within the limits that the node applies to updates.

use futures::future::BoxFuture;
use http::Response;

use super::{UpdateError, body::Body};

/// The load that a call puts on the origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cost {
    /// It counts against the rate, like a validation.
    Check,
    /// It also counts against the concurrency, until its body has been read.
    Download,
}

pub(crate) type OriginResult = Result<Response<Body>, UpdateError>;

/// A request extension, as `Arc<dyn OriginGate>`.
#[async_trait::async_trait]
#[cfg_attr(not(feature = "git"), expect(dead_code, reason = "only git relays requests"))]
pub(crate) trait OriginGate: Send + Sync {
    /// Runs `call` when the limits allow it, and records its result.
    async fn pass(&self, cost: Cost, call: BoxFuture<'_, OriginResult>) -> OriginResult;
}
