//! Per-client limits: concurrent requests, new keys per minute, and bytes per second.
//!
//! A client is a subject, or else an IP address. Over its byte rate it is slowed down. At the other limits its requests
//! are rejected, so that they hold no resources.

use std::{
    fmt,
    hash::Hasher,
    net::IpAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use http::HeaderValue;
use siphasher::sip::SipHasher13;
use tokio::time::Instant;

use crate::{
    key::Key,
    util::{rate_limiter::KeyedRateLimiter, ttl_map::TtlMap},
};

/// The window of the limit on new keys.
const MINUTE: Duration = Duration::from_secs(60);
/// How many repositories are remembered as charged.
const CHARGED_MAX: usize = 4_096;
/// The burst of the byte limit, as time at the allowed rate.
const BURST: Duration = Duration::from_millis(250);

/// The key for per-client limits.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Caller {
    /// Exempt from per-client limits.
    Operator,
    Subject(Arc<str>),
    /// An IPv4 address, or an IPv6 /64 network.
    Address(IpAddr),
    /// The metric label for clients beyond the cardinality limit.
    Others,
}

impl Caller {
    /// Returns the value of [`CLIENT`](crate::provider::CLIENT), which is the same on all nodes.
    pub(crate) fn header_value(&self) -> HeaderValue {
        let mut hash = SipHasher13::new();
        match self {
            Self::Subject(name) => hash.write(name.as_bytes()),
            // The zero byte separates addresses from subject names.
            Self::Address(IpAddr::V4(address)) => {
                for part in [&[0], &address.octets()[..]].iter() {
                    hash.write(part);
                }
            }
            Self::Address(IpAddr::V6(address)) => {
                for part in [&[0], &address.octets()[..]].iter() {
                    hash.write(part);
                }
            }
            Self::Operator | Self::Others => {}
        }
        HeaderValue::from(hash.finish())
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Operator => f.write_str("operator"),
            Self::Subject(name) => f.write_str(name),
            Self::Address(address) => address.fmt(f),
            Self::Others => f.write_str("others"),
        }
    }
}

/// The limits that apply to each client. Zero means no limit.
#[derive(Debug, Default)]
pub(crate) struct ClientLimits {
    pub(crate) requests: AtomicUsize,
    pub(crate) new_keys_per_minute: AtomicUsize,
    pub(crate) bytes_per_second: AtomicU64,
    new_keys: Mutex<KeyedRateLimiter<Caller>>,
    charged: Charged,
    bytes: Mutex<KeyedRateLimiter<Caller>>,
}

/// The new repositories of the last minute.
#[derive(Debug)]
struct Charged(Mutex<TtlMap<Key, (), Instant>>);

impl Default for Charged {
    fn default() -> Self {
        Self(TtlMap::new(CHARGED_MAX).into())
    }
}

impl ClientLimits {
    /// Returns this client's limit on concurrent requests.
    pub(crate) fn requests_of(&self, caller: &Caller) -> usize {
        match self.requests.load(Ordering::Relaxed) {
            0 => usize::MAX,
            _ if *caller == Caller::Operator => usize::MAX,
            max => max,
        }
    }

    pub(crate) fn limits_new_keys(&self) -> bool {
        self.new_keys_per_minute.load(Ordering::Relaxed) > 0
    }

    /// Calls `charge` for the first request to a new repository. git sends several before the fetch of its mirror starts.
    pub(crate) fn new_repository(
        &self,
        key: &Key,
        charge: impl FnOnce() -> Result<(), Duration>,
    ) -> Result<(), Duration> {
        let now = Instant::now();
        let mut charged = self.charged.0.lock().expect("no panic under this lock");
        if charged.get(key, now).is_none() {
            charge()?;
            charged.insert(key.clone(), (), now, MINUTE);
        }
        Ok(())
    }

    /// Charges the client for a key that no node holds.
    ///
    /// # Errors
    /// The client is over its limit, and may retry after this time.
    pub(crate) fn new_key(&self, caller: &Caller) -> Result<(), Duration> {
        let per_minute = self.new_keys_per_minute.load(Ordering::Relaxed);
        if per_minute == 0 || *caller == Caller::Operator {
            return Ok(());
        }
        let now = Instant::now();
        let cost = MINUTE.div_f64(per_minute as f64);
        let mut limiter = self.new_keys.lock().expect("no panic under this lock");
        // The burst is one minute's worth of keys.
        let wait = (limiter.delay(caller, now) + cost).saturating_sub(MINUTE);
        if wait.is_zero() {
            limiter.acquire(caller, cost, now);
        }
        if wait.is_zero() { Ok(()) } else { Err(wait) }
    }

    pub(crate) fn limits_bytes(&self, caller: &Caller) -> bool {
        self.bytes_per_second.load(Ordering::Relaxed) > 0 && *caller != Caller::Operator
    }

    /// Charges the client for `bytes`, and returns how long to delay them.
    pub(crate) fn sent(&self, caller: &Caller, bytes: usize) -> Duration {
        let per_second = self.bytes_per_second.load(Ordering::Relaxed);
        if per_second == 0 {
            return Duration::ZERO;
        }
        let cost = Duration::from_secs_f64(bytes as f64 / per_second as f64);
        let mut limiter = self.bytes.lock().expect("no panic under this lock");
        limiter.acquire(caller, cost, Instant::now()).saturating_sub(BURST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(new_keys: usize) -> ClientLimits {
        ClientLimits { new_keys_per_minute: new_keys.into(), ..ClientLimits::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_gets_its_keys_of_a_minute_at_once_and_then_one_by_one() {
        let limits = limits(3);
        let alice = Caller::Subject("alice".into());
        let granted = |caller: &Caller| (0..10).take_while(|_| limits.new_key(caller).is_ok()).count();
        assert_eq!(granted(&alice), 3);
        assert_eq!(granted(&Caller::Subject("bob".into())), 3, "each has its own");
        let wait = limits.new_key(&alice).unwrap_err();
        assert_eq!(wait, Duration::from_secs(20));
        tokio::time::advance(wait - Duration::from_millis(1)).await;
        assert_eq!(granted(&alice), 0);
        tokio::time::advance(Duration::from_millis(1)).await;
        assert_eq!(granted(&alice), 1, "the time that it was told is true");
        tokio::time::advance(Duration::from_secs(3_600)).await;
        assert_eq!(granted(&alice), 3, "an hour of rest is worth a minute");
        assert_eq!(granted(&Caller::Operator), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn all_responses_to_a_client_share_its_rate() {
        let limits = ClientLimits { bytes_per_second: 1_000.into(), ..ClientLimits::default() };
        let [alice, bob] = ["alice", "bob"].map(|name| Caller::Subject(name.into()));
        assert_eq!(limits.sent(&alice, 250), Duration::ZERO, "a burst is free");
        assert_eq!(limits.sent(&alice, 500), Duration::from_millis(500));
        assert_eq!(limits.sent(&alice, 500), Duration::from_secs(1), "another response waits for both");
        assert_eq!(limits.sent(&bob, 250), Duration::ZERO);
        tokio::time::advance(Duration::from_secs(3_600)).await;
        assert_eq!(limits.sent(&alice, 500), Duration::from_millis(250), "an hour of rest is worth one burst");
        assert!(limits.limits_bytes(&alice) && !limits.limits_bytes(&Caller::Operator));
    }

    #[test]
    fn nodes_tell_each_other_the_same_of_a_client_and_not_its_name() {
        let address = Caller::Address(IpAddr::from([10, 0, 0, 1]));
        assert_eq!(address.header_value(), "7232008724577136130");
        assert_ne!(Caller::Subject("10.0.0.1".into()).header_value(), address.header_value());
    }
}
