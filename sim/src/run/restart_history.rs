//! What the properties about stops and restarts remember of a run.

use std::time::Duration;

use datad_gossip::key::Key;

use crate::{
    invariants::s40_members_kept::Listed,
    model::RequestKind,
    script::{FaultKind, Script},
};

#[derive(Default)]
pub(super) struct Restarts {
    pub(super) machines: Vec<History>,
    /// When the cluster was last calm, and the keys that it held then.
    pub(super) calm: Option<(Duration, Vec<Key>)>,
    /// Whether disks, links and the upstream are quick and sound. Otherwise the deadlines of these properties do not apply.
    pub(super) is_plain: bool,
    /// Whether pins and keys are never taken back.
    pub(super) only_adds: bool,
}

/// What one machine's node has done since it got its disk.
#[derive(Default)]
pub(super) struct History {
    pub(super) disk_lost: Option<Duration>,
    /// The start of the last process that was ready.
    pub(super) ready_process: Option<Duration>,
    /// Since when it has been ready beside another member.
    pub(super) accompanied_since: Option<Duration>,
    pub(super) was_member: bool,
    pub(super) listed: Listed,
}

impl Restarts {
    pub(super) fn new(script: &Script, has_own_data: bool) -> Self {
        use FaultKind::{Change, Crash, Cut, Join, Leave, Remove, Roll};
        let Script { data, node, .. } = script;
        let is_simple = |kind: &FaultKind| {
            matches!(
                kind,
                Change { .. } | Crash { .. } | Cut { .. } | Join { .. } | Leave { .. } | Remove { .. } | Roll { .. }
            )
        };
        let delays = data.fetch_long + data.scan_pause + data.write_pause + data.remove_max;
        let has_limits =
            data.disk_bytes.is_some() || !node.origin_limits.is_empty() || script.network.bytes_per_second > 0;
        let is_plain = script.faults.iter().all(|fault| is_simple(&fault.kind))
            && script.sicknesses.iter().all(|sickness| sickness.kind.is_of_addresses())
            && delays.is_zero()
            && data.followed.is_none()
            && !has_limits
            && !has_own_data;
        Self {
            machines: script.machines().iter().map(|_| History::default()).collect(),
            calm: None,
            is_plain,
            only_adds: script
                .requests
                .iter()
                .all(|request| !request.what.is_intent() || request.what == RequestKind::Pin),
        }
    }
}
