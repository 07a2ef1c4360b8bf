//! The latest versions of one actor, each of which has led to the next by a round of this host.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::core::app::change::StateChange;

/// More than a hot actor saves between two polls of one node.
const VERSIONS_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct History {
    /// The oldest first.
    versions: VecDeque<u64>,
    /// How many of those have an earlier state than the latest.
    outdated: usize,
    /// The latest state, if any version is outdated.
    record: Option<Bytes>,
}

impl History {
    pub(super) fn latest(&self) -> Option<u64> {
        self.versions.back().copied()
    }

    /// Returns whether `version` has the latest state.
    pub(super) fn has_state_of(&self, version: u64) -> bool {
        self.versions.range(self.outdated..).any(|other| *other == version)
    }

    /// Returns the latest version and state, if `version` has an earlier one.
    pub(super) fn state_after(&self, version: u64) -> Option<(u64, Option<Bytes>)> {
        let is_outdated = self.versions.range(..self.outdated).any(|other| *other == version);
        self.latest().filter(|_| is_outdated).map(|latest| (latest, self.record.clone()))
    }

    pub(super) fn record_bytes(&self) -> usize {
        self.record.as_ref().map_or(0, Bytes::len)
    }

    /// Takes in the version that a read has found.
    pub(super) fn observe(&mut self, version: u64) {
        if self.latest() != Some(version) {
            *self = Self { versions: [version].into(), ..Self::default() };
        }
    }

    /// Takes in a round that has led from one version to another.
    pub(super) fn advance(&mut self, (expected, version): (u64, u64), state: &StateChange) {
        self.observe(expected);
        match state {
            StateChange::Keep => {}
            StateChange::Save(record) => self.outdate(Some(record.clone())),
            StateChange::Delete => self.outdate(None),
        }
        self.versions.push_back(version);
        if self.versions.len() > VERSIONS_MAX {
            self.versions.pop_front();
            self.outdated = self.outdated.saturating_sub(1);
        }
    }

    /// Frees the record. A poll with an outdated version then needs a read.
    pub(super) fn forget_record(&mut self) {
        self.versions.drain(..self.outdated);
        self.outdated = 0;
        self.record = None;
    }

    fn outdate(&mut self, record: Option<Bytes>) {
        self.outdated = self.versions.len();
        self.record = record;
    }
}
