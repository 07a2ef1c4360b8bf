//! Wrong acts that no check has reported.

use std::{collections::BTreeMap, time::Duration};

use datad_gossip::key::Key;

/// When nodes first did what a check forbids, even if faults excused it then. It is the onset of a later violation.
#[derive(Debug, Default)]
pub(super) struct FirstSeen {
    /// Copies took all updaters of a node.
    pub(super) all_copied: Option<Duration>,
    /// The upstream said that it lacks this key, and a node asked again too soon.
    pub(super) asked_again: BTreeMap<Key, Duration>,
}
