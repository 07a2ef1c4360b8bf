//! Times the requests to origins, and probes those that are silent. It feeds the [circuit breaker](crate::core::router::CircuitBreaker).
//!
//! A failure by silence cancels nothing: the request goes on, and a late response ends the failure.

use std::{panic::AssertUnwindSafe, pin::pin, sync::Arc, time::Duration};

use futures::FutureExt;
use tokio::time::timeout;
use tracing::debug;

use super::{origins::Origins, routing::Routing};
use crate::{
    core::router::{SILENCE_MAX, Subject},
    key::Key,
    provider::{Scope, UpdateError, silence::SilenceClock},
};

/// Ends a check or a probe that never gets a response.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
/// An error that takes this long is worth sparing the next request. The HTTP client retries only quicker ones.
pub(crate) const SLOW_ERROR: Duration = Duration::from_secs(5);

/// How often the key of a failed fetch is probed while that fetch still hangs.
const FETCH_PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Completes when the request for `key` has been silent for too long. Halfway, it probes whether the origin answers anything else.
pub(crate) async fn until_silent(routing: &Arc<Routing>, key: &Key, clock: &SilenceClock) {
    let origins = &routing.origins;
    let limit = SILENCE_MAX.max(origins.context.config.validation_wait());
    clock.reaches(limit / 2).await;
    let origin = origins.name_of(key);
    let last_good = origins.breaker().last_good(origins.context.uptime(), &origin);
    suspect(routing, last_good.as_ref().unwrap_or(key));
    clock.reaches(limit).await;
}

/// Records that a request has failed by its silence.
pub(crate) fn record_silence(origins: &Origins, subject: &Subject, silent: Duration) {
    let error = UpdateError::Unavailable(format!("timed out after {}s without a byte", silent.as_secs()));
    origins.record(&subject.0, Some(&error));
    record_slow_failure(origins, subject, silent);
}

pub(crate) fn record_slow_failure(origins: &Origins, subject: &Subject, silent: Duration) {
    let origin = origins.name_of(&subject.0);
    origins.breaker().record_failure(origins.context.uptime(), &origin, subject, silent);
}

/// Runs a mirror's `fetch`, which reports to `clock`.
pub(crate) async fn watch_fetch(
    routing: &Arc<Routing>,
    key: &Key,
    clock: &SilenceClock,
    mut fetch: impl Future<Output = Result<(), UpdateError>> + Unpin,
) -> Result<(), UpdateError> {
    let origins = &routing.origins;
    let subject = (key.clone(), Scope::all());
    let had_failed = origins.has_failed(&subject);
    tokio::select! {
        biased;
        result = &mut fetch => {
            if matches!(result, Err(UpdateError::Unavailable(_))) && clock.elapsed() >= SLOW_ERROR {
                record_slow_failure(origins, &subject, clock.elapsed());
            }
            return result;
        }
        () = until_silent(routing, key, clock) => {}
    }
    // A request that an outage has swallowed says nothing once that is over.
    if had_failed && !origins.has_failed(&subject) {
        return fetch.await;
    }
    record_silence(origins, &subject, clock.elapsed());
    // Further requests join this fetch, so responses for other keys do not help them.
    origins.breaker().isolate(origins.context.uptime(), &subject);
    loop {
        if let Ok(result) = timeout(FETCH_PROBE_INTERVAL, &mut fetch).await {
            return result;
        }
        if origins.has_failed(&subject) && origins.admit_probe(key) {
            start_probe(routing, key.clone());
        }
    }
}

/// Probes `key` in the background, unless its failure is known or its origin has just been probed.
fn suspect(routing: &Arc<Routing>, key: &Key) {
    if !routing.origins.has_failed(&(key.clone(), Scope::all())) && routing.origins.admit_probe(key) {
        start_probe(routing, key.clone());
    }
}

/// Probes `key` in the background, if the rate limits allow that.
pub(crate) fn start_probe(routing: &Arc<Routing>, key: Key) {
    let origins = &routing.origins;
    if origins.context.is_offline
        || origins.rate_limit(&key).is_some()
        || origins.reserve(&key, Duration::ZERO).is_none()
    {
        return;
    }
    let routing = routing.clone();
    origins.context.spawn(async move {
        let _ = timeout(CHECK_TIMEOUT, probe(&routing, &key)).await;
    });
}

async fn probe(routing: &Routing, key: &Key) {
    let origins = &routing.origins;
    let Some(provider) = &origins.context.provider else { return };
    let origin = origins.name_of(key);
    let clock = SilenceClock::continuous();
    let call = routing.tiers.origin_call(key, None).with_clock(clock.clone());
    let mut asked = pin!(call.run(AssertUnwindSafe(async { provider.is_at_origin(key).await }).catch_unwind()));
    let (result, _) = tokio::select! {
        biased;
        ended = &mut asked => ended,
        () = clock.reaches(SILENCE_MAX) => {
            record_failed_probe(origins, &origin, key, clock.elapsed());
            asked.await
        }
    };
    let Ok(result) = result else { return };
    debug!(%key, origin, ?result, "probed the origin");
    if matches!(result, Ok(Some(true)) | Err(_)) {
        origins.backoff().record_response(origins.context.uptime(), &origin, key, result.as_ref().err());
    }
    match result {
        Ok(None) | Err(UpdateError::Failed(_)) => {}
        Err(UpdateError::Unavailable(_) | UpdateError::Loop(_)) => {
            record_failed_probe(origins, &origin, key, clock.elapsed())
        }
        _ => {
            origins.record_response(&origin, key);
            // The probe of a repository lists only one reference.
            if provider.scoped(key).is_none() {
                origins.breaker().end_isolation(&(key.clone(), Scope::all()));
            }
        }
    }
}

fn record_failed_probe(origins: &Origins, origin: &str, key: &Key, silent: Duration) {
    let now = origins.context.uptime();
    origins.health().record_failed_probe(now, origin);
    if silent >= SLOW_ERROR {
        origins.breaker().record_silence(now, origin, key, silent);
    }
}
