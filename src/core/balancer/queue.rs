//! The queue of this node's repairs and moves (pure).
//!
//! Repairs go before moves. The queue holds keys rather than plans, because a plan may be outdated when its turn comes.
//! It is bounded: keys that do not fit are found by another sweep as soon as there is space.

use std::collections::BTreeSet;

use crate::key::Key;

/// The urgency of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// The key has too few replicas.
    Repair,
    /// All its replicas exist elsewhere; it only moves here.
    Move,
}

/// The waiting and the running keys.
#[derive(Debug)]
pub(crate) struct Queue {
    running_max: usize,
    waiting_max: usize,
    repairs: BTreeSet<Key>,
    moves: BTreeSet<Key>,
    running: BTreeSet<Key>,
    refused: bool,
}

impl Queue {
    /// Creates a queue with limits on running and waiting keys.
    pub(crate) fn new(running_max: usize, waiting_max: usize) -> Self {
        let repairs = BTreeSet::new();
        let moves = BTreeSet::new();
        let running = BTreeSet::new();
        Self { running_max, waiting_max, repairs, moves, running, refused: false }
    }

    /// Adds a key that is wanted here.
    pub(crate) fn want(&mut self, key: Key, urgency: Urgency) {
        self.forget(&key);
        if self.running.contains(&key) {
            return;
        }
        if self.waiting() >= self.waiting_max {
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
    }

    /// Returns the next key, if the concurrency limit allows. It counts as running until [`Queue::finished`].
    pub(crate) fn next(&mut self) -> Option<Key> {
        if self.running.len() >= self.running_max {
            return None;
        }
        let key = self.repairs.pop_first().or_else(|| self.moves.pop_first())?;
        self.running.insert(key.clone());
        Some(key)
    }

    /// Records that no update of this key runs any more.
    pub(crate) fn finished(&mut self, key: &Key) {
        self.running.remove(key);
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
        self.running.contains(key)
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

    #[test]
    fn repairs_go_first_and_no_more_run_than_allowed() {
        let mut queue = Queue::new(2, 9);
        queue.want(key("a"), Urgency::Move);
        queue.want(key("b"), Urgency::Move);
        queue.want(key("z"), Urgency::Repair);
        assert_eq!([queue.next(), queue.next(), queue.next()], [Some(key("z")), Some(key("a")), None]);
        assert_eq!((queue.waiting(), queue.running()), (1, 2));
        assert_eq!((queue.is_running(&key("a")), queue.ahead_of(&key("a"))), (true, None));
        queue.want(key("c"), Urgency::Repair);
        assert_eq!((queue.ahead_of(&key("c")), queue.ahead_of(&key("b"))), (Some(0), Some(1)));
        queue.forget(&key("c"));
        queue.finished(&key("z"));
        assert_eq!(queue.next(), Some(key("b")));
    }

    #[test]
    fn a_key_waits_once_and_not_while_it_runs() {
        let mut queue = Queue::new(1, 9);
        queue.want(key("a"), Urgency::Move);
        queue.want(key("a"), Urgency::Repair);
        assert_eq!(queue.waiting(), 1);
        queue.next().unwrap();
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
        assert_eq!(queue.next(), None);
    }

    #[test]
    fn refused_keys_are_looked_for_when_there_are_places() {
        let mut queue = Queue::new(usize::MAX, 100);
        for number in 0..=100 {
            queue.want(key(&number.to_string()), Urgency::Repair);
        }
        assert_eq!(queue.waiting(), 100);
        assert!(!queue.take_refused(), "there is no place yet");
        while let Some(key) = queue.next() {
            queue.finished(&key);
        }
        assert!(!queue.is_empty());
        assert!(queue.take_refused());
        assert!(!queue.take_refused());
        assert!(queue.is_empty());
    }
}
