//! Which keys wait after a failure, and with what. An origin that refuses a key may ask for an hour of patience; copies from
//! peers go on meanwhile. Pure.

use std::time::Duration;

use super::plan::{Action, PutOff};
use crate::{key::Key, util::expiry_map::ExpiryMap};

/// Until when each key waits.
#[derive(Debug, Default)]
pub(crate) struct BackOffs {
    fetches: ExpiryMap,
    all: ExpiryMap,
}

impl BackOffs {
    /// Puts off `what` with this key.
    pub(crate) fn set(&mut self, key: &Key, what: PutOff, until: Duration) {
        match what {
            PutOff::Nothing => {}
            PutOff::Fetches => self.fetches.set(key, until),
            PutOff::All => self.all.set(key, until),
        }
    }

    /// What is put off with this key.
    pub(crate) fn get(&self, key: &Key) -> PutOff {
        match (self.all.get(key), self.fetches.get(key)) {
            (Some(_), _) => PutOff::All,
            (None, Some(_)) => PutOff::Fetches,
            (None, None) => PutOff::Nothing,
        }
    }

    /// Until when this action waits.
    pub(crate) fn until(&self, key: &Key, action: Action) -> Option<Duration> {
        self.all.get(key).max(self.fetches.get(key).filter(|_| action == Action::Fetch))
    }

    /// Takes out the first `limit` keys of each kind that have waited long enough.
    pub(crate) fn take_due(&mut self, now: Duration, limit: usize) -> Vec<Key> {
        let mut due = self.all.take_due(now, limit);
        due.extend(self.fetches.take_due(now, limit));
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_origin_refuses_is_still_copied_from_peers() {
        let (mut waits, key, second) = (BackOffs::default(), Key::new("a").unwrap(), Duration::from_secs(1));
        waits.set(&key, PutOff::Fetches, 9 * second);
        assert_eq!(waits.get(&key), PutOff::Fetches);
        assert_eq!([Action::Copy, Action::Fetch].map(|action| waits.until(&key, action)), [None, Some(9 * second)]);
        waits.set(&key, PutOff::All, 2 * second);
        assert_eq!(waits.get(&key), PutOff::All);
        assert_eq!(waits.take_due(2 * second, 10), std::slice::from_ref(&key));
        assert_eq!(waits.get(&key), PutOff::Fetches);
        assert_eq!(waits.take_due(9 * second, 10), std::slice::from_ref(&key));
        assert_eq!(waits.get(&key), PutOff::Nothing);
    }
}
