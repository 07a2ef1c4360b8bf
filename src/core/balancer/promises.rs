//! The keys that this node has promised to keep, so that other nodes can drop their copies.
//!
//! Two full owners may each hold the other's promise, so one of them has to be able to break it. A promise to a node
//! with a surplus copy is never mutual, and breaking it would leave the key a replica short.

use std::time::Duration;

use crate::{key::Key, util::expiry_map::ExpiryMap};

/// The role of the node that relies on a promise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PromisedTo {
    /// Another owner, which needs the space.
    Owner,
    /// A node that trims or hands off its copy.
    SurplusHolder,
}

/// The promises, with their deadlines.
#[derive(Debug, Default)]
pub(crate) struct Promises {
    all: ExpiryMap,
    to_surplus_holders: ExpiryMap,
}

impl Promises {
    pub(crate) fn give(&mut self, key: &Key, to: PromisedTo, until: Duration) {
        self.all.set(key, until);
        if to == PromisedTo::SurplusHolder {
            self.to_surplus_holders.set(key, until);
        }
    }

    /// Returns who relies on `key` at `now`. A surplus holder takes precedence.
    pub(crate) fn get(&self, key: &Key, now: Duration) -> Option<PromisedTo> {
        let is_valid = |deadlines: &ExpiryMap| deadlines.get(key).is_some_and(|until| now < until);
        if is_valid(&self.to_surplus_holders) {
            Some(PromisedTo::SurplusHolder)
        } else {
            is_valid(&self.all).then_some(PromisedTo::Owner)
        }
    }

    /// Frees up to `limit` expired promises.
    pub(crate) fn expire(&mut self, now: Duration, limit: usize) {
        self.all.take_due(now, limit);
        self.to_surplus_holders.take_due(now, limit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_promise_to_an_owner_does_not_weaken_one_to_a_surplus_holder() {
        let mut promises = Promises::default();
        let key = Key::new("k").unwrap();
        let at = Duration::from_secs;
        promises.give(&key, PromisedTo::SurplusHolder, at(10));
        promises.give(&key, PromisedTo::Owner, at(20));
        assert_eq!(promises.get(&key, at(9)), Some(PromisedTo::SurplusHolder));
        assert_eq!(promises.get(&key, at(10)), Some(PromisedTo::Owner));
        assert_eq!(promises.get(&key, at(20)), None);
    }
}
