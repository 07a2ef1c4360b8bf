//! The node's single record of when not to contact an origin, by key and by origin.
//!
//! | after | what is suspended | for |
//! | --- | --- | --- |
//! | a rate limit | all requests for the key; probes of the origin | as long as the origin asks, up to an hour |
//! | rate limits for three keys in a row, unless an upstream tier only relays them | all requests to the origin | the same, up to a minute; 1 to 5 s if it names no time |
//! | "not found" or "forbidden" | fetches and HEAD requests for the key | the negative TTL |
//! | any other failed update | the same kind of update of the key | an exponential backoff |
//! | a refused HEAD request | HEAD requests for the key | the negative TTL |
//! | a refresh that did not bring a wanted part | refreshes for that part | the negative TTL |
//! | a recheck of such an absence in a repository | the next recheck for the key | a second; the negative TTL after a denial |
//! | an inconclusive or negative probe | probes of the key | an hour |
//! | three failed probes in a row | probes of the origin | a minute |
//!
//! A *probe* asks whether the origin still has a key before its last copy is evicted. Explicit updates ignore all of
//! this.

#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, time::Duration};

use super::ensured::Ensured;
use crate::{
    key::Key,
    provider::{AtLeast, UpdateError, UpdateReason, tier::is_relayed_limit},
    util::ttl_map::TtlMap,
};

/// Entries in each table by key. Those that expire first are evicted.
const KEYS_MAX: usize = 65_536;
const ORIGINS_MAX: usize = 1_024;
/// The range of the exponential backoff after failures.
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// The longest backoff for client requests, so that they notice soon when an origin is back.
const REQUEST_BACKOFF_MAX: Duration = Duration::from_secs(5);
/// The range of the wait that an origin can impose.
const RETRY_AFTER_MIN: Duration = Duration::from_secs(1);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// How long a failure is kept after its backoff, to explain it and to count failures in a row.
const HISTORY_TTL: Duration = Duration::from_secs(24 * 3600);
/// Without this pause, the same unconfirmed keys would fill every round of eviction.
const UNCONFIRMED_TTL: Duration = Duration::from_secs(3600);
/// The time between two rechecks for one key.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Errors in a row that are attributed to the origin rather than to single keys.
const ORIGIN_THRESHOLD: usize = 3;

/// The source of an update. A failure of one source does not suspend the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Origin,
    Peers,
}

/// A request about a key that is not worth repeating for a while.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Query {
    Head,
    Probe,
    /// A client's request, passed on before the key is held.
    Relay,
    /// A fetch that no client waits for.
    Repair,
    /// Another look for something that the origin has lacked.
    Recheck,
    /// A refresh in search of this part or version.
    Part(String),
}

impl From<&AtLeast> for Query {
    fn from(wanted: &AtLeast) -> Self {
        Self::Part(wanted.to_string())
    }
}

/// The last failed update of a key.
#[derive(Debug, Clone)]
pub(crate) struct Failure {
    pub(crate) reply: Ensured,
    /// The time of the first of the consecutive failures.
    pub(crate) since: Duration,
    source: Source,
    count: u32,
    until: Duration,
    /// The end of the backoff for client requests; at most `until`.
    requests_until: Duration,
}

/// A wait that an origin has imposed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RateLimit {
    pub(crate) reason: String,
    /// The whole length of the wait.
    pub(crate) retry_after: Duration,
    pub(crate) until: Duration,
}

/// The errors of an origin since its last success.
#[derive(Debug, Default)]
struct OriginErrors {
    /// At most [`ORIGIN_THRESHOLD`] keys.
    limited_keys: BTreeSet<Key>,
    rate_limit: Option<RateLimit>,
    failed_probes: usize,
    no_probes_until: Duration,
}

/// See the module documentation. Times are uptimes.
#[derive(Debug)]
pub(crate) struct OriginBackoff {
    failures: TtlMap<Key, Failure>,
    rate_limits: TtlMap<Key, RateLimit>,
    /// When each suspension ends.
    suspended: TtlMap<(Key, Query), Duration>,
    /// When the latest recheck for each key starts.
    rechecks: TtlMap<Key, Duration>,
    origins: TtlMap<String, OriginErrors>,
}

impl Default for OriginBackoff {
    fn default() -> Self {
        Self {
            failures: TtlMap::new(KEYS_MAX),
            rate_limits: TtlMap::new(KEYS_MAX),
            suspended: TtlMap::new(KEYS_MAX),
            rechecks: TtlMap::new(KEYS_MAX),
            origins: TtlMap::new(ORIGINS_MAX),
        }
    }
}

/// Limits the wait that an origin asks for to the supported range.
pub(crate) fn clamp_retry_after(after: Duration) -> Duration {
    after.clamp(RETRY_AFTER_MIN, RETRY_AFTER_MAX)
}

impl OriginBackoff {
    /// Returns the rate limit in force for `key`: its own, or else that of its origin.
    pub(crate) fn rate_limit(&self, now: Duration, origin: &str, key: &Key) -> Option<&RateLimit> {
        let of_origin = || self.origins.get(&origin.to_owned(), now)?.rate_limit.as_ref();
        self.rate_limits.get(key, now).or_else(of_origin).filter(|limit| now < limit.until)
    }

    /// Returns whether `origin` has imposed a rate limit since its last success that is still in force.
    pub(crate) fn is_limiting(&self, now: Duration, origin: &str) -> bool {
        let errors = self.origins.get(&origin.to_owned(), now);
        errors.is_some_and(|errors| errors.limited_keys.iter().any(|key| self.rate_limit(now, origin, key).is_some()))
    }

    /// Returns a key of each origin that has imposed a rate limit since its last success, if that is still in force.
    pub(crate) fn rate_limited_keys(&self, now: Duration) -> Vec<Key> {
        let of_origin = |origin: &String| {
            let keys = &self.origins.get(origin, now)?.limited_keys;
            keys.iter().find(|key| self.rate_limit(now, origin, key).is_some()).cloned()
        };
        self.origins.keys().filter_map(of_origin).collect()
    }

    /// Records the result of any request to `origin`. `None` is a success.
    pub(crate) fn record_response(&mut self, now: Duration, origin: &str, key: &Key, error: Option<&UpdateError>) {
        match error {
            None => {
                self.rate_limits.remove(key);
                self.origins.remove(&origin.to_owned());
            }
            Some(UpdateError::Later { reason, after }) => {
                let limit = |retry_after| RateLimit { reason: reason.clone(), retry_after, until: now + retry_after };
                let is_stated = !after.is_zero();
                let after = clamp_retry_after(*after);
                self.rate_limits.insert(key.clone(), limit(after), now, after);
                self.update_origin(now, origin, |errors| {
                    errors.no_probes_until = now + after.max(BACKOFF_MAX);
                    if errors.limited_keys.len() < ORIGIN_THRESHOLD {
                        errors.limited_keys.insert(key.clone());
                    }
                    // The origin has not said that the limit covers other keys, so they try again sooner.
                    if errors.limited_keys.len() == ORIGIN_THRESHOLD && !is_relayed_limit(reason) {
                        let pause = match &errors.rate_limit {
                            Some(last) if !is_stated && now < last.until => return,
                            Some(last) if !is_stated => (2 * last.retry_after).min(REQUEST_BACKOFF_MAX),
                            _ => after.min(BACKOFF_MAX),
                        };
                        errors.rate_limit = Some(limit(pause));
                    }
                });
            }
            Some(_) => {}
        }
    }

    /// Returns the reply of the last failed update from `source`, while its backoff lasts.
    pub(crate) fn cached_reply(
        &self,
        now: Duration,
        key: &Key,
        source: Source,
        reason: UpdateReason,
    ) -> Option<&Ensured> {
        let failure = self.last_failure(now, key).filter(|failure| failure.source == source)?;
        let until = if reason == UpdateReason::Request { failure.requests_until } else { failure.until };
        (now < until).then_some(&failure.reply)
    }

    /// Returns the last failure, also after its backoff.
    pub(crate) fn last_failure(&self, now: Duration, key: &Key) -> Option<&Failure> {
        self.failures.get(key, now)
    }

    /// Records a transient failure and returns its backoff. `jitter` is in `0.0..1.0`.
    pub(crate) fn record_failure(
        &mut self,
        now: Duration,
        key: &Key,
        source: Source,
        reply: Ensured,
        jitter: f64,
    ) -> Duration {
        let (since, count) = self.last_failure(now, key).map_or((now, 0), |last| (last.since, last.count));
        let backoff = BACKOFF_MIN.saturating_mul(1 << count.min(9)).min(BACKOFF_MAX).mul_f64(0.5 + jitter / 2.0);
        // A failed copy must not cut the origin's backoff short.
        if source == Source::Origin || self.cached_reply(now, key, Source::Origin, UpdateReason::Repair).is_none() {
            let until = now + backoff;
            let requests_until = now + backoff.min(REQUEST_BACKOFF_MAX);
            let failure = Failure { reply, since, source, count: count.saturating_add(1), until, requests_until };
            self.failures.insert(key.clone(), failure, now, backoff + HISTORY_TTL);
        }
        backoff
    }

    /// Records a definite refusal, such as "not found", and caches it for `ttl`.
    pub(crate) fn record_refusal(&mut self, now: Duration, key: &Key, reply: Ensured, ttl: Duration) {
        let since = self.last_failure(now, key).map_or(now, |last| last.since);
        let until = now + ttl;
        let failure = Failure { reply, since, source: Source::Origin, count: 0, until, requests_until: until };
        self.failures.insert(key.clone(), failure, now, ttl + HISTORY_TTL);
    }

    /// Forgets the failures of `key`. A rate limit stays, because only the origin can lift it.
    pub(crate) fn reset(&mut self, key: &Key) {
        self.failures.remove(key);
        for query in [Query::Head, Query::Relay, Query::Repair, Query::Recheck] {
            self.suspended.remove(&(key.clone(), query));
        }
    }

    /// Returns the keys with a recorded failure.
    pub(crate) fn failed_keys(&self) -> impl Iterator<Item = &Key> {
        self.failures.keys()
    }

    /// Suspends `query` about `key` for `ttl`.
    pub(crate) fn suspend(&mut self, now: Duration, key: &Key, query: Query, ttl: Duration) {
        self.suspended.insert((key.clone(), query), now + ttl, now, ttl);
    }

    /// Returns when `query` about `key` may be made again, if it is suspended or the key is rate limited.
    pub(crate) fn blocked_until(&self, now: Duration, key: &Key, query: Query) -> Option<Duration> {
        self.suspended_until(now, key, query).max(self.rate_limits.get(key, now).map(|limit| limit.until))
    }

    /// Returns when the suspension of `query` about `key` ends, if there is one.
    pub(crate) fn suspended_until(&self, now: Duration, key: &Key, query: Query) -> Option<Duration> {
        self.suspended.get(&(key.clone(), query), now).copied()
    }

    /// Returns when the recheck for a request that arrives `now` starts. It never shares one that has started, which may have
    /// missed its client's push.
    pub(crate) fn schedule_recheck(&mut self, now: Duration, key: &Key) -> Duration {
        let due = match self.rechecks.get(key, now) {
            Some(latest) if *latest > now => *latest,
            Some(latest) => (*latest + RECHECK_INTERVAL).max(now),
            None => now,
        };
        self.rechecks.insert(key.clone(), due, now, due - now + RECHECK_INTERVAL);
        due
    }

    /// Returns whether a HEAD request for `key` may go to the origin.
    pub(crate) fn may_head(&self, now: Duration, origin: &str, key: &Key) -> bool {
        let cached = self.cached_reply(now, key, Source::Origin, UpdateReason::Request);
        !matches!(cached, Some(Ensured::NotFound | Ensured::Forbidden(..)))
            && self.suspended_until(now, key, Query::Head).is_none()
            && self.rate_limit(now, origin, key).is_none()
    }

    /// Returns whether `key` may be probed.
    pub(crate) fn may_probe(&self, now: Duration, origin: &str, key: &Key) -> bool {
        self.blocked_until(now, key, Query::Probe).is_none()
            && self.origins.get(&origin.to_owned(), now).is_none_or(|errors| now >= errors.no_probes_until)
    }

    /// Records the result of a probe, in addition to [`Self::record_response`].
    pub(crate) fn record_probe(
        &mut self,
        now: Duration,
        origin: &str,
        key: &Key,
        result: &Result<Option<bool>, UpdateError>,
    ) {
        if matches!(result, Ok(Some(true)) | Err(UpdateError::Later { .. })) {
            return;
        }
        self.suspend(now, key, Query::Probe, UNCONFIRMED_TTL);
        self.update_origin(now, origin, |errors| {
            errors.failed_probes = if result.is_err() { errors.failed_probes + 1 } else { 0 };
            if errors.failed_probes >= ORIGIN_THRESHOLD {
                errors.no_probes_until = errors.no_probes_until.max(now + BACKOFF_MAX);
            }
        });
    }

    fn update_origin(&mut self, now: Duration, origin: &str, change: impl FnOnce(&mut OriginErrors)) {
        let origin = origin.to_owned();
        let mut errors = self.origins.get_mut(&origin, now).map(std::mem::take).unwrap_or_default();
        change(&mut errors);
        self.origins.insert(origin, errors, now, RETRY_AFTER_MAX);
    }
}
