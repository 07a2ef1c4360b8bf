//! What this node knows about its origins: backoffs, the operator's limits, and problems to report.
//!
//! Updates, validations, HEAD requests and probes all consult and feed this one state, so a rate limit that one of them runs into
//! holds for all. It survives restarts of the actors.

pub(crate) mod tiers;

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tracing::warn;

use super::{context::Context, lookup::Lookup, removals::RemovalReports};
use crate::{
    core::{
        catalog::OriginAnswer,
        membership::OriginProblemKind,
        router::{CircuitBreaker, RECOVERY_WAIT, StaleReason, Subject},
        updater::{Elsewhere, FailingKeys, NodeFault, OriginBackoff, OriginHealth, OriginLimits, Query},
    },
    key::Key,
    provider::{AtLeast, Scope, UpdateError, silence::SilenceClock},
    util::ttl_map::TtlMap,
};

const FAULTS_MAX: usize = 65_536;
/// How long the cause of a failure is remembered: as long as the failure can be cached.
const FAULT_TTL: Duration = Duration::from_secs(60);
const FAILED_CHECKS_MAX: usize = 65_536;
const FAILED_CHECK_TTL: Duration = Duration::from_secs(30 * 24 * 3_600);
const SEARCHES_MAX: usize = 1_024;
/// How long a finished search is remembered for the requests that waited for it.
const SEARCH_TTL: Duration = Duration::from_secs(60);

/// The shared state about origins. No method blocks for long or calls the provider under a lock.
pub(crate) struct Origins {
    pub(super) context: Arc<Context>,
    backoff: Mutex<OriginBackoff>,
    limits: Mutex<OriginLimits>,
    failing: Mutex<FailingKeys>,
    pub(crate) removals: RemovalReports,
    health: Mutex<OriginHealth>,
    breaker: Mutex<CircuitBreaker>,
    /// Why the last validation of a repository failed.
    failed_checks: Mutex<TtlMap<Key, StaleReason>>,
    faults: Mutex<TtlMap<Key, Option<NodeFault>>>,
    searches: Mutex<TtlMap<Key, Duration>>,
    /// The clocks of the running fetches that have failed by their silence.
    stalled: Mutex<BTreeMap<Key, SilenceClock>>,
}

impl Origins {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self {
            backoff: Mutex::default(),
            limits: Mutex::new(OriginLimits::new(&context.config.origin_limits)),
            failing: Mutex::default(),
            removals: RemovalReports::new(),
            health: Mutex::default(),
            breaker: Mutex::default(),
            failed_checks: Mutex::new(TtlMap::new(FAILED_CHECKS_MAX)),
            faults: Mutex::new(TtlMap::new(FAULTS_MAX)),
            searches: Mutex::new(TtlMap::new(SEARCHES_MAX)),
            stalled: Mutex::default(),
            context,
        }
    }

    /// Returns the name of the key's origin. It is empty on an observer, or if the provider panics.
    pub(crate) fn name_of(&self, key: &Key) -> String {
        let provider = self.context.provider.as_ref();
        provider
            .and_then(|provider| catch_unwind(AssertUnwindSafe(|| provider.origin_of(key))).ok())
            .unwrap_or_default()
    }

    /// Returns the remaining time of the rate limit that the origin has imposed on `key`, if any.
    pub(crate) fn rate_limit(&self, key: &Key) -> Option<Duration> {
        let now = self.context.uptime();
        let origin = self.name_of(key);
        self.backoff().rate_limit(now, &origin, key).map(|limit| limit.until - now)
    }

    /// See [`OriginLimits::reserve`].
    pub(crate) fn reserve(&self, key: &Key, max_wait: Duration) -> Option<Duration> {
        self.limits().reserve(self.context.uptime(), key, max_wait)
    }

    /// Records the result of an update or a validation at the origin. `None` is a success.
    pub(crate) fn record(&self, key: &Key, error: Option<&UpdateError>) {
        let now = self.context.uptime();
        let origin = self.name_of(key);
        self.backoff().record_response(now, &origin, key, error);
        let scoped = self.context.provider.as_ref().and_then(|provider| provider.scoped(key));
        match error {
            Some(error @ (UpdateError::Unavailable(_) | UpdateError::Loop(_))) => {
                let reason = scoped.and_then(|scoped| scoped.hidden_cause(key)).unwrap_or_else(|| error.to_string());
                self.report_failure(&origin, key, &reason);
            }
            Some(UpdateError::NoRoom(_) | UpdateError::Failed(_) | UpdateError::Forbidden(_)) => {}
            _ => {
                self.record_response(&origin, key);
                self.breaker().end_isolation(&(key.clone(), Scope::all()));
            }
        }
        match error {
            None => self.record_check(key, None),
            Some(UpdateError::NotFound) => {
                let is_known = self.failed_check(key) == Some(StaleReason::Deleted);
                self.record_check(key, is_known.then_some(StaleReason::Deleted));
            }
            Some(_) => {}
        }
        if let Some(error) = error {
            lock(&self.faults).insert(key.clone(), NodeFault::of(error), now, FAULT_TTL);
        }
        let skipped = scoped.and_then(|scoped| scoped.skipped(key));
        let mut failing = self.failing();
        if let (Some(skipped), None | Some(UpdateError::Unavailable(_))) = (skipped, error) {
            return failing.insert(now, &origin, key, OriginProblemKind::Incomplete, &skipped);
        }
        let was_denied = matches!(failing.get(key), Some((OriginProblemKind::Denied, _)));
        match error {
            None => failing.remove(key),
            Some(UpdateError::NotFound) if was_denied => failing.remove(key),
            Some(UpdateError::Denied(reason)) => {
                failing.insert(now, &origin, key, OriginProblemKind::Denied, &denial(reason));
                drop(failing);
                if !was_denied {
                    warn!(%key, %reason, "the origin rejected this node's credentials; the copy is kept, and served for a grace period");
                }
            }
            Some(_) => {}
        }
    }

    /// Records that an upstream tier has answered a check, but could not ask the real origin. That is reported, but requests still wait.
    pub(crate) fn record_stale_upstream(&self, key: &Key, reason: StaleReason) {
        let now = self.context.uptime();
        let origin = self.name_of(key);
        self.backoff().record_response(now, &origin, key, None);
        self.breaker().record_response(now, &origin, key);
        if self.is_denied(key) {
            self.failing().remove(key);
        }
        self.report_failure(&origin, key, &stale_upstream(reason));
    }

    fn report_failure(&self, origin: &str, key: &Key, reason: &str) {
        let is_logged = self.health().record_failure(self.context.uptime(), origin, key, reason);
        if is_logged {
            warn!(origin, %key, reason, "the origin keeps failing; copies may be stale");
        }
    }

    /// Ends the outage of `origin`.
    pub(super) fn record_response(&self, origin: &str, key: &Key) {
        self.health().record_response(origin);
        self.breaker().record_response(self.context.uptime(), origin, key);
    }

    /// See [`CircuitBreaker::has_failed`].
    pub(crate) fn has_failed(&self, subject: &Subject) -> bool {
        let origin = self.name_of(&subject.0);
        self.breaker().has_failed(self.context.uptime(), &origin, subject)
    }

    /// Returns whether a fetch of `key` is not worth waiting for: it has failed here, and is not left to a node that reaches the origin.
    pub(crate) fn has_fetch_failed(&self, key: &Key) -> bool {
        self.has_failed(&(key.clone(), Scope::all())) && !self.is_cut_off(key)
    }

    /// Returns whether a fetch for `key` has probably failed by its silence. A mirror may fetch another key for it, such as its index.
    pub(crate) fn is_silent(&self, key: &Key) -> bool {
        let origin = self.name_of(key);
        let has_any_failed = self.breaker().has_any_failed(self.context.uptime(), &origin);
        (has_any_failed && !self.is_cut_off(key)) || self.has_fetch_failed(key)
    }

    /// Returns how long a request for an uncached `key` waits before it takes another way.
    pub(crate) fn brief_wait(&self, key: &Key) -> Duration {
        if self.has_fetch_failed(key) { RECOVERY_WAIT } else { self.context.config.validation_wait() }
    }

    pub(crate) fn record_latency(&self, key: &Key, latency: Duration) {
        let origin = self.name_of(key);
        self.breaker().record_latency(self.context.uptime(), &origin, latency);
    }

    /// See [`CircuitBreaker::recovery_wait`].
    pub(crate) fn recovery_wait(&self, key: &Key) -> Duration {
        let origin = self.name_of(key);
        self.breaker().recovery_wait(self.context.uptime(), &origin)
    }

    /// See [`CircuitBreaker::admit_probe`].
    pub(crate) fn admit_probe(&self, key: &Key) -> bool {
        let origin = self.name_of(key);
        self.breaker().admit_probe(self.context.uptime(), &origin)
    }

    /// See [`CircuitBreaker::admit_wait`].
    pub(crate) fn admit_wait(&self, key: &Key, members: usize) -> bool {
        let origin = self.name_of(key);
        self.breaker().admit_wait(self.context.uptime(), &origin, members)
    }

    /// See [`CircuitBreaker::admit_suspicion`].
    pub(crate) fn admit_suspicion(&self, key: &Key) -> bool {
        let origin = self.name_of(key);
        self.breaker().admit_suspicion(self.context.uptime(), &origin)
    }

    /// Records how a validation has ended, on whichever holder. `None` is a success.
    pub(crate) fn record_check(&self, key: &Key, failure: Option<StaleReason>) {
        if let Some(reason) = failure {
            lock(&self.failed_checks).insert(key.clone(), reason, self.context.uptime(), FAILED_CHECK_TTL);
        } else {
            lock(&self.failed_checks).remove(key);
        }
    }

    pub(crate) fn failed_check(&self, key: &Key) -> Option<StaleReason> {
        lock(&self.failed_checks).get(key, self.context.uptime()).copied()
    }

    /// Returns whether the origin's last answer about `key` to this node was a denial.
    pub(crate) fn is_denied(&self, key: &Key) -> bool {
        matches!(self.failing().get(key), Some((OriginProblemKind::Denied, _)))
    }

    /// See [`RemovalReports::report`].
    pub(crate) async fn report(&self, lookup: &Lookup, key: &Key, answer: OriginAnswer) {
        self.removals.report(&self.context, lookup, key, answer).await;
    }

    /// Stops reporting a key that was removed, or copied from a peer.
    pub(crate) fn clear_problems(&self, key: &Key) {
        self.record_check(key, None);
        self.failing().remove(key);
    }

    /// Returns the cause of the last failure for `key`, if another node might succeed.
    pub(crate) fn own_fault(&self, key: &Key) -> Option<NodeFault> {
        let fault = (*lock(&self.faults).get(key, self.context.uptime())?)?;
        (fault == NodeFault::Local || !self.is_down_for_all(key)).then_some(fault)
    }

    /// See [`OriginHealth::is_down_for_all`].
    pub(crate) fn is_down_for_all(&self, key: &Key) -> bool {
        let origin = self.name_of(key);
        self.health().is_down_for_all(self.context.uptime(), &origin, key)
    }

    /// See [`OriginHealth::is_cut_off`].
    pub(crate) fn is_cut_off(&self, key: &Key) -> bool {
        let origin = self.name_of(key);
        self.health().is_cut_off(self.context.uptime(), &origin)
    }

    /// Records how other nodes fared after this node failed for `key`.
    pub(crate) fn record_failover(&self, key: &Key, result: Elsewhere) {
        let origin = self.name_of(key);
        self.health().record_failover(self.context.uptime(), &origin, key, result);
    }

    /// Returns whether a HEAD request for `key` may go to the origin.
    pub(crate) fn may_head(&self, key: &Key) -> bool {
        let origin = self.name_of(key);
        !self.context.is_offline && self.backoff().may_head(self.context.uptime(), &origin, key)
    }

    /// Records a failed HEAD request. Only a rate limit carries over to fetches: some origins refuse HEAD but allow GET.
    pub(crate) fn record_failed_head(&self, key: &Key, error: &UpdateError) {
        let now = self.context.uptime();
        let origin = self.name_of(key);
        self.backoff().record_response(now, &origin, key, Some(error));
        if matches!(error, UpdateError::NotFound | UpdateError::Forbidden(_) | UpdateError::Denied(_)) {
            self.backoff().suspend(now, key, Query::Head, self.context.config.not_found_ttl_or_default());
        }
    }

    /// Returns whether the origin may be asked if it still has `key`, in order to evict the last copy.
    pub(crate) fn may_probe(&self, key: &Key) -> bool {
        let origin = self.name_of(key);
        self.backoff().may_probe(self.context.uptime(), &origin, key)
    }

    /// Returns whether the origin recently lacked `wanted`.
    pub(crate) fn lacks(&self, key: &Key, wanted: &AtLeast) -> bool {
        self.backoff().suspended_until(self.context.uptime(), key, wanted.into()).is_some()
    }

    /// Records that the origin lacks `wanted`. Repeated requests do not extend the entry.
    pub(crate) fn record_lacking(&self, key: &Key, wanted: &AtLeast) {
        if !self.lacks(key, wanted) {
            self.backoff().suspend(
                self.context.uptime(),
                key,
                wanted.into(),
                self.context.config.not_found_ttl_or_default(),
            );
        }
    }

    /// Returns the start time of the last successful refresh of `key` in search of a missing part, if it is recent.
    pub(crate) fn last_search(&self, key: &Key) -> Option<Duration> {
        lock(&self.searches).get(key, self.context.uptime()).copied()
    }

    /// Records such a refresh.
    pub(crate) fn record_search(&self, key: &Key, began: Duration) {
        lock(&self.searches).insert(key.clone(), began, self.context.uptime(), SEARCH_TTL);
    }

    pub(super) fn stalled(&self) -> MutexGuard<'_, BTreeMap<Key, SilenceClock>> {
        lock(&self.stalled)
    }

    pub(crate) fn backoff(&self) -> MutexGuard<'_, OriginBackoff> {
        lock(&self.backoff)
    }

    pub(crate) fn breaker(&self) -> MutexGuard<'_, CircuitBreaker> {
        lock(&self.breaker)
    }

    pub(crate) fn health(&self) -> MutexGuard<'_, OriginHealth> {
        lock(&self.health)
    }

    pub(crate) fn limits(&self) -> MutexGuard<'_, OriginLimits> {
        lock(&self.limits)
    }

    pub(crate) fn failing(&self) -> MutexGuard<'_, FailingKeys> {
        lock(&self.failing)
    }
}

pub(crate) fn stale_upstream(reason: StaleReason) -> String {
    format!("the upstream tier has only a stale copy: {reason}")
}

/// Describes an [`UpdateError::Denied`] as a credentials problem, however the provider has worded it.
pub(crate) fn denial(reason: &str) -> String {
    if reason.contains("credentials") {
        reason.to_owned()
    } else {
        format!("the origin rejected the node's credentials: {reason}")
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no panic under this lock")
}

impl std::fmt::Debug for Origins {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Origins").finish_non_exhaustive()
    }
}
