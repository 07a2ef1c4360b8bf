//! 31: also while faults last, a node soon knows what the nodes have that it reaches, directly or through others.

use std::{collections::BTreeMap, time::Duration};

use datad_gossip::{
    admin::{HoldingState, Location},
    key::{Key, NodeName},
};

use crate::model::{NodeSeen, Snapshot, Violation};

/// What nodes know of the claims of others.
#[derive(Debug, Default)]
pub struct Spread {
    /// Since when a machine is wrong about a key of another one.
    wrong: BTreeMap<Key, BTreeMap<(usize, usize), Duration>>,
    /// The first check since faults excused that.
    began: Option<Duration>,
}

impl Spread {
    /// Faults excuse what nodes do not know.
    pub fn reset(&mut self) {
        *self = Self::default();
    }

    /// Compares what the first node of each pair knows with what the second one claims.
    ///
    /// # Errors
    /// They differ for longer than `patience`.
    pub fn check(
        &mut self,
        seen: &Snapshot,
        pairs: &[(&NodeSeen, &NodeSeen)],
        patience: Duration,
        has_cut: bool,
    ) -> Result<(), Violation> {
        let began = *self.began.get_or_insert(seen.now);
        for (at, key) in seen.keys.iter().enumerate() {
            let before = self.wrong.remove(key).unwrap_or_default();
            for (node, peer) in pairs {
                let known = copy(&node.located[at], &peer.name);
                let wrong = if known.is_some() != copy(&peer.located[at], &peer.name).is_some() {
                    "that node claims otherwise"
                } else if known == Some(HoldingState::Stale) && node.ready(at).next().is_none() {
                    "it knows of no live node with newer data"
                } else {
                    continue;
                };
                let pair = (node.machine, peer.machine);
                let since = before.get(&pair).copied().unwrap_or(seen.now);
                if seen.now > since + patience {
                    let detail = format!(
                        "{} has listed {key} on {} as {known:?} since {since:?}, but {wrong}",
                        node.name, peer.name
                    );
                    let violation = Violation::safety(31, detail);
                    // Before a cut, nodes knew enough. Other faults may have left something behind.
                    return Err(if since > began || has_cut { violation.since(since) } else { violation.belated() });
                }
                self.wrong.entry(key.clone()).or_default().insert(pair, since);
            }
        }
        Ok(())
    }
}

/// The state of the copy of this node, if it has one.
fn copy(located: &Location, name: &NodeName) -> Option<HoldingState> {
    let state = located.holders.iter().find(|holding| holding.node == *name)?.state;
    matches!(state, HoldingState::Ready | HoldingState::Stale).then_some(state)
}
