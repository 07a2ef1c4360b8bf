//! Limits for the admin API, so that expensive requests cannot slow down the data path or each other.
//!
//! | limit | applies to |
//! | --- | --- |
//! | [`QUERY_BYTES_MAX`], [`BODY_BYTES_MAX`] | the size of a request |
//! | [`QUERIES_MAX`], [`CHANGES_MAX`] | concurrent reads and changes, separately from data requests |
//! | [`ConcurrencyLimit`] | requests that scan all keys, build rings or run programs on other nodes |
//!
//! The liveness and readiness probes are exempt.
//!
//! **Expensive admin queries have their own limit**, and rings for plans are built on the blocking pool, so a node
//! never looks dead.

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

/// Large enough for a plan with the maximum number of names.
const QUERY_BYTES_MAX: usize = 8 << 10;
/// Only the webhook reads its body, and it has its own limit.
const BODY_BYTES_MAX: u64 = 64 << 10;
/// Concurrent read-only requests.
const QUERIES_MAX: usize = 256;
/// Concurrent changes. They wait for origins and peers, so they must not share permits with queries.
const CHANGES_MAX: usize = 512;
/// Concurrent plans: each builds a ring and looks up every known key.
const PLANS_MAX: usize = 1;
/// Concurrent explanations: each makes several nodes read their disks, and may run git.
const EXPLANATIONS_MAX: usize = 4;
/// Concurrent key listings: each occupies the registry actor.
const LISTINGS_MAX: usize = 4;
/// Concurrent usage queries: each calls every member.
const USAGE_QUERIES_MAX: usize = 8;
/// Concurrent reads of actors: each may hold a state of 16 MiB.
const INSPECTIONS_MAX: usize = 4;
/// Concurrent webhooks: each body is buffered until its signature is verified.
const WEBHOOKS_MAX: usize = 16;
/// The total size of their bodies.
const WEBHOOK_BYTES_MAX: usize = 128 << 20;
/// How long a request waits for a permit: longer than most requests hold one.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(1);

/// The admin API limits of one gateway.
#[derive(Debug)]
pub(crate) struct AdminLimits {
    queries: Semaphore,
    changes: Semaphore,
    pub(crate) plans: ConcurrencyLimit,
    pub(crate) explanations: ConcurrencyLimit,
    pub(crate) listings: ConcurrencyLimit,
    pub(crate) usage: ConcurrencyLimit,
    pub(crate) inspections: ConcurrencyLimit,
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
            listings: ConcurrencyLimit::new(LISTINGS_MAX, "key listings"),
            usage: ConcurrencyLimit::new(USAGE_QUERIES_MAX, "usage queries"),
            inspections: ConcurrencyLimit::new(INSPECTIONS_MAX, "reads of actors"),
            webhooks: ConcurrencyLimit::new(WEBHOOKS_MAX, "webhooks"),
            webhook_bytes: Arc::new(Semaphore::new(WEBHOOK_BYTES_MAX)),
        }
    }
}

/// A semaphore with a queue timeout, for one kind of expensive request.
#[derive(Debug)]
pub(crate) struct ConcurrencyLimit {
    permits: Arc<Semaphore>,
    what: &'static str,
}

impl ConcurrencyLimit {
    fn new(permits: usize, what: &'static str) -> Self {
        Self { permits: Arc::new(Semaphore::new(permits)), what }
    }

    /// Waits for a permit, or fails with 503.
    pub(crate) async fn acquire(&self) -> Result<OwnedSemaphorePermit, Problem> {
        match tokio::time::timeout(QUEUE_TIMEOUT, self.permits.clone().acquire_owned()).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(Problem::overloaded(format!("too many concurrent {}; retry later", self.what))),
        }
    }
}

/// Applies the size limits and the overall concurrency limits.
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
        return Problem::overloaded("too many concurrent admin requests; retry later").into_response();
    };
    next.run(request).await
}

fn check_size(request: &Request) -> Result<(), Problem> {
    let query = request.uri().query().map_or(0, str::len);
    if query > QUERY_BYTES_MAX {
        let detail = format!("the query has {query} bytes; the limit is {QUERY_BYTES_MAX}");
        return Err(Problem::bad_request(detail));
    }
    let body = request.body().size_hint().lower();
    if body > BODY_BYTES_MAX && request.uri().path() != "/-/webhook" {
        let detail = format!("the body has {body} bytes; the limit is {BODY_BYTES_MAX}, and this endpoint needs none");
        return Err(Problem::too_large(detail));
    }
    Ok(())
}
