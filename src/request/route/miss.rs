//! Waits for the fetch of a key that no node holds, or of a part that no holder has.

use std::{collections::BTreeSet, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use http::Request;
use tokio::{sync::watch, time::Instant};
use tracing::debug;

use super::state::{Router, Served, Waiting};
use crate::{
    core::updater::{Demand, FETCH_MAX},
    key::{Key, NodeName},
    net::wire::Ensured,
    provider::{AT_LEAST, AtLeast, FetchQuota, MissPolicy, OriginProbe, is_sparse_read},
    request::{
        fetch_missing::{Renewed, renew},
        fetch_on_miss::{RETRY, Wanted, ensure},
        holders::until_reachable,
        loop_check,
        origin_verdict::until_fetch_fails,
        partial, pass_through,
        policy::{consumer_of, is_prefetch},
        scoped_update,
    },
    route_error::{Attempt, AttemptError, FailureKind, RouteError},
    runtime::{
        nested::{Dependents, without_slot},
        ports::updater::Interest,
    },
    util::fair_semaphore::Permit,
};

impl Router {
    /// Asks the leader to fetch the key, and returns the new holders. There are none if they cannot be reached, or if a holder
    /// that was unreachable comes back first.
    pub(super) async fn fetch_key(&mut self) -> Result<Vec<NodeName>, RouteError> {
        let shared = &self.shared;
        let key = &self.key;
        loop_check::check(shared, key, &self.parts, || shared.lookup.fetchers(key)).await?;
        let (notify, readable) = watch::channel(None);
        let long_wait = self.apply_miss_policy(readable);
        let holders =
            without_slot(Box::pin(self.await_holder(Some(notify).filter(|notify| !notify.is_closed())))).await;
        if long_wait.is_some() {
            self.deadline = Instant::now() + self.shared.context.config.request_patience;
        }
        holders
    }

    /// Enables an early response, and extends the deadline to that of a fetch, as far as the provider wants. An extension takes
    /// the returned permit.
    fn apply_miss_policy(&mut self, readable: watch::Receiver<Option<NodeName>>) -> Option<Permit<Key>> {
        let notify = self.notify_on_wait.take()?;
        let body = self.body.kept()?;
        let mut policy = self.shared.context.provider.as_ref()?.miss_policy(&self.key, &self.parts, body);
        let mut permit = None;
        if matches!(
            policy,
            MissPolicy::Begin | MissPolicy::PartOrBegin | MissPolicy::WaitOn | MissPolicy::Part { on: true }
        ) {
            permit = self.shared.routing.long_waits.try_acquire(&self.key);
            if permit.is_some() {
                self.deadline = self.started + FETCH_MAX;
            } else if policy == MissPolicy::PartOrBegin {
                policy = MissPolicy::Part { on: false };
            } else if !matches!(policy, MissPolicy::Part { .. }) {
                policy = MissPolicy::Wait;
            }
        }
        if policy != MissPolicy::Wait {
            let _ = notify.send(Waiting {
                policy,
                readable,
                request: Request::from_parts(self.parts.clone(), body.clone()),
            });
        }
        permit
    }

    /// Returns the response of a holder that is completing a partial copy, for a request whose validation would wait for that.
    pub(super) fn early_listing(&self, holders: &[NodeName]) -> Option<BoxFuture<'static, Served>> {
        let body = self.body.kept().filter(|_| self.policy.max_age.is_some() && !holders.is_empty())?;
        if !scoped_update::provider(&self.shared, &self.key)?.scope_of(&self.parts, body).is_all() {
            return None;
        }
        let request = Request::from_parts(self.parts.clone(), body.clone());
        Some(Box::pin(partial::from_any(self.shared.clone(), self.key.clone(), holders.to_vec(), request)))
    }

    async fn await_holder(
        &mut self,
        readable: Option<watch::Sender<Option<NodeName>>>,
    ) -> Result<Vec<NodeName>, RouteError> {
        let key = self.key.clone();
        let mut dependents = Dependents::of_task(&self.shared.lookup);
        let is_probe = self.parts.extensions.get::<OriginProbe>().is_some();
        loop {
            let consumer = consumer_of(&self.parts);
            let can_bypass = pass_through::is_possible(&self.shared, &key, &self.parts);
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
            let timeout = self.deadline.saturating_duration_since(Instant::now());
            let mut holders = self.shared.lookup.holders_by_preference(&self.key);
            if holders.is_empty() {
                // A node that has just fetched the key can respond before its claim arrives.
                let responder = self.selection.fallback().map(|(node, _)| node.clone());
                holders.extend(responder.filter(|node| self.shared.lookup.view.load().is_alive(node)));
            }
            loop_check::check(&self.shared, &self.key, &self.parts, || holders.clone()).await?;
            Box::pin(renew(&self.shared, &self.key, &missing, holders, timeout)).await
        } else {
            Err(self.exhausted())
        };
        match &fetched {
            Ok(_) => {
                self.reset_attempts();
            }
            // The client demanded it, so it gets the error instead of the fallback.
            Err(_) if self.parts.headers.contains_key(AT_LEAST) => {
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
    fn charge_client(&mut self) -> Result<(), RouteError> {
        let Some(Err(after)) = self.parts.extensions.remove().map(|FetchQuota(charge)| charge()) else { return Ok(()) };
        self.selection.take_fallback();
        let error =
            AttemptError::Later { reason: "this client has exceeded its rate limit for uncached data".into(), after };
        Err(self.error(vec![Attempt::new(self.shared.context.name.clone(), error)]))
    }
}
