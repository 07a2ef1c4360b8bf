//! Keys that are checked for damage before their turn: reading them failed, or clients read them and their
//! provider checks nothing as it reads.

use std::{collections::VecDeque, time::Duration};

use crate::{key::Key, util::expiry_map::ExpiryMap};

/// Keys that may wait. Further ones have to wait for their turn.
const WAITING_MAX: usize = 1_024;
/// Keys of which the last check is remembered.
const CHECKED_MAX: usize = 16_384;

/// Why a key is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Why {
    /// A response from it broke off.
    Failed,
    /// It was read without a check, or it is its turn.
    Read,
}

/// The minimum time between two checks of a key for the same reason.
const INTERVAL: Duration = Duration::from_secs(60);
/// The delay before a check that collided with an update is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The keys that wait for a check.
#[derive(Debug, Default)]
pub(crate) struct Suspects {
    waiting: VecDeque<(Key, Why)>,
    /// When keys were checked last.
    checked: ExpiryMap,
    /// And when because of a failure.
    failed: ExpiryMap,
    /// Keys that were read since their recent check, and when the next one is due.
    deferred: ExpiryMap,
}

impl Suspects {
    /// Schedules a check of `key`. Returns whether that is due now; after a recent check, it is deferred.
    pub(crate) fn add(&mut self, now: Duration, key: &Key, why: Why) -> bool {
        let checked = if why == Why::Failed { &self.failed } else { &self.checked };
        if let Some(due) = checked.get(key).map(|at| at + INTERVAL).filter(|due| now < *due) {
            self.defer(key, due);
            return false;
        }
        if let Some((_, known)) = self.waiting.iter_mut().find(|(waiting, _)| waiting == key) {
            if why == Why::Failed {
                *known = why;
            }
            return false;
        }
        let adds = self.waiting.len() < WAITING_MAX;
        if adds {
            self.waiting.push_back((key.clone(), why));
        }
        adds
    }

    /// Returns the next key to check.
    pub(crate) fn next(&mut self, now: Duration) -> Option<(Key, Why)> {
        self.deferred.take_due(now, 1).pop().map(|key| (key, Why::Read)).or_else(|| self.waiting.pop_front())
    }

    /// Schedules another attempt at checking `key`.
    pub(crate) fn retry(&mut self, now: Duration, key: &Key) {
        self.defer(key, self.checked.get(key).map_or(now, |at| at + INTERVAL).max(now + RETRY_DELAY));
    }

    fn defer(&mut self, key: &Key, due: Duration) {
        if self.deferred.len() < CHECKED_MAX {
            self.deferred.set(key, due);
        }
    }

    /// Records that `key` is checked now.
    pub(crate) fn note(&mut self, now: Duration, key: &Key, why: Why) {
        self.deferred.remove(key);
        self.waiting.retain(|(waiting, _)| waiting != key);
        for checked in [Some(&mut self.checked), (why == Why::Failed).then_some(&mut self.failed)].into_iter().flatten()
        {
            checked.set(key, now);
            if checked.len() > CHECKED_MAX {
                checked.take_first();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_waits_once_and_is_not_checked_again_soon_unless_it_fails_for_the_first_time() {
        let mut suspects = Suspects::default();
        let key = Key::new("k").unwrap();
        let minute = Duration::from_secs(60);
        assert!(suspects.add(minute, &key, Why::Read) && !suspects.add(minute, &key, Why::Read));
        assert_eq!((suspects.next(minute), suspects.next(minute)), (Some((key.clone(), Why::Read)), None));
        suspects.note(minute, &key, Why::Read);
        assert!(!suspects.add(minute, &key, Why::Read), "it was checked a moment ago");
        assert!(suspects.add(minute, &key, Why::Failed), "the damage may be new");
        assert_eq!(suspects.next(minute), Some((key.clone(), Why::Failed)));
        suspects.note(minute, &key, Why::Failed);
        assert!(!suspects.add(minute * 3 / 2, &key, Why::Failed), "the requests are at fault");
        assert_eq!(suspects.next(minute * 3 / 2), None);
        assert_eq!(suspects.next(2 * minute), Some((key.clone(), Why::Read)), "the check was only deferred");
        assert!(suspects.add(2 * minute, &key, Why::Failed));
        for number in 0..2 * WAITING_MAX {
            suspects.add(minute, &Key::new(number.to_string()).unwrap(), Why::Read);
        }
        assert_eq!(suspects.waiting.len(), WAITING_MAX);
    }
}
