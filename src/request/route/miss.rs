//! Waits for the fetch of a key that no node holds, or of a part that no holder has.

use std::{collections::BTreeSet, time::Duration};

use futures::FutureExt;
use http::Request;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::debug;

use super::state::{Router, Waiting, WithoutSpace};
use crate::{
    core::{
        registry::HolderState,
        updater::{Demand, FETCH_MAX},
    },
    key::{Key, NodeName},
    net::wire::Ensured,
    provider::{AT_LEAST, AtLeast, FetchQuota, MissPolicy, OriginProbe, is_sparse_read},
    request::{
        backoffs,
        fetch_missing::{Renewed, renew},
        fetch_on_miss::{RETRY, Wanted, ensure},
        holders::until_reachable,
        loop_check,
        origin_verdict::until_fetch_fails,
        pass_through,
        policy::{consumer_of, is_prefetch},
    },
    route_error::{Attempt, AttemptError, FailureKind, RouteError},
    runtime::{
        nested::{Dependents, without_slot},
        ports::updater::Interest,
    },
};

/// How long the fetch of a repository waits for the origin's answer to a relayed request.
const HEAD_START: Duration = Duration::from_secs(2);

impl Router {
    /// Asks the leader to fetch the key, and returns the new holders. There are none if they cannot be reached, or if a holder
    /// that was unreachable comes back first.
    pub(super) async fn fetch_key(&mut self) -> Result<Vec<NodeName>, RouteError> {
        let shared = &self.shared;
        let key = &self.key;
        loop_check::check(shared, key, &self.parts, || shared.lookup.fetchers(key)).await?;
        Box::pin(backoffs::end_for_tier(shared, key, &self.parts)).await;
        let (notify, readable) = watch::channel(None);
        match self.miss_policy() {
            Some(policy) if self.relays_first(policy) => {
                let declined = CancellationToken::new();
                self.start_waiting(policy, readable, Some(declined.clone().drop_guard()));
                self.yield_to_relay(declined).await;
            }
            Some(policy) => self.start_waiting(policy, readable, None),
            None => drop(readable),
        }
        let notify = Some(notify).filter(|notify| !notify.is_closed());
        let holders = without_slot(Box::pin(self.await_holder(notify))).await;
        self.end_long_wait();
        holders
    }

    /// Holds back the fetch, unless the relay is declined or slow, or the fetch has started anyway.
    fn yield_to_relay(&self, declined: CancellationToken) -> impl Future<Output = ()> + use<> {
        let shared = self.shared.clone();
        let key = self.key.clone();
        let until = Instant::now() + HEAD_START.min(shared.context.config.request_timeout / 4);
        async move {
            let is_claimed = || shared.lookup.live_holders(&key).iter().any(|(_, state)| *state != HolderState::Failed);
            while !is_claimed() && Instant::now() < until && timeout(RETRY, declined.cancelled()).await.is_err() {}
        }
    }

    /// Returns how the request waits, unless it has begun to wait before.
    fn miss_policy(&self) -> Option<MissPolicy> {
        self.notify_on_wait.as_ref()?;
        let policy = self.shared.context.provider.as_ref()?.miss_policy(&self.key, &self.parts, self.body.kept()?);
        let needs_copy = self.parts.headers.contains_key(AT_LEAST) || is_prefetch(&self.parts.headers);
        let is_repository = self.shared.context.provider.as_ref()?.scoped(&self.key).is_some();
        Some(if needs_copy && is_repository { without_part(policy) } else { policy })
    }

    fn relays_first(&self, policy: MissPolicy) -> bool {
        let scoped = self.shared.context.provider.as_ref().and_then(|provider| provider.scoped(&self.key));
        let Some((scoped, body)) = scoped.zip(self.body.kept()) else { return false };
        policy != without_part(policy) && scoped.relays_first(&self.key, &self.parts, body)
    }

    /// Lets a fetch wait for its wants as it would for the first copy.
    pub(super) fn wait_for_wants(&mut self) {
        if let Some(policy) = self.miss_policy() {
            self.start_waiting(without_part(policy), watch::channel(None).1, None);
        }
    }

    /// Enables an early response, and extends the deadline to that of a fetch, as far as the provider wants.
    fn start_waiting(
        &mut self,
        mut policy: MissPolicy,
        readable: watch::Receiver<Option<NodeName>>,
        head_start: Option<DropGuard>,
    ) {
        let Some((notify, body)) = self.notify_on_wait.take().zip(self.body.kept()) else { return };
        if matches!(
            policy,
            MissPolicy::Begin | MissPolicy::PartOrBegin | MissPolicy::WaitOn | MissPolicy::Part { on: true }
        ) {
            self.long_wait = self.shared.routing.long_waits.try_acquire(&self.key);
            if self.long_wait.is_some() {
                self.deadline = self.started + FETCH_MAX;
            } else if policy == MissPolicy::PartOrBegin {
                policy = MissPolicy::Part { on: false };
            } else if !matches!(policy, MissPolicy::Part { .. }) {
                policy = MissPolicy::Wait;
            }
        }
        if policy != MissPolicy::Wait {
            let request = Request::from_parts(self.parts.clone(), body.clone());
            let _ = notify.send(Waiting { policy, request, readable, head_start });
        }
    }

    async fn await_holder(
        &mut self,
        readable: Option<watch::Sender<Option<NodeName>>>,
    ) -> Result<Vec<NodeName>, RouteError> {
        let key = self.key.clone();
        let mut dependents = Dependents::of_task(&self.shared.lookup);
        let is_probe = self.parts.extensions.get::<OriginProbe>().is_some();
        if self.without_space == WithoutSpace::Undecided && pass_through::prefers_relay(&self.shared, &key, &self.parts)
        {
            self.without_space = WithoutSpace::Relays;
        }
        loop {
            let consumer = consumer_of(&self.parts);
            let can_bypass = self.without_space == WithoutSpace::Relays
                || pass_through::is_possible(&self.shared, &key, &self.parts);
            let is_sparse = is_sparse_read(&self.parts.headers) && !is_prefetch(&self.parts.headers);
            let demand = Demand { consumer, can_bypass, is_sparse, dependents: self.check_cycle(&mut dependents)? };
            let interest = Interest { demand, readable: readable.clone() };
            let deadline = self.deadline;
            let apart_from = self.attempts.tried();
            let wanted = Wanted { deadline, apart_from, interest, ..Wanted::for_request(&key, 0) };
            let ensured = tokio::select! {
                ensured = ensure(&self.shared, &wanted) => ensured,
                () = dependents.changed() => continue,
                node = until_fetch_fails(&self.shared, &key).boxed(), if is_probe => {
                    let error = AttemptError::FetchFailed("the origin does not respond".to_owned());
                    return Err(self.error(vec![Attempt::new(node, error)]));
                }
                holders = until_reachable(&self.shared, &key, self.attempts.unanswered()) => {
                    self.attempts.reachable_again(&holders);
                    return Ok(Vec::new());
                }
            };
            match ensured {
                Ok(Ensured::Ready(nodes)) => return Ok(self.attempts.ensured(nodes)),
                Ok(Ensured::NotFound) => return Err(RouteError::NotFound { key }),
                Ok(Ensured::Forbidden(..)) if self.shared.context.is_offline => {
                    return Err(RouteError::Offline { key });
                }
                Ok(Ensured::Forbidden(reason, FailureKind::Other)) => {
                    return Err(RouteError::Forbidden { key, reason });
                }
                Ok(refusal @ Ensured::Forbidden(..)) => {
                    return Err(self.error(Vec::from_iter(refusal.into_attempt(self.shared.context.name.clone()))));
                }
                Ok(
                    ref failure @ (Ensured::Failed { ref node, retry_after_ms, .. }
                    | Ensured::Later { ref node, retry_after_ms, .. }),
                ) => {
                    debug!(%key, ?failure, "fetch failed");
                    let mut attempts = self.reset_attempts().into_failures(false);
                    attempts.retain(|attempt| attempt.node != *node);
                    attempts.extend(failure.clone().into_attempt(node.clone()));
                    let retry_after = Duration::from_millis(retry_after_ms.into());
                    return Err(RouteError::Failed { key, attempts, retry_after });
                }
                Ok(Ensured::Pending) => return Err(self.still_fetching()),
                // Nodes disagree about the leader while a membership change spreads.
                Err(_) => self.pause(RETRY).await?,
            }
        }
    }

    /// Returns the keys whose updates wait for this request, and fails if its own key is among them.
    pub(super) fn check_cycle(&self, dependents: &mut Dependents) -> Result<BTreeSet<Key>, RouteError> {
        let keys = dependents.keys();
        if !keys.contains(&self.key) {
            return Ok(keys);
        }
        let error = AttemptError::FetchFailed(format!("dependency cycle: loading {} waits for itself", self.key));
        Err(self.error(vec![Attempt::new(self.shared.context.name.clone(), error)]))
    }

    /// Asks a holder to fetch from the origin what the fallback response lacks.
    pub(super) async fn fetch_missing(&mut self) -> Result<Renewed, RouteError> {
        let Some(missing) = self.selection.missing().filter(|_| !self.shared.context.is_offline).cloned() else {
            return Ok(Renewed::Lacking);
        };
        if matches!(missing, AtLeast::Part(_)) {
            self.charge_client()?;
        }
        let fetched = if self.selection.start_fetch() {
            let left = self.deadline.saturating_duration_since(Instant::now());
            let mut holders = self.shared.lookup.holders_by_preference(&self.key);
            if holders.is_empty() {
                // A node that has just fetched the key can respond before its claim arrives.
                let responder = self.selection.fallback().map(|(node, _)| node.clone());
                holders.extend(responder.filter(|node| self.shared.lookup.view.load().is_alive(node)));
            }
            loop_check::check(&self.shared, &self.key, &self.parts, || holders.clone()).await?;
            Box::pin(renew(&self.shared, &self.key, &missing, holders, left)).await
        } else {
            Err(self.exhausted())
        };
        self.end_long_wait();
        match &fetched {
            Ok(renewed) => {
                self.reset_attempts();
                if matches!(renewed, Renewed::At(_)) && self.lacks_wants() {
                    // Git's refusal is no longer true.
                    self.selection.take_fallback();
                }
            }
            // The fallback would say that the origin lacks it.
            Err(_) if self.parts.headers.contains_key(AT_LEAST) || self.lacks_wants() => {
                self.selection.take_fallback();
            }
            Err(error) => {
                debug!(key = %self.key, %missing, %error, "cannot fetch the missing part");
                return Ok(Renewed::Lacking);
            }
        }
        fetched
    }

    /// Charges the client's quota, once for each request.
    pub(super) fn charge_client(&mut self) -> Result<(), RouteError> {
        let Some(Err(after)) = self.parts.extensions.remove().map(|FetchQuota(charge)| charge()) else { return Ok(()) };
        self.selection.take_fallback();
        let error =
            AttemptError::Later { reason: "this client has exceeded its rate limit for uncached data".into(), after };
        Err(self.error(vec![Attempt::new(self.shared.context.name.clone(), error)]))
    }
}

/// Returns how a request waits that only a copy can serve.
fn without_part(policy: MissPolicy) -> MissPolicy {
    match policy {
        MissPolicy::PartOrBegin => MissPolicy::Begin,
        MissPolicy::Part { on: true } => MissPolicy::WaitOn,
        MissPolicy::Part { on: false } => MissPolicy::Wait,
        policy => policy,
    }
}
