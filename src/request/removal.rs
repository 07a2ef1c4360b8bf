//! Keeps clients from the copy of a key that its origin has removed, or keeps denying.
//!
//! A request for such a key is validated whatever its provider says, and gets the copy only if that check succeeds. The holder that
//! validates repeats the origin's refusal for `not_found_ttl`, so the origin gets one request in that time from the whole cluster.

use std::time::Duration;

use http::request::Parts;

use super::{absence, age::client_limit};
use crate::{
    core::{
        catalog::Refusal,
        router::{StaleReason, Validated},
    },
    key::Key,
    net::wire::Ensured,
    provider::{RemovalPolicy, expiry::Lifetime},
    route_error::RouteError,
    runtime::{Shared, removals},
};

/// Returns what clients get in place of the copy of `key` itself, if anything.
pub(super) fn refusal(shared: &Shared, key: &Key) -> Option<Refusal> {
    removals::refusal(&shared.context, &shared.lookup, key)
}

/// Returns whether `key` is removed, and the operator wants it served all the same.
pub(super) fn is_kept(shared: &Shared, key: &Key, reason: StaleReason) -> bool {
    removals::policy(&shared.context, key) == RemovalPolicy::Keep
        && (reason == StaleReason::Deleted || removals::is_removed(&shared.context, &shared.lookup, key))
}

/// Returns how long `request` may reuse the origin's answer that `key` is removed or denied, or `None` if there is no such answer.
pub(super) fn max_age(shared: &Shared, key: &Key, request: &Parts) -> Option<Duration> {
    refusal(shared, key)?;
    if absence::is_rechecked(shared, key) {
        return Some(Duration::ZERO);
    }
    let of_provider = || shared.context.provider.as_ref()?.freshness(key, request, &[]).lifetime();
    let of_copy = match request.extensions.get().copied().or_else(of_provider) {
        Some(Lifetime::Fixed(max_age) | Lifetime::AtMost(max_age)) => Some(max_age),
        Some(Lifetime::Forever | Lifetime::Origin) | None => None,
    };
    [Some(shared.context.config.not_found_ttl_or_default()), of_copy, client_limit(request)].into_iter().flatten().min()
}

/// Returns a holder's reply to the validation of a refused key.
pub(super) fn reply(refusal: Refusal) -> Validated {
    match refusal {
        Refusal::NotFound => Validated::UpdateFailed(Ensured::NotFound),
        Refusal::Revoked => Validated::Stale(StaleReason::Revoked),
    }
}

pub(super) fn error(refusal: Refusal, key: Key) -> RouteError {
    match refusal {
        Refusal::NotFound => RouteError::NotFound { key },
        Refusal::Revoked => RouteError::Revoked { key },
    }
}
