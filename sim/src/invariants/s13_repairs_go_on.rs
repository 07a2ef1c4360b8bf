//! 13: while live nodes reach each other, they go on making the copies that lack, also around full disks. A mass
//! failure delays that.

use std::{collections::BTreeMap, time::Duration};

use datad_gossip::{config::NodeConfig, key::Key};

use crate::model::Violation;

/// How long after `repair_delay` nodes may do nothing about a key that lacks copies.
const PATIENCE: Duration = Duration::from_secs(8);
/// With slow gossip, this many rounds instead: ten to notice a death, five for the members to settle, and some to spare.
const ROUNDS: u32 = 25;

/// The keys of which live nodes have too few copies, and since when.
#[derive(Debug, Default)]
pub struct Repairs {
    lacking: BTreeMap<Key, Duration>,
    /// When a node last did something about any key.
    busy: Duration,
    /// The number of live nodes.
    live: usize,
    /// Whether the absent nodes count as a mass failure.
    is_mass: bool,
    /// When the number of live nodes last changed, if that ended a mass failure. Nodes then wait `repair_delay` for the others.
    mass_ended: Option<Duration>,
}

impl Repairs {
    /// Faults excuse that copies lack.
    pub fn reset(&mut self) {
        self.lacking.clear();
    }

    /// This many nodes are live. One that goes may be the one that had to make a copy, and the next waits for `repair_delay`.
    pub fn note_live(&mut self, now: Duration, live: usize, is_mass: bool) {
        if live != self.live {
            self.mass_ended = (std::mem::replace(&mut self.is_mass, is_mass) && !is_mass).then_some(now);
        }
        if live < std::mem::replace(&mut self.live, live) {
            self.reset();
        }
    }

    /// An update runs at `now`.
    pub fn are_busy(&mut self, now: Duration) {
        self.busy = now;
    }

    /// Notes at `now` whether live nodes have fewer copies of `key` than they could, but some, and
    /// checks that this does not stay so while they have nothing else to do.
    ///
    /// # Errors
    /// Nodes do nothing about it.
    pub fn check(&mut self, now: Duration, key: &Key, lacks: bool, config: &NodeConfig) -> Result<(), Violation> {
        if !lacks {
            self.lacking.remove(key);
            return Ok(());
        }
        let since = *self.lacking.entry(key.clone()).or_insert(now);
        let patience = PATIENCE.max(ROUNDS * config.profile.gossip_interval);
        if now < since + config.repair_delay + patience || now < self.busy + patience {
            return Ok(());
        }
        let due = self.mass_ended.map_or(since, |ended| since.max(ended + config.repair_delay));
        Err(Violation::safety(
            13,
            format!("{key} has been under-replicated since {since:?}, but no node is repairing it"),
        )
        .since(due))
    }
}
