//! 34: the cluster asks the upstream for a key neither more nor less often than its policy says. A key that the upstream has
//! deleted goes after `drop_deleted`; property 7 sees one that goes earlier.

use std::{collections::BTreeMap, time::Duration};

use datad_gossip::{
    config::{NodeConfig, RefreshPolicy},
    key::Key,
};

use super::CALM;
use crate::model::{Violation, of_prefix};

/// How long a refresh that is due may wait for others, and a deleted key for its removal.
const LATE: Duration = Duration::from_secs(5);
/// A node learns of an answer at most this long after the upstream has given it.
const MOMENT: Duration = Duration::from_secs(1);

/// The requests to the upstream for keys that nodes hold.
#[derive(Debug, Default)]
pub struct Refreshes {
    policies: BTreeMap<String, RefreshPolicy>,
    drop_deleted: Duration,
    /// Since when nothing keeps refreshes from being punctual.
    punctual_since: Option<Duration>,
    /// When the last request for each key began, if refreshes were punctual.
    asked: BTreeMap<Key, Duration>,
    /// When a refresh first found that the upstream lacks a key, if none has found it again since.
    deleted: BTreeMap<Key, Duration>,
    /// When a refresh last found a key again that the upstream had lacked.
    returned: BTreeMap<Key, Duration>,
    /// When the last request for each key began, punctual or not.
    last: BTreeMap<Key, Duration>,
    /// The first request for each key after which the next one came too soon, even if that was excused.
    hasty: BTreeMap<Key, Duration>,
}

impl Refreshes {
    /// For nodes with these settings.
    #[must_use]
    pub fn new(config: &NodeConfig) -> Self {
        Self { policies: config.refresh.clone(), drop_deleted: config.drop_deleted, ..Self::default() }
    }

    /// Notes whether anything keeps refreshes from being punctual at `now`.
    pub fn look(&mut self, now: Duration, are_punctual: bool) {
        self.punctual_since = if are_punctual { self.punctual_since.or(Some(now)) } else { None };
        if !are_punctual {
            self.asked.clear();
        }
    }

    /// The upstream has answered a request that `began` then with the key.
    pub fn found(&mut self, key: &Key, began: Duration) {
        if self.deleted.remove(key).is_some() {
            self.returned.insert(key.clone(), began);
        }
        if let Some(last) = self.last.insert(key.clone(), began).filter(|last| began < *last + self.least(key)) {
            self.hasty.entry(key.clone()).or_insert(last);
        }
        if self.was_punctual(began) {
            self.asked.insert(key.clone(), began);
        }
    }

    /// The upstream lacks a key that a node holds. Returns whether it has done so for long enough for the key to go.
    pub fn lacks(&mut self, key: &Key, now: Duration) -> bool {
        self.asked.remove(key);
        let since = *self.deleted.entry(key.clone()).or_insert(now);
        !self.drop_deleted.is_zero() && now + MOMENT >= since + self.drop_deleted
    }

    /// If the upstream lacks a key: since when a node that drops it too early has counted wrongly. That is the first refresh
    /// that missed the key, or the one that found it again after an earlier deletion.
    #[must_use]
    pub fn doomed(&self, key: &Key) -> Option<Duration> {
        self.deleted.get(key).map(|since| *self.returned.get(key).unwrap_or(since))
    }

    /// Whether the upstream has ever lacked the key while a node held it.
    #[must_use]
    pub fn was_deleted(&self, key: &Key) -> bool {
        self.deleted.contains_key(key) || self.returned.contains_key(key)
    }

    /// Checks a refresh that `node` begins at `now`.
    ///
    /// # Errors
    /// The last one was too recent.
    pub fn check_begin(&self, node: &str, key: &Key, now: Duration) -> Result<(), Violation> {
        let Some(last) = self.asked.get(key) else { return Ok(()) };
        let passed = now.saturating_sub(*last);
        let least = self.least(key);
        if passed >= least {
            return Ok(());
        }
        Err(Violation::safety(
            34,
            format!("{node} refreshed {key} after {passed:?}, but the policy's minimum interval is {least:?}"),
        )
        .since(*self.hasty.get(key).unwrap_or(last)))
    }

    /// Checks a key that a node has had `since` then. `may_go`: no client has ever pinned it.
    ///
    /// # Errors
    /// Its refresh is overdue, or its removal.
    pub fn check_held(&self, key: &Key, since: Duration, may_go: bool, now: Duration) -> Result<(), Violation> {
        let Some(policy) = self.policy(key) else { return Ok(()) };
        let most = policy.max.unwrap_or(policy.interval).mul_f64(1.0 + policy.jitter);
        if let Some(last) = self.asked.get(key).filter(|last| now > since.max(**last) + most + LATE) {
            return Err(Violation::safety(
                34,
                format!("{key} was last refreshed at {last:?}, but the policy's maximum interval is {most:?}"),
            )
            .since(*last));
        }
        let is_due = |at: &&Duration| since < **at && self.was_punctual(**at) && now > **at + self.drop_deleted + LATE;
        match self.deleted.get(key).filter(|_| may_go && !self.drop_deleted.is_zero()).filter(is_due) {
            Some(at) => Err(Violation::safety(
                34,
                format!("{key} is still stored, although the origin reported it as deleted at {at:?}"),
            )
            .since(*at + self.drop_deleted)),
            None => Ok(()),
        }
    }

    /// The least time between two refreshes.
    fn least(&self, key: &Key) -> Duration {
        self.policy(key).map_or(Duration::ZERO, |policy| policy.min.unwrap_or(policy.interval))
    }

    fn policy(&self, key: &Key) -> Option<&RefreshPolicy> {
        of_prefix(&self.policies, key).filter(|policy| !policy.interval.is_zero())
    }

    /// Whether refreshes have been punctual since well before `at`.
    fn was_punctual(&self, at: Duration) -> bool {
        self.punctual_since.is_some_and(|since| at >= since + CALM / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// Keys are refreshed every 10 s, and deleted ones go after 30 s.
    fn punctual() -> (Refreshes, Key) {
        let refresh = [(String::new(), RefreshPolicy::every(seconds(10)))].into();
        let mut refreshes = Refreshes::new(&NodeConfig { refresh, drop_deleted: seconds(30), ..NodeConfig::default() });
        refreshes.look(Duration::ZERO, true);
        (refreshes, Key::new("a").unwrap())
    }

    #[test]
    fn a_refresh_may_be_neither_early_nor_late_unless_a_fault_excuses_it() {
        let (mut refreshes, key) = punctual();
        refreshes.found(&key, seconds(20));
        let judge = |refreshes: &Refreshes, now| {
            let begins = refreshes.check_begin("n1", &key, seconds(now));
            begins.and(refreshes.check_held(&key, Duration::ZERO, true, seconds(now))).is_ok()
        };
        assert_eq!([29, 30, 35, 37].map(|now| judge(&refreshes, now)), [false, true, true, false]);
        refreshes.look(seconds(21), false);
        assert!(judge(&refreshes, 29) && judge(&refreshes, 37));
    }

    #[test]
    fn a_key_that_came_back_counts_as_deleted_since_the_second_time() {
        let (mut refreshes, key) = punctual();
        assert!(!refreshes.lacks(&key, seconds(10)));
        refreshes.found(&key, seconds(20));
        assert_eq!([45, 60, 75].map(|now| refreshes.lacks(&key, seconds(now))), [false, false, true]);
        let stays = |may_go| refreshes.check_held(&key, Duration::ZERO, may_go, seconds(90)).is_ok();
        assert!(!stays(true) && stays(false));
    }
}
