//! How far each of many is ahead of a rate, by virtual scheduling (ITU-T I.371, annex A): an account is the time at which
//! all that was charged to it will be paid for, so one that rests needs no care.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr},
    time::Duration,
};

use tokio::time::Instant;

/// Accounts that are kept one by one. The others share one.
const ACCOUNTS_MAX: usize = 65_536;
/// When there are that many, those that have paid are looked for this often.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The accounts, by whose they are. `None` is that of the others.
#[derive(Debug)]
pub(crate) struct KeyedRateLimiter<K> {
    paid: BTreeMap<Option<K>, Instant>,
    swept: Option<Instant>,
}

impl<K> Default for KeyedRateLimiter<K> {
    fn default() -> Self {
        Self { paid: BTreeMap::new(), swept: None }
    }
}

impl<K: Ord + Clone> KeyedRateLimiter<K> {
    /// How far `who` is ahead now.
    pub(crate) fn delay(&mut self, who: &K, now: Instant) -> Duration {
        let account = self.account_of(who, now);
        self.paid.get(&account).map_or(Duration::ZERO, |paid| paid.saturating_duration_since(now))
    }

    /// Charges `cost` to `who`. Returns how far it is ahead then.
    pub(crate) fn acquire(&mut self, who: &K, cost: Duration, now: Instant) -> Duration {
        let ahead = self.delay(who, now) + cost;
        let account = self.account_of(who, now);
        self.paid.insert(account, now + ahead);
        ahead
    }

    fn account_of(&mut self, who: &K, now: Instant) -> Option<K> {
        if self.paid.len() >= ACCOUNTS_MAX && self.swept.is_none_or(|swept| now >= swept + SWEEP_INTERVAL) {
            self.swept = Some(now);
            self.paid.retain(|_, paid| *paid > now);
        }
        let own = Some(who.clone());
        own.filter(|_| self.paid.len() < ACCOUNTS_MAX || self.paid.contains_key(&Some(who.clone())))
    }
}

/// Whose account that of an address is: for IPv6, that of a network, of which one subscriber has all addresses.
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
    fn the_addresses_of_one_subscriber_share_an_account() {
        let of = |text: &str| subscriber(text.parse().unwrap()).to_string();
        assert_eq!(of("2001:db8:1:2:3::4"), "2001:db8:1:2::");
        assert_eq!((of("10.0.0.1"), of("::ffff:10.0.0.1")), ("10.0.0.1".into(), "10.0.0.1".into()));
    }

    #[tokio::test(start_paused = true)]
    async fn strangers_without_number_share_one_account() {
        let (mut accounts, second) = (KeyedRateLimiter::default(), Duration::from_secs(1));
        for number in 0..ACCOUNTS_MAX {
            assert_eq!(accounts.acquire(&number, second, Instant::now()), second);
        }
        assert_eq!(accounts.acquire(&usize::MAX, second, Instant::now()), second);
        assert_eq!(accounts.acquire(&(usize::MAX - 1), second, Instant::now()), 2 * second);
        assert!(accounts.paid.len() <= ACCOUNTS_MAX + 1);
        tokio::time::advance(2 * second).await;
        assert_eq!(accounts.acquire(&(usize::MAX - 1), second, Instant::now()), second);
        assert_eq!(accounts.paid.len(), 1);
    }
}
