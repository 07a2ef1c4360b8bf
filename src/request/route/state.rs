//! The state of one request while it is routed.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{future::BoxFuture, stream::FuturesUnordered};
use http::{Request, Response, header, request::Parts};
use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};
use tokio_util::sync::DropGuard;

use crate::{
    core::router::{Attempts, Requirement, Selection, StaleReason},
    key::{Key, NodeName},
    net::wire::Rejection,
    provider::{AT_LEAST, AtLeast, Body, MissPolicy, Spooled, heartbeat::Heartbeat},
    request::{
        attempt::AttemptResult,
        policy::{RequestPolicy, Target},
        removal,
        replay::Replay,
    },
    route_error::{Attempt, RouteError, retry_after},
    runtime::Shared,
    util::fair_semaphore::Permit,
};

/// One request, and what has happened to it.
pub(in crate::request) struct Router {
    pub(super) shared: Arc<Shared>,
    pub(super) key: Key,
    pub(in crate::request) parts: Parts,
    pub(in crate::request) body: Replay,
    pub(in crate::request) policy: RequestPolicy,
    /// Whether a holder may be left to validate. False if another node has done that to this one.
    pub(in crate::request) may_delegate: bool,
    /// Is notified once, when the request starts to wait for a fetch.
    pub(in crate::request) notify_on_wait: Option<oneshot::Sender<Waiting>>,
    pub(super) started: Instant,
    pub(super) deadline: Instant,
    pub(super) attempts: Attempts,
    pub(super) selection: Selection<Served>,
    pub(super) validation: ValidationState,
    /// An upper bound for the age of the data at its validation.
    pub(super) validated_age: Duration,
    /// How often the request started over because no holder served the validated data.
    pub(super) restarts: u8,
    /// The attempt of the direct path, if it did not succeed immediately.
    pub(super) local_attempt: Option<BoxFuture<'static, Ended>>,
    /// Lets the request wait for as long as a fetch makes progress.
    pub(super) long_wait: Option<Permit<Key>>,
    pub(super) without_space: WithoutSpace,
    /// The progress of each attempt.
    pub(super) heartbeats: Vec<Heartbeat>,
}

/// How far the validation of a request with a maximum age has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ValidationState {
    Pending,
    Fresh,
    /// As `Fresh`, and a holder has responded with other data than was validated.
    Mismatched,
    Stale(StaleReason),
    /// No holder could be asked. The one that receives the request, perhaps through a relay, validates it.
    Delegated,
}

/// What a request for a repository does if the fetch of its key lacks disk space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WithoutSpace {
    /// It has not needed such a fetch.
    Undecided,
    Relays,
    /// It waits for an eviction.
    Waits,
}

/// A request that waits for its key to be fetched.
pub(in crate::request) struct Waiting {
    pub(in crate::request) policy: MissPolicy,
    pub(in crate::request) request: Request<Bytes>,
    /// Names the fetching node when its update becomes readable.
    pub(in crate::request) readable: watch::Receiver<Option<NodeName>>,
    /// Holds back the fetch while the request is relayed.
    pub(in crate::request) head_start: Option<DropGuard>,
}

/// A response, and the node that sent it.
pub(super) type Served = (NodeName, Response<Body>);

/// The attempts in flight.
pub(super) type Running = FuturesUnordered<BoxFuture<'static, Ended>>;

/// A finished attempt.
pub(super) struct Ended {
    pub(super) node: NodeName,
    pub(super) outcome: AttemptResult,
    /// Whether it took a token from the retry budget.
    pub(super) paid: bool,
}

impl Router {
    /// Starts the deadline, keeps the body for retries, and computes the policy.
    pub(in crate::request) async fn new(
        shared: Arc<Shared>,
        key: Key,
        request: Request<Body>,
    ) -> Result<Self, RouteError> {
        let (mut parts, body) = request.into_parts();
        let provider = shared.context.provider.as_deref();
        let config = &shared.context.config;
        let mut started = Instant::now();
        let policy = RequestPolicy::new(provider, &parts);
        let mut body = match tokio::time::timeout(config.request_timeout, Replay::new(body, policy.may_fail_over)).await
        {
            Ok(body) => body.map_err(|error| RouteError::Request(error.to_string()))?,
            Err(_) => {
                return Err(RouteError::Request(format!("its body timed out after {:?}", config.request_timeout)));
            }
        };
        if policy.may_fail_over && (!body.can_repeat() || parts.extensions.get::<Spooled>().is_some()) {
            body = Box::pin(body.spooled(&shared, &key, &mut parts))
                .await
                .map_err(|error| unspooled(&shared, &key, error))?;
            // Restart the deadline: the upload had its own timeouts.
            started = Instant::now();
        }
        let deadline = started + config.request_timeout;
        let mut policy = policy.with_freshness(provider, &key, &parts, body.kept().map_or(&[], |body| body));
        if policy.target == Target::Provider
            && let Some(max_age) = removal::max_age(&shared, &key, &parts)
        {
            policy = policy.with_recheck(max_age);
        }
        Ok(Self {
            policy,
            may_delegate: true,
            notify_on_wait: None,
            attempts: Attempts::new(config.attempts, None),
            selection: Selection::new(policy.requirement()),
            validation: ValidationState::Pending,
            validated_age: Duration::ZERO,
            restarts: 0,
            local_attempt: None,
            long_wait: None,
            without_space: WithoutSpace::Undecided,
            heartbeats: Vec::new(),
            shared,
            key,
            parts,
            body,
            started,
            deadline,
        })
    }

    /// Makes this a request for the rest of a response that `interrupted` did not finish. Only equal bytes matter, not their age.
    pub(super) fn resuming(mut self, interrupted: NodeName) -> Self {
        self.attempts = Attempts::new(self.shared.context.config.attempts, Some(interrupted));
        self.selection.requirement = Requirement::SameBytes(self.parts.headers.get(header::IF_RANGE).cloned());
        self.policy.max_age = None;
        self
    }

    /// Builds the request of one attempt.
    pub(super) fn request_with(&mut self, body: Body) -> Request<Body> {
        let mut request = Request::from_parts(self.parts.clone(), body);
        let heartbeat = Heartbeat::default();
        request.extensions_mut().insert(heartbeat.clone());
        self.heartbeats.push(heartbeat);
        request
    }

    /// Forgets all attempts, so that each holder can be tried again.
    pub(super) fn reset_attempts(&mut self) -> Attempts {
        std::mem::replace(&mut self.attempts, Attempts::new(self.shared.context.config.attempts, None))
    }

    /// Sleeps, and fails if the deadline passes.
    pub(super) async fn pause(&mut self, pause: Duration) -> Result<(), RouteError> {
        tokio::time::sleep_until(self.deadline.min(Instant::now() + pause)).await;
        if Instant::now() >= self.deadline { Err(self.timed_out()) } else { Ok(()) }
    }

    /// Builds the error of a request whose attempts have all failed.
    pub(super) fn exhausted(&mut self) -> RouteError {
        let attempts = self.reset_attempts().into_failures(false);
        self.error(attempts)
    }

    /// Builds the error of a request whose deadline has passed.
    pub(super) fn timed_out(&mut self) -> RouteError {
        // "Not found" would be wrong: a node that has not responded may have what the client demands.
        if self.parts.headers.contains_key(AT_LEAST) && self.selection.missing().is_some() || self.lacks_wants() {
            self.selection.take_fallback();
        }
        let attempts = self.reset_attempts().into_failures(true);
        self.error(attempts)
    }

    /// Returns whether the fallback is git's refusal of an object, which is only true once the origin has refused that too.
    pub(super) fn lacks_wants(&self) -> bool {
        matches!(self.selection.missing(), Some(AtLeast::Part(_)))
            && self.shared.context.provider.as_ref().is_some_and(|provider| provider.scoped(&self.key).is_some())
    }

    /// Gives the request time for its remaining steps after a long wait.
    pub(super) fn end_long_wait(&mut self) {
        if self.long_wait.take().is_some() {
            self.deadline = Instant::now() + self.shared.context.config.request_timeout;
        }
    }

    pub(super) fn error(&self, attempts: Vec<Attempt>) -> RouteError {
        RouteError::Failed { key: self.key.clone(), retry_after: retry_after(&attempts), attempts }
    }

    pub(super) fn still_fetching(&self) -> RouteError {
        RouteError::Pending { key: self.key.clone(), waited: self.started.elapsed() }
    }
}

/// Builds the error of a request whose long body cannot be kept.
fn unspooled(shared: &Shared, key: &Key, rejection: Rejection) -> RouteError {
    if let Rejection::Malformed(reason) = rejection {
        return RouteError::Request(reason);
    }
    let attempts = vec![Attempt::new(shared.context.name.clone(), rejection.into())];
    RouteError::Failed { key: key.clone(), retry_after: retry_after(&attempts), attempts }
}
