//! Tries holders one after the other. An idempotent read also goes to the next one when the first is slow and silent (Dean and
//! Barroso, "The tail at scale", 2013).

use std::{collections::VecDeque, time::Duration};

use futures::{FutureExt, StreamExt};
use http::{Method, Response};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::debug;

use super::{
    affinity,
    state::{Ended, Router, Running, Served, ValidationState},
};
use crate::{
    core::{registry::HolderState, router::Verdict},
    key::NodeName,
    provider::{Body, heartbeat::Heartbeat, version_in},
    request::{
        attempt::attempt_at,
        failure::Failure,
        holders::{RECONNECT_INTERVAL, ranked, reachable, to_ask, waits_in_vain},
        policy::Target,
        prebuffer::prebuffer,
        stall_probe::is_lost,
    },
    route_error::{AttemptError, RouteError},
};

/// How often a request polls an exhausted retry budget.
const BUDGET_INTERVAL: Duration = Duration::from_millis(50);

/// The result of trying to start an attempt.
#[derive(PartialEq, Eq)]
enum Start {
    Done,
    BudgetExhausted,
}

impl Router {
    /// Tries `candidates` in order, and returns the first final response.
    pub(super) async fn try_holders(&mut self, candidates: Vec<NodeName>) -> Result<Option<Served>, RouteError> {
        let mut waiting = VecDeque::from(candidates);
        let mut running = Running::from_iter(self.local_attempt.take());
        let default = self.shared.context.config.profile.hedge_after;
        let hedge_after = match self.policy.target {
            Target::Provider if self.has_affinity() => affinity::HEDGE_DELAY,
            Target::Provider => self.shared.routing.peer_stats.load().hedge_after(default),
            Target::Handler => default,
        };
        let deadline = self.deadline;
        let began = Instant::now();
        let mut start = if running.is_empty() { self.start_next(&mut waiting, &running) } else { Start::Done };
        while !running.is_empty() || start == Start::BudgetExhausted {
            let is_in_vain = || waits_in_vain(&self.shared, &self.key, &self.attempts, began.elapsed());
            if self.selection.settle_if(|| running.is_empty() || waiting.is_empty() && is_in_vain()) {
                break;
            }
            let may_hedge = self.may_repeat() && self.may_overlap();
            let awaits_link = waiting.is_empty() && !self.attempts.unanswered().is_empty();
            let pause = if awaits_link { hedge_after.min(RECONNECT_INTERVAL) } else { hedge_after };
            tokio::select! {
                Some(ended) = running.next() => {
                    if let Some(served) = self.handle(ended).await? {
                        return Ok(Some(served));
                    }
                }
                () = sleep(pause), if may_hedge && !running.is_empty() => {
                    if self.heartbeats.iter().any(Heartbeat::is_beating) {
                        continue;
                    }
                    if waiting.is_empty() {
                        waiting.extend(self.further_candidates(began.elapsed()));
                    }
                }
                () = sleep(BUDGET_INTERVAL), if running.is_empty() => {}
                () = sleep_until(deadline) => return Err(self.timed_out()),
            }
            start = self.start_next(&mut waiting, &running);
        }
        Ok(None)
    }

    /// Returns the holders that have received the key or become reachable while the request `waited`.
    fn further_candidates(&mut self, waited: Duration) -> Vec<NodeName> {
        self.attempts.reachable_again(&reachable(&self.shared, &self.key, self.attempts.unanswered()));
        self.attempts.forgive_lacking();
        let index = &self.shared.lookup.index;
        let key = &self.key;
        self.attempts.forgive_updated(|node| index.state(key, node) == Some(HolderState::Ready));
        ranked(&self.shared, self.attempts.untried(to_ask(&self.shared, &self.key, &self.attempts, waited)))
    }

    fn may_repeat(&self) -> bool {
        self.policy.is_idempotent && self.body.can_repeat()
    }

    /// A write may be repeated after a failure, but being slow is no reason to apply it at several nodes.
    fn may_overlap(&self) -> bool {
        self.policy.is_idempotent && !matches!(self.parts.method, Method::PUT | Method::DELETE)
    }

    fn start_next(&mut self, waiting: &mut VecDeque<NodeName>, running: &Running) -> Start {
        let may_overlap = self.may_overlap() || running.is_empty();
        if !may_overlap || !self.attempts.may_start() || waiting.is_empty() || !self.body.is_there() {
            return Start::Done;
        }
        let paid = self.attempts.is_second(running.len());
        if paid && !self.shared.routing.retry_budget.withdraw(self.shared.context.uptime()) {
            debug!(key = %self.key, "retry budget exhausted");
            return Start::BudgetExhausted;
        }
        if let (Some(body), Some(node)) = (self.body.take(), waiting.pop_front()) {
            self.shared.routing.counts.began(self.attempts.nature(&node, running.len()));
            self.attempts.started(node.clone());
            let request = self.request_with(body);
            let shared = self.shared.clone();
            let key = self.key.clone();
            let target = self.policy.target;
            let may_repeat = self.may_repeat();
            let attempt = async move {
                let outcome = attempt_at(&shared, &node, &key, target, request, may_repeat).await;
                Ended { node, outcome, paid }
            };
            running.push(attempt.boxed());
        }
        Start::Done
    }

    /// Returns the response of an attempt if it is final, and records the attempt as failed otherwise.
    async fn handle(&mut self, Ended { node, outcome, paid }: Ended) -> Result<Option<Served>, RouteError> {
        let error = match outcome {
            Ok(response) => match self.accept(&node, response).await {
                Ok(response) => return Ok(Some((node, response))),
                Err(error) => error,
            },
            Err(Failure::Node(error)) => error,
            Err(Failure::Request(reason)) => return Err(RouteError::Request(reason)),
            Err(Failure::NotSent(body, reason)) => {
                debug!(key = %self.key, %node, %reason, "holder is unreachable");
                if paid {
                    self.shared.routing.retry_budget.give_back();
                }
                self.body.put_back(body);
                self.attempts.not_sent(node, reason);
                return Ok(None);
            }
        };
        debug!(key = %self.key, %node, %error, "attempt failed");
        if !self.policy.is_idempotent && error.may_have_acted() {
            self.body.discard();
        }
        self.attempts.failed(node, error);
        Ok(None)
    }

    /// Acts on the verdict: returns `response`, keeps it as the fallback, or drops it.
    async fn accept(&mut self, node: &NodeName, response: Response<Body>) -> Result<Response<Body>, AttemptError> {
        let verdict = if self.policy.may_fail_over { self.classify(node, &response) } else { Verdict::Final };
        match verdict {
            Verdict::Final if *node == self.shared.context.name || !self.policy.is_idempotent => return Ok(response),
            Verdict::Unvalidated => {
                self.validation = ValidationState::Mismatched;
                return Err(AttemptError::Refused("its copy is not the validated version".to_owned()));
            }
            _ => {}
        }
        let is_lost = is_lost(&self.shared, &self.key, node, self.deadline);
        let buffered = prebuffer(response, &self.shared.context.limits, is_lost).await;
        let response = buffered.map_err(|error| AttemptError::Unreachable(error.to_string()))?;
        if verdict == Verdict::Final {
            return Ok(response);
        }
        if self.shared.lookup.index.state(&self.key, node) == Some(HolderState::Stale) {
            self.attempts.was_stale(node.clone());
        }
        self.selection.offer(verdict, version_in(response.headers()), (node.clone(), response));
        Err(AttemptError::Refused("its copy is incomplete or outdated".to_owned()))
    }

    pub(super) fn classify(&self, node: &NodeName, response: &Response<Body>) -> Verdict {
        self.selection
            .classify(node, response.headers(), |version| self.shared.routing.seen.is_older(&self.key, version))
    }
}
