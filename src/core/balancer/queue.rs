//! The queue of this node's repairs and moves (pure).
//!
//! Repairs go before moves. The queue holds keys rather than plans, because a plan may be outdated when its turn comes.
//! It is bounded: keys that do not fit are found by another sweep as soon as there is space.
//! The concurrency limit counts transfers: one key of any size, or a batch of small ones.

use std::collections::{BTreeMap, BTreeSet};

use crate::key::Key;

/// The most keys in a batch. It has at most 3 MiB then, which is less than a single key may have.
pub(crate) const BATCH_KEYS_MAX: usize = 32;

/// The urgency of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// The key has too few replicas.
    Repair,
    /// All its replicas exist elsewhere; it only moves here.
    Move,
}

/// What runs in one place of the concurrency limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Transfer {
    Single(Key),
    /// Keys that may be small. Those that are not must be [put back](Queue::put_back).
    Batch(Vec<Key>),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct TransferId(u64);

/// The waiting and the running keys.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    transfers_max: usize,
    waiting_max: usize,
    repairs: BTreeSet<Key>,
    moves: BTreeSet<Key>,
    /// Waiting keys that a batch has not brought.
    unbatched: BTreeSet<Key>,
    running: BTreeMap<Key, (TransferId, Urgency)>,
    /// The number of running keys of each transfer.
    transfers: BTreeMap<TransferId, usize>,
    last_transfer: TransferId,
    refused: bool,
}

impl Queue {
    /// Creates a queue with limits on running transfers and on waiting keys.
    pub(crate) fn new(transfers_max: usize, waiting_max: usize) -> Self {
        Self { transfers_max, waiting_max, ..Self::default() }
    }

    /// Adds a key that is wanted here.
    pub(crate) fn want(&mut self, key: Key, urgency: Urgency) {
        self.repairs.remove(&key);
        self.moves.remove(&key);
        if self.running.contains_key(&key) {
            return;
        }
        if self.waiting() >= self.waiting_max {
            self.unbatched.remove(&key);
            self.refused = true;
            return;
        }
        match urgency {
            Urgency::Repair => self.repairs.insert(key),
            Urgency::Move => self.moves.insert(key),
        };
    }

    /// Removes a key that is not wanted any more. A running update continues.
    pub(crate) fn forget(&mut self, key: &Key) {
        self.repairs.remove(key);
        self.moves.remove(key);
        self.unbatched.remove(key);
    }

    /// Returns the next transfer, if the concurrency limit allows. Consecutive keys that `may_batch` form a batch, and a lone one
    /// does not wait for others. Each key counts as running until [`Queue::finished`].
    pub(crate) fn next(&mut self, may_batch: impl Fn(&Key) -> bool) -> Option<Transfer> {
        if self.transfers.len() >= self.transfers_max {
            return None;
        }
        let waiting = self.repairs.iter().chain(&self.moves).take(BATCH_KEYS_MAX);
        let batch_keys = waiting.take_while(|key| !self.unbatched.contains(*key) && may_batch(key)).count();
        self.last_transfer.0 += 1;
        if batch_keys < 2 {
            return self.start_first().map(Transfer::Single);
        }
        Some(Transfer::Batch((0..batch_keys).filter_map(|_| self.start_first()).collect()))
    }

    /// Adds the most urgent key to the last transfer.
    fn start_first(&mut self) -> Option<Key> {
        let (key, urgency) = match self.repairs.pop_first() {
            Some(key) => (key, Urgency::Repair),
            None => (self.moves.pop_first()?, Urgency::Move),
        };
        self.unbatched.remove(&key);
        self.running.insert(key.clone(), (self.last_transfer, urgency));
        *self.transfers.entry(self.last_transfer).or_default() += 1;
        Some(key)
    }

    /// Records that no update of this key runs any more. A transfer ends with its last key.
    pub(crate) fn finished(&mut self, key: &Key) {
        let Some((transfer, _)) = self.running.remove(key) else { return };
        let keys = self.transfers.get_mut(&transfer).expect("a running key has a transfer");
        *keys -= 1;
        if *keys == 0 {
            self.transfers.remove(&transfer);
        }
    }

    /// Takes a key out of its batch, to wait for a transfer of its own.
    pub(crate) fn put_back(&mut self, key: Key) {
        let Some(&(_, urgency)) = self.running.get(&key) else { return };
        self.finished(&key);
        self.unbatched.insert(key.clone());
        self.want(key, urgency);
    }

    /// Returns true once when there is space again for keys that did not fit.
    pub(crate) fn take_refused(&mut self) -> bool {
        self.waiting() < self.waiting_max / 2 && std::mem::take(&mut self.refused)
    }

    /// Returns how many keys come before this one, if it waits.
    pub(crate) fn ahead_of(&self, key: &Key) -> Option<usize> {
        // A linear scan is fine, because only operators ask for this.
        let place = |waiting: &BTreeSet<Key>| waiting.contains(key).then(|| waiting.range::<Key, _>(..key).count());
        place(&self.repairs).or_else(|| place(&self.moves).map(|place| self.repairs.len() + place))
    }

    /// Returns whether an update of the key runs.
    pub(crate) fn is_running(&self, key: &Key) -> bool {
        self.running.contains_key(key)
    }

    /// Returns the number of waiting keys.
    pub(crate) fn waiting(&self) -> usize {
        self.repairs.len() + self.moves.len()
    }

    /// Returns the number of running keys.
    pub(crate) fn running(&self) -> usize {
        self.running.len()
    }

    /// Returns whether there is nothing to do.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting() == 0 && self.running.is_empty() && !self.refused
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> Key {
        Key::new(text).unwrap()
    }

    fn next(queue: &mut Queue) -> Option<Key> {
        match queue.next(|_| false)? {
            Transfer::Single(key) => Some(key),
            Transfer::Batch(keys) => panic!("{keys:?} may not be batched"),
        }
    }

    fn wanting(transfers_max: usize, names: &str) -> Queue {
        let mut queue = Queue::new(transfers_max, 99);
        for name in names.split(' ') {
            queue.want(key(name), Urgency::Repair);
        }
        queue
    }

    fn batch(names: &str) -> Option<Transfer> {
        Some(Transfer::Batch(names.split(' ').map(key).collect()))
    }

    #[test]
    fn a_batch_is_one_transfer_until_its_last_key_has_finished() {
        let mut queue = wanting(1, "a b repository z");
        let is_file = |key: &Key| key.as_str() != "repository";
        assert_eq!(queue.next(is_file), batch("a b"));
        queue.finished(&key("a"));
        assert_eq!(queue.next(is_file), None);
        queue.finished(&key("b"));
        assert_eq!(queue.next(is_file), Some(Transfer::Single(key("repository"))));
        queue.finished(&key("repository"));
        assert_eq!(queue.next(is_file), Some(Transfer::Single(key("z"))), "a lone key does not wait");
    }

    #[test]
    fn a_batch_is_bounded_and_takes_repairs_first() {
        let mut queue = wanting(2, "z");
        for number in 10..50 {
            queue.want(key(&number.to_string()), Urgency::Move);
        }
        let Some(Transfer::Batch(keys)) = queue.next(|_| true) else { panic!("no batch") };
        assert_eq!((keys.len(), &keys[0], queue.running()), (BATCH_KEYS_MAX, &key("z"), BATCH_KEYS_MAX));
    }

    #[test]
    fn keys_that_a_batch_has_not_brought_run_alone_and_within_the_limit() {
        let mut queue = wanting(1, "a b c");
        assert_eq!(queue.next(|_| true), batch("a b c"));
        queue.put_back(key("a"));
        queue.put_back(key("b"));
        queue.want(key("a"), Urgency::Repair);
        assert_eq!(queue.next(|_| true), None);
        queue.finished(&key("c"));
        for name in ["a", "b"] {
            assert_eq!(queue.next(|_| true), Some(Transfer::Single(key(name))));
            assert_eq!(queue.next(|_| true), None);
            queue.finished(&key(name));
        }
        assert!(queue.is_empty() && queue.unbatched.is_empty() && queue.transfers.is_empty());
    }

    #[test]
    fn repairs_go_first_and_no_more_run_than_allowed() {
        let mut queue = Queue::new(2, 9);
        queue.want(key("a"), Urgency::Move);
        queue.want(key("b"), Urgency::Move);
        queue.want(key("z"), Urgency::Repair);
        assert_eq!([next(&mut queue), next(&mut queue), next(&mut queue)], [Some(key("z")), Some(key("a")), None]);
        assert_eq!((queue.waiting(), queue.running()), (1, 2));
        assert_eq!((queue.is_running(&key("a")), queue.ahead_of(&key("a"))), (true, None));
        queue.want(key("c"), Urgency::Repair);
        assert_eq!((queue.ahead_of(&key("c")), queue.ahead_of(&key("b"))), (Some(0), Some(1)));
        queue.forget(&key("c"));
        queue.finished(&key("z"));
        assert_eq!(next(&mut queue), Some(key("b")));
    }

    #[test]
    fn a_key_waits_once_and_not_while_it_runs() {
        let mut queue = Queue::new(1, 9);
        queue.want(key("a"), Urgency::Move);
        queue.want(key("a"), Urgency::Repair);
        assert_eq!(queue.waiting(), 1);
        next(&mut queue).unwrap();
        queue.want(key("a"), Urgency::Repair);
        assert_eq!(queue.waiting(), 0);
        queue.finished(&key("a"));
        assert!(queue.is_empty());
    }

    #[test]
    fn a_key_that_is_not_wanted_any_more_does_not_run() {
        let mut queue = Queue::new(1, 9);
        queue.want(key("a"), Urgency::Repair);
        queue.forget(&key("a"));
        assert_eq!(next(&mut queue), None);
    }

    #[test]
    fn refused_keys_are_looked_for_when_there_are_places() {
        let mut queue = Queue::new(usize::MAX, 100);
        for number in 0..=100 {
            queue.want(key(&number.to_string()), Urgency::Repair);
        }
        assert_eq!(queue.waiting(), 100);
        assert!(!queue.take_refused(), "there is no place yet");
        while let Some(key) = next(&mut queue) {
            queue.finished(&key);
        }
        assert!(!queue.is_empty());
        assert!(queue.take_refused());
        assert!(!queue.take_refused());
        assert!(queue.is_empty());
    }
}
