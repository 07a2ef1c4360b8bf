//! The cost limits of operations: any client that reaches a node may request them, so the requests
//! of one client must not slow down those of others.
//!
//! | bound | limits |
//! | --- | --- |
//! | [`QUERY_BYTES_MAX`], [`BODY_BYTES_MAX`] | the size of a request |
//! | [`QUERIES_MAX`], [`CHANGES_MAX`] | operations at once, apart from requests for data and from each other |
//! | [`ConcurrencyLimit`] | operations that walk over all keys, build rings or have other nodes run programs: a few at once, the others wait a moment |
//!
//! The checks for liveness and readiness are outside all of these.

use std::{sync::Arc, time::Duration};

use axum::{
    extract::{Request, State as Shared},
    middleware::Next,
    response::{IntoResponse, Response},
};
use http::Method;
use http_body::Body as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::gateway::problem::Problem;

/// Bytes of a query: a plan with the most names fits.
const QUERY_BYTES_MAX: usize = 8 << 10;
/// Bytes of a body. Only the webhook reads a body, so for the others this merely saves the client
/// from sending one.
const BODY_BYTES_MAX: u64 = 64 << 10;
/// Documents that are made at once.
const QUERIES_MAX: usize = 256;
/// Changes in progress at once. They wait for origins and other nodes, and must not take the places
/// of documents.
const CHANGES_MAX: usize = 512;
/// Plans at once: each builds a ring and looks up every known key on it.
const PLANS_MAX: usize = 1;
/// Explanations at once: each makes several nodes read their disks, and git may run for it.
const EXPLANATIONS_MAX: usize = 4;
/// Lists of keys at once: each is sorted by the actor that also applies the changes of other nodes.
const LISTINGS_MAX: usize = 4;
/// Webhooks at once: the body of each is kept until its signature is verified.
const WEBHOOKS_MAX: usize = 16;
/// The total size of their bodies.
const WEBHOOK_BYTES_MAX: usize = 128 << 20;
/// How long an operation waits for its turn: longer than most operations take.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(1);

/// The bounds of one gateway.
#[derive(Debug)]
pub(crate) struct AdminLimits {
    queries: Semaphore,
    changes: Semaphore,
    pub(crate) plans: ConcurrencyLimit,
    pub(crate) explanations: ConcurrencyLimit,
    pub(crate) listings: ConcurrencyLimit,
    pub(crate) webhooks: ConcurrencyLimit,
    pub(crate) webhook_bytes: Arc<Semaphore>,
}

impl Default for AdminLimits {
    fn default() -> Self {
        Self {
            queries: Semaphore::new(QUERIES_MAX),
            changes: Semaphore::new(CHANGES_MAX),
            plans: ConcurrencyLimit::new(PLANS_MAX, "plans"),
            explanations: ConcurrencyLimit::new(EXPLANATIONS_MAX, "explanations"),
            listings: ConcurrencyLimit::new(LISTINGS_MAX, "lists of keys"),
            webhooks: ConcurrencyLimit::new(WEBHOOKS_MAX, "webhooks"),
            webhook_bytes: Arc::new(Semaphore::new(WEBHOOK_BYTES_MAX)),
        }
    }
}

/// A kind of expensive operation.
#[derive(Debug)]
pub(crate) struct ConcurrencyLimit {
    permits: Arc<Semaphore>,
    what: &'static str,
}

impl ConcurrencyLimit {
    fn new(permits: usize, what: &'static str) -> Self {
        Self { permits: Arc::new(Semaphore::new(permits)), what }
    }

    /// Waits a moment for a turn, which lasts until the permit is dropped.
    pub(crate) async fn acquire(&self) -> Result<OwnedSemaphorePermit, Problem> {
        match tokio::time::timeout(QUEUE_TIMEOUT, self.permits.clone().acquire_owned()).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(Problem::overloaded(format!("too many requests for {} at once; try again", self.what))),
        }
    }
}

/// Answers an operation if it is within the bounds.
pub(crate) async fn admit(Shared(limits): Shared<Arc<AdminLimits>>, request: Request, next: Next) -> Response {
    if matches!(request.uri().path(), "/-/healthz" | "/-/readyz") {
        return next.run(request).await;
    }
    if let Err(problem) = check_size(&request) {
        return problem.into_response();
    }
    let is_query = matches!(*request.method(), Method::GET | Method::HEAD);
    let semaphore = if is_query { &limits.queries } else { &limits.changes };
    let Ok(_permit) = semaphore.try_acquire() else {
        return Problem::overloaded("too many operations are in progress; try again").into_response();
    };
    next.run(request).await
}

fn check_size(request: &Request) -> Result<(), Problem> {
    let query = request.uri().query().map_or(0, str::len);
    if query > QUERY_BYTES_MAX {
        let detail = format!("the query has {query} bytes, and may have {QUERY_BYTES_MAX}");
        return Err(Problem::bad_request(detail));
    }
    let body = request.body().size_hint().lower();
    if body > BODY_BYTES_MAX && request.uri().path() != "/-/webhook" {
        let detail = format!("the body has {body} bytes, and may have {BODY_BYTES_MAX}; no operation reads one");
        return Err(Problem::too_large(detail));
    }
    Ok(())
}
