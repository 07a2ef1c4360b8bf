//! Spreads the replicas of a key over zones (pure).
//!
//! Nodes are taken in rounds. Each round takes the next node of every zone, in clockwise order:
//!
//! ```text
//!   clockwise from the key   a1 a2 b1 a3 c1 b2
//!   preference               a1 b1 c1 | a2 b2 | a3
//! ```
//!
//! Invariants:
//! - No zone gets a second replica before every zone with an eligible node has one, and so on.
//! - Within a zone the order is that of the circle, so weights apply there.
//! - A node that joins displaces at most one owner of a key, and takes that place itself.
//!
//! - **Zones reorder one ring**, in rounds of one node per zone. A key's first node is the same with and without zones,
//!   so enabling them moves at most the other replicas, and no per-key actor.
//! - **Zones apply only while every member on the ring has one**.
//! - **A zone copy is a surplus copy with a lease.** Thousands of them would not fit in gossip, as hot keys do. They
//!   change no owner, so vouching and eviction need no new rule. One node per zone counts a key's reads, or large zones
//!   would warm up slowly.

use std::{collections::BTreeSet, hash::Hasher};

use siphasher::sip::SipHasher13;
use smallvec::SmallVec;

use crate::key::Zone;

/// The zones of a ring's nodes.
#[derive(Debug, Clone, Default)]
pub(super) struct Zones {
    /// Sorted.
    pub(super) names: Vec<Zone>,
    /// The number of nodes in each zone.
    sizes: Vec<u16>,
    /// For each node, the index of its zone.
    of_node: Vec<usize>,
    pub(super) fingerprint: u64,
}

impl Zones {
    /// Indexes the zone of each node.
    pub(super) fn new(zones: &[Zone]) -> Self {
        let names = Vec::from_iter(zones.iter().cloned().collect::<BTreeSet<_>>());
        let of_node: Vec<usize> = zones.iter().map(|zone| names.partition_point(|name| name < zone)).collect();
        let mut sizes = vec![0; names.len()];
        let mut hasher = SipHasher13::new();
        for &zone in &of_node {
            sizes[zone] += 1;
            hasher.write(&(zone as u64).to_le_bytes());
        }
        Self { names, sizes, of_node, fingerprint: hasher.finish() }
    }

    /// Returns the zone of the node with this index.
    pub(super) fn of(&self, node: usize) -> Option<&Zone> {
        self.of_node.get(node).map(|zone| &self.names[*zone])
    }

    /// Reorders the eligible nodes of `walk`, which yields every node's index once.
    pub(super) fn spread<W, F>(&self, walk: W, is_eligible: F) -> Spread<'_, W, F> {
        let zones = self.sizes.iter().map(|&remaining| ZoneCount { taken: 0, remaining }).collect();
        Spread { of_node: &self.of_node, walk, is_eligible, zones, deferred: SmallVec::new() }
    }
}

/// Node indexes in the order of preference. It walks the circle only as far as needed.
pub(super) struct Spread<'a, W, F> {
    of_node: &'a [usize],
    walk: W,
    is_eligible: F,
    zones: SmallVec<ZoneCount, 8>,
    /// Eligible nodes that wait for a later round, clockwise.
    deferred: SmallVec<u16, 16>,
}

struct ZoneCount {
    taken: u16,
    /// Nodes that are neither taken nor known to be ineligible.
    remaining: u16,
}

impl<W: Iterator<Item = u16>, F: Fn(u16) -> bool> Iterator for Spread<'_, W, F> {
    type Item = u16;

    fn next(&mut self) -> Option<u16> {
        if self.zones.is_empty() {
            return self.walk.find(|&node| (self.is_eligible)(node));
        }
        let node = self.next_in_round()?;
        let zone = self.zone_of(node);
        self.zones[zone].taken += 1;
        self.zones[zone].remaining -= 1;
        Some(node)
    }
}

impl<W: Iterator<Item = u16>, F: Fn(u16) -> bool> Spread<'_, W, F> {
    fn zone_of(&self, node: u16) -> usize {
        self.of_node[usize::from(node)]
    }

    /// Finds the first node of a zone that has the fewest nodes so far.
    fn next_in_round(&mut self) -> Option<u16> {
        loop {
            let round = self.zones.iter().filter(|zone| zone.remaining > 0).map(|zone| zone.taken).min()?;
            if let Some(at) = self.deferred.iter().position(|&node| self.zones[self.zone_of(node)].taken == round) {
                return Some(self.deferred.remove(at));
            }
            loop {
                let node = self.walk.next()?;
                let zone = self.zone_of(node);
                if !(self.is_eligible)(node) {
                    self.zones[zone].remaining -= 1;
                    // The round may have been waiting only for this zone.
                    if self.zones[zone].remaining == 0 {
                        break;
                    }
                } else if self.zones[zone].taken == round {
                    return Some(node);
                } else {
                    self.deferred.push(node);
                }
            }
        }
    }
}
