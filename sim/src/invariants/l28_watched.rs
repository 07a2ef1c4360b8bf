//! 28: who reads what changes ends with the present state, however slow it was.

use datad_gossip::admin::HoldingState;

use crate::model::{CoreSeen, Violation};

/// Compares what the reader at each node has read last of each key with what the node knows.
///
/// # Errors
/// A change is missing.
pub fn check(core: &CoreSeen) -> Result<(), Violation> {
    for (name, read) in &core.read {
        let Some(node) = core.seen.iter().find(|seen| seen.name == *name) else { continue };
        for located in &node.located {
            let key = &located.key;
            let known = &located.holders;
            let holders = read.holders.get(key).map_or(&[][..], Vec::as_slice);
            if holders != known.as_slice() {
                let detail = format!(
                    "a watcher on {name} last saw the holders {holders:?} for {key}, but the current \
                         holders are {known:?}"
                );
                return Err(Violation::liveness(28, detail));
            }
            let owned = read.owned.contains(key);
            let owners = &located.owners;
            if known.iter().any(|holding| holding.state != HoldingState::Failed) && owned != owners.contains(name) {
                let detail = format!(
                    "a watcher on {name} last saw owned={owned} for {key}, but the current owners are {owners:?}"
                );
                return Err(Violation::liveness(28, detail));
            }
        }
    }
    Ok(())
}
