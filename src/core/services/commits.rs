//! Group commit for one durable actor (pure): which calls share a save, and what each may be told.
//!
//! ```text
//!   handlers   |-1-|-2-|-3-|      |-4-|
//!   rounds         |--save 1--|--save 2, 3--|--check 4--|
//! ```
//!
//! A round starts after its calls were handled, and succeeds only if the store still has the version that they built on. All of them
//! take effect at that moment, in order, so calls are linearizable however many instances run.

use bytes::Bytes;

/// What a call has done to the state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Change {
    Save(Bytes),
    Delete,
}

/// Identifies a loaded state. A failed round makes that worthless.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Epoch(u64);

/// One request to the store: a write, or a check of the version if no call has changed anything.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Round<C> {
    pub(crate) expected: u64,
    pub(crate) change: Option<Change>,
    pub(crate) calls: Vec<C>,
}

/// What becomes of a call that has been handled.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Admitted<C> {
    /// No round was running. Run this one, and then those that follow.
    Start(Round<C>),
    Queued,
    /// Its state was given up while its handler ran.
    Outdated(C),
}

#[derive(Debug)]
pub(crate) struct Commits<C> {
    epoch: Epoch,
    next: Round<C>,
    is_running: bool,
    /// Whether the running round has a change.
    is_writing: bool,
}

impl<C> Commits<C> {
    pub(crate) fn new() -> Self {
        Self {
            epoch: Epoch::default(),
            next: Round { expected: 0, change: None, calls: Vec::new() },
            is_running: false,
            is_writing: false,
        }
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the latest version that the store has shown.
    pub(crate) fn version(&self) -> u64 {
        self.next.expected
    }

    /// Returns whether the state of `epoch` has no unsaved change.
    pub(crate) fn is_saved(&self, epoch: Epoch) -> bool {
        epoch == self.epoch && !self.is_writing && self.next.change.is_none()
    }

    pub(crate) fn loaded(&mut self, version: u64) -> Epoch {
        assert!(!self.is_running, "the state is loaded only before the first round, or after a failed one");
        self.next.expected = version;
        self.epoch
    }

    pub(crate) fn handled(&mut self, epoch: Epoch, call: C, change: Option<Change>) -> Admitted<C> {
        if epoch != self.epoch {
            return Admitted::Outdated(call);
        }
        self.next.calls.push(call);
        self.next.change = change.or(self.next.change.take());
        if std::mem::replace(&mut self.is_running, true) { Admitted::Queued } else { Admitted::Start(self.take()) }
    }

    /// Ends a round that has left the store at `version`. Returns the next one.
    pub(crate) fn succeeded(&mut self, version: u64) -> Option<Round<C>> {
        self.next.expected = version;
        self.is_running = !self.next.calls.is_empty();
        let next = self.take();
        self.is_running.then_some(next)
    }

    /// Ends a failed round. Returns the later calls, which built on it and were never sent.
    pub(crate) fn failed(&mut self) -> Vec<C> {
        self.epoch.0 += 1;
        self.is_running = false;
        self.take().calls
    }

    fn take(&mut self) -> Round<C> {
        self.is_writing = self.is_running && self.next.change.is_some();
        Round {
            expected: self.next.expected,
            change: self.next.change.take(),
            calls: std::mem::take(&mut self.next.calls),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_share_the_next_round_and_a_failure_voids_what_built_on_it() {
        let mut commits = Commits::new();
        let epoch = commits.loaded(7);
        assert_eq!(
            commits.handled(epoch, 1, None),
            Admitted::Start(Round { expected: 7, change: None, calls: vec![1] })
        );
        assert_eq!(commits.handled(epoch, 2, Some(Change::Delete)), Admitted::Queued);
        assert_eq!(commits.handled(epoch, 3, None), Admitted::Queued);
        assert_eq!(commits.succeeded(7), Some(Round { expected: 7, change: Some(Change::Delete), calls: vec![2, 3] }));
        commits.handled(epoch, 4, Some(Change::Delete));
        assert_eq!(commits.failed(), [4]);
        assert_eq!(commits.handled(epoch, 5, None), Admitted::Outdated(5));
        let epoch = commits.loaded(9);
        assert_eq!(
            commits.handled(epoch, 6, None),
            Admitted::Start(Round { expected: 9, change: None, calls: vec![6] })
        );
    }
}
