//! Findings about members whose disks take no new keys.

use super::finding::{Finding, Severity};
use crate::core::membership::{Member, MemberState, View};

/// A cache that evicts keeps accepting keys, however much of its disk it uses. So this names only disks that eviction does not relieve.
pub(super) fn diagnose(view: &View) -> Vec<Finding> {
    // A small disk beside larger ones stays full by design.
    let (severity, consequence) = match view.accepting().next() {
        Some(_) => (Severity::Note, "other nodes take them"),
        None => (Severity::Warning, "they come from the origin each time, and fail in an outage"),
    };
    let finding = |member: &Member| Finding {
        severity,
        kind: "full",
        node: Some(member.name.clone()),
        message: format!("{} takes no new keys because its disk is full; {consequence}", member.name),
        advice: "delete other files from that disk, `unpin` keys, or give it a larger disk or --cache-size",
    };
    view.alive().filter(|member| is_full(member)).map(finding).collect()
}

fn is_full(member: &Member) -> bool {
    let stores_keys = member.is_eligible() && !member.has_no_data();
    stores_keys && member.state == MemberState::Serving && !member.accepting && member.degraded.is_none()
}
