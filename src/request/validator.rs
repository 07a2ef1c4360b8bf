//! Validates this node's copy of a key against its origin, and updates it if the origin has changed.
//!
//! Invariants: for each key and scope, one check runs and at most one is queued. A request joins only a check that starts after it
//! arrived. An unchanged key causes no write, no claim and no copy. The timeout ends a client's wait for the check. The
//! check itself continues, and updates the key.

use std::{
    future::pending,
    panic::AssertUnwindSafe,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::{FutureExt, future::BoxFuture};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, warn};

use super::{age, scoped_update};
use crate::{
    core::{
        registry::HolderState,
        router::{Passage, StaleReason, Validated, needs_validation},
        updater::OriginAccess,
    },
    key::Key,
    net::wire::{Ensured, Rejection},
    provider::{
        DataVersion, Provider, Scope, UpdateError, UpdateReason, Validation,
        expiry::{CacheMeta, Lifetime},
        handover::Slot,
        tier::OriginCall,
    },
    runtime::{
        Shared,
        validations::{Checked, Comparison, KeyPart, Ticket},
    },
};

/// Pause between two probes of an origin that times out.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// Makes sure that the local copy of `key` was current at most `max_age` ago. Cancel safe.
///
/// # Errors
/// This node has no usable copy, or has stopped before it could confirm its copy.
pub(crate) fn validate_here(
    shared: &Arc<Shared>,
    key: &Key,
    scope: &Scope,
    max_age: Duration,
) -> BoxFuture<'static, Result<Validated, Rejection>> {
    let shared = shared.clone();
    let key = key.clone();
    let scope = scope.clone();
    Box::pin(async move {
        let provider = shared.context.provider.clone().ok_or(Rejection::NotHeld)?;
        let outcome = if shared.context.is_offline {
            Validated::Stale(StaleReason::Unavailable)
        } else {
            let scope = if provider.scoped(&key).is_some() { scope } else { Scope::all() };
            let origin = provider.origin_of(&key) + if scope.is_all() { "" } else { " (scoped)" };
            Validator { origin, shared: shared.clone(), provider, key, scope }.validate(max_age).await?
        };
        match outcome {
            // A stop cancels checks, which says nothing about the origin. The next holder has to ask it.
            Validated::Stale(_) if !shared.context.is_running() => Err(Rejection::Stopping),
            outcome => Ok(outcome),
        }
    })
}

#[derive(Clone)]
struct Validator {
    shared: Arc<Shared>,
    provider: Arc<dyn Provider>,
    key: Key,
    scope: Scope,
    /// The name of the circuit. Scoped checks have their own, because they can succeed while full ones time out.
    origin: String,
}

/// A request to the origin, and the update that uses its response.
struct Check {
    result: BoxFuture<'static, Checked>,
    responded: CancellationToken,
}

impl Validator {
    async fn validate(&self, max_age: Duration) -> Result<Validated, Rejection> {
        let state = &self.shared.routing.validations;
        let key = &self.key;
        let arrival = state.ticket(self.now());
        self.require_copy().await?;
        if !max_age.is_zero() {
            let version = self.version().await?;
            let copy = age::of_version(&self.shared, key, version, CacheMeta::default());
            if needs_validation(Lifetime::Fixed(max_age), None, &copy).is_none() {
                return Ok(fresh(version, copy.own()));
            }
            if let Some(age) = state.age_of_scope(&self.subject(), version, self.now()).filter(|age| *age < max_age) {
                return Ok(fresh(version, age));
            }
        }
        let outcome = match self.join_check(max_age).await {
            Ok(Comparison { validation: Validation::Unchanged(version), age, .. }) => {
                return Ok(age.map_or_else(Validated::Stale, |age| fresh(version, age)));
            }
            Ok(Comparison { validation: Validation::Changed(target), age, .. }) => {
                match (self.apply_change(arrival, target).await, age) {
                    // A stale upstream tier may still have newer data than this node.
                    (_, Err(reason)) => Validated::Stale(reason),
                    (Ok(version), Ok(age)) => {
                        let version = if let Some(version) = version { version } else { self.version().await? };
                        state.confirm_scope(self.subject(), (version, arrival.at, age));
                        return Ok(fresh(version, age));
                    }
                    (Err(failure), Ok(_)) => Validated::UpdateFailed(failure),
                }
            }
            Ok(Comparison { validation: Validation::Unknown, .. }) => {
                // A load may be slow, but the request needs time to get the stale copy.
                let reloaded = timeout(self.shared.context.config.request_patience / 2, self.reload(arrival, max_age));
                reloaded.await.unwrap_or(Ok(Validated::Stale(StaleReason::Timeout)))?
            }
            Err(reason) => {
                // An earlier check has found a change, so the present copy is known to be old.
                if !self.scope.is_all() {
                    scoped_update::finished(&self.shared, key, KeyPart::Scope(self.scope.clone())).await;
                } else if state.updates.is_running(key) {
                    self.join_update().await;
                }
                Validated::Stale(reason)
            }
        };
        // The cause may be that the copy was removed in between.
        self.require_copy().await.map(|()| outcome)
    }

    async fn require_copy(&self) -> Result<(), Rejection> {
        let lookup = &self.shared.lookup;
        let is_held = match lookup.own_claim(&self.key) {
            _ if lookup.policy.standing(&self.key).pending => false,
            Some(claim) if claim.is_there() => true,
            Some(HolderState::Failed | HolderState::Fetching) => false,
            _ => self.claim_unscanned().await,
        };
        if is_held { Ok(()) } else { Err(Rejection::NotHeld) }
    }

    /// Claims a copy that the scan after a restart has not reached yet: only claimed keys can be updated.
    async fn claim_unscanned(&self) -> bool {
        let Self { shared, provider, key, .. } = self;
        !shared.disk.scanned.load(Ordering::Acquire)
            && provider.has(key).await.unwrap_or(false)
            && matches!(
                shared.ports.updater.ensure(key.clone(), OriginAccess::PeersOnly, UpdateReason::Request).await,
                Ok(Ensured::Ready(_))
            )
    }

    async fn version(&self) -> Result<DataVersion, Rejection> {
        match timeout(self.shared.context.config.validation_timeout, self.provider.version(&self.key)).await {
            Ok(Ok(version)) => Ok(version.unwrap_or_default()),
            Ok(Err(error)) => Err(Rejection::Failed(error.to_string())),
            Err(_) => Err(Rejection::Overloaded),
        }
    }

    /// Validates by an update. One that is already running will do if it began within `max_age`.
    async fn reload(&self, arrival: Ticket, max_age: Duration) -> Result<Validated, Rejection> {
        let arrived_at = arrival.at;
        let mut update = self.join_update().await;
        if update.0 < arrival && update.0.at + max_age <= arrived_at {
            update = self.join_update().await;
        }
        Ok(match update {
            (Ticket { at, .. }, Ensured::Ready(_)) => {
                let version = self.version().await?;
                self.shared.routing.validations.confirm(&self.key, version, at, Duration::ZERO);
                fresh(version, arrived_at.saturating_sub(at))
            }
            (_, Ensured::NotFound) => Validated::UpdateFailed(Ensured::NotFound),
            (_, Ensured::Later { .. }) => Validated::Stale(StaleReason::RateLimited),
            _ => Validated::Stale(StaleReason::Unavailable),
        })
    }

    /// Joins the next check, and another one if that let an upstream tier respond with a copy that is too old for this request.
    async fn join_check(&self, max_age: Duration) -> Checked {
        loop {
            let found = self.shared.routing.validations.checks.join_next(&self.subject(), self.check(max_age)).await?;
            if found.max_age <= max_age || !found.age.is_ok_and(|age| age > max_age) {
                return Ok(found);
            }
        }
    }

    /// Asks the origin, unless its circuit is open.
    async fn check(&self, max_age: Duration) -> Checked {
        let state = &self.shared.routing.validations;
        let Self { key, origin, .. } = self;
        let passage = state.breaker().admit(self.now(), origin, key);
        if passage != Passage::Allowed {
            if passage == Passage::BlockedStartProbe {
                self.start_probe(key.clone(), None);
            }
            return Err(StaleReason::Timeout);
        }
        self.pace().await.inspect_err(|reason| state.count(Err(*reason)))?;
        let mut check = self.begin(max_age);
        match timeout(self.wait_max(), &mut check.result).await {
            Ok(checked) => return checked,
            Err(_) if check.responded.is_cancelled() => return check.result.await,
            Err(_) => self.note_timeout(),
        }
        warn!(%key, origin, "validation timed out; copies count as stale until the origin responds");
        let probes = state.breaker().timed_out(self.now(), origin, key);
        let overdue = self.detach(check);
        for probed in probes {
            self.start_probe(probed.clone(), Some(overdue.clone()).filter(|_| probed == *key));
        }
        Err(StaleReason::Timeout)
    }

    fn wait_max(&self) -> Duration {
        self.shared.context.config.validation_wait()
    }

    fn note_timeout(&self) {
        let error = UpdateError::Unavailable(format!("validation timed out after {:?}", self.wait_max()));
        self.shared.routing.origins.record(&self.key, Some(&error));
        let name = self.provider.parent_of(&self.key).unwrap_or_else(|| self.key.clone());
        self.shared.routing.validations.breaker().note_silence(self.now(), &self.origin, name);
        self.shared.routing.validations.count(Err(StaleReason::Timeout));
    }

    fn begin(&self, max_age: Duration) -> Check {
        let this = self.clone();
        let responded = CancellationToken::new();
        let on_response = responded.clone();
        let result = Box::pin(async move {
            let Self { shared, key, .. } = &this;
            let slot = Slot::default();
            let call = this.call(max_age).with_responded(on_response.clone()).with_handover(Some(slot.clone()));
            let asked = Box::pin(this.ask_origin(call, max_age));
            let asked = timeout(shared.context.config.request_patience, asked);
            let (checked, download) = if this.scope.is_all() {
                shared.routing.validations.handovers.validate(key, &slot, asked).await
            } else {
                (asked.await, None)
            };
            let mut checked = checked.map_err(|_| StaleReason::Timeout)?;
            on_response.cancel();
            // The download is as old as this check, so later requests must not join its update. They wait for the next check.
            if download.is_some()
                && let Ok(Comparison { validation: Validation::Changed(target), .. }) = &mut checked
                && let Ok(Ensured::Ready(_)) = shared.ports.updater.refresh_changed(key.clone()).await
            {
                *target = this.version().await.ok();
            }
            checked
        });
        Check { result, responded }
    }

    /// Finishes `check` and its update without a client. The token is cancelled when the origin responds.
    fn detach(&self, check: Check) -> CancellationToken {
        let this = self.clone();
        let arrival = self.shared.routing.validations.ticket(self.now());
        self.shared.context.spawn(async move {
            if let Ok(Comparison { validation: Validation::Changed(target), .. }) = check.result.await {
                let _ = this.apply_change(arrival, target).await;
            }
        });
        check.responded
    }

    /// Probes `key` until its origin responds. One long check serves a slow origin, and short ones notice the end of a hang.
    fn start_probe(&self, key: Key, overdue: Option<CancellationToken>) {
        let probe = Self { key, ..self.clone() };
        self.shared.context.spawn(async move {
            let state = &probe.shared.routing.validations;
            let Self { shared, key, origin, .. } = &probe;
            let is_needed = || state.breaker().needs_probe(probe.now(), origin, key);
            let mut long = overdue.map(|responded| (responded, probe.now()));
            while is_needed() && probe.require_copy().await.is_ok() && probe.pace().await.is_ok() {
                long = long.filter(|(_, since)| probe.now() < *since + shared.context.config.request_patience);
                let is_running = long.is_some();
                let (responded, _) =
                    long.get_or_insert_with(|| (probe.detach(probe.begin(Duration::ZERO)), probe.now()));
                let short = async {
                    if is_running {
                        probe.ask_origin(probe.call(Duration::ZERO), Duration::ZERO).await
                    } else {
                        pending().await
                    }
                };
                if timeout(probe.wait_max(), responded.run_until_cancelled(short)).await.is_ok() {
                    break;
                }
                probe.note_timeout();
                if timeout(PROBE_INTERVAL, responded.cancelled()).await.is_ok() {
                    break;
                }
            }
            state.breaker().probe_ended(origin, key);
        });
    }

    /// Waits until the origin's rate limits allow a check.
    async fn pace(&self) -> Result<(), StaleReason> {
        let Self { shared, key, .. } = self;
        let origins = &shared.routing.origins;
        if origins.rate_limit(key).is_some() {
            return Err(StaleReason::RateLimited);
        }
        let delay = origins.reserve(key, self.wait_max()).ok_or(StaleReason::RateLimited)?;
        if !delay.is_zero() {
            sleep(delay).await;
        }
        Ok(())
    }

    fn call(&self, max_age: Duration) -> OriginCall {
        self.shared.routing.tiers.origin_call(&self.key, Some(max_age))
    }

    async fn ask_origin(&self, call: OriginCall, max_age: Duration) -> Checked {
        let Self { shared, provider, key, origin, scope } = self;
        let state = &shared.routing.validations;
        let origins = &shared.routing.origins;
        let started = self.now();

        let check = match provider.scoped(key).filter(|_| !scope.is_all()) {
            Some(scoped) => scoped.validate_scope(key, scope),
            None => provider.validate(key),
        };
        let (result, upstream) = call.run(AssertUnwindSafe(check).catch_unwind()).await;
        let result = result.unwrap_or_else(|_| {
            error!(%key, "the provider panicked during a validation");
            Err(UpdateError::Failed("the provider panicked".into()))
        });
        state.breaker().responded(origin, key);
        origins.record(key, result.as_ref().err());
        if matches!(result, Err(UpdateError::NotFound)) {
            origins.record_deleted(key);
            shared.ports.refresher.deleted(key.clone());
        }
        let validation = result.map_err(|error| {
            debug!(%key, %error, "validation failed");
            state.count(Err(StaleReason::from(&error)));
            StaleReason::from(&error)
        })?;
        let age = upstream.stale.map_or(Ok(upstream.age), |label| Err(StaleReason::from_label(label.as_bytes())));
        if let (Validation::Unchanged(version), Ok(age)) = (validation, age) {
            state.confirm_scope(self.subject(), (version, started, age));
        }
        let checked = Ok(Comparison { validation, max_age, age });
        state.count(checked);
        checked
    }

    /// Fetches the change that a check has found. Returns the resulting version, if the update reports it.
    async fn apply_change(&self, arrival: Ticket, target: Option<DataVersion>) -> Result<Option<DataVersion>, Ensured> {
        if !self.scope.is_all() {
            match scoped_update::run(&self.shared, &self.key, KeyPart::Scope(self.scope.clone())).await {
                // Only a full update makes space or repairs the copy.
                Err(UpdateError::NoRoom(_) | UpdateError::Failed(_)) => {}
                result => return result.map(Some).map_err(|error| scoped_update::reply(&self.shared, error)),
            }
        }
        self.catch_up(arrival, target).await.map(|()| None)
    }

    /// Waits until the copy has the data `target`, or an update that started after `arrival` has succeeded. That takes the rest
    /// of a running update and one more at most, however often the origin changes.
    async fn catch_up(&self, arrival: Ticket, target: Option<DataVersion>) -> Result<(), Ensured> {
        let routing = &self.shared.routing;
        if !routing.validations.updates.is_running(&self.key)
            && let Some(ended) = routing.running_updates.ended(&self.key)
        {
            // A webhook or a timer started it, perhaps for the same change.
            ended.cancelled().await;
        }
        loop {
            if let Some(target) = target
                && self.version().await.is_ok_and(|version| version.is_same_data(target))
            {
                return Ok(());
            }
            match self.join_update().await {
                (started, _) if started < arrival => {}
                (_, Ensured::Ready(_)) => return Ok(()),
                (_, failure) => return Err(failure),
            }
        }
    }

    async fn join_update(&self) -> (Ticket, Ensured) {
        let Self { shared, key, .. } = self;
        let state = &shared.routing.validations;
        let update = async {
            let started = state.ticket(self.now());
            (started, shared.ports.updater.refresh_changed(key.clone()).await.unwrap_or(Ensured::Pending))
        };
        state.updates.join_running(key, update).await
    }

    fn subject(&self) -> (Key, Scope) {
        (self.key.clone(), self.scope.clone())
    }

    fn now(&self) -> Duration {
        self.shared.context.uptime()
    }
}

fn fresh(version: DataVersion, age: Duration) -> Validated {
    Validated::Fresh { version, age_ms: age.as_millis().try_into().unwrap_or(u64::MAX) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        key::NodeName,
        net::identity::{ClusterKey, Credentials},
        node::{
            Node,
            fixtures::{any_value, config},
        },
    };

    #[tokio::test]
    async fn a_node_that_has_stopped_leaves_a_stale_copy_to_the_next_holder() {
        let builder = Node::builder(NodeName::new("a").unwrap()).config(config(1)).offline(true);
        let builder = builder.provider(Arc::new(any_value()));
        let node = builder.credentials(Credentials::ClusterKey(ClusterKey::generate())).start().await.unwrap();
        let shared = node.shared().clone();
        let key = Key::new("k").unwrap();
        let validate = || validate_here(&shared, &key, &Scope::all(), Duration::ZERO);
        assert!(matches!(validate().await, Ok(Validated::Stale(_))));
        node.shutdown().await;
        assert!(matches!(validate().await, Err(Rejection::Stopping)));
    }
}
