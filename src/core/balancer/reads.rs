//! Estimates how often each key is read in the whole cluster (pure).
//!
//! The estimate is the number of reads divided by the time since the first, as in hyperbolic caching (Blankstein et al.,
//! 2017). It has no time constant to tune, and is comparable between nodes. Evicted keys are remembered for a while, like the
//! ghost entries of S3-FIFO (Yang et al., 2023), so a key that returns does not count as new.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use super::recency::{AGE_BITS, SavedRanks};
use crate::key::Key;

/// Beyond this count, the older half of the reads is forgotten, so that past popularity fades.
const COUNT_MAX: u32 = 32;
/// The request that caused a fetch is expected to be counted within this time.
const FIRST_READ_MS: i64 = 2_000;
/// Keys without a local copy that are remembered, in addition to two per held key.
const GHOSTS_MIN: usize = 1_024;
/// Keys whose reads can wait to be shared. Further reads count only here.
const UNSHARED_MAX: usize = 65_536;

/// The reads of one key. Times are milliseconds of uptime, and negative before the start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Reads {
    count: u32,
    since_ms: i64,
    last_ms: i64,
    /// Whether the last read was a fetch whose client may still come to read the stored copy.
    awaits_client: bool,
}

/// The reads of a key as one node reports them to another. This is a wire type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReadReport {
    /// The reads at the sender since its last report.
    pub(crate) new: u32,
    /// All reads that the sender knows, and the time since the first.
    pub(crate) count: u32,
    pub(crate) age_ms: u64,
}

impl Reads {
    /// Describes `count` reads that happened `age` before `now`.
    pub(crate) fn new(now: Duration, count: u32, age: Duration) -> Self {
        let since_ms = millis(now) - millis(age);
        Self { count: count.min(COUNT_MAX), since_ms, last_ms: since_ms, awaits_client: false }
    }

    pub(crate) fn count(self) -> u32 {
        self.count
    }

    /// Returns the estimated reads per billion seconds. The first read only starts the measurement; alone, it counts half.
    pub(crate) fn rate(self, now: Duration) -> u64 {
        u64::from((2 * self.count.saturating_sub(1)).max(1)) * 500_000_000_000 / (self.age_ms(now) + 1_000)
    }

    /// Returns the time since the last read.
    pub(crate) fn idle(self, now: Duration) -> Duration {
        Duration::from_millis((millis(now) - self.last_ms).max(0).unsigned_abs())
    }

    pub(crate) fn report(self, now: Duration, new: u32) -> ReadReport {
        ReadReport { new, count: self.count, age_ms: self.age_ms(now) }
    }

    /// Packs the count and the age for a snapshot.
    pub(crate) fn pack(self, now: Duration) -> u32 {
        self.count << AGE_BITS | (self.age_ms(now) / 1_000).min((1 << AGE_BITS) - 1) as u32
    }

    fn unpack(packed: u32) -> Self {
        Self::new(Duration::ZERO, packed >> AGE_BITS, Duration::from_secs((packed % (1 << AGE_BITS)).into()))
    }

    fn age_ms(self, now: Duration) -> u64 {
        (millis(now) - self.since_ms).max(0).unsigned_abs()
    }

    fn add(&mut self, now: Duration, reads: u32) {
        if reads == 0 {
            return;
        }
        if self.count == 0 {
            self.since_ms = millis(now);
        }
        self.count = self.count.saturating_add(reads);
        self.last_ms = millis(now);
        while self.count > COUNT_MAX {
            self.count /= 2;
            self.since_ms = self.since_ms.midpoint(self.last_ms);
        }
    }
}

/// Converts a time, limited to a range in which differences cannot overflow.
fn millis(time: Duration) -> i64 {
    time.as_millis().min(1 << 48) as i64
}

/// The reads of the keys that this node holds, owns or has recently evicted.
#[derive(Debug, Default)]
pub(crate) struct ReadHistory {
    keys: BTreeMap<Key, Reads>,
    /// The [packed](Reads::pack) entries of the previous run.
    saved: SavedRanks,
    /// The number of changes since `saved` was restored.
    changes: Option<u64>,
    unshared: BTreeMap<Key, u32>,
    /// The number of entries that the last pruning left.
    pruned_len: usize,
}

impl ReadHistory {
    pub(crate) fn restore(&mut self, saved: SavedRanks) {
        self.saved = saved;
        self.changes = Some(self.keys.len() as u64);
    }

    /// Returns a number that grows with each change. It is 0 until the history is restored, and worth saving.
    pub(crate) fn changes(&self) -> u64 {
        self.changes.unwrap_or(0)
    }

    /// Returns the reads of `key`. An unknown key counts as unread since the start.
    pub(crate) fn of(&self, key: &Key) -> Reads {
        self.keys.get(key).copied().or_else(|| self.saved.find(key).map(Reads::unpack)).unwrap_or_default()
    }

    /// Counts a fetch for a client as one read. That client may have streamed the download, or may read the copy next.
    pub(crate) fn count_fetch(&mut self, now: Duration, key: &Key) {
        self.add(now, key, 1).awaits_client = true;
    }

    /// Counts reads of the local copy.
    pub(crate) fn count_reads(&mut self, now: Duration, key: &Key, count: u32) {
        let before = self.of(key);
        let is_counted = before.awaits_client && millis(now) <= before.last_ms + FIRST_READ_MS;
        let reads = self.add(now, key, count.saturating_sub(is_counted.into()));
        reads.awaits_client = false;
        if reads.count == 1 {
            reads.since_ms = millis(now);
        }
    }

    /// Adds the reads at another node, or adopts its history if that is longer.
    pub(crate) fn merge(&mut self, now: Duration, key: &Key, report: ReadReport) {
        let reads = self.entry(key);
        let theirs = Reads::new(now, report.count, Duration::from_millis(report.age_ms));
        let is_unknown = reads.count == 0;
        reads.add(now, report.new);
        if is_unknown || theirs.count > reads.count {
            reads.count = theirs.count;
            reads.since_ms = theirs.since_ms;
            reads.last_ms = reads.last_ms.max(theirs.last_ms);
        }
    }

    /// Includes `key` in the next reports if it was read more than once, because a new owner may not know that.
    pub(crate) fn repeat_report(&mut self, key: &Key) {
        if self.of(key).count > 1 && self.unshared.len() < UNSHARED_MAX {
            self.unshared.entry(key.clone()).or_default();
        }
    }

    /// Returns reports about the keys that were read here since the last call.
    pub(crate) fn take_reports(&mut self, now: Duration) -> Vec<(Key, ReadReport)> {
        let unshared = std::mem::take(&mut self.unshared).into_iter();
        unshared.map(|(key, new)| (key.clone(), self.of(&key).report(now, new))).collect()
    }

    /// Forgets the least recently read keys that are not held, whenever the table has grown by half.
    pub(crate) fn prune(&mut self, is_held: impl Fn(&Key) -> bool) {
        if self.keys.len() < self.pruned_len * 3 / 2 + GHOSTS_MIN {
            return;
        }
        let ghosts = self.keys.iter().filter(|(key, _)| !is_held(key));
        let mut ghosts: Vec<_> = ghosts.map(|(key, reads)| (reads.last_ms, key.clone())).collect();
        if let Some(excess) = ghosts.len().checked_sub(2 * (self.keys.len() - ghosts.len()) + GHOSTS_MIN) {
            for (_, key) in ghosts.select_nth_unstable(excess).0 {
                self.keys.remove(key);
            }
        }
        self.pruned_len = self.keys.len();
    }

    fn add(&mut self, now: Duration, key: &Key, count: u32) -> &mut Reads {
        if count > 0 && self.unshared.len() < UNSHARED_MAX {
            let unshared = self.unshared.entry(key.clone()).or_default();
            *unshared = unshared.saturating_add(count);
        }
        let reads = self.entry(key);
        reads.add(now, count);
        reads
    }

    fn entry(&mut self, key: &Key) -> &mut Reads {
        self.changes = self.changes.map(|changes| changes + 1);
        self.keys.entry(key.clone()).or_insert_with(|| self.saved.find(key).map(Reads::unpack).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u64) -> Key {
        Key::new(format!("k{number}")).unwrap()
    }

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_miss_is_one_read_whether_or_not_its_client_reads_the_stored_copy() {
        let mut history = ReadHistory::default();
        for number in 0..3 {
            history.count_fetch(at(10), &key(number));
        }
        history.count_reads(at(11), &key(1), 1);
        history.count_reads(at(60), &key(2), 1);
        assert_eq!([0, 1, 2].map(|number| history.of(&key(number)).count()), [1, 1, 2]);
    }

    #[test]
    fn reads_at_two_replicas_add_up_and_are_not_echoed() {
        let mut one = ReadHistory::default();
        let mut other = ReadHistory::default();
        one.count_reads(at(1), &key(0), 3);
        other.count_reads(at(1), &key(0), 4);
        let reports = [one.take_reports(at(2)), other.take_reports(at(2))];
        other.merge(at(2), &key(0), reports[0][0].1);
        one.merge(at(2), &key(0), reports[1][0].1);
        assert_eq!((one.of(&key(0)).count(), other.of(&key(0)).count()), (7, 7));
        assert_eq!(one.take_reports(at(3)), []);
    }

    #[test]
    fn an_absurd_report_is_capped() {
        let mut history = ReadHistory::default();
        history.merge(at(1), &key(0), ReadReport { new: u32::MAX, count: u32::MAX, age_ms: u64::MAX });
        assert_eq!((history.of(&key(0)).count(), history.of(&key(0)).rate(at(1))), (COUNT_MAX, 0));
    }

    #[test]
    fn past_popularity_fades() {
        let mut history = ReadHistory::default();
        history.count_reads(at(0), &key(0), 1_000_000);
        for hour in 0..100 {
            history.count_reads(at(hour * 3_600), &key(1), 1);
        }
        assert!(history.of(&key(0)).rate(at(360_000)) < history.of(&key(1)).rate(at(360_000)));
    }

    #[test]
    fn the_rate_survives_a_restart() {
        let reads = Reads::new(at(500), COUNT_MAX, at(400));
        assert_eq!(Reads::unpack(reads.pack(at(500))).rate(at(7)), reads.rate(at(507)));
    }

    #[test]
    fn pruning_keeps_held_keys_and_the_newest_others() {
        let mut history = ReadHistory::default();
        for number in 0..5_000 {
            history.count_fetch(at(number), &key(number));
        }
        history.prune(|held| *held == key(0));
        assert_eq!(history.keys.len(), 3 + GHOSTS_MIN);
        assert_eq!([0, 1, 4_999].map(|number| history.of(&key(number)).count()), [1, 0, 1]);
    }
}
