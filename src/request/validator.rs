//! Validates this node's copy of a key against its origin, and updates it if the origin has changed. A git listing does not wait for
//! that update.
//!
//! Invariants: a request joins only a check that began within its maximum age. An unchanged key causes no write, no claim and no copy.
//! The validation timeout may end a client's wait, but says nothing about the origin. The check continues, and updates the key.

use std::{
    future::pending,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::future::BoxFuture;
use tokio::time::{sleep, timeout};

use super::{
    age,
    origin_check::{CheckPurpose, OriginCheck, ProbeNext, until_overdue},
    removal, scoped_update, served_early,
};
use crate::{
    core::{
        registry::HolderState,
        router::{Awaits, StaleReason, Validated, Wait, needs_validation},
        updater::OriginAccess,
    },
    key::Key,
    net::wire::{Ensured, Rejection, calls::AskOrigin},
    provider::{
        DataVersion, EarlyListing, Provider, RemovalPolicy, Scope, Unstored, UpdateError, UpdateReason, Validation,
        expiry::{CacheMeta, Lifetime},
    },
    runtime::{
        Shared,
        origin_watch::until_stalled,
        validations::{Checked, Comparison, KeyPart, Ticket, ValidationTerms},
    },
};

/// How often a check looks whether a forgotten mirror has been removed.
const REMOVAL_INTERVAL: Duration = Duration::from_millis(100);

/// How other nodes are asked once this node's check is overdue.
pub(crate) struct Hedge<'a> {
    /// Returns their result if they do better.
    pub(super) validate: BoxFuture<'a, Option<Validated>>,
    /// Takes its place if the request has ended by then.
    pub(super) probe: ProbeNext,
}

/// Makes sure that the local copy of `key` is as current as `terms` demand. Cancel safe.
///
/// # Errors
/// This node has no usable copy, or has stopped before it could confirm its copy.
pub(crate) fn validate_here<'a>(
    shared: &'a Arc<Shared>,
    key: &'a Key,
    terms: &'a ValidationTerms,
    hedge: Option<Hedge<'a>>,
) -> BoxFuture<'a, Result<Validated, Rejection>> {
    Box::pin(async move {
        let validator = Validator::new(shared, key.clone(), terms.scope.clone())?;
        let outcome = if shared.context.is_offline {
            Validated::Stale(StaleReason::Unavailable)
        } else {
            validator.validate(terms, hedge).await?
        };
        match outcome {
            // A stop cancels checks, which says nothing about the origin. The next holder has to ask it.
            Validated::Stale(_) if !shared.context.is_running() => Err(Rejection::Stopping),
            outcome => Ok(outcome),
        }
    })
}

/// Returns why the origin does not answer this node's check, if it does not. Cancel safe.
///
/// # Errors
/// As for [`validate_here`].
pub(crate) async fn ask_origin_here(shared: &Arc<Shared>, call: AskOrigin) -> Result<Option<StaleReason>, Rejection> {
    if shared.context.is_offline {
        return Ok(Some(StaleReason::Unavailable));
    }
    let validator = Validator::new(shared, call.key, call.scope)?;
    validator.require_copy().await?;
    let check = validator.check(Duration::ZERO, call.wait, CheckPurpose::Probe);
    let subject = validator.subject();
    let checked = tokio::select! {
        biased;
        checked = check.join() => checked,
        () = until_overdue(shared, &subject), if call.wait == Wait::Brief => Err(StaleReason::Timeout),
    };
    if !shared.context.is_running() {
        return Err(Rejection::Stopping);
    }
    Ok(checked.and_then(|found| found.age).err())
}

#[derive(Clone)]
struct Validator {
    shared: Arc<Shared>,
    provider: Arc<dyn Provider>,
    key: Key,
    scope: Scope,
}

impl Validator {
    fn new(shared: &Arc<Shared>, key: Key, scope: Scope) -> Result<Self, Rejection> {
        let provider = shared.context.provider.clone().ok_or(Rejection::NotHeld)?;
        let scope = if provider.scoped(&key).is_some() { scope } else { Scope::all() };
        Ok(Self { shared: shared.clone(), provider, key, scope })
    }

    async fn validate(&self, terms: &ValidationTerms, hedge: Option<Hedge<'_>>) -> Result<Validated, Rejection> {
        let ValidationTerms { max_age, wait, awaits, .. } = *terms;
        let state = &self.shared.routing.validations;
        let key = &self.key;
        let arrival = state.ticket(self.now());
        self.require_copy().await?;
        if let Some(fresh) = self.recent(max_age).await? {
            return Ok(fresh);
        }
        let probe_next = hedge.as_ref().map(|hedge| hedge.probe.clone());
        let checked = tokio::select! {
            biased;
            checked = self.join_check(terms, arrival.at, probe_next) => checked,
            elsewhere = self.give_up(wait, hedge) => {
                if let Some(validated) = elsewhere {
                    return Ok(validated);
                }
                // An earlier check may have ended during the wait.
                if let Some(fresh) = self.recent(max_age).await? {
                    return Ok(fresh);
                }
                state.count(Err(StaleReason::Timeout));
                Err(StaleReason::Timeout)
            }
        };
        let outcome = match checked {
            Ok(Comparison { validation: Validation::Unchanged(version), age, .. }) => {
                return Ok(age.map_or_else(Validated::Stale, |age| fresh(version, age)));
            }
            Ok(Comparison { validation: Validation::Changed(target), age, .. }) => {
                if let (Awaits::Listing, Ok(age)) = (awaits, age)
                    && Box::pin(self.prepare_listing()).await
                {
                    return Ok(Validated::Listed { version: self.version().await?, age_ms: millis(age) });
                }
                let Some(applied) = self.unless_stalled(Box::pin(self.apply_change(arrival, target))).await else {
                    return Ok(Validated::Stale(StaleReason::Unavailable));
                };
                match (applied, age) {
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
            Ok(Comparison { validation: Validation::Unknown, .. }) if wait == Wait::Verdict => {
                let reloaded = self.unless_stalled(Box::pin(self.reload(arrival, max_age))).await;
                reloaded.unwrap_or(Ok(Validated::Stale(StaleReason::Unavailable)))?
            }
            Ok(Comparison { validation: Validation::Unknown, .. }) => {
                // A load may be slow, but the request needs time to get the stale copy.
                let reloaded = timeout(self.shared.context.config.request_timeout / 2, self.reload(arrival, max_age));
                reloaded.await.unwrap_or(Ok(Validated::Stale(StaleReason::Timeout)))?
            }
            Err(StaleReason::Deleted) if self.is_removal_unrecorded() => Validated::UpdateFailed(Ensured::NotFound),
            // The update that an earlier check has caused may hang as well.
            Err(reason) if awaits == Awaits::Listing => Validated::Stale(reason),
            Err(reason) => {
                // An earlier check has found a change, so the present copy is known to be old.
                if self.is_scoped() {
                    scoped_update::finished(&self.shared, key, KeyPart::Scope(self.scope.clone())).await;
                } else if state.updates.is_running(key) {
                    self.unless_stalled(Box::pin(self.join_update())).await;
                }
                Validated::Stale(reason)
            }
        };
        // The cause may be that the copy was removed in between.
        self.require_copy().await.map(|()| outcome)
    }

    /// Returns whether the listing that the check has found can be served now. The copy then follows as a pending fetch.
    async fn prepare_listing(&self) -> bool {
        let Self { shared, key, scope, .. } = self;
        let Some(scoped) = self.provider.scoped(key) else { return false };
        let EarlyListing::After(parts) = scoped.early_listing(key, scope).await else { return false };
        if !shared.routing.pending_fetches.table().has_room(key) {
            return false;
        }
        if !parts.is_empty() && scoped_update::run(shared, key, KeyPart::Wants(parts)).await.is_err() {
            return false;
        }
        served_early::record(shared, key, Unstored::listing(scope.clone())).await;
        true
    }

    /// Waits for `update`, unless the download of a mirror has failed by its silence. That goes on in the background.
    async fn unless_stalled<T>(&self, update: BoxFuture<'_, T>) -> Option<T> {
        tokio::select! {
            biased;
            updated = update => Some(updated),
            () = until_stalled(&self.shared.routing.origins, &self.key) => None,
        }
    }

    async fn is_behind(&self) -> bool {
        self.provider.scoped(&self.key).is_some() && self.shared.routing.pending_fetches.of(&self.key).await.is_some()
    }

    /// Returns whether the key's removal is missing from the catalog, because the catalog is full or a member runs an older release.
    fn is_removal_unrecorded(&self) -> bool {
        self.shared.lookup.policy.removal(&self.key).is_none()
            && matches!(self.provider.removal_policy(&self.key), RemovalPolicy::Refuse { .. })
    }

    /// Returns whether its updates bypass the updater.
    fn is_scoped(&self) -> bool {
        !self.scope.is_all() || scoped_update::provider(&self.shared, &self.key).is_some()
    }

    /// Returns the result of a fetch or validation within `max_age`, if there was one.
    async fn recent(&self, max_age: Duration) -> Result<Option<Validated>, Rejection> {
        if let Some(refusal) = removal::refusal(&self.shared, &self.key) {
            let is_recent = self.shared.routing.origins.removals.was_repeated_within(&self.key, max_age, self.now());
            return Ok(is_recent.then(|| removal::reply(refusal)));
        }
        // A client may have been listed more than the copy has.
        if max_age.is_zero() || self.is_behind().await {
            return Ok(None);
        }
        let version = self.version().await?;
        let copy = age::of_version(&self.shared, &self.key, version, CacheMeta::default());
        if needs_validation(Lifetime::Fixed(max_age), None, &copy).is_none() {
            return Ok(Some(fresh(version, copy.own())));
        }
        let age = self.shared.routing.validations.age_of_scope(&self.subject(), version, self.now());
        Ok(age.filter(|age| *age < max_age).map(|age| fresh(version, age)))
    }

    /// Completes when the request should stop waiting for this node's check, with another node's result if there is one.
    async fn give_up(&self, wait: Wait, hedge: Option<Hedge<'_>>) -> Option<Validated> {
        let subject = self.subject();
        until_overdue(&self.shared, &subject).await;
        if let Some(hedge) = hedge
            && let Some(validated) = hedge.validate.await
        {
            return Some(validated);
        }
        match wait {
            // The origin may have begun to send a new version by now.
            Wait::Brief => until_overdue(&self.shared, &subject).await,
            Wait::Verdict => pending().await,
        }
        None
    }

    async fn require_copy(&self) -> Result<(), Rejection> {
        let lookup = &self.shared.lookup;
        // A forgotten mirror is served until a running update lets it go. The caller would get its listing without a check.
        while self.provider.scoped(&self.key).is_some() && lookup.policy.standing(&self.key).pending {
            sleep(REMOVAL_INTERVAL).await;
        }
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
        match timeout(self.shared.context.config.validation_timeout_or_default(), self.provider.version(&self.key))
            .await
        {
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

    /// Joins a check, and another one if that let an upstream tier respond with a copy that is too old for this request. The age in
    /// the result is that at `arrived_at`.
    async fn join_check(
        &self,
        terms: &ValidationTerms,
        arrived_at: Duration,
        probe_next: Option<ProbeNext>,
    ) -> Checked {
        let ValidationTerms { max_age, wait, .. } = *terms;
        let mut accepts = if max_age.is_zero() || self.is_behind().await { Duration::ZERO } else { max_age };
        loop {
            let this = self.clone();
            let update = Arc::new(move |target| this.clone().update_late(target));
            let purpose = CheckPurpose::Validation { update, accepts, probe_next: probe_next.clone() };
            let found = self.check(max_age, wait, purpose).join().await?;
            let head_start = arrived_at.saturating_sub(found.began);
            let age = found.age.map(|age| age + head_start);
            let is_as_strict = head_start.is_zero() && found.max_age <= max_age;
            if is_as_strict || !age.is_ok_and(|age| age > max_age) {
                return Ok(Comparison { age, ..found });
            }
            accepts = Duration::ZERO;
        }
    }

    fn check(&self, max_age: Duration, wait: Wait, purpose: CheckPurpose) -> OriginCheck {
        let Self { shared, provider, key, scope } = self.clone();
        OriginCheck { shared, provider, key, scope, max_age, wait, purpose }
    }

    fn update_late(self, target: Option<DataVersion>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let arrival = self.shared.routing.validations.ticket(self.now());
            let _ = self.apply_change(arrival, target).await;
        })
    }

    /// Fetches the change that a check has found. Returns the resulting version, if the update reports it.
    async fn apply_change(&self, arrival: Ticket, target: Option<DataVersion>) -> Result<Option<DataVersion>, Ensured> {
        if self.is_scoped() {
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
    Validated::Fresh { version, age_ms: millis(age) }
}

fn millis(age: Duration) -> u64 {
    age.as_millis().try_into().unwrap_or(u64::MAX)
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
        let terms =
            ValidationTerms { scope: Scope::all(), max_age: Duration::ZERO, wait: Wait::Brief, awaits: Awaits::Copy };
        let validate = || validate_here(&shared, &key, &terms, None);
        assert!(matches!(validate().await, Ok(Validated::Stale(_))));
        node.shutdown().await;
        assert!(matches!(validate().await, Err(Rejection::Stopping)));
    }
}
