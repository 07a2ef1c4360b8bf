//! Chooses where a stopping node copies the keys that no remaining node holds (pure).

use std::collections::BTreeSet;

use super::eviction::LastCopyRule;
use crate::key::{Key, NodeName};

/// The most nodes that stay and are asked to copy one key.
const ATTEMPTS_MAX: usize = 3;

/// A key that only the stopping node holds.
pub(crate) struct KeyAtRisk<'a> {
    pub(crate) key: &'a Key,
    pub(crate) is_pinned: bool,
    pub(crate) rule: LastCopyRule,
    /// The nodes that stay and accept keys, in the order of the ring.
    pub(crate) candidates: Vec<&'a NodeName>,
    /// Those that have failed to copy it.
    pub(crate) asked: Vec<&'a NodeName>,
}

/// Returns the next node for each key. One that may be evicted goes only to a `spacious` node, or each restart in a full cache
/// would displace as many keys as it hands off. While pins are left, other keys wait.
pub(crate) fn plan_last_copies<'a>(
    keys: impl Iterator<Item = KeyAtRisk<'a>>,
    spacious: &BTreeSet<NodeName>,
) -> Vec<(Key, NodeName)> {
    let mut pins = Vec::new();
    let mut others = Vec::new();
    for at_risk in keys.filter(|at_risk| at_risk.asked.len() < ATTEMPTS_MAX) {
        let mut unasked = at_risk.candidates.into_iter().filter(|node| !at_risk.asked.contains(node));
        if let Some(node) = unasked.find(|node| at_risk.rule == LastCopyRule::Keep || spacious.contains(*node)) {
            let copies = if at_risk.is_pinned { &mut pins } else { &mut others };
            copies.push((at_risk.key.clone(), node.clone()));
        }
    }
    if pins.is_empty() { others } else { pins }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_keys_wait_until_a_pin_has_no_candidate_left() {
        let nodes = ["a", "b"].map(|name| NodeName::new(name).unwrap());
        let [other, pin] = ["other", "pin"].map(|name| Key::new(name).unwrap());
        let plan = |failures| {
            let keys = [&other, &pin].map(|key| KeyAtRisk {
                key,
                is_pinned: *key == pin,
                rule: LastCopyRule::Keep,
                candidates: nodes.iter().collect(),
                asked: nodes.iter().take(if *key == pin { failures } else { 0 }).collect(),
            });
            plan_last_copies(keys.into_iter(), &BTreeSet::new())
        };
        assert_eq!(plan(0), [(pin.clone(), nodes[0].clone())]);
        assert_eq!(plan(1), [(pin.clone(), nodes[1].clone())]);
        assert_eq!(plan(2), [(other.clone(), nodes[0].clone())]);
    }
}
