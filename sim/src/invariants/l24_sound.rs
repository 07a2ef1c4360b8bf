//! 24: once healed, no node claims a copy that its disk has damaged or lost, and none counts a sound one as damaged.

use std::time::Duration;

use datad_gossip::key::{Key, NodeName};

use crate::model::{CoreSeen, Onset, Violation};

/// Compares the claims of each node for its own data with the truth. `checked` tells when a node first read a copy that
/// was damaged.
///
/// # Errors
/// Damage was not found, or its end was not.
pub fn check(core: &CoreSeen, checked: impl Fn(&NodeName, &Key) -> Option<Duration>) -> Result<(), Violation> {
    for node in &core.seen {
        let claims = |at: usize| node.ready(at).any(|name| *name == node.name);
        let unnoticed = core.keys.iter().enumerate().find(|(at, _)| core.lost[*at].contains(&node.name) && claims(*at));
        if let Some((_, key)) = unnoticed {
            let detail = format!("{} has not noticed that its copy of {key} is damaged", node.name);
            let onset = checked(&node.name, key).map_or(Onset::Unknown, Onset::Since);
            return Err(Violation { onset, ..Violation::liveness(24, detail) });
        }
    }
    let is_sound = |name| !core.lost.iter().any(|losers| losers.contains(name));
    match core.words()?.find(|(name, status, _)| status.damaged > 0 && is_sound(*name)) {
        Some((name, ..)) => Err(Violation::liveness(24, format!("{name} reports an intact copy as damaged"))),
        None => Ok(()),
    }
}
