//! Applies a request's maximum age: validates before holders are tried, and marks the response.

use std::time::Duration;

use http::{HeaderValue, Response};
use tokio::time::timeout;

use super::{
    slow_listing::until_deadline,
    state::{Router, ValidationState},
};
use crate::{
    core::router::{Awaits, Requirement, StaleReason, Validated},
    key::{Key, NodeName},
    net::wire::Ensured,
    provider::{
        AT_LEAST, Body, CHECKED, DataVersion, FRESH, LISTED, RemovalPolicy, Scope, VALIDATION, expiry,
        header_names::MAX_AGE, tier::report_age,
    },
    request::{
        absence, loop_check,
        policy::{FromObserver, ServeStale, is_prefetch},
        removal,
        revalidate::revalidate,
        scoped_update, stale_refusal, stale_warning,
    },
    route_error::{FailureKind, RouteError},
    runtime::{
        Shared,
        nested::{Dependents, without_slot},
        removals,
        validations::ValidationTerms,
    },
};

/// How often a request validates again because no holder served the validated data.
const RESTARTS_MAX: u8 = 3;

impl Router {
    /// Validates the key if the request needs that, and puts a node with the validated data first among `candidates`.
    pub(super) async fn validate(&mut self, candidates: &mut Vec<NodeName>) -> Result<(), RouteError> {
        let Some((max_age, serve_stale)) = self.policy.max_age.filter(|_| !candidates.is_empty()) else {
            return Ok(());
        };
        loop_check::check(&self.shared, &self.key, &self.parts, || candidates.clone()).await?;
        self.check_cycle(&mut Dependents::of_task(&self.shared.lookup))?;
        if removal::refusal(&self.shared, &self.key).is_some() && absence::is_rechecked(&self.shared, &self.key) {
            absence::next_round(&self.shared, &self.key).await;
        }
        let asked_at = self.shared.context.uptime();
        let scoped = scoped_update::provider(&self.shared, &self.key).zip(self.body.kept());
        let scope = scoped.map_or_else(Scope::all, |(scoped, body)| scoped.scope_of(&self.parts, body));
        let wait = self.shared.context.wait_for(&self.key);
        let terms = ValidationTerms { scope, max_age, wait, awaits: self.awaits() };
        let validated = Box::pin(revalidate(&self.shared, &self.key, &terms, candidates));
        let validated = tokio::select! {
            // Check the deadline first. The call to a holder times out at the same moment, and the next holder would
            // then download a change again.
            biased;
            () = until_deadline(&self.shared, &self.key, &terms, &mut self.deadline) => Err(()),
            validated = without_slot(validated) => Ok(validated),
        };
        if let Ok(Some((_, outcome))) = &validated {
            stale_warning::record(&self.shared, &self.key, outcome);
        }
        // The header tells the holder not to validate again.
        self.parts.headers.insert(VALIDATION, HeaderValue::from_static(CHECKED));
        self.selection.requirement = self.policy.requirement();
        self.validated_age = match &validated {
            Ok(Some((_, Validated::Fresh { age_ms, .. } | Validated::Listed { age_ms, .. }))) => {
                Duration::from_millis(*age_ms)
            }
            _ => max_age,
        };
        self.validation = match validated {
            Ok(Some((node, Validated::Fresh { version, .. }) | (_, Validated::FreshAt { node, version }))) => {
                // This node decides when the response expires, so it has to know of the validation.
                let expires_here = serve_stale == ServeStale::IfUpdateFails || self.parts.headers.contains_key(MAX_AGE);
                if expires_here && terms.scope.is_all() && node != self.shared.context.name {
                    self.shared.routing.validations.confirm(&self.key, version, asked_at, self.validated_age);
                }
                if candidates[0] != node
                    && !is_closer_copy(&self.shared, &self.key, &candidates[0], &node, version).await
                {
                    candidates.retain(|candidate| *candidate != node);
                    candidates.insert(0, node.clone());
                }
                self.selection.requirement = Requirement::Validated { node, version };
                // An earlier response must not be passed off as fresh.
                self.selection.take_fallback();
                ValidationState::Fresh
            }
            Ok(Some((node, Validated::Listed { version, .. }))) => {
                // The fetch that follows must not go to a holder that lacks the tags which were fetched for this listing.
                self.shared.routing.seen.note(&self.key, version, false);
                self.parts.headers.insert(VALIDATION, HeaderValue::from_static(LISTED));
                *candidates = vec![node.clone()];
                self.selection.requirement = Requirement::Listed(node);
                self.selection.take_fallback();
                ValidationState::Fresh
            }
            Ok(Some((_, Validated::Stale(StaleReason::Revoked)))) => {
                return Err(RouteError::Revoked { key: self.key.clone() });
            }
            Ok(Some((node, Validated::Stale(reason)))) => {
                let tells_age = self.refuses_stale(reason) && self.shared.context.is_repository(&self.key);
                let age = if tells_age {
                    Box::pin(stale_refusal::age_at(&self.shared, &self.key, terms.scope, &node)).await
                } else {
                    None
                };
                self.allow_stale(&node, reason, age)?
            }
            Ok(Some((_, Validated::UpdateFailed(Ensured::Pending)))) | Err(_) => return Err(self.still_fetching()),
            Ok(Some((node, Validated::UpdateFailed(failure)))) => {
                let is_deleted = failure == Ensured::NotFound;
                if is_deleted
                    && matches!(removals::policy(&self.shared.context, &self.key), RemovalPolicy::Refuse { .. })
                {
                    return Err(RouteError::NotFound { key: self.key.clone() });
                }
                let error = self.error(Vec::from_iter(failure.into_attempt(node)));
                match (serve_stale, error.kind()) {
                    (ServeStale::IfUpdateFails, FailureKind::Other | FailureKind::Loop) => {
                        ValidationState::Stale(StaleReason::Unavailable)
                    }
                    _ if is_deleted => return Err(RouteError::NotFound { key: self.key.clone() }),
                    _ => return Err(error),
                }
            }
            Ok(None) => {
                if self.may_delegate {
                    self.parts.headers.remove(VALIDATION);
                    // The holder would give such a fetch no maximum age, and so repeat the response that is in doubt.
                    if self.deepens() {
                        self.parts.headers.insert(MAX_AGE, expiry::max_age_value(max_age));
                    }
                }
                ValidationState::Delegated
            }
        };
        Ok(())
    }

    /// Lets the holders be tried again after a check of the origin, if none has the references that the request reads. Only a check
    /// completes a partial mirror, or shows which of a client's shallow commits the origin's references reach. Returns whether there is such a retry.
    pub(super) fn retry_with_check(&mut self) -> bool {
        let Some((scoped, body)) = scoped_update::provider(&self.shared, &self.key).zip(self.body.kept()) else {
            return false;
        };
        let serve_stale = match self.policy.max_age {
            Some((Duration::ZERO, _)) => return false,
            Some((_, serve_stale)) => serve_stale,
            None if scoped.is_listing(&self.parts, body) || scoped.deepens(&self.parts, body) => {
                ServeStale::IfCheckFails
            }
            None => return false,
        };
        let has_failed = matches!(self.validation, ValidationState::Stale(_));
        let is_resumed = matches!(self.selection.requirement, Requirement::SameBytes(_));
        if !self.selection.lacks_unnamed() || has_failed || is_resumed || !self.selection.start_fetch() {
            return false;
        }
        if scoped.deepens(&self.parts, body) {
            // It looks complete, so it must not replace an error.
            self.selection.take_fallback();
        }
        self.policy.max_age = Some((Duration::ZERO, serve_stale));
        self.reset_attempts();
        true
    }

    /// Only a listing is answered before the copy is updated, unless its client requires data.
    fn awaits(&self) -> Awaits {
        let headers = &self.parts.headers;
        let scoped = scoped_update::provider(&self.shared, &self.key).zip(self.body.kept());
        let is_early = scoped.is_some_and(|(scoped, body)| scoped.is_listing(&self.parts, body))
            && !headers.contains_key(AT_LEAST)
            && !is_prefetch(headers)
            // A member that delegates reaches no holder, so it could not have one fetch its wants.
            && (self.may_delegate || self.parts.extensions.get::<FromObserver>().is_some());
        if is_early { Awaits::Listing } else { Awaits::Copy }
    }

    /// Lets holders that lacked the validated data be tried again after a round without a response. The validator may have died,
    /// and then one of them takes over.
    pub(super) fn discard_validation(&mut self) -> Result<(), RouteError> {
        // A validator that only lacks the wants or the shallow commits of a fetch gets them next.
        let is_validator_alive = self.selection.fallback().is_some_and(|(node, _)| Some(node) == self.validator());
        let fetches_next = is_validator_alive && (self.lacks_wants() || self.lacks_shallow_commits());
        if self.validation == ValidationState::Mismatched && !fetches_next {
            self.restarts += 1;
            if self.restarts > RESTARTS_MAX {
                return Err(self.exhausted());
            }
            self.validation = ValidationState::Pending;
            self.reset_attempts();
        }
        Ok(())
    }

    /// Returns the node whose data the response must have, if there is one.
    pub(super) fn validator(&self) -> Option<&NodeName> {
        match &self.selection.requirement {
            Requirement::Validated { node, .. } => Some(node),
            _ => None,
        }
    }

    /// Reports the validation in a header of `response`, and returns whether the response is stale.
    pub(super) fn mark_validation(&self, node: &NodeName, response: &mut Response<Body>) -> Result<bool, RouteError> {
        if self.validation == ValidationState::Fresh {
            report_age(&self.parts, response.headers_mut(), self.validated_age);
        }
        let headers = response.headers_mut();
        let state = match self.validation {
            ValidationState::Delegated if !headers.contains_key(VALIDATION) => {
                self.allow_stale(node, StaleReason::Unchecked, None)?
            }
            state => state,
        };
        let label = match state {
            ValidationState::Fresh | ValidationState::Mismatched => Some(FRESH),
            ValidationState::Stale(reason) => Some(reason.label()),
            ValidationState::Pending | ValidationState::Delegated => None,
        };
        headers.extend(label.map(|label| (Some(VALIDATION), HeaderValue::from_static(label))));
        Ok(headers.get(VALIDATION).is_some_and(|label| label != FRESH))
    }

    /// Applies the request's policy to a response that comes straight from an upstream tier, which may be stale.
    pub(super) fn check_passed(&self, response: &Response<Body>) -> Result<(), RouteError> {
        let Some(label) = response.headers().get(VALIDATION).filter(|label| *label != FRESH) else { return Ok(()) };
        self.allow_stale(&self.shared.context.name, StaleReason::from_label(label.as_bytes()), None).map(drop)
    }

    /// Fails unless the request may get the copy of `node`, whose last successful check was `age` ago.
    fn allow_stale(
        &self,
        node: &NodeName,
        reason: StaleReason,
        age: Option<Duration>,
    ) -> Result<ValidationState, RouteError> {
        let Self { shared, key, parts, .. } = self;
        if let Some(refusal) = removal::refusal(shared, key) {
            return Err(removal::error(refusal, key.clone()));
        }
        if self.refuses_stale(reason) {
            return Err(stale_refusal::error(shared, key, parts, node, reason, age));
        }
        Ok(ValidationState::Stale(reason))
    }

    /// Returns whether the request must fail instead of getting a stale copy. A removed repository that the operator
    /// keeps is exempt, because it is kept to be cloned.
    fn refuses_stale(&self, reason: StaleReason) -> bool {
        let Self { shared, key, .. } = self;
        matches!(self.policy.max_age, Some((_, ServeStale::Never)))
            && !shared.context.is_offline
            && !(shared.context.is_repository(key) && removal::is_kept(shared, key, reason))
    }
}

/// Returns whether `holder` is closer than `validator`, and has the data of `version` too.
async fn is_closer_copy(
    shared: &Shared,
    key: &Key,
    holder: &NodeName,
    validator: &NodeName,
    version: DataVersion,
) -> bool {
    if *holder == shared.context.name {
        return has_data(shared, key, version).await;
    }
    if !shared.lookup.is_near(holder) || shared.lookup.is_near(validator) {
        return false;
    }
    // The index has no versions. A busy registry counts as no.
    let claimed = shared.ports.registry.versions(key.clone(), vec![holder.clone()]);
    let claimed = timeout(shared.context.config.profile.hedge_after, claimed).await;
    matches!(claimed, Ok(Ok(claimed)) if claimed.copied.is_same_data(version))
}

/// Returns whether the local copy has the data of `version`. A slow disk counts as no.
async fn has_data(shared: &Shared, key: &Key, version: DataVersion) -> bool {
    let Some(provider) = &shared.context.provider else { return false };
    let local = timeout(shared.context.config.profile.hedge_after, provider.version(key)).await;
    matches!(local, Ok(Ok(Some(local))) if local.is_same_data(version))
}
