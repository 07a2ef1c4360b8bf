//! Group commit for one durable actor (pure): which calls share a save, and what each may be told.
//!
//! ```text
//!   handlers   |-1-|-2-|-3-|      |-4-|
//!   rounds         |--save 1--|--save 2, 3--|--check 4--|
//! ```
//!
//! A round starts after its calls were handled, and succeeds only if the store still has the version that they built on. All of them
//! take effect at that moment, in order, so calls are linearizable however many instances run.
//!
//! Messages and recorded outcomes are read beside all this. A [`RowRead`] follows the load, so the version check covers the writes of other
//! instances. It is void once this instance changes its rows, so a message that is read twice is handled once.

#[cfg(test)]
mod model;

use std::{collections::BTreeSet, sync::Arc};

use super::change::{Change, RowSet};

/// Further handlers wait once the next round has this much beside the state, so that one statement can save it.
const ROUND_BYTES_MAX: usize = 2 << 20;

/// One read of rows from the store.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RowRead {
    pub(crate) rows: RowSet,
    number: u64,
}

/// Identifies a loaded state. A failed round makes that worthless.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Epoch(u64);

/// One request to the store: a write, or a check of the version if no call has changed anything.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Round<C> {
    pub(crate) expected: u64,
    pub(crate) change: Option<Arc<Change>>,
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
    is_loaded: bool,
    /// The change of the running round.
    writing: Option<Arc<Change>>,
    next_bytes: usize,
    valid_reads: BTreeSet<RowRead>,
    reads_begun: u64,
}

impl<C> Commits<C> {
    pub(crate) fn new() -> Self {
        Self {
            epoch: Epoch::default(),
            next: Round { expected: 0, change: None, calls: Vec::new() },
            is_running: false,
            is_loaded: false,
            writing: None,
            next_bytes: 0,
            valid_reads: BTreeSet::new(),
            reads_begun: 0,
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
        epoch == self.epoch && self.writing.is_none() && self.next.change.is_none()
    }

    pub(crate) fn loaded(&mut self, version: u64) -> Epoch {
        assert!(!self.is_running, "the state is loaded only before the first round, or after a failed one");
        self.next.expected = version;
        self.is_loaded = true;
        self.void_reads();
        self.epoch
    }

    pub(crate) fn is_next_round_full(&self) -> bool {
        self.next_bytes >= ROUND_BYTES_MAX
    }

    /// Starts a read. Returns `None` if it has to wait for a load, or for the save of a change of these rows.
    pub(crate) fn begin_read(&mut self, rows: RowSet) -> Option<RowRead> {
        let mut unsaved = self.writing.iter().chain(&self.next.change);
        if !self.is_loaded || unsaved.any(|change| change.outdates(&rows)) {
            return None;
        }
        self.reads_begun += 1;
        let read = RowRead { rows, number: self.reads_begun };
        self.valid_reads.insert(read.clone());
        Some(read)
    }

    /// Returns whether the next handler may rely on what `read` has found.
    pub(crate) fn is_valid(&self, read: &RowRead) -> bool {
        self.valid_reads.contains(read)
    }

    pub(crate) fn end_read(&mut self, read: &RowRead) {
        self.valid_reads.remove(read);
    }

    pub(crate) fn void_reads(&mut self) {
        self.valid_reads.clear();
    }

    /// Adds a call to the next round. If it is for a message of the read `basis`, that stays valid only if it has consumed the message.
    pub(crate) fn handled(
        &mut self,
        epoch: Epoch,
        call: C,
        change: Option<Change>,
        basis: Option<&RowRead>,
    ) -> Admitted<C> {
        if epoch != self.epoch {
            return Admitted::Outdated(call);
        }
        self.next.calls.push(call);
        let basis = basis.and_then(|read| self.valid_reads.take(read));
        if let Some(change) = change {
            self.void_outdated(&change);
            self.valid_reads.extend(basis);
            self.next_bytes += change.row_bytes();
            Arc::make_mut(self.next.change.get_or_insert_default()).append(change);
        }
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
        self.is_loaded = false;
        self.void_reads();
        self.take().calls
    }

    /// Looks up the reads of outcomes by key, because each waiting call may have one. Those of queues are few, and sort first.
    fn void_outdated(&mut self, change: &Change) {
        let of_queues = self.valid_reads.iter().take_while(|read| matches!(read.rows, RowSet::Queue(_)));
        let mut outdated: Vec<RowRead> = of_queues.filter(|read| change.outdates(&read.rows)).cloned().collect();
        for key in change.outcomes.keys() {
            let bound = |number| RowRead { rows: RowSet::Outcome(key.clone()), number };
            outdated.extend(self.valid_reads.range(bound(0)..bound(u64::MAX)).cloned());
        }
        for read in &outdated {
            self.end_read(read);
        }
    }

    fn take(&mut self) -> Round<C> {
        self.writing = self.next.change.clone().filter(|_| self.is_running);
        self.next_bytes = 0;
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
    use crate::core::app::change::StateChange;

    fn delete() -> Option<Change> {
        Some(Change::of_state(StateChange::Delete))
    }

    #[test]
    fn calls_share_the_next_round_and_a_failure_voids_what_built_on_it() {
        let mut commits = Commits::new();
        let epoch = commits.loaded(7);
        assert_eq!(
            commits.handled(epoch, 1, None, None),
            Admitted::Start(Round { expected: 7, change: None, calls: vec![1] })
        );
        assert_eq!(commits.handled(epoch, 2, delete(), None), Admitted::Queued);
        assert_eq!(commits.handled(epoch, 3, None, None), Admitted::Queued);
        assert_eq!(
            commits.succeeded(7),
            Some(Round { expected: 7, change: delete().map(Arc::new), calls: vec![2, 3] })
        );
        commits.handled(epoch, 4, delete(), None);
        assert_eq!(commits.failed(), [4]);
        assert_eq!(commits.handled(epoch, 5, None, None), Admitted::Outdated(5));
        let epoch = commits.loaded(9);
        assert_eq!(
            commits.handled(epoch, 6, None, None),
            Admitted::Start(Round { expected: 9, change: None, calls: vec![6] })
        );
    }
}
