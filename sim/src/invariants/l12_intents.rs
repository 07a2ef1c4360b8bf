//! 12: once healed, the core has the same pins everywhere, and the last acknowledged intent holds.

use std::collections::{BTreeMap, BTreeSet};

use datad_gossip::key::{Key, NodeName};

use crate::model::{CoreSeen, Intended, RequestKind, Violation, covers};

/// Compares the pins of all nodes with each other and with the acknowledged intents.
///
/// # Errors
/// They differ.
pub fn check(core: &CoreSeen, intents: &[Intended]) -> Result<(), Violation> {
    let differ = |detail: String| Err(Violation::liveness(12, detail));
    let mut first: Option<BTreeMap<Key, usize>> = None;
    for (name, _, pins) in core.words()? {
        let pins: BTreeMap<Key, usize> = pins.iter().map(|pin| (pin.key.clone(), pin.replicas)).collect();
        let of_first = first.get_or_insert_with(|| pins.clone());
        if *of_first != pins {
            return differ(format!("{name} has the pins {pins:?}, but another node has {of_first:?}"));
        }
    }
    let pins = first.unwrap_or_default();
    for node in core.all()? {
        for (key, located) in core.keys.iter().zip(&node.located) {
            if located.pinned != pins.keys().any(|pinned| covers(pinned, key)) {
                let name = &node.name;
                let pinned = located.pinned;
                return differ(format!("{name} reports pinned={pinned} for {key}, but the pins are {pins:?}"));
            }
        }
    }
    let keys: BTreeSet<&Key> = intents.iter().map(|intended| &intended.key).collect();
    for key in keys {
        let Some(last) = undisputed(core, intents, key) else { continue };
        if (last.kind == RequestKind::Pin) != pins.contains_key(key) {
            return differ(format!(
                "the pinned replica count of {key} is {:?}, but the last acknowledged intent is {last:?}",
                pins.get(key)
            ));
        }
    }
    Ok(())
}

/// The last intent about `key`, if it was acknowledged, no other was in progress at the same time,
/// one of the disks of the core that it was on has not been lost since, and the clocks can tell
/// that it was the last: they are right, or the node that recorded it knew the earlier ones.
fn undisputed<'a>(core: &CoreSeen, intents: &'a [Intended], key: &Key) -> Option<&'a Intended> {
    let mut uttered = intents.iter().filter(|intended| intended.key == *key).rev();
    let last = uttered.next()?;
    let (_, confirmed) = last.ended.as_ref()?;
    let is_kept = |name: &NodeName| core.kept_disk_since(name, last.began);
    let knew = |other: &Intended, known: &[NodeName]| {
        known.iter().any(|name| confirmed.contains(name) && core.kept_disk_since(name, other.began))
    };
    let before = |other: &Intended| {
        let Some((ended, known)) = &other.ended else { return false };
        *ended < last.began && (core.clocks_are_right || knew(other, known))
    };
    (uttered.all(before) && confirmed.iter().any(is_kept)).then_some(last)
}
