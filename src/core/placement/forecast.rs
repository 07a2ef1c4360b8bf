//! Forecasts what a membership change would move, by looking every key up on both rings (pure).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::Serialize;
use siphasher::sip::SipHasher13;

use super::{ring::Ring, small_zones};
use crate::{
    key::{Key, NodeName, Zone},
    util::plural::counted,
};

/// Keys whose sizes an estimate is based on.
const SAMPLE_KEYS: usize = 64;

/// The members that leave and join.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Change {
    /// Members that leave.
    pub without: Vec<NodeName>,
    /// Members that join, or get another weight.
    pub with: Vec<(NodeName, u32)>,
}

/// The effects of a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Forecast {
    /// Known keys.
    pub keys: u64,
    /// Keys that would be copied at least once.
    pub keys_moved: u64,
    /// Copies that would be made, of all keys together.
    pub copies: u64,
    /// The number of keys that would move and whose size is known. They are drawn at random, and
    /// all estimates of bytes follow from them; with none, there is no estimate.
    pub sampled: u64,
    /// The estimated total size of the copies, in bytes.
    pub bytes: Option<u64>,
    /// Every member of either ring.
    pub nodes: Vec<NodeForecast>,
    /// Keys that would lose their last copy, and problems with zones after the change.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The effects on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct NodeForecast {
    /// Its name; empty in the default.
    pub node: String,
    /// Its zone after the change, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<Zone>,
    /// Keys that it owns now.
    pub owned_now: u64,
    /// Keys that it would own.
    pub owned_then: u64,
    /// Keys that it would copy from others.
    pub gained: u64,
    /// The estimated size of these keys, in bytes.
    pub bytes_gained: Option<u64>,
    /// Keys that it would drop, or take away with it.
    pub lost: u64,
}

/// Two rings and the count so far.
#[derive(Debug)]
pub(crate) struct Forecaster {
    now: Arc<Ring>,
    then: Ring,
    /// The weights after the change.
    weights: BTreeMap<NodeName, u32>,
    leaving: BTreeSet<NodeName>,
    /// Except for the leaving ones.
    dead: BTreeSet<NodeName>,
    /// The keys that only leaving members hold, and those members.
    stranded: (u64, BTreeSet<NodeName>),
    warnings: Vec<String>,
    nodes: BTreeMap<NodeName, NodeForecast>,
    keys: u64,
    keys_moved: u64,
    copies: u64,
    /// The keys that would move with the smallest hashes (a bottom-k sample: one pass, no
    /// randomness).
    sample: BTreeSet<(u64, Key)>,
}

impl Forecaster {
    /// Compares `now`, whose members have these weights, with the ring after `change`.
    pub(crate) fn new(now: Arc<Ring>, members: impl IntoIterator<Item = (NodeName, u32)>, change: &Change) -> Self {
        let mut weights: BTreeMap<NodeName, u32> = members.into_iter().collect();
        weights.retain(|name, _| !change.without.contains(name));
        weights.extend(change.with.iter().cloned());
        let then = now.with_members(weights.clone());
        let named =
            |name: &NodeName| (name.clone(), NodeForecast { node: name.to_string(), ..NodeForecast::default() });
        let nodes = now.nodes().iter().chain(then.nodes()).map(named).collect();
        Self {
            now,
            then,
            leaving: change.without.iter().filter(|name| !weights.contains_key(*name)).cloned().collect(),
            dead: BTreeSet::new(),
            stranded: Default::default(),
            weights,
            warnings: Vec::new(),
            nodes,
            keys: 0,
            keys_moved: 0,
            copies: 0,
            sample: BTreeSet::new(),
        }
    }

    /// Sets the zones after the change, and checks them for keys with this number of replicas.
    pub(crate) fn with_zones(mut self, zone_of: impl Fn(&NodeName) -> Option<Zone>, replicas: usize) -> Self {
        self.then = self.then.with_zones(&zone_of);
        for (name, node) in &mut self.nodes {
            node.zone = zone_of(name);
        }
        let small = small_zones(&self.then, |name| self.weights[name], replicas);
        self.warnings.extend(small.iter().map(ToString::to_string));
        let nodes = self.then.nodes();
        let zoneless: Vec<&str> = nodes.iter().filter(|name| zone_of(name).is_none()).map(NodeName::as_str).collect();
        if (1..nodes.len()).contains(&zoneless.len()) {
            self.warnings.push(format!("zones would not be in effect: no zone is set for {}", zoneless.join(", ")));
        }
        if let ([_, _, ..], [zone]) = (self.now.zones(), self.then.zones()) {
            self.warnings.push(format!("all replicas would be in zone {zone}"));
        }
        self
    }

    /// Counts a key that `replicas` nodes should keep.
    pub(crate) fn add(&mut self, key: &Key, replicas: usize) {
        let now = self.now.owners(key, replicas);
        let then = self.then.owners(key, replicas);
        let mut copies = 0;
        for owner in then.clone() {
            let Some(node) = self.nodes.get_mut(owner) else { continue };
            node.owned_then += 1;
            if now.clone().all(|other| other != owner) {
                node.gained += 1;
                copies += 1;
            }
        }
        for owner in now {
            let Some(node) = self.nodes.get_mut(owner) else { continue };
            node.owned_now += 1;
            node.lost += u64::from(then.clone().all(|other| other != owner));
        }
        self.keys += 1;
        self.keys_moved += u64::from(copies > 0);
        self.copies += copies;
        if copies > 0 {
            let hash = SipHasher13::new().hash(key.as_str().as_bytes());
            if self.sample.len() < SAMPLE_KEYS || self.sample.last().is_some_and(|(largest, _)| hash < *largest) {
                self.sample.insert((hash, key.clone()));
            }
            if self.sample.len() > SAMPLE_KEYS {
                self.sample.pop_last();
            }
        }
    }

    /// Sets the members that are down. Their copies do not keep a key from being lost, and they can take no new copies.
    pub(crate) fn with_dead(mut self, dead: impl Iterator<Item = NodeName>) -> Self {
        self.dead = dead.filter(|name| !self.leaving.contains(name)).collect();
        let warning = |name: &NodeName| format!("{name} is down, so it gets its copies only if it returns");
        self.warnings.extend(self.dead.iter().filter(|name| self.weights.contains_key(*name)).map(warning));
        self
    }

    /// Records the members that have a copy of a key, dead or alive. They need not be its owners.
    pub(crate) fn add_holders(&mut self, mut holders: Vec<NodeName>) {
        holders.retain(|holder| !self.dead.contains(holder));
        if !holders.is_empty() && holders.iter().all(|holder| self.leaving.contains(holder)) {
            self.stranded.0 += 1;
            self.stranded.1.extend(holders);
        }
    }

    /// Returns a uniform sample of the keys that would move.
    pub(crate) fn sample(&self) -> impl Iterator<Item = &Key> {
        self.sample.iter().map(|(_, key)| key)
    }

    /// Returns the result, with estimates from these sizes of keys in the sample, in bytes.
    pub(crate) fn finish(self, sizes: impl IntoIterator<Item = u64>) -> Forecast {
        let loss = self.loss();
        let Self { mut nodes, keys, keys_moved, copies, mut warnings, .. } = self;
        warnings.splice(..0, loss);
        let (sampled, sum) = sizes.into_iter().fold((0u64, 0u64), |(count, sum), size| (count + 1, sum + size));
        let estimate = |copies: u64| match (copies, sampled) {
            (0, _) => Some(0),
            (_, 0) => None,
            _ => Some((sum as f64 / sampled as f64 * copies as f64) as u64),
        };
        for node in nodes.values_mut() {
            node.bytes_gained = estimate(node.gained);
        }
        Forecast {
            keys,
            keys_moved,
            copies,
            sampled,
            bytes: estimate(copies),
            nodes: nodes.into_values().collect(),
            warnings,
        }
    }

    fn loss(&self) -> Option<String> {
        let (count, holders) = &self.stranded;
        let keys = counted(*count, "key", "keys");
        if self.then.nodes().is_empty() {
            return Some(format!("no member would remain to own keys, and {keys} would be lost"));
        }
        let holders = Vec::from_iter(holders.iter().map(NodeName::as_str)).join(", ");
        (*count > 0).then(|| {
            format!("the only copies of {keys} are on {holders}; `drain` a member while it runs, or only the origin will have those")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::placement::RingOptions;

    fn name(text: &str) -> NodeName {
        NodeName::new(text).unwrap()
    }

    fn forecast(members: &str, change: &Change, replicas: usize) -> Forecast {
        let members: Vec<(NodeName, u32)> = members.split_whitespace().map(|text| (name(text), 100)).collect();
        let ring = Arc::new(Ring::build(members.clone(), RingOptions::default()));
        let mut forecaster = Forecaster::new(ring, members, change);
        for number in 0..3_000 {
            forecaster.add(&Key::new(format!("org/repo-{number}")).unwrap(), replicas);
        }
        assert!(forecaster.sample().count() <= SAMPLE_KEYS);
        let sizes: Vec<u64> = forecaster.sample().map(|_| 100).collect();
        forecaster.finish(sizes)
    }

    #[test]
    fn without_a_node_exactly_its_keys_are_copied() {
        let found = forecast("a b c d", &Change { without: vec![name("c")], ..Change::default() }, 2);
        let gone = found.nodes.iter().find(|node| node.node == "c").unwrap();
        assert_eq!((gone.owned_then, gone.gained, gone.lost), (0, 0, gone.owned_now));
        assert_eq!(found.copies, gone.lost, "one copy for each that is gone");
        assert_eq!((found.sampled, found.bytes), (64, Some(100 * found.copies)));
        assert!(found.nodes.iter().all(|node| node.bytes_gained == Some(100 * node.gained)));
        assert_eq!(found.nodes.iter().map(|node| node.owned_then).sum::<u64>(), 6_000);
        assert!((1_200..1_800).contains(&gone.lost), "about half of the keys have one of their two replicas there");
    }

    #[test]
    fn with_another_node_keys_move_to_it_alone() {
        let found = forecast("a b c", &Change { with: vec![(name("d"), 200)], ..Change::default() }, 1);
        for node in &found.nodes {
            assert_eq!(node.gained > 0, node.node == "d", "{node:?}");
        }
        let share = found.copies as f64 / 3_000.0;
        assert!((0.3..0.5).contains(&share), "two of five shares: {share}");
    }

    #[test]
    fn without_any_change_nothing_moves() {
        let found = forecast("a b c", &Change::default(), 2);
        assert_eq!((found.keys, found.keys_moved, found.copies), (3_000, 0, 0));
    }
}
