//! How a request is handled while its key is being fetched.
//!
//! ```text
//!   Wait    no response before a node holds the key; after `request_timeout` the client gets 504
//!   WaitOn  the same, for as long as the fetch makes progress
//!   Part    the node that fetches answers from what it has so far (`Provider::serve_part`)
//!   Begin   the response begins now, and continues when a node holds the key (`Provider::begin`)
//! ```
//!
//! Invariant: a client gets the response that a holder would have sent, or an error. A response that cannot continue
//! reports that in its own format or is aborted. It never ends as if it were complete.

use std::fmt;

use futures::future::BoxFuture;
use http::Response;

use super::body::Body;
use crate::route_error::RouteError;

/// How a request is handled while its key is being fetched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum MissPolicy {
    /// Wait until a node has the key, for at most
    /// [`request_timeout`](crate::config::NodeConfig::request_timeout).
    Wait,
    /// Wait for as long as the fetch makes progress. For clients without a timeout.
    WaitOn,
    /// Serve the request from the data that the fetching node has received.
    Part {
        /// Whether to wait for that as with [`MissPolicy::WaitOn`]; otherwise as with
        /// [`MissPolicy::Wait`].
        on: bool,
    },
    /// Begin the response, and wait for its rest for as long as the fetch makes progress.
    Begin,
    /// Like [`MissPolicy::Part`], and like [`MissPolicy::Begin`] if that takes long.
    PartOrBegin,
}

/// Queries the bytes that the running update has received.
type ProgressOf = Box<dyn Fn() -> BoxFuture<'static, Option<u64>> + Send>;

/// The response that a holder will send after the fetch. Dropping it cancels the request, but not the fetch.
pub struct PendingResponse {
    response: BoxFuture<'static, Result<Response<Body>, RouteError>>,
    progress: ProgressOf,
}

impl PendingResponse {
    /// Nodes create these. The constructor is public for tests of a provider on its own.
    pub fn new<R>(response: R, progress: impl Fn() -> BoxFuture<'static, Option<u64>> + Send + 'static) -> Self
    where
        R: Future<Output = Result<Response<Body>, RouteError>> + Send + 'static,
    {
        Self { response: Box::pin(response), progress: Box::new(progress) }
    }

    /// Waits for the response. Cancel safe. Do not call it again after it has returned.
    ///
    /// # Errors
    /// No node can get the key, or none of its holders can be reached, so there is no response.
    pub async fn response(&mut self) -> Result<Response<Body>, RouteError> {
        (&mut self.response).await
    }

    /// Returns the bytes that the fetch has received, or `None` if that is unknown. Times out after about a second.
    pub fn progress(&self) -> BoxFuture<'static, Option<u64>> {
        (self.progress)()
    }
}

impl fmt::Debug for PendingResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PendingResponse")
    }
}
