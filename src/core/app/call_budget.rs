//! Limits the calls that wait for actors (pure).
//!
//! A single actor may use up the whole limit. Calls beyond the limit go into a reserve, of which each actor and each type may use only a
//! small part. So one overloaded actor does not lock out the others.

use std::{
    collections::BTreeMap,
    fmt,
    ops::{Add, Sub},
};

use crate::key::Key;

/// For the calls that a node hosts. Each takes a few kilobytes beside its request.
pub(crate) const AT_HOST: Amount = Amount { calls: 200_000, bytes: 512 << 20 };
/// For the calls that a node makes, which may wait at many hosts.
pub(crate) const AT_CALLER: Amount = Amount { calls: usize::MAX, ..AT_HOST };

const RESERVE: Amount = Amount { calls: 32_768, bytes: 128 << 20 };
const RESERVE_PER_TYPE: Amount = Amount { calls: RESERVE.calls / 4, bytes: RESERVE.bytes / 4 };
const RESERVE_PER_ACTOR: Amount = Amount { calls: 256, bytes: 2 << 20 };

/// Some calls, and the size of their encoded requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Amount {
    calls: usize,
    bytes: usize,
}

#[derive(Debug)]
pub(crate) struct CallBudget {
    limit: Amount,
    used: Amount,
    reserve: BTreeMap<Account, Amount>,
}

/// What a call in the reserve counts towards.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Account {
    All,
    Type(&'static str),
    Actor(&'static str, Key),
}

/// What one call has taken. Return it to [`CallBudget::release`].
#[derive(Debug)]
pub(crate) struct Share {
    amount: Amount,
    /// The type and the key of its actor, if it is in the reserve.
    in_reserve: Option<(&'static str, Key)>,
}

impl CallBudget {
    pub(crate) fn new(limit: Amount) -> Self {
        Self { limit, used: Amount::default(), reserve: BTreeMap::new() }
    }

    /// Admits a call to the actor of `key`, or returns the limit.
    pub(crate) fn admit(&mut self, actor: &'static str, key: &Key, bytes: usize) -> Result<Share, Amount> {
        let amount = Amount { calls: 1, bytes };
        if (self.used + amount).is_within(self.limit) {
            self.used = self.used + amount;
            return Ok(Share { amount, in_reserve: None });
        }
        let total = |account| self.reserve.get(account).copied().unwrap_or_default() + amount;
        let accounts = accounts(actor, key);
        if !accounts.iter().all(|(account, limit)| total(account).is_within(*limit)) {
            return Err(self.limit);
        }
        for (account, _) in accounts {
            let used = self.reserve.entry(account).or_default();
            *used = *used + amount;
        }
        Ok(Share { amount, in_reserve: Some((actor, key.clone())) })
    }

    pub(crate) fn release(&mut self, share: &Share) {
        let Some((actor, key)) = &share.in_reserve else {
            self.used = self.used - share.amount;
            return;
        };
        for (account, _) in accounts(actor, key) {
            if let Some(used) = self.reserve.remove(&account).filter(|used| used.calls > 1) {
                self.reserve.insert(account, used - share.amount);
            }
        }
    }
}

fn accounts(actor: &'static str, key: &Key) -> [(Account, Amount); 3] {
    let own = Account::Actor(actor, key.clone());
    [(Account::All, RESERVE), (Account::Type(actor), RESERVE_PER_TYPE), (own, RESERVE_PER_ACTOR)]
}

impl Amount {
    fn is_within(self, limit: Self) -> bool {
        self.calls <= limit.calls && self.bytes <= limit.bytes
    }
}

impl Add for Amount {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { calls: self.calls + other.calls, bytes: self.bytes + other.bytes }
    }
}

impl Sub for Amount {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { calls: self.calls - other.calls, bytes: self.bytes - other.bytes }
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.calls < usize::MAX {
            write!(f, "{} calls or ", self.calls)?;
        }
        write!(f, "{} MiB of requests", self.bytes >> 20)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(budget: &mut CallBudget, actor: &'static str, key: impl Fn(usize) -> usize, bytes: usize) -> Vec<Share> {
        (0..).map_while(|number| budget.admit(actor, &Key::new(key(number).to_string()).unwrap(), bytes).ok()).collect()
    }

    #[test]
    fn an_actor_or_a_type_that_fills_the_limit_locks_out_no_other() {
        let budget = &mut CallBudget::new(AT_HOST);
        let shares = [
            fill(budget, "a", |_| 0, 10),
            fill(budget, "a", |_| 1, 10),
            fill(budget, "a", |number| 2 + number, 10),
            fill(budget, "b", |_| 0, 10),
        ];
        assert_eq!(shares.each_ref().map(Vec::len), [200_256, 256, 8_192 - 512, 256]);
        shares.iter().flatten().for_each(|share| budget.release(share));
        assert!(budget.used == Amount::default() && budget.reserve.is_empty());
    }

    #[test]
    fn large_requests_reach_the_limit_in_bytes() {
        let budget = &mut CallBudget::new(AT_CALLER);
        assert_eq!([0, 1].map(|key| fill(budget, "a", |_| key, 256 << 10).len()), [2_048 + 8, 8]);
    }
}
