//! The catalog's index for readers: each key's replica count and forget state. Reads are lock-free, because every
//! lookup of owners needs one.
//!
//! A key's replica count is the first of: its own pin; the highest matching pattern; its parent's pin; the longest
//! configured prefix; the default.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use arc_swap::ArcSwap;
use papaya::HashMap;

use super::{
    intent::{KeyPattern, is_pattern},
    removal::Removal,
    state::{Catalog, KeyPolicy},
};
use crate::{
    config::{NodeConfig, of_prefix},
    core::registry::{Changes, Index, KeyHasher},
    key::Key,
    provider::{Block, content, deny::DenyList},
};

#[derive(Debug)]
struct Pattern {
    matcher: KeyPattern,
    replicas: u8,
}

/// Maps a key to its [parent](crate::provider::Provider::parent_of).
type ParentOf = Box<dyn Fn(&Key) -> Option<Key> + Send + Sync>;

/// Only the catalog actor writes it; all other parts of the node read it.
pub(crate) struct PolicyIndex {
    parent_of: ParentOf,
    /// Knows the links to shared content.
    index: Option<Index>,
    standings: HashMap<Key, KeyPolicy, KeyHasher>,
    patterns: ArcSwap<Vec<Pattern>>,
    pub(crate) denied: ArcSwap<DenyList>,
    removals: HashMap<Key, Removal, KeyHasher>,
    /// Lets a cache hit skip the lookup in `removals` while that map is empty.
    has_removals: AtomicBool,
    prefixes: BTreeMap<String, usize>,
    replicas: usize,
    /// The listener for changes.
    changes: Option<Arc<dyn Changes>>,
}

impl PolicyIndex {
    pub(crate) fn new(config: &NodeConfig, hasher: KeyHasher) -> Self {
        Self {
            removals: HashMap::with_hasher(hasher.clone()),
            has_removals: AtomicBool::new(false),
            standings: HashMap::with_hasher(hasher),
            patterns: ArcSwap::default(),
            denied: ArcSwap::default(),
            prefixes: config.prefix_replicas.clone(),
            replicas: config.replicas,
            changes: None,
            index: None,
            parent_of: Box::new(|_| None),
        }
    }

    /// Reports keys with a changed policy to `changes`.
    pub(crate) fn telling(self, changes: Arc<dyn Changes>) -> Self {
        Self { changes: Some(changes), ..self }
    }

    /// Makes keys inherit the pins of their parents.
    pub(crate) fn with_parents(self, parent_of: ParentOf) -> Self {
        Self { parent_of, ..self }
    }

    /// Confines the rules of each upstream tier to its keys, given the key prefixes of all origins.
    pub(crate) fn with_origins(self, prefixes: Vec<String>) -> Self {
        Self { denied: ArcSwap::from_pointee(DenyList::for_origins(prefixes)), ..self }
    }

    /// Makes shared content inherit the pins of its links.
    pub(crate) fn with_links(self, index: Index) -> Self {
        Self { index: Some(index), ..self }
    }

    /// Returns whether anything is pinned.
    pub(crate) fn has_pins(&self) -> bool {
        !self.patterns.load().is_empty() || self.standings.pin().values().any(|standing| standing.pinned.is_some())
    }

    /// Returns the key that `key` belongs to, if any.
    pub(crate) fn parent_of(&self, key: &Key) -> Option<Key> {
        (self.parent_of)(key)
    }

    /// Returns all keys that `key` belongs to. A block also belongs to its file, even if that is the child of a package.
    pub(crate) fn ancestors(&self, key: &Key) -> impl Iterator<Item = Key> + use<> {
        let parent = self.parent_of(key);
        let file =
            parent.as_ref().and_then(|parent| Some(Block::parse(key)?.version.file).filter(|file| file != parent));
        file.into_iter().chain(parent)
    }

    /// Returns how many nodes should keep `key`.
    pub(crate) fn replicas(&self, key: &Key) -> usize {
        self.pinned(key).map_or_else(|| self.configured(key), usize::from)
    }

    /// Returns how many nodes should keep `key` if it is not pinned.
    pub(crate) fn configured(&self, key: &Key) -> usize {
        of_prefix(&self.prefixes, key).map_or(self.replicas, |(_, replicas)| *replicas)
    }

    /// Returns whether a prefix sets how many nodes should keep `key` if it is not pinned.
    pub(crate) fn has_prefix(&self, key: &Key) -> bool {
        of_prefix(&self.prefixes, key).is_some()
    }

    /// Returns the replica count of the pin that covers `key`: its own, a pattern's, an ancestor's or a link's.
    pub(crate) fn pinned(&self, key: &Key) -> Option<u8> {
        if self.standings.is_empty() && self.patterns.load().is_empty() {
            return None;
        }
        let of = |key: &Key| {
            self.pinned_directly(key)
                .or_else(|| self.pinned_directly(&Key::new(content::parse_link(key)?.0).ok()?))
                .or_else(|| self.ancestors(key).find_map(|ancestor| self.pinned_directly(&ancestor)))
        };
        of(key).max(self.index.iter().flat_map(|index| index.links_to(key)).filter_map(|link| of(&link)).max())
    }

    fn pinned_directly(&self, key: &Key) -> Option<u8> {
        let patterns = self.patterns.load();
        let matching = patterns.iter().filter(|pattern| pattern.matcher.matches(key));
        self.standing(key).pinned.or_else(|| matching.map(|pattern| pattern.replicas).max())
    }

    /// Returns the policy of the catalog for `key` itself.
    pub(crate) fn standing(&self, key: &Key) -> KeyPolicy {
        self.standings.pin().get(key).copied().unwrap_or_default()
    }

    /// Returns whether any key has a removal.
    pub(crate) fn has_removals(&self) -> bool {
        self.has_removals.load(Ordering::Acquire)
    }

    /// Returns why the origin no longer serves `key` itself, if that is known.
    pub(crate) fn removal(&self, key: &Key) -> Option<Removal> {
        if self.has_removals() { self.removals.pin().get(key).copied() } else { None }
    }

    /// Returns all removals, by key.
    pub(crate) fn removals(&self) -> BTreeMap<Key, Removal> {
        self.removals.pin().iter().map(|(key, removal)| (key.clone(), *removal)).collect()
    }

    /// Publishes the removals of `keys` in `catalog`.
    pub(crate) fn show_removals<'a>(&self, catalog: &Catalog, keys: impl IntoIterator<Item = &'a Key>) {
        let removals = self.removals.pin();
        for key in keys {
            match catalog.removal(key) {
                Some(removal) => removals.insert(key.clone(), removal),
                None => removals.remove(key),
            };
        }
        self.has_removals.store(!removals.is_empty(), Ordering::Release);
    }

    /// Returns the individually pinned keys, in no order.
    pub(crate) fn pinned_keys(&self) -> Vec<Key> {
        let standings = self.standings.pin();
        standings.iter().filter(|(_, standing)| standing.pinned.is_some()).map(|(key, _)| key.clone()).collect()
    }

    /// Publishes the state of `keys` in `catalog`.
    pub(crate) fn show<'a>(&self, catalog: &Catalog, keys: impl IntoIterator<Item = &'a Key>) {
        let standings = self.standings.pin();
        let mut patterns = false;
        for key in keys {
            patterns |= is_pattern(key);
            match catalog.standing(key) {
                nothing if nothing == KeyPolicy::default() => drop(standings.remove(key)),
                standing => drop(standings.insert(key.clone(), standing)),
            }
            if let Some(changes) = &self.changes {
                changes.changed(key);
            }
        }
        if patterns {
            self.patterns.store(Self::patterns_of(catalog).into());
            if let Some(changes) = &self.changes {
                changes.all_changed();
            }
        }
    }

    /// Publishes the deny rules of `catalog` for these patterns.
    pub(crate) fn show_denials(&self, catalog: &Catalog, patterns: &[&Key]) {
        if !patterns.is_empty() {
            let mut rules = DenyList::clone(&self.denied.load());
            for pattern in patterns.iter() {
                rules.set(pattern, catalog.denial(pattern));
            }
            self.denied.store(rules.into());
        }
    }

    /// Replaces the index with `catalog`. Unchanged entries stay visible throughout.
    pub(crate) fn show_all(&self, catalog: &Catalog) {
        let before: BTreeSet<Key> = self.standings.pin().keys().cloned().collect();
        self.show(catalog, catalog.keys().chain(&before));
        self.show_removals(catalog, catalog.keys().chain(self.removals().keys()));
        let shown = self.denied.load();
        let denied = catalog.keys().filter(|key| catalog.denial(key).is_some());
        self.show_denials(catalog, &Vec::from_iter(shown.records().map(|(key, _)| key).chain(denied)));
        self.patterns.store(Self::patterns_of(catalog).into());
        if let Some(changes) = &self.changes {
            changes.all_changed();
        }
    }

    fn patterns_of(catalog: &Catalog) -> Vec<Pattern> {
        let patterns = catalog.pins().filter(|(key, _)| is_pattern(key));
        patterns.map(|(key, replicas)| Pattern { matcher: KeyPattern::new(key), replicas }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        core::catalog::{
            hlc::HlcTimestamp,
            intent::{Intent, Record, Stamp},
        },
        key::NodeName,
    };

    fn key(text: &str) -> Key {
        Key::new(text).unwrap()
    }

    #[test]
    fn the_count_is_that_of_the_pin_the_pattern_the_prefix_or_the_default() {
        let prefix_replicas = [("a/".to_owned(), 3), ("a/b/".to_owned(), 4)].into();
        let config = NodeConfig { replicas: 2, prefix_replicas, ..NodeConfig::default() };
        let intents = PolicyIndex::new(&config, KeyHasher::default());
        let mut catalog = Catalog::default();
        for (ms, (text, intent)) in (1..).zip([
            ("a/x", Intent::Pin { replicas: 1 }),
            ("a/*", Intent::Pin { replicas: 5 }),
            ("*/y", Intent::Pin { replicas: 6 }),
            ("z", Intent::Pin { replicas: 8 }),
            ("z", Intent::Unpin),
        ]) {
            let stamp = Stamp { time: HlcTimestamp { ms, count: 0 }, node: NodeName::new("n").unwrap() };
            catalog.apply(&Record { key: key(text), stamp, intent });
        }
        let counts = |expected: [usize; 6]| {
            let found = ["a/x", "a/y", "a/b/c", "c/y", "a", "z"].map(|text| intents.replicas(&key(text)));
            assert_eq!(found, expected);
        };
        counts([3, 3, 4, 2, 2, 2]);
        intents.show_all(&catalog);
        counts([1, 6, 5, 6, 2, 2]);
        assert!(intents.pinned(&key("a/b/c")).is_some() && intents.standing(&key("a/*")).pinned.is_none());
        intents.show_all(&Catalog::default());
        counts([3, 3, 4, 2, 2, 2]);
    }
}
