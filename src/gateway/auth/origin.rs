//! Delegates authorization to a key's origin, using the client's own credential.
//!
//! ```text
//!   client -- credential --> gateway -- the same credential --> origin: may this client read the key?
//!                               |  <-- cached for a minute, or an hour during an outage --
//!                               v
//!                     the node's copy, which it fetched with its own credential
//! ```
//!
//! Credentials are cached only as keyed hashes in memory, and never reach other nodes.

use std::{fmt, sync::Mutex, time::Duration};

use http::{HeaderValue, StatusCode};
use ring::{hmac, rand::SystemRandom};
use tokio::time::{Instant, timeout};
use tracing::debug;

use super::principal::{forbidden, unauthorized};
use crate::{
    client::Client,
    gateway::{client_limits::Caller, problem::Problem},
    key::Key,
    provider::{Admission, UpdateError},
    util::{fair_semaphore::FairSemaphore, single_flight::SingleFlight, ttl_map::TtlMap},
};

const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// The backoff after a failed check. It is longer for a client with a stale grant, which should rarely wait for a
/// timeout.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const STALE_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Concurrent checks, shared fairly among clients.
const CHECKS_MAX: usize = 64;
/// The capacity of each half of the cache.
const ENTRIES_MAX: usize = 65_536;
/// Keeps expiry times from overflowing.
const TTL_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// How long an origin's access decisions are cached.
#[derive(Debug, Clone, Copy)]
pub struct OriginRights {
    /// The TTL of a decision.
    pub kept: Duration,
    /// The maximum age of a decision that is used while the origin is unavailable.
    pub kept_offline: Duration,
}

/// Checks access at origins, and caches their decisions.
pub(crate) struct OriginAuthorizer {
    settings: OriginRights,
    secret: hmac::Key,
    permits: FairSemaphore<Caller>,
    /// The result is `None` if there was no permit.
    checks: SingleFlight<CacheKey, Option<Entry>>,
    cache: Mutex<Cache>,
}

/// A keyed hash of everything that the origin's decision depends on: the key and the credential.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct CacheKey([u8; 32]);

/// Grants are kept apart: anyone can cause denials, and they must not evict what clients need during an outage.
struct Cache {
    grants: TtlMap<CacheKey, Entry, Instant>,
    others: TtlMap<CacheKey, Entry, Instant>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Entry {
    /// The origin's last decision, and its time.
    decision: Option<(Admission, Instant)>,
    /// The time of the last check, if it failed.
    failed_at: Option<Instant>,
}

impl fmt::Debug for OriginAuthorizer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OriginAuthorizer").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl OriginAuthorizer {
    pub(crate) fn new(settings: OriginRights) -> Self {
        let secret = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new());
        let secret = secret.expect("the system has random numbers");
        let cache = Mutex::new(Cache { grants: TtlMap::new(ENTRIES_MAX), others: TtlMap::new(ENTRIES_MAX) });
        Self { settings, secret, permits: FairSemaphore::new(CHECKS_MAX), checks: SingleFlight::default(), cache }
    }

    /// Succeeds if the origin lets this credential read `key`.
    pub(crate) async fn authorize(
        &self,
        client: &Client,
        caller: &Caller,
        key: &Key,
        credential: Option<&HeaderValue>,
    ) -> Result<(), Problem> {
        let cache_key = self.cache_key(key, credential);
        let cached = self.load(&cache_key);
        if !self.is_due(cached) {
            return self.verdict(cached);
        }
        let check = async {
            let _permit = self.permits.try_acquire(caller)?;
            let result = timeout(CHECK_TIMEOUT, client.admits(key, credential)).await;
            let entry = match result
                .unwrap_or_else(|_| Err(UpdateError::Unavailable(format!("timed out after {CHECK_TIMEOUT:?}"))))
            {
                Ok(decision) => Entry { decision: Some((decision, Instant::now())), failed_at: None },
                Err(error) => {
                    debug!(%key, %error, "cannot check a client's access at the origin");
                    Entry { failed_at: Some(Instant::now()), ..self.load(&cache_key) }
                }
            };
            self.store(cache_key, entry);
            Some(entry)
        };
        let checked = Box::pin(self.checks.join_running(&cache_key, check)).await;
        self.verdict(checked.ok_or_else(|| Problem::overloaded("too many access checks are in progress; retry later"))?)
    }

    fn is_due(&self, entry: Entry) -> bool {
        let is_fresh = entry.decision.is_some_and(|(_, at)| at.elapsed() < self.settings.kept);
        let retry = if self.verdict(entry).is_ok() { STALE_RETRY_INTERVAL } else { RETRY_INTERVAL };
        !is_fresh && entry.failed_at.is_none_or(|at| at.elapsed() >= retry)
    }

    fn verdict(&self, Entry { decision, failed_at }: Entry) -> Result<(), Problem> {
        match decision.filter(|(_, at)| failed_at.is_none() || at.elapsed() < self.settings.kept_offline) {
            Some((Admission::Granted, _)) => Ok(()),
            Some((Admission::Unauthorized, _)) => Err(unauthorized(
                "The origin requires authentication",
                "send the user name and password or token that you use at the origin",
            )),
            Some((Admission::Refused, _)) => {
                Err(forbidden("the origin denied access to this key, or does not have it"))
            }
            None => {
                let detail = "cannot check your access to this key at the origin; retry later";
                let problem =
                    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "no-answer", "The origin is unavailable", detail);
                Err(problem.with_retry_after(RETRY_INTERVAL))
            }
        }
    }

    fn cache_key(&self, key: &Key, credential: Option<&HeaderValue>) -> CacheKey {
        let mut context = hmac::Context::with_key(&self.secret);
        // A key has no control characters, so the separator is unambiguous.
        context.update(key.as_str().as_bytes());
        context.update(&[0, u8::from(credential.is_some())]);
        context.update(credential.map_or(&[], HeaderValue::as_bytes));
        CacheKey(context.sign().as_ref().try_into().expect("HMAC-SHA256 has 32 bytes"))
    }

    fn load(&self, key: &CacheKey) -> Entry {
        let cache = self.cache.lock().expect("no panic under this lock");
        let now = Instant::now();
        cache.grants.get(key, now).or_else(|| cache.others.get(key, now)).copied().unwrap_or_default()
    }

    fn store(&self, key: CacheKey, entry: Entry) {
        let ttl = self.settings.kept.max(self.settings.kept_offline).clamp(RETRY_INTERVAL, TTL_MAX);
        let Cache { grants, others } = &mut *self.cache.lock().expect("no panic under this lock");
        let (into, from) = if self.verdict(entry).is_ok() { (grants, others) } else { (others, grants) };
        from.remove(&key);
        into.insert(key, entry, Instant::now(), ttl);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ago: u64) -> Instant {
        Instant::now() - Duration::from_secs(ago)
    }

    #[tokio::test(start_paused = true)]
    async fn a_decision_is_cached_and_lasts_longer_during_an_outage() {
        tokio::time::advance(Duration::from_secs(10_000)).await;
        let settings = OriginRights { kept: Duration::from_secs(60), kept_offline: Duration::from_secs(3_600) };
        let origin = OriginAuthorizer::new(settings);
        for (decision, failed_at, is_due, is_open) in [
            (None, None, true, false),
            (Some((Admission::Granted, at(59))), None, false, true),
            (Some((Admission::Granted, at(61))), None, true, true),
            (Some((Admission::Granted, at(61))), Some(at(1)), false, true),
            (Some((Admission::Granted, at(3_599))), Some(at(29)), false, true),
            (Some((Admission::Granted, at(3_599))), Some(at(31)), true, true),
            (Some((Admission::Granted, at(3_601))), Some(at(1)), false, false),
            (Some((Admission::Refused, at(61))), Some(at(1)), false, false),
            (None, Some(at(1)), false, false),
            (None, Some(at(3)), true, false),
        ] {
            let entry = Entry { decision, failed_at };
            assert_eq!((origin.is_due(entry), origin.verdict(entry).is_ok()), (is_due, is_open), "{entry:?}");
        }
    }

    #[test]
    fn denials_do_not_evict_the_grants_of_other_clients() {
        let settings = OriginRights { kept: Duration::from_secs(60), kept_offline: Duration::from_secs(3_600) };
        let origin = OriginAuthorizer::new(settings);
        let key = Key::new("a").unwrap();
        let credential = |text: String| HeaderValue::from_str(&text).unwrap();
        let decided = |admission| Entry { decision: Some((admission, Instant::now())), failed_at: None };
        let is_granted =
            |key: &Key, credential| origin.verdict(origin.load(&origin.cache_key(key, credential))).is_ok();
        origin.store(origin.cache_key(&key, None), decided(Admission::Granted));
        for number in 0..ENTRIES_MAX + 10 {
            origin.store(origin.cache_key(&key, Some(&credential(number.to_string()))), decided(Admission::Refused));
        }
        let empty = credential(String::new());
        assert!(is_granted(&key, None));
        assert!(
            !is_granted(&Key::new("b").unwrap(), None) && !is_granted(&key, Some(&empty)),
            "a grant is for one key and credential"
        );
        origin.store(origin.cache_key(&key, None), decided(Admission::Refused));
        assert!(!is_granted(&key, None), "a denial replaces the grant");
    }
}
