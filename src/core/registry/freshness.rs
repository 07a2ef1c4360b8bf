//! Finds stale copies: those for which another live node has a different, later version.
//!
//! Nearly all keys have one version everywhere, so only the exceptions are tracked, and reevaluated when the membership
//! changes.
//!
//! Invariant: a holder is [`Stale`](HolderState::Stale) in the index if and only if a live holder has a
//! newer version; so of the live holders of a key at least one is not.

use std::collections::BTreeSet;

use super::{
    claim::{ClaimState, HolderState},
    index::{Index, IndexWriter},
};
use crate::{
    key::{Key, NodeName},
    provider::DataVersion,
};

/// A node's copy of a key according to its claim: `Ready` or `Presumed`, and the version.
pub(crate) type Copied = (HolderState, DataVersion);

/// What is known of the versions of a key when it is updated.
#[derive(Debug, Clone, Default)]
pub(crate) struct Versions {
    /// The newest version on any node, dead or alive.
    pub(crate) known: DataVersion,
    /// The oldest version among the sources.
    pub(crate) copied: DataVersion,
    /// The sources, newest first. A source without a known version may be older than the local one.
    pub(crate) peers: Vec<NodeName>,
}

impl Versions {
    /// Returns the versions of `holders`, given what each of them has. Any of `peers` may be copied from.
    pub(crate) fn of(
        holders: &[(NodeName, HolderState)],
        peers: &[NodeName],
        copy_of: impl Fn(&NodeName) -> Option<Copied>,
    ) -> Self {
        let version_of = |name: &NodeName| copy_of(name).map(|(_, version)| version).unwrap_or_default();
        let known = holders.iter().map(|(name, _)| version_of(name)).max_by_key(|version| version.asked_at());
        // A copy that counts as newer than it is would never be replaced.
        let copied = peers.iter().map(version_of).min_by_key(|version| version.asked_at());
        let newest = peers.iter().map(version_of).max_by_key(|version| version.rank()).unwrap_or_default();
        let mut peers = peers.to_vec();
        peers.sort_by_key(|name| newest.is_known() && !version_of(name).is_same_data(newest));
        Self { known: known.unwrap_or_default(), copied: copied.unwrap_or_default(), peers }
    }
}

/// Returns whether all copies with a known version have the same data.
fn are_the_same<'h>(
    holders: impl ExactSizeIterator<Item = (&'h NodeName, HolderState)>,
    copy_of: impl Fn(&NodeName) -> Option<Copied>,
) -> bool {
    if holders.len() < 2 {
        return true;
    }
    let copies = holders.filter(|(_, state)| state.has_it()).filter_map(|(name, _)| copy_of(name));
    let mut known = copies.map(|(_, version)| version).filter(|version| version.is_known());
    known.next().is_none_or(|first| known.all(|version| version.is_same_data(first)))
}

/// The keys whose holders have different versions.
#[derive(Debug, Default)]
pub(crate) struct Freshness {
    differing: BTreeSet<Key>,
}

impl Freshness {
    /// Marks the stale holders of `key` in the index, and returns whether anything changed. `copy_of` returns a node's
    /// last known claim.
    pub(crate) fn judge(
        &mut self,
        index: &mut IndexWriter,
        key: &Key,
        is_alive: impl Fn(&NodeName) -> bool,
        copy_of: impl Fn(&NodeName) -> Option<Copied>,
    ) -> bool {
        let changed = self.find_stale(index, key, is_alive, copy_of);
        // A reader that sees the new counter also sees the new states.
        index.index().count_change(key);
        changed
    }

    fn find_stale(
        &mut self,
        index: &mut IndexWriter,
        key: &Key,
        is_alive: impl Fn(&NodeName) -> bool,
        copy_of: impl Fn(&NodeName) -> Option<Copied>,
    ) -> bool {
        let read = index.index();
        let differed = self.differing.contains(key);
        if !differed && read.lookup(key, |holders| are_the_same(holders, &copy_of)) {
            return false;
        }
        let holders: Vec<(NodeName, HolderState)> =
            read.lookup(key, |holders| holders.map(|(name, state)| (name.clone(), state)).collect());
        let copies = holders.into_iter().filter(|(_, state)| state.has_it());
        let copies: Vec<(NodeName, HolderState, Copied)> =
            copies.filter_map(|(name, state)| copy_of(&name).map(|copy| (name, state, copy))).collect();
        let older = |one: DataVersion, among: &dyn Fn(&NodeName) -> bool| {
            copies.iter().any(|(name, _, (_, other))| one.is_older_than(*other) && among(name))
        };
        let differ = copies.iter().any(|(_, _, (_, version))| older(*version, &|_| true));
        if !differ && !differed {
            return false;
        }
        if differ {
            self.differing.insert(key.clone());
        } else {
            self.differing.remove(key);
        }
        let mut changed = false;
        for (name, before, (claimed, version)) in &copies {
            let state = if older(*version, &is_alive) { HolderState::Stale } else { *claimed };
            if state != *before {
                index.set(key, name, Some(state));
                changed = true;
            }
        }
        changed
    }

    /// Returns the claim to publish. Unchanged data keeps its current claim, unless another node has different data.
    pub(crate) fn news(&self, key: &Key, claim: ClaimState, known: Option<&ClaimState>) -> ClaimState {
        let known = known.and_then(ClaimState::version).filter(|_| !self.differing.contains(key));
        let is_same = known.zip(claim.version()).is_some_and(|(known, version)| version.is_same_data(known));
        known.filter(|_| is_same).map_or(claim, ClaimState::Ready)
    }

    /// Returns the keys whose holders have different versions, the dead included.
    pub(crate) fn differing(&self) -> Vec<Key> {
        self.differing.iter().cloned().collect()
    }

    /// Returns how many keys have a live holder that is stale.
    pub(crate) fn stale(&self, index: &Index, is_alive: impl Fn(&NodeName) -> bool) -> usize {
        let is_stale = |(name, state): (&NodeName, HolderState)| state == HolderState::Stale && is_alive(name);
        self.differing.iter().filter(|key| index.lookup(key, |mut holders| holders.any(is_stale))).count()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::{core::registry::KeyHasher, provider::AskedAt};

    fn name(number: usize) -> NodeName {
        NodeName::new(format!("n{number}")).unwrap()
    }

    #[test]
    fn a_newer_version_is_copied_from_a_node_that_is_known_to_have_it() {
        let version = |data: &str, ms| DataVersion::of(data.as_bytes(), AskedAt::after(ms, DataVersion::UNKNOWN));
        // The first node does not tell its version, and may have what is old here.
        let copies = [DataVersion::UNKNOWN, version("old", 5), version("new", 9), version("new", 7)];
        let names: Vec<NodeName> = (0..4).map(name).collect();
        let copy_of =
            |node: &NodeName| names.iter().position(|known| known == node).map(|at| (HolderState::Ready, copies[at]));
        let holders: Vec<_> = names.iter().map(|name| (name.clone(), HolderState::Ready)).collect();
        let versions = Versions::of(&holders, &names, copy_of);
        assert_eq!(versions.peers, [2, 3, 0, 1].map(name));
        let unknown = Versions::of(&holders, &names, |_| None);
        assert_eq!(unknown.peers, names, "in the order of the router");
    }

    #[test]
    fn of_different_data_from_one_moment_that_which_makes_the_other_stale_comes_first() {
        let asked_at = AskedAt::after(5, DataVersion::UNKNOWN);
        let copies = [DataVersion::of(b"one", asked_at), DataVersion::of(b"other", asked_at)];
        let copy_of = |node: &NodeName| Some((HolderState::Ready, copies[usize::from(*node == name(1))]));
        let newer = name(usize::from(copies[0].is_older_than(copies[1])));
        for peers in [[0, 1].map(name), [1, 0].map(name)] {
            assert_eq!(Versions::of(&[], &peers, copy_of).peers[0], newer);
        }
    }

    proptest! {
        /// Whatever the order of claims, deaths and returns: exactly those are stale that the last state
        /// makes stale, and a live holder stays that is not.
        #[test]
        fn a_copy_is_stale_while_a_live_node_has_a_newer_version(
            steps in proptest::collection::vec((0..4usize, 0..3u8, 0..5u64, 0..4u32), 1..60),
        ) {
            let mut index = IndexWriter::new(KeyHasher::default());
            let mut freshness = Freshness::default();
            let key = Key::new("k").unwrap();
            let read = index.index();
            let mut copies: BTreeMap<NodeName, DataVersion> = BTreeMap::new();
            let mut dead: BTreeSet<NodeName> = BTreeSet::new();
            for (node, what, ms, digest) in steps {
                let node = name(node);
                match what {
                    0 if !dead.remove(&node) => {
                        dead.insert(node);
                    }
                    0 => {}
                    1 => {
                        copies.remove(&node);
                        index.set(&key, &node, None);
                    }
                    _ => {
                        let version = DataVersion::of(&digest.to_be_bytes(), AskedAt::after(ms, DataVersion::UNKNOWN));
                        copies.insert(node.clone(), version);
                        index.set(&key, &node, Some(HolderState::Ready));
                    }
                }
                let is_alive = |node: &NodeName| !dead.contains(node);
                let copy_of = |node: &NodeName| copies.get(node).map(|version| (HolderState::Ready, *version));
                freshness.judge(&mut index, &key, is_alive, copy_of);
                let mut fresh = 0;
                for (node, version) in &copies {
                    let stale = copies.iter().any(|(other, newer)| is_alive(other) && version.is_older_than(*newer));
                    let expected = if stale { HolderState::Stale } else { HolderState::Ready };
                    prop_assert_eq!(read.state(&key, node), Some(expected), "{}", node);
                    fresh += usize::from(!stale && is_alive(node));
                }
                prop_assert!(fresh > 0 || copies.keys().all(|node| !is_alive(node)));
                prop_assert_eq!(freshness.stale(&read, |_| true) > 0, fresh < copies.len() && {
                    let states = copies.keys().map(|node| read.state(&key, node));
                    { states }.any(|state| state == Some(HolderState::Stale))
                });
            }
        }
    }
}
