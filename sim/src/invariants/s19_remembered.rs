//! 19: while a node that has started again reads its disk, the others go on counting on the copies that they know there.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use datad_gossip::{
    admin::HoldingState,
    key::{Key, NodeName},
};

use crate::model::{NodeSeen, Snapshot, Violation};

/// A node withdraws the claim for a copy this long before it drops that, at most.
const WITHDRAWN: Duration = Duration::from_secs(1);

/// The others that have a key as far as a node knows or knew, each with the time at which the node was first seen not to know
/// that any more.
type Known = BTreeMap<NodeName, Option<Duration>>;

/// What each node knows of each key.
#[derive(Debug, Default)]
pub struct Remembered {
    /// By the machine, and with the time at which the node began.
    known: BTreeMap<(usize, Key), (Duration, Known)>,
    /// The keys that each node has claimed itself, and when it had begun.
    claimed: BTreeMap<(usize, Key), Duration>,
}

impl Remembered {
    /// Compares what each node knows with the last time. `has_kept` tells whether a copy has been there for a while.
    ///
    /// # Errors
    /// A node does not know a copy any more that is still there, though it lists the member that has it, and that has not
    /// read it yet. What a member has claimed itself, it may withdraw long before it drops the data.
    pub fn check(&mut self, seen: &Snapshot, has_kept: impl Fn(&NodeName, &Key) -> bool) -> Result<(), Violation> {
        for node in &seen.nodes {
            // A copy that it found damaged, it has read as well.
            let is_claimed = |at: usize| node.located[at].holders.iter().any(|holding| holding.node == node.name);
            let own = seen.keys.iter().enumerate().filter(|(at, _)| is_claimed(*at));
            self.claimed.extend(own.map(|(_, key)| ((node.machine, key.clone()), node.started)));
        }
        let has_read = |name: &NodeName, key: &Key| {
            let other = seen.nodes.iter().find(|other| other.name == *name);
            other.is_some_and(|other| self.claimed.get(&(other.machine, key.clone())) == Some(&other.started))
        };
        for node in &seen.nodes {
            for (at, key) in seen.keys.iter().enumerate() {
                let place = (node.machine, key.clone());
                let before = self.known.remove(&place).filter(|(began, _)| *began == node.started);
                let (_, mut known) = before.unwrap_or_default();
                let mut listed = copies(node, at);
                listed.remove(&node.name);
                // What a node that is gone for good had is forgotten with it.
                known.retain(|other, _| node.view.member(other).is_some());
                known.extend(listed.iter().map(|other| (other.clone(), None)));
                for (other, missing) in known.iter_mut().filter(|(other, _)| !listed.contains(*other)) {
                    let is_here = node.view.member(other).is_some_and(|member| member.state.is_alive());
                    let since = missing
                        .filter(|_| is_here && has_kept(other, key) && !has_read(other, key))
                        .unwrap_or(seen.now);
                    if seen.now >= since + WITHDRAWN {
                        let detail = format!(
                            "{} stopped listing {other} as a holder of {key} during that node's startup scan",
                            node.name
                        );
                        return Err(Violation::safety(19, detail).since(since));
                    }
                    *missing = Some(since);
                }
                self.known.insert(place, (node.started, known));
            }
        }
        Ok(())
    }

    /// Something else than an absence happens, after which nodes may have to learn all anew.
    pub fn reset(&mut self) {
        self.known.clear();
    }
}

/// The members that have the key at this position, as far as the node knows.
fn copies(node: &NodeSeen, at: usize) -> BTreeSet<NodeName> {
    let holders = node.located[at].holders.iter();
    holders.filter(|holding| holding.state != HoldingState::Failed).map(|holding| holding.node.clone()).collect()
}
