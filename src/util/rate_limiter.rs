//! Rate limiting by the generic cell rate algorithm (GCRA; ITU-T I.371, annex A).
//!
//! The whole state is the time at which all work so far is paid for, so an idle limiter needs no refill. The caller passes the
//! time and the cost of each unit of work, which lets rates change at run time and keeps the simulator deterministic.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr},
    ops::{Add, Sub},
    time::Duration,
};

use tokio::time::Instant;

/// Keys with a limiter of their own. All further keys share one.
const KEYS_MAX: usize = 65_536;
/// How often a full [`KeyedRateLimiter`] drops its idle entries.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// One rate limiter, on a monotonic clock `T`: an uptime or an instant. To allow a burst, subtract it from the delay.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Gcra<T = Duration> {
    paid_at: Option<T>,
}

impl<T> Default for Gcra<T> {
    fn default() -> Self {
        Self { paid_at: None }
    }
}

impl<T: Copy + Ord + Add<Duration, Output = T> + Sub<Output = Duration>> Gcra<T> {
    /// Returns the time until all work so far is paid for.
    pub(crate) fn delay(&self, now: T) -> Duration {
        self.paid_at.map_or(Duration::ZERO, |paid_at| paid_at.max(now) - now)
    }

    /// Adds work that takes `cost` at the allowed rate, and returns the new delay.
    pub(crate) fn acquire(&mut self, cost: Duration, now: T) -> Duration {
        let delay = self.delay(now) + cost;
        self.paid_at = Some(now + delay);
        delay
    }
}

/// A rate limiter for each key, in bounded memory.
#[derive(Debug)]
pub(crate) struct KeyedRateLimiter<K> {
    /// `None` is the limiter that keys beyond [`KEYS_MAX`] share.
    limiters: BTreeMap<Option<K>, Gcra<Instant>>,
    swept: Option<Instant>,
}

impl<K> Default for KeyedRateLimiter<K> {
    fn default() -> Self {
        Self { limiters: BTreeMap::new(), swept: None }
    }
}

impl<K: Ord + Clone> KeyedRateLimiter<K> {
    /// See [`Gcra::delay`].
    pub(crate) fn delay(&mut self, key: &K, now: Instant) -> Duration {
        let slot = self.slot(key, now);
        self.limiters.get(&slot).map_or(Duration::ZERO, |limiter| limiter.delay(now))
    }

    /// See [`Gcra::acquire`].
    pub(crate) fn acquire(&mut self, key: &K, cost: Duration, now: Instant) -> Duration {
        let slot = self.slot(key, now);
        self.limiters.entry(slot).or_default().acquire(cost, now)
    }

    fn slot(&mut self, key: &K, now: Instant) -> Option<K> {
        if self.limiters.len() >= KEYS_MAX && self.swept.is_none_or(|swept| now >= swept + SWEEP_INTERVAL) {
            self.swept = Some(now);
            self.limiters.retain(|_, limiter| !limiter.delay(now).is_zero());
        }
        let own = Some(key.clone());
        if self.limiters.len() < KEYS_MAX || self.limiters.contains_key(&own) { own } else { None }
    }
}

/// Maps an address to its rate limit key. An IPv6 subscriber controls a whole /64 network.
pub(crate) fn subscriber(address: IpAddr) -> IpAddr {
    const NETWORK: u128 = !0 << 64;
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & NETWORK).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_addresses_of_one_subscriber_share_a_limiter() {
        let of = |text: &str| subscriber(text.parse().unwrap()).to_string();
        assert_eq!(of("2001:db8:1:2:3::4"), "2001:db8:1:2::");
        assert_eq!((of("10.0.0.1"), of("::ffff:10.0.0.1")), ("10.0.0.1".into(), "10.0.0.1".into()));
    }

    #[tokio::test(start_paused = true)]
    async fn keys_beyond_the_bound_share_one_limiter() {
        let mut limiter = KeyedRateLimiter::default();
        let second = Duration::from_secs(1);
        for number in 0..KEYS_MAX {
            assert_eq!(limiter.acquire(&number, second, Instant::now()), second);
        }
        assert_eq!(limiter.acquire(&usize::MAX, second, Instant::now()), second);
        assert_eq!(limiter.acquire(&(usize::MAX - 1), second, Instant::now()), 2 * second);
        assert!(limiter.limiters.len() <= KEYS_MAX + 1);
        tokio::time::advance(2 * second).await;
        assert_eq!(limiter.acquire(&(usize::MAX - 1), second, Instant::now()), second);
        assert_eq!(limiter.limiters.len(), 1);
    }
}
