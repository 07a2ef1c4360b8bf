//! The consequences of a failed update: the reply to its callers, its backoff, and the claim in the ledger.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;
use tracing::debug;

use super::{Parts, capacity::fits_nowhere};
use crate::{
    core::{
        events::{What, Why},
        registry::{ClaimState, HolderState},
        updater::{Ensured, FETCH_MAX, NodeFault, OriginAccess, Query, Work, clamp_retry_after},
    },
    key::Key,
    net::wire::calls::FetchKind,
    provider::{UpdateError, UpdateReason},
    request::failover::Failover,
    route_error::FailureKind,
    runtime::origins::denial,
};

/// The delay before the balancer retries a key that the origin lacks or the operator does not allow.
const REFUSED_BACKOFF: Duration = Duration::from_secs(60);
/// The range of the delay before it retries a key that does not fit. Each attempt may fill the disk.
const TOO_LARGE_BACKOFF_MIN: Duration = Duration::from_secs(10);
const TOO_LARGE_BACKOFF_MAX: Duration = Duration::from_secs(3600);

/// Returns the reply to give instead of doing `work`, if a backoff applies to it.
pub(super) fn cached_reply(parts: &Parts, key: &Key, work: &Work, reason: UpdateReason) -> Option<Ensured> {
    let applies = match work {
        Work::Ensure { origin } => *origin != OriginAccess::Bypass,
        // Other refreshes are explicit, or come from the refresher, which checks rate limits itself.
        Work::Refresh { .. } => reason == UpdateReason::Request,
        Work::Remove => false,
    };
    if !applies {
        return None;
    }
    let now = parts.context.uptime();
    let origin = parts.routing.origins.name_of(key);
    let backoff = parts.routing.origins.backoff();
    let limit = backoff.rate_limit(now, &origin, key).filter(|_| work.may_ask_origin());
    let limited = limit.map(|limit| later(parts, &limit.reason, limit.retry_after));
    limited.or_else(|| backoff.cached_reply(now, key, work.source(), reason).cloned())
}

/// Records a failure and returns the reply to the callers. The claim on a held key stays. `jitter` is in `0.0..1.0`.
pub(super) fn record(parts: &Parts, key: &Key, work: &Work, error: UpdateError, jitter: f64) -> Ensured {
    if NodeFault::of(&error).is_some() {
        parts.disk.suspected.notify_one();
    }
    let is_too_large = matches!(error, UpdateError::NoRoom(_)) && parts.disk.accepts();
    let (reply, backoff) = start_backoff(parts, key, work, error, jitter);
    let is_held = parts.lookup.own_claim(key).is_some_and(HolderState::has_it);
    if is_too_large && !is_held {
        parts.balancer.pause(key.clone(), backoff.max(too_large_backoff(parts, key)));
    } else if !work.may_ask_origin() {
        parts.balancer.pause(key.clone(), backoff);
    } else if !is_held {
        parts.routing.origins.backoff().suspend(parts.context.uptime(), key, Query::Repair, backoff);
    }
    if is_held && reply == Ensured::NotFound {
        parts.refresher.deleted(key.clone());
    }
    if is_held {
        parts.events.note(&What::NotRefreshed(key.clone(), reply.error_text().unwrap_or_default()));
    } else if let Ensured::Failed { reason, retry_after_ms, .. } = &reply {
        debug!(%key, ?backoff, "the update will be retried");
        let retry_at_ms = parts.context.world.unix_ms().saturating_add((*retry_after_ms).into());
        parts.registry.note_claim(key.clone(), ClaimState::failed(reason, retry_at_ms), Why::Missing);
    } else {
        // A failed claim would make the next owner ask the origin, only to get the same response.
        parts.registry.note_release(key.clone(), Why::Missing);
    }
    reply
}

/// Returns a delay that grows with the time for which `key` has been failing.
fn too_large_backoff(parts: &Parts, key: &Key) -> Duration {
    let now = parts.context.uptime();
    let since = parts.routing.origins.backoff().last_failure(now, key).map_or(now, |failure| failure.since);
    ((now - since) / 4).clamp(TOO_LARGE_BACKOFF_MIN, TOO_LARGE_BACKOFF_MAX)
}

/// Fails over a repair from the origin. Other fetches have a caller, which does that.
pub(super) fn fail_over_repair(parts: &Parts, key: Key) {
    let standing = parts.lookup.policy.standing(&key);
    if standing.forgotten && standing.pinned.is_none() {
        return;
    }
    let Parts { lookup, peers, routing, .. } = parts.clone();
    parts.context.spawn(async move {
        let kind = FetchKind::Repair;
        let deadline = Instant::now() + FETCH_MAX;
        Failover { lookup: &lookup, peers: &peers, origins: &routing.origins, key: &key, kind, deadline }
            .after_failure()
            .await;
    });
}

/// Returns the reply for `error`, and the delay before the balancer's next attempt.
fn start_backoff(parts: &Parts, key: &Key, work: &Work, error: UpdateError, jitter: f64) -> (Ensured, Duration) {
    let now = parts.context.uptime();
    let ttl = parts.context.config.not_found_ttl_or_default();
    let is_relayed = *work == Work::Ensure { origin: OriginAccess::Cached }
        && parts.lookup.policy.pinned(key).is_none()
        && fits_nowhere(parts, key);
    let mut backoff = parts.routing.origins.backoff();
    // Peers do not speak for the origin.
    let from_origin = work.may_ask_origin();
    let kind = error.kind();
    let (reply, ttl, delay) = match error {
        UpdateError::NotFound if from_origin => {
            let ttl = if matches!(work, Work::Ensure { .. }) { ttl } else { Duration::ZERO };
            (Ensured::NotFound, ttl, REFUSED_BACKOFF)
        }
        UpdateError::Forbidden(reason) | UpdateError::Refused(reason) => {
            (Ensured::Forbidden(reason, kind), ttl, REFUSED_BACKOFF)
        }
        UpdateError::NoStore => (Ensured::Forbidden(error.to_string(), kind), ttl, REFUSED_BACKOFF),
        // Unlike a failure, this does not make the next nodes download it too.
        UpdateError::NoRoom(reason) if is_relayed => (Ensured::Forbidden(reason, kind), ttl, REFUSED_BACKOFF),
        // The job has recorded the rate limit itself.
        UpdateError::Later { reason, after } if from_origin => {
            (later(parts, &reason, clamp_retry_after(after)), Duration::ZERO, Duration::ZERO)
        }
        error => {
            let reason = match error {
                UpdateError::Denied(reason) if from_origin => denial(&reason),
                other => other.to_string(),
            };
            let delay = backoff.record_failure(
                now,
                key,
                work.source(),
                failed_by(kind, parts, &reason, Duration::ZERO),
                jitter,
            );
            return (failed_by(kind, parts, &reason, delay), delay);
        }
    };
    backoff.record_refusal(now, key, reply.clone(), ttl);
    (reply, delay)
}

/// Updates the origin problems that this node announces.
pub(super) fn publish_problems(parts: &Parts) {
    let Parts { context, lookup, gossip, routing, .. } = parts;
    let is_held = |key: &Key| {
        lookup.own_claim(key).is_some_and(HolderState::has_it) || lookup.policy.standing(key).pinned.is_some()
    };
    let mut problems = routing.origins.failing().summarize(context.uptime(), &context.name, is_held);
    problems.extend(routing.origins.health().problems(context.uptime(), &context.name, is_held));
    if problems != *gossip.own_origin_problems.snapshot() {
        gossip.own_origin_problems.publish(Arc::new(problems));
    }
}

pub(super) fn failed(parts: &Parts, reason: &str, retry_after: Duration) -> Ensured {
    failed_by(FailureKind::Other, parts, reason, retry_after)
}

fn failed_by(kind: FailureKind, parts: &Parts, reason: &str, retry_after: Duration) -> Ensured {
    let node = parts.context.name.clone();
    Ensured::Failed { node, reason: reason.to_owned(), retry_after_ms: millis(retry_after), kind }
}

pub(super) fn later(parts: &Parts, reason: &str, retry_after: Duration) -> Ensured {
    let node = parts.context.name.clone();
    Ensured::Later { node, reason: reason.to_owned(), retry_after_ms: millis(retry_after), kind: FailureKind::Other }
}

/// Returns the reply to a caller that does not wait for an eviction. Unlike a failure, it causes no failover.
pub(super) fn awaiting_space(parts: &Parts) -> Ensured {
    let node = parts.context.name.clone();
    let reason = "it has to evict other keys first".to_owned();
    Ensured::Later { node, reason, retry_after_ms: millis(TOO_LARGE_BACKOFF_MIN), kind: FailureKind::NoRoom }
}

fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}
