//! The state that the validations of one node share. `request/validator.rs` uses it.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use super::running_checks::RunningChecks;
use crate::{
    core::router::{Awaits, Retries, StaleReason, Validated, Wait},
    key::{Key, NodeName},
    net::{
        CallError,
        wire::{Ensured, calls},
    },
    provider::{DataVersion, Scope, UpdateError, Validation, handover::Handovers},
    util::{
        sharded::{SHARDS, Sharded},
        single_flight::SingleFlight,
        ttl_map::TtlMap,
    },
};

/// Concurrent calls to a peer about one key, each of which takes a stream. Further requests share the next call.
const CALLS_MAX: usize = 64;
/// How many validations are remembered, and for how long. Forgetting one costs another validation.
const RECENT_MAX: usize = 65_536;
const RECENT_TTL: Duration = Duration::from_secs(24 * 3_600);

/// What a request demands of a validation.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ValidationTerms {
    pub(crate) scope: Scope,
    pub(crate) max_age: Duration,
    pub(crate) wait: Wait,
    pub(crate) awaits: Awaits,
}

impl ValidationTerms {
    /// Returns the call that awaits a copy.
    pub(crate) fn to_call(&self, key: &Key, may_fail_over: bool) -> calls::ValidateWaiting {
        let max_age_ms = self.max_age.as_millis().try_into().unwrap_or(u64::MAX);
        let call = calls::Validate { key: key.clone(), max_age_ms };
        let call = calls::ValidateScope { call, scope: self.scope.clone(), may_fail_over };
        calls::ValidateWaiting { call, wait: self.wait }
    }
}

/// The result of one request to the origin.
pub(crate) type Checked = Result<Comparison, StaleReason>;

/// How a copy compares with the origin, which may be an upstream tier with a copy of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Comparison {
    pub(crate) validation: Validation,
    /// The uptime at which the origin was asked.
    pub(crate) began: Duration,
    /// The maximum age that was sent upstream.
    pub(crate) max_age: Duration,
    /// The age of the upstream's copy, or why it is stale.
    pub(crate) age: Result<Duration, StaleReason>,
}

/// The version that the origin last confirmed, the uptime at which it was asked, and the age at that time.
type Confirmation = (DataVersion, Duration, Duration);

/// What a scoped update fetches.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum KeyPart {
    Scope(Scope),
    /// A part, with references that are at least as new.
    Named(String),
    /// Just these parts.
    Wants(Vec<String>),
}

/// Orders events on this node, also within one tick of its clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket {
    number: u64,
    /// The uptime.
    pub(crate) at: Duration,
}

#[derive(Debug)]
pub(crate) struct Validations {
    /// Calls to other holders, by key and holder.
    pub(crate) calls: SingleFlight<(Key, ValidationTerms, NodeName), Result<Validated, CallError>>,
    /// Requests to origins.
    pub(crate) checks: RunningChecks<Checked>,
    /// The updates that checks have caused, and when each was requested.
    pub(crate) updates: SingleFlight<Key, (Ticket, Ensured)>,
    pub(crate) scoped_updates: SingleFlight<(Key, KeyPart), Result<DataVersion, UpdateError>>,
    /// The scoped updates that yield to a relay if they take long, and whether each has succeeded.
    pub(crate) scoped_attempts: SingleFlight<(Key, KeyPart), bool>,
    /// Checks of an absent key or part, by the uptime at which each was due.
    pub(crate) rechecks: SingleFlight<(Key, Option<String>, Duration), ()>,
    /// As `recent`, for parts of keys.
    recent_scopes: Mutex<TtlMap<(Key, Scope), Confirmation>>,
    pub(crate) handovers: Handovers,
    recent: Sharded<TtlMap<Key, Confirmation>>,
    retries: Mutex<Retries>,
    tickets: AtomicU64,
    counts: Mutex<BTreeMap<&'static str, u64>>,
}

impl Default for Validations {
    fn default() -> Self {
        use StaleReason::{Deleted, Denied, RateLimited, Timeout, Unavailable};
        // A rate needs two samples, so each series exists from the start.
        let results = [Validation::Unchanged(DataVersion::UNKNOWN), Validation::Changed(None)].map(Ok);
        let results = results.into_iter().chain([Timeout, Unavailable, RateLimited, Denied, Deleted].map(Err));
        Self {
            calls: SingleFlight::with_concurrency(CALLS_MAX),
            checks: RunningChecks::new(),
            updates: SingleFlight::default(),
            scoped_updates: SingleFlight::default(),
            scoped_attempts: SingleFlight::default(),
            rechecks: SingleFlight::default(),
            recent_scopes: Mutex::new(TtlMap::new(RECENT_MAX)),
            handovers: Handovers::default(),
            recent: Sharded::new(|| TtlMap::new(RECENT_MAX / SHARDS)),
            retries: Mutex::default(),
            tickets: AtomicU64::new(0),
            counts: Mutex::new(results.map(|result| (label(result), 0)).collect()),
        }
    }
}

impl Validations {
    pub(crate) fn ticket(&self, at: Duration) -> Ticket {
        Ticket { number: self.tickets.fetch_add(1, Ordering::SeqCst), at }
    }

    pub(crate) fn retries(&self) -> MutexGuard<'_, Retries> {
        locked(&self.retries)
    }

    /// Records that `version` was the origin's at most `age` before the uptime `at`.
    pub(crate) fn confirm(&self, key: &Key, version: DataVersion, at: Duration, age: Duration) {
        self.recent.of(key).insert(key.clone(), (version, at, age), at, RECENT_TTL);
    }

    /// As [`Self::confirm`], for `scope` only.
    pub(crate) fn confirm_scope(&self, (key, scope): (Key, Scope), confirmation @ (version, at, age): Confirmation) {
        if scope.is_all() {
            return self.confirm(&key, version, at, age);
        }
        let weight = scope.prefixes().map(|prefix| prefix.len().div_ceil(64)).sum();
        locked(&self.recent_scopes).insert_weighted((key, scope), confirmation, weight, at, RECENT_TTL);
    }

    /// Returns the time since the origin confirmed a scope in `version` or an earlier one.
    pub(crate) fn age_of_scope(&self, scope: &(Key, Scope), version: DataVersion, now: Duration) -> Option<Duration> {
        let (confirmed, at, age) = *locked(&self.recent_scopes).get(scope, now)?;
        (!version.is_older_than(confirmed)).then(|| now.saturating_sub(at) + age)
    }

    /// Returns the time since the origin confirmed `version`.
    pub(crate) fn age(&self, key: &Key, version: DataVersion, now: Duration) -> Option<Duration> {
        let (confirmed, at, age) = *self.recent.of(key).get(key, now)?;
        (confirmed == version || confirmed.is_same_data(version)).then(|| now.saturating_sub(at) + age)
    }

    pub(crate) fn count(&self, result: Checked) {
        let result = result.and_then(|found| found.age.map(|_| found.validation));
        *locked(&self.counts).entry(label(result)).or_default() += 1;
    }

    /// Returns the number of checks by result.
    pub(crate) fn counts(&self) -> Vec<(&'static str, u64)> {
        locked(&self.counts).clone().into_iter().collect()
    }
}

fn label(result: Result<Validation, StaleReason>) -> &'static str {
    match result {
        Ok(Validation::Unchanged(_)) => "unchanged",
        Ok(Validation::Changed(_) | Validation::Unknown) => "changed",
        Err(reason) => reason.label(),
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no panic under this lock")
}
