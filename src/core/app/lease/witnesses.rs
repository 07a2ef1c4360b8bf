//! Notices when nobody is left to tell a member what it has missed.
//!
//! While a member is paused, its peers may invalidate without it. These peers are its *witnesses*: only they have a record of what it has
//! missed, and they lose that record when they restart.

use std::collections::BTreeSet;

use crate::core::app::group::Participant;

/// The peers from before a gap, until the member has compared numbers with them.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct Witnesses {
    /// After a short gap, a comparison with any one of these is enough. Otherwise all members on a busy machine would empty their caches
    /// whenever one member dies.
    any: BTreeSet<Participant>,
    /// After a long gap, each of these is needed, because the others may have been paused too.
    all: BTreeSet<Participant>,
}

impl Witnesses {
    /// Records a gap, before which the member has seen `peers`.
    pub(super) fn note_gap(&mut self, peers: &BTreeSet<Participant>, is_long: bool) {
        // A peer that has appeared after an earlier gap knows nothing about that one.
        if self.any.is_empty() {
            self.any.clone_from(peers);
        }
        if is_long {
            self.all.extend(peers.iter().cloned());
        }
    }

    /// Records that `peer` has told the member all that it knows.
    pub(super) fn note_comparison(&mut self, peer: &Participant) {
        if self.any.contains(peer) {
            self.any.clear();
        }
        self.all.remove(peer);
    }

    /// Lists those that the member still needs.
    pub(super) fn missing(&self) -> impl Iterator<Item = &Participant> {
        self.any.iter().chain(&self.all)
    }
}
