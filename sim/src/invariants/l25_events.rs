//! 25: what a node tells of its copies, one event after the other, leads to what it has.

use std::collections::BTreeMap;

use datad_gossip::{Event, admin::HoldingState, key::Key};

use crate::model::{CoreSeen, Violation};

/// Replays the events of each node since its last start, and compares the result with its claims. Keys that were on its
/// disk when it started, and that nothing happened to since, are in no event.
///
/// # Errors
/// An event is missing, or says what is not true.
pub fn check(core: &CoreSeen) -> Result<(), Violation> {
    for (name, events) in &core.told {
        let Some(node) = core.seen.iter().find(|seen| seen.name == *name) else { continue };
        let held = replay(events);
        for located in &node.located {
            let claims = located.holders.iter().any(|holding| {
                holding.node == *name && matches!(holding.state, HoldingState::Ready | HoldingState::Stale)
            });
            if held.get(&located.key).is_some_and(|held| *held != claims) {
                let told = if claims { "lost" } else { "has" };
                let key = &located.key;
                return Err(Violation::liveness(
                    25,
                    format!("the event log says that {name} {told} {key}, but its claim says otherwise"),
                ));
            }
        }
    }
    Ok(())
}

/// Whether the node has each key that its events are about.
fn replay(events: &[Event]) -> BTreeMap<&Key, bool> {
    let mut held = BTreeMap::new();
    for event in events {
        match (&event.key, event.holds()) {
            (Some(key), Some(holds)) => drop(held.insert(key, holds)),
            _ if event.event == "started" => held.clear(),
            _ => {}
        }
    }
    held
}
