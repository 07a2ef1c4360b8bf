//! The steps of a request, from its first attempt to its response.

use std::{
    future::ready,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{FutureExt, future::BoxFuture};
use http::Response;

use super::state::{Ended, Router, Served, WithoutSpace};
use crate::{
    core::{
        registry::HolderState,
        router::{Nature, Requirement, Step, Verdict},
    },
    key::{Key, NodeName},
    provider::{Body, CacheOutcome, SECOND_OPINION, ServedBy, version_in},
    request::{
        attempt::attempt_here,
        fetch_missing::Renewed,
        head_from_origin::preview,
        holders::{ranked, to_ask},
        pass_through,
        policy::Target,
        resume::{Refetch, Resumable},
        stall_probe::StallProbe,
        zone_reads,
    },
    route_error::{FailureKind, RouteError},
    runtime::Shared,
};

impl Router {
    /// Calls the local provider directly if this node has a current copy, and returns a good response that is ready immediately.
    /// Otherwise [`run`](Self::run) adopts the attempt, so that a hanging disk is hedged like a slow peer.
    pub(in crate::request) fn try_local(&mut self) -> Option<Response<Body>> {
        if self.policy.max_age.is_some()
            || self.shared.lookup.own_claim(&self.key) != Some(HolderState::Ready)
            || self.has_affinity()
        {
            return None;
        }
        let body = self.body.take()?;
        let request = self.request_with(body);
        let shared = self.shared.clone();
        let key = self.key.clone();
        let target = self.policy.target;
        shared.routing.counts.began(Nature::First);
        let mut attempt = async move {
            let outcome = attempt_here(&shared, &key, target, request).await;
            Ended { node: shared.context.name.clone(), outcome, paid: false }
        }
        .boxed();
        self.local_attempt = Some(match (&mut attempt).now_or_never() {
            Some(Ended { node, outcome: Ok(response), .. }) if self.classify(&node, &response) == Verdict::Final => {
                self.shared.routing.retry_budget.deposit();
                return Some(response);
            }
            Some(ended) => ready(ended).boxed(),
            None => attempt,
        });
        self.attempts.started(self.shared.context.name.clone());
        None
    }

    /// Routes the request until it has a response or fails.
    pub(in crate::request) fn run(mut self) -> BoxFuture<'static, Result<Response<Body>, RouteError>> {
        self.shared.routing.retry_budget.deposit();
        Box::pin(async move {
            let ((node, mut response), is_fallback) = loop {
                let error = match self.find_response().await {
                    Ok(served) => break (served, false),
                    Err(error) => error,
                };
                if let Some(served) = self.selection.take_fallback() {
                    break (served, true);
                }
                let passed = pass_through::after(&error, &self.shared, &self.key, self.parts.clone(), &mut self.body);
                if let Some(response) = Box::pin(passed).await? {
                    self.check_passed(&response)?;
                    return Ok(response);
                }
                let lacks_space = matches!(error.kind(), FailureKind::NoRoom | FailureKind::NodeFull);
                if !lacks_space || self.without_space != WithoutSpace::Relays {
                    return Err(error);
                }
                // The origin cannot answer this request after all.
                self.without_space = WithoutSpace::Waits;
            };
            let is_incomplete = response.headers_mut().remove(SECOND_OPINION).is_some();
            let is_stale = self.mark_validation(&node, &mut response)?;
            let outcome = match (is_fallback || is_incomplete || is_stale, self.attempts.has_ensured()) {
                (true, _) => CacheOutcome::Stale,
                (false, true) => CacheOutcome::Miss,
                (false, false) => CacheOutcome::Hit,
            };
            Ok(self.finish(ServedBy { node, outcome }, response))
        })
    }

    /// Each iteration tries holders, causes a fetch, sleeps, or ends the request.
    async fn find_response(&mut self) -> Result<Served, RouteError> {
        loop {
            let holders = to_ask(&self.shared, &self.key, &self.attempts, Duration::MAX);
            let step = if self.local_attempt.is_some() {
                Step::Try(to_ask(&self.shared, &self.key, &self.attempts, Duration::ZERO))
            } else if self.selection.is_settled() {
                Step::End
            } else {
                self.attempts.next(holders, self.body.is_there())
            };
            if !matches!(step, Step::Try(_))
                && let Some(served) = Box::pin(self.fetch_wants()).await?
            {
                self.attempts.note_fetch();
                return Ok(served);
            }
            let mut candidates = match step {
                Step::Try(candidates) => ranked(&self.shared, candidates),
                _ if self.retry_with_check() => continue,
                _ if self.lacks_shallow_commits() => match Box::pin(self.fetch_shallow_commits()).await? {
                    Some(served) => return Ok(served),
                    None => continue,
                },
                // No holder has a better response, so another copy would not help.
                _ if self.selection.has_fallback() => match self.fetch_missing().await? {
                    Renewed::At(node) => vec![node],
                    Renewed::NotHeld => {
                        self.selection.take_fallback();
                        continue;
                    }
                    Renewed::Lacking => return Err(self.exhausted()),
                },
                Step::Ensure => match preview(&self.shared, &self.key, &self.parts, self.deadline).await {
                    Some(response) => return Ok((self.shared.context.name.clone(), response)),
                    None => self.fetch_key().await?,
                },
                Step::Wait(pause) => {
                    self.pause(pause).await?;
                    continue;
                }
                Step::End => return Err(self.exhausted()),
            };
            self.apply_affinity(&mut candidates);
            self.validate(&mut candidates).await?;
            if let Some(served) = self.try_holders(candidates).await? {
                return Ok(served);
            }
            self.discard_validation()?;
        }
    }

    /// Records the version that the client gets, and makes the body resumable.
    pub(in crate::request) fn finish(self, served_by: ServedBy, mut response: Response<Body>) -> Response<Body> {
        let Self { shared, key, parts, selection, policy, .. } = self;
        // The body that requested a continuation checks and resumes it itself.
        if !matches!(selection.requirement, Requirement::SameBytes(_)) {
            if let Some(version) = version_in(response.headers()) {
                shared.routing.seen.note(&key, version, selection.requirement == Requirement::Monotonic);
            }
            if policy.target == Target::Provider {
                zone_reads::note(&shared, &key, &served_by.node, &parts.method, response.status());
            }
            let probe = StallProbe::after(&shared, &key, &served_by.node);
            response = Resumable::wrap(parts, response, refetch(shared, key, served_by.node.clone()), probe);
        }
        response.extensions_mut().insert(served_by);
        response
    }
}

/// Returns a function that requests the rest of a response that `node` started. It avoids the node that was last interrupted.
pub(in crate::request) fn refetch(shared: Arc<Shared>, key: Key, node: NodeName) -> Refetch {
    let last = Arc::new(Mutex::new(node));
    Box::new(move |request| {
        let shared = shared.clone();
        let key = key.clone();
        let last = last.clone();
        Box::pin(async move {
            let interrupted = last.lock().expect("no panic under this lock").clone();
            let response = Router::new(shared, key, request).await?.resuming(interrupted).run().await?;
            if let Some(served_by) = response.extensions().get::<ServedBy>() {
                *last.lock().expect("no panic under this lock") = served_by.node.clone();
            }
            Ok(response)
        })
    })
}
