//! Moves a fetch, refresh or validation to the next nodes when it fails for a reason of this node's own.
//!
//! ```text
//!   X (asked)         L (leader)                    N (next on the ring)      origin
//!    |-- Ensure ------>| disk, space or route fails  |                          |
//!    |                 |-- FetchInstead ------------>|-- fetch ---------------->|
//!    |<-- Ready[N] ----|<-- Ready[N] ----------------|
//! ```
//!
//! The node that failed drives the failover, because only it knows the cause, and it learns from the result whether it or
//! the origin is at fault. It asks at most [`FAILOVERS_MAX`] nodes in turn, which never fail over themselves. It holds no
//! updater meanwhile, so two nodes can fail over to each other.
//!
//! While a validation is overdue, the next nodes ask the origin too, without a download. One that gets an answer first takes over.
//! If the origin hangs, their clocks have then run side by side.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::{
    origin_check::{ProbeNext, until_overdue},
    removal, scoped_update, served_early, stale_warning,
    validator::{Hedge, validate_here},
};
use crate::{
    core::{
        catalog::OriginAnswer,
        placement::FAILOVERS_MAX,
        registry::HolderState,
        router::{Awaits, StaleReason, Validated, Wait},
        updater::{Elsewhere, NodeFault, OriginAccess},
    },
    key::{Key, NodeName},
    net::{
        CallError,
        wire::{
            Ensured, NodeRequest, Rejection,
            calls::{self, FetchKind},
        },
    },
    provider::{RemovalPolicy, Scope, UpdateError, UpdateReason},
    runtime::{
        Shared, lookup::Lookup, origins::Origins, peers::Peers, ports::updater::Interest, removals,
        validations::ValidationTerms,
    },
};

/// How often a waiting fetch checks whether this node has lost the origin.
const CUT_OFF_INTERVAL: Duration = Duration::from_millis(500);

/// The failover of one key.
pub(crate) struct Failover<'a> {
    pub(crate) lookup: &'a Lookup,
    pub(crate) peers: &'a Peers,
    pub(crate) origins: &'a Origins,
    pub(crate) key: &'a Key,
    pub(crate) kind: FetchKind,
    pub(crate) deadline: Instant,
}

impl<'a> Failover<'a> {
    pub(crate) fn new(shared: &'a Shared, key: &'a Key, kind: FetchKind, deadline: Instant) -> Self {
        Self { lookup: &shared.lookup, peers: &shared.peers, origins: &shared.routing.origins, key, kind, deadline }
    }

    /// Runs `local`, this node's own fetch, and fails over if necessary. [`Ensured::Ready`] names the node that has the data.
    pub(crate) async fn run<E, F>(&self, local: impl Fn() -> F) -> Result<Ensured, E>
    where
        F: Future<Output = Result<Ensured, E>>,
    {
        let own = tokio::select! {
            biased;
            // Otherwise each queued key would wait for a connect timeout of its own.
            () = self.until_cut_off() => None,
            own = local() => Some(own?),
        };
        match own {
            Some(failure @ Ensured::Failed { .. }) => Ok(self.after_failure().await.unwrap_or(failure)),
            Some(outcome) => Ok(outcome),
            None => match self.fetch(NodeFault::Route).await {
                Some(Ensured::Failed { .. }) | None => local().await,
                Some(outcome) => Ok(outcome),
            },
        }
    }

    /// Completes when the key has to come from an origin that only other nodes can reach.
    async fn until_cut_off(&self) {
        while !(self.origins.is_cut_off(self.key) && (self.kind == FetchKind::Refresh || self.holders().is_empty())) {
            sleep(CUT_OFF_INTERVAL).await;
        }
    }

    /// Fails over if this node's last failure was its own. Returns `None` unless another node did better.
    pub(crate) async fn after_failure(&self) -> Option<Ensured> {
        self.fetch(self.origins.own_fault(self.key)?).await.filter(|outcome| !matches!(outcome, Ensured::Failed { .. }))
    }

    /// Asks the next nodes until one does not fail. Returns the last reply.
    pub(super) async fn fetch(&self, fault: NodeFault) -> Option<Ensured> {
        let mut last = None;
        for node in self.next_nodes(fault) {
            let timeout_ms = self.time_left().as_millis().try_into().unwrap_or(u32::MAX);
            let request = calls::FetchInstead { key: self.key.clone(), kind: self.kind, timeout_ms };
            last = self.call(&node, request).await.or(last);
            if self.time_left().is_zero() {
                return last.filter(|last| matches!(last, Ensured::Ready(_))).or(Some(Ensured::Pending));
            }
            if !matches!(last, Some(Ensured::Failed { .. }) | None) {
                break;
            }
        }
        match last {
            Some(Ensured::Ready(_) | Ensured::NotFound) => self.record(fault, Elsewhere::Responded),
            Some(Ensured::Failed { .. }) => self.record(fault, Elsewhere::Failed),
            _ => {}
        }
        last
    }

    /// Asks the next nodes to validate the key until one gets a response from the origin. No call starts after `until`.
    async fn validate(
        &self,
        fault: NodeFault,
        nodes: Vec<NodeName>,
        terms: &ValidationTerms,
        until: Instant,
    ) -> Option<Validated> {
        let mut last = None;
        for node in nodes.into_iter().take_while(|_| Instant::now() < until) {
            self.give_copy(&node).await;
            match self.call(&node, terms.to_call(self.key, false)).await {
                Some(Validated::Fresh { version, age_ms }) => {
                    if age_ms == 0 {
                        self.record(fault, Elsewhere::Responded);
                    }
                    return Some(Validated::FreshAt { node, version });
                }
                // A known change outweighs a failed check.
                Some(Validated::Stale(_)) if matches!(last, Some(Validated::UpdateFailed(_))) => {}
                Some(verdict) if !may_be_own_failure(&verdict) => return Some(verdict),
                // The deadline has passed, but the holder's check has not failed, so the origin may be working.
                None if self.time_left().is_zero() => return Some(Validated::UpdateFailed(Ensured::Pending)),
                _ if matches!(last, Some(Validated::UpdateFailed(_))) => {}
                failure => last = failure.or(last),
            }
        }
        if last.is_some() {
            self.record(fault, Elsewhere::Failed);
        }
        last.filter(|last| matches!(last, Validated::UpdateFailed(_)))
    }

    /// Lets `nodes` ask the origin concurrently. Returns the first that gets an answer, or else the failures of those that reply.
    async fn first_answered(
        &self,
        nodes: Vec<NodeName>,
        scope: &Scope,
        wait: Wait,
    ) -> Result<NodeName, Vec<StaleReason>> {
        let mut replies = FuturesUnordered::new();
        for node in nodes {
            replies.push(async move {
                self.give_copy(&node).await;
                let call = calls::AskOrigin { key: self.key.clone(), scope: scope.clone(), wait };
                (self.try_call(&node, call).await, node)
            });
        }
        let mut failures = Vec::new();
        while let Some((reply, node)) = replies.next().await {
            match reply {
                Ok(None | Some(StaleReason::Deleted)) => return Ok(node),
                Ok(Some(reason)) => failures.push(reason),
                Err(_) => {}
            }
        }
        Err(failures)
    }

    /// Moves an overdue validation to a node whose check is answered sooner.
    async fn hedge(&self, shared: &Shared, terms: &ValidationTerms) -> Option<Validated> {
        let node = self.first_answered(self.next_nodes(NodeFault::Route), &terms.scope, terms.wait).await.ok()?;
        // If this node has its answer by now, both would download the change.
        until_overdue(shared, &(self.key.clone(), terms.scope.clone())).await;
        let validated = self.validate(NodeFault::Route, vec![node], terms, self.deadline).await;
        validated.filter(|validated| *validated != Validated::Stale(StaleReason::Timeout))
    }

    /// Validates at a holder that the origin does not deny, if there is one.
    async fn after_denial(&self, terms: &ValidationTerms) -> Option<Validated> {
        let node = self.try_other_credentials(&terms.scope, terms.wait).await?;
        self.validate(NodeFault::Local, vec![node], terms, self.deadline).await
    }

    /// Returns another holder whose credentials the origin accepts. If the origin denies all holders and this node, the
    /// grace period of the `RemovalPolicy` starts.
    pub(crate) async fn try_other_credentials(&self, scope: &Scope, wait: Wait) -> Option<NodeName> {
        let mut others = self.holders();
        others.retain(|node| node != self.lookup.view.load().me());
        let failures = match self.first_answered(others, scope, wait).await {
            Ok(node) => return Some(node),
            Err(failures) => failures,
        };
        let are_all_denied = failures.iter().all(|reason| matches!(reason, StaleReason::Denied | StaleReason::Revoked));
        if are_all_denied && self.origins.is_denied(self.key) {
            self.origins.report(self.lookup, self.key, OriginAnswer::Denied).await;
        }
        None
    }

    /// Makes `node` a holder, because only those can validate.
    async fn give_copy(&self, node: &NodeName) {
        if !self.holders().contains(node) {
            self.call(node, calls::KeepCopy { key: self.key.clone() }).await;
        }
    }

    /// Returns the nodes to ask: for a refresh the other holders first, and then the nodes that could take the key.
    fn next_nodes(&self, fault: NodeFault) -> Vec<NodeName> {
        let view = self.lookup.view.load();
        let holders = self.holders();
        let mut nodes = if self.kind == FetchKind::Refresh { holders.clone() } else { Vec::new() };
        // A further copy is wasted if the origin turns out to be down.
        if nodes.is_empty() || fault == NodeFault::Local || self.origins.is_cut_off(self.key) {
            nodes.extend(self.lookup.fetchers(self.key).into_iter().filter(|node| !holders.contains(node)));
        }
        nodes.into_iter().filter(|node| node != view.me()).take(FAILOVERS_MAX).collect()
    }

    async fn call<R: NodeRequest>(&self, node: &NodeName, request: R) -> Option<R::Answer> {
        let reply = self.try_call(node, request).await;
        reply.inspect_err(|error| debug!(key = %self.key, %node, %error, "cannot fail over")).ok()
    }

    async fn try_call<R: NodeRequest>(&self, node: &NodeName, request: R) -> Result<R::Answer, CallError> {
        debug!(key = %self.key, %node, "failing over");
        let call = Box::pin(async { self.peers.peer(node).await?.call(request, self.time_left()).await });
        tokio::select! {
            reply = call => reply,
            _ = self.lookup.view.wait_for(|view| !view.is_alive(node)) => Err(CallError::Broken(format!("{node} died"))),
        }
    }

    fn record(&self, fault: NodeFault, result: Elsewhere) {
        if fault == NodeFault::Route {
            self.origins.record_failover(self.key, result);
        }
    }

    fn holders(&self) -> Vec<NodeName> {
        self.lookup.holders_by_preference(self.key)
    }

    fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}

/// Validates the local copy of `key`, and fails over if necessary.
///
/// # Errors
/// This node has no usable copy.
pub(crate) async fn validate(shared: &Arc<Shared>, key: &Key, terms: &ValidationTerms) -> Result<Validated, Rejection> {
    let limit = shared.context.config.request_timeout;
    let failover = Failover::new(shared, key, FetchKind::Refresh, Instant::now() + limit);
    let hedge =
        Hedge { validate: Box::pin(failover.hedge(shared, terms)), probe: probe_next(shared, key, &terms.scope) };
    let own = validate_here(shared, key, terms, Some(hedge)).await?;
    let outcome = match own {
        Validated::Stale(StaleReason::Denied) => Box::pin(failover.after_denial(terms)).await.unwrap_or(own),
        // An upstream tier refuses, but this one is set to serve.
        Validated::Stale(StaleReason::Revoked) if removals::policy(&shared.context, key) == RemovalPolicy::Keep => {
            Validated::Stale(StaleReason::Denied)
        }
        own if may_be_own_failure(&own) => Box::pin(validate_elsewhere(&failover, own, terms, limit)).await,
        own => own,
    };
    // An outage must not bring back a copy that the origin has refused.
    if let (Validated::Stale(_), Some(refusal)) = (&outcome, removal::refusal(shared, key)) {
        return Ok(removal::reply(refusal));
    }
    stale_warning::record(shared, key, &outcome);
    Ok(Box::pin(refuse_older_tip(shared, key, terms, &outcome)).await.unwrap_or(outcome))
}

/// Returns a function that lets the nodes which would take over the validation of `key` ask its origin. Their checks outlive it.
fn probe_next(shared: &Arc<Shared>, key: &Key, scope: &Scope) -> ProbeNext {
    let asked = (shared.clone(), key.clone(), scope.clone());
    Arc::new(move || {
        let (shared, key, scope) = asked.clone();
        Box::pin(async move {
            let deadline = Instant::now() + shared.context.config.request_timeout;
            let failover = Failover::new(&shared, &key, FetchKind::Refresh, deadline);
            let _ = failover.first_answered(failover.next_nodes(NodeFault::Route), &scope, Wait::Verdict).await;
        })
    })
}

/// Fails a stale listing that would take a reference back for a client that has fetched its new tip.
async fn refuse_older_tip(
    shared: &Shared,
    key: &Key,
    terms: &ValidationTerms,
    outcome: &Validated,
) -> Option<Validated> {
    let Validated::Stale(cause) = outcome else { return None };
    if terms.awaits != Awaits::Listing || shared.context.is_offline {
        return None;
    }
    let name = served_early::lacking_tip(shared, key, &terms.scope).await?;
    let reason = format!("clients have fetched a newer {name} than the mirror has, and {cause}");
    Some(Validated::UpdateFailed(scoped_update::reply(shared, UpdateError::Unavailable(reason))))
}

/// Returns the result of other nodes if it is better than this node's `own` failure. `limit` is the request timeout.
async fn validate_elsewhere(
    failover: &Failover<'_>,
    own: Validated,
    terms: &ValidationTerms,
    limit: Duration,
) -> Validated {
    let Failover { origins, key, deadline, .. } = *failover;
    let (fault, until) = match own {
        // Leave time to serve the stale copy.
        Validated::Stale(_) => ((!origins.is_down_for_all(key)).then_some(NodeFault::Route), deadline - limit / 2),
        _ => (origins.own_fault(key), deadline),
    };
    let Some(fault) = fault else { return own };
    match failover.validate(fault, failover.next_nodes(fault), terms, until).await {
        // The old copy must not be served once the origin is known to have changed.
        Some(Validated::Stale(_)) if matches!(own, Validated::UpdateFailed(_)) => own,
        other => other.unwrap_or(own),
    }
}

fn may_be_own_failure(outcome: &Validated) -> bool {
    matches!(outcome, Validated::Stale(StaleReason::Unavailable) | Validated::UpdateFailed(Ensured::Failed { .. }))
}

/// Fetches a key for a peer that could not.
///
/// # Errors
/// This node takes no new keys, or is stopping.
pub(crate) async fn fetch_instead(shared: &Shared, call: calls::FetchInstead) -> Result<Ensured, Rejection> {
    let calls::FetchInstead { key, kind, timeout_ms } = call;
    let updater = &shared.ports.updater;
    let is_held = shared.lookup.own_claim(&key).is_some_and(HolderState::is_there);
    if !is_held && (shared.lifecycle.is_on_its_way_out() || !shared.disk.accepts()) {
        return Err(Rejection::Overloaded);
    }
    let fetch = async {
        match kind {
            // A request that can be relayed never fails over for lack of space.
            FetchKind::Miss if shared.disk.space.can_relay(&key) => {
                updater.ensure_for(key, OriginAccess::Cached, Interest::default()).await
            }
            FetchKind::Miss => updater.ensure_for(key, OriginAccess::Cached, Interest::bypassing()).await,
            FetchKind::Repair => updater.ensure(key, OriginAccess::Cached, UpdateReason::Repair).await,
            FetchKind::Refresh if is_held => updater.refresh(key, Vec::new()).await,
            FetchKind::Refresh => updater.ensure(key, OriginAccess::Bypass, UpdateReason::Request).await,
        }
    };
    let fetched = timeout(Duration::from_millis(timeout_ms.into()), fetch).await;
    fetched.unwrap_or(Ok(Ensured::Pending)).map_err(|_| Rejection::Stopping)
}
