//! Times the requests to origins, and probes those that are silent. It feeds the [circuit breaker](crate::core::router::CircuitBreaker).
//!
//! A failure by silence cancels nothing: the request goes on, and a late response ends the failure.

use std::{future::pending, panic::AssertUnwindSafe, pin::pin, sync::Arc, time::Duration};

use futures::FutureExt;
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{sleep, timeout},
};
use tracing::debug;

use super::{origins::Origins, routing::Routing};
use crate::{
    core::router::{SUSPECT_AFTER, StaleReason, Subject},
    key::Key,
    provider::{
        Provider, Scope, UpdateError,
        silence::{SILENCE_MAX, SilenceClock},
    },
};

/// Ends a check or a probe that never gets a response.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
/// An error that takes this long is worth sparing the next request. The HTTP client retries only quicker ones.
pub(crate) const SLOW_ERROR: Duration = Duration::from_secs(5);

/// How often the key of a failed fetch is probed while that fetch still hangs.
const FETCH_PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The pause between the probes of an *isolated* key: one that has failed here while its origin responds.
const ISOLATED_PROBE_PAUSE: Duration = Duration::from_secs(5);
/// How often a silent request tries to raise a suspicion. An earlier one, or a response to another request, may hold it back.
const SUSPICION_RETRY: Duration = Duration::from_millis(500);
/// How often a waiting check looks whether its origin is down.
const FAILURE_POLL: Duration = Duration::from_millis(100);

/// Why an origin is probed, which decides what a failure means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProbeCause {
    /// This node has a request that hangs or has failed.
    OwnRequest,
    /// The origin is silent at some member.
    SuspectedOrigin,
    /// A HEAD request for the key is unanswered at some member.
    SuspectedKey,
    /// The key has failed here while its origin responds.
    Isolated,
}

/// Completes when the request for `key` has been silent for too long. Meanwhile, probes find out whether the origin answers anything else.
pub(crate) async fn until_silent(routing: &Arc<Routing>, key: &Key, clock: &SilenceClock) {
    let origins = &routing.origins;
    let limit = SILENCE_MAX.max(origins.context.config.validation_wait());
    if origins.context.awaits_checks(key) {
        while clock.elapsed() < limit {
            clock.reaches(SUSPECT_AFTER).await;
            raise_suspicion(routing, key);
            sleep(SUSPICION_RETRY.min(limit.saturating_sub(clock.elapsed()))).await;
        }
        return;
    }
    clock.reaches(limit / 2).await;
    let origin = origins.name_of(key);
    let last_good = origins.breaker().last_good(origins.context.uptime(), &origin);
    suspect(routing, last_good.as_ref().unwrap_or(key));
    clock.reaches(limit).await;
}

/// Completes when `subject` counts as failed, as it does once its origin is down. Cancel safe.
pub(crate) async fn until_failed(origins: &Origins, subject: &Subject) {
    loop {
        sleep(FAILURE_POLL).await;
        if origins.has_failed(subject) {
            return;
        }
    }
}

/// Completes when a relayed request that starts now is not worth waiting for, because its origin is down. If the
/// request stalls, the members probe `witness`, a key of that origin. Cancel safe.
pub(crate) async fn until_relay_fails(routing: &Arc<Routing>, witness: &Key) {
    let origins = &routing.origins;
    let subject = (witness.clone(), Scope::all());
    let failed = async {
        // The origin may be back.
        sleep(origins.recovery_wait(witness)).await;
        until_failed(origins, &subject).await;
    };
    let suspected = async {
        until_silent(routing, witness, &SilenceClock::continuous()).await;
        pending().await
    };
    tokio::select! {
        biased;
        () = failed => {}
        () = suspected => {}
    }
}

/// Has all members probe the origin of `key`, unless it answers other requests or has just been suspected.
pub(crate) fn raise_suspicion(routing: &Routing, key: &Key) {
    let origins = &routing.origins;
    let origin = origins.name_of(key);
    let is_responsive = origins.breaker().is_responsive(origins.context.uptime(), &origin);
    if !is_responsive && origins.admit_suspicion(key) {
        routing.suspicions.push(key.clone());
    }
}

/// Records that a request has failed by its silence.
pub(crate) fn record_silence(routing: &Arc<Routing>, subject: &Subject, silent: Duration) {
    routing.origins.record(&subject.0, Some(&timed_out(silent)));
    record_slow_failure(routing, subject, silent);
}

pub(crate) fn record_slow_failure(routing: &Arc<Routing>, subject: &Subject, silent: Duration) {
    let origins = &routing.origins;
    let origin = origins.name_of(&subject.0);
    origins.breaker().record_failure(origins.context.uptime(), &origin, subject, silent);
    watch_if_isolated(routing, subject);
}

fn isolate(routing: &Arc<Routing>, subject: &Subject) {
    routing.origins.breaker().isolate(routing.origins.context.uptime(), subject);
    watch_if_isolated(routing, subject);
}

/// Probes an isolated `subject` in the background until it gets a response.
fn watch_if_isolated(routing: &Arc<Routing>, subject: &Subject) {
    let context = &routing.origins.context;
    let is_new = routing.origins.breaker().begin_watch(context.uptime(), subject);
    if is_new {
        context.spawn(watch_isolated(routing.clone(), subject.clone()).boxed());
    }
}

async fn watch_isolated(routing: Arc<Routing>, subject: Subject) {
    let origins = &routing.origins;
    let origin = origins.name_of(&subject.0);
    loop {
        sleep(ISOLATED_PROBE_PAUSE).await;
        let now = origins.context.uptime();
        if !origins.breaker().continue_watch(now, &subject) {
            return;
        }
        // One probe covers all keys of an origin that is down.
        let is_down = origins.breaker().is_down(now, &origin);
        if !is_down && reserve_probe(origins, &subject.0) {
            let _ = timeout(CHECK_TIMEOUT, probe(&routing, &subject, ProbeCause::Isolated)).await;
        }
    }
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
                record_slow_failure(routing, &subject, clock.elapsed());
            }
            return result;
        }
        () = until_silent(routing, key, clock) => {}
    }
    let _stalled = Stalled::register(origins, key, clock);
    // A request that an outage has swallowed says nothing once that is over.
    if had_failed && !origins.has_failed(&subject) {
        return fetch.await;
    }
    record_silence(routing, &subject, clock.elapsed());
    // Further requests join this fetch, so responses for other keys do not help them.
    isolate(routing, &subject);
    loop {
        if let Ok(result) = timeout(FETCH_PROBE_INTERVAL, &mut fetch).await {
            return result;
        }
        if origins.has_failed(&subject) && origins.admit_probe(key) {
            start_probe(routing, key.clone());
        }
    }
}

/// Completes when the running fetch of `key` has failed by its silence, as in the middle of a body. Cancel safe.
pub(crate) async fn until_stalled(origins: &Origins, key: &Key) {
    let is_stalled = || origins.stalled().get(key).is_some_and(|clock| clock.elapsed() >= SILENCE_MAX);
    while !is_stalled() {
        sleep(FAILURE_POLL).await;
    }
}

/// Lists a fetch as stalled until it ends.
struct Stalled<'a> {
    origins: &'a Origins,
    key: &'a Key,
}

impl<'a> Stalled<'a> {
    fn register(origins: &'a Origins, key: &'a Key, clock: &SilenceClock) -> Self {
        origins.stalled().insert(key.clone(), clock.clone());
        Self { origins, key }
    }
}

impl Drop for Stalled<'_> {
    fn drop(&mut self) {
        self.origins.stalled().remove(self.key);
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
    spawn_probe(routing, key, ProbeCause::OwnRequest, None);
}

/// As [`start_probe`], for a suspicion of any member.
pub(crate) fn probe_suspect(routing: &Arc<Routing>, key: Key, cause: ProbeCause) {
    if let Some(permit) = routing.suspicions.try_acquire_probe() {
        spawn_probe(routing, key, cause, Some(permit));
    }
}

fn spawn_probe(routing: &Arc<Routing>, key: Key, cause: ProbeCause, permit: Option<OwnedSemaphorePermit>) {
    let origins = &routing.origins;
    if !reserve_probe(origins, &key) {
        return;
    }
    let routing = routing.clone();
    origins.context.spawn(async move {
        let _ = timeout(CHECK_TIMEOUT, probe(&routing, &(key, Scope::all()), cause)).await;
        drop(permit);
    });
}

/// Returns whether the rate limits allow a probe now, and if so counts it.
fn reserve_probe(origins: &Origins, key: &Key) -> bool {
    !origins.context.is_offline && origins.rate_limit(key).is_none() && origins.reserve(key, Duration::ZERO).is_some()
}

async fn probe(routing: &Arc<Routing>, subject: &Subject, cause: ProbeCause) {
    let key = &subject.0;
    let origins = &routing.origins;
    let Some(provider) = &origins.context.provider else { return };
    let origin = origins.name_of(key);
    let clock = SilenceClock::continuous();
    let call = routing.tiers.origin_call(key, None).with_clock(clock.clone());
    let mut asked = pin!(call.run(AssertUnwindSafe(ask(&**provider, subject, cause)).catch_unwind()));
    let (result, upstream) = tokio::select! {
        biased;
        ended = &mut asked => ended,
        () = clock.reaches(SILENCE_MAX) => {
            record_failed_probe(routing, subject, cause, clock.elapsed());
            if cause == ProbeCause::Isolated {
                // The next one has to fail before the isolation expires.
                return;
            }
            asked.await
        }
    };
    let Ok(result) = result else { return };
    debug!(%key, origin, ?result, "probed the origin");
    if matches!(result, Ok(Some(true)) | Err(_)) {
        origins.backoff().record_response(origins.context.uptime(), &origin, key, result.as_ref().err());
    }
    match result {
        // The node has decided these by itself.
        Ok(None) | Err(UpdateError::Failed(_) | UpdateError::Forbidden(_) | UpdateError::NoStore) => {}
        Err(UpdateError::Unavailable(_) | UpdateError::Loop(_)) => {
            record_failed_probe(routing, subject, cause, clock.elapsed())
        }
        _ => {
            if StaleReason::outage_of(&upstream).is_some() {
                origins.breaker().record_response(origins.context.uptime(), &origin, key);
            } else {
                origins.record_response(&origin, key);
            }
            if cause == ProbeCause::Isolated || provider.scoped(key).is_none() {
                origins.breaker().end_isolation(subject);
            }
        }
    }
}

/// Returns whether the origin has the key. For a repository it lists only one reference, except that the probe of an
/// isolated subject repeats the listing that has failed.
async fn ask(provider: &dyn Provider, (key, scope): &Subject, cause: ProbeCause) -> Result<Option<bool>, UpdateError> {
    let Some(scoped) = provider.scoped(key).filter(|_| cause == ProbeCause::Isolated) else {
        return provider.is_at_origin(key).await;
    };
    match scoped.validate_scope(key, scope).await {
        Ok(_) => Ok(Some(true)),
        Err(UpdateError::NotFound) => Ok(Some(false)),
        Err(error) => Err(error),
    }
}

fn record_failed_probe(routing: &Arc<Routing>, subject: &Subject, cause: ProbeCause, silent: Duration) {
    let origins = &routing.origins;
    let key = &subject.0;
    let now = origins.context.uptime();
    if cause == ProbeCause::Isolated {
        if silent >= SLOW_ERROR {
            origins.breaker().confirm_isolation(now, subject);
        }
        return;
    }
    let origin = origins.name_of(key);
    origins.health().record_failed_probe(now, &origin);
    if silent < SLOW_ERROR {
        return;
    }
    let is_against_origin = origins.breaker().record_silence(now, &origin, key, silent);
    if cause == ProbeCause::SuspectedKey {
        isolate(routing, subject);
    }
    // This starts the periodic probes, which keep the outage known on a node without requests.
    if is_against_origin && cause != ProbeCause::OwnRequest {
        origins.record(key, Some(&timed_out(silent)));
    }
}

fn timed_out(silent: Duration) -> UpdateError {
    UpdateError::Unavailable(format!("timed out after {}s without a byte", silent.as_secs()))
}
