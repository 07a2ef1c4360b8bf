//! Keys that have fewer live replicas than configured, whether or not there are members that could
//! keep more (pure).

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{config::REPLICAS_MAX, key::Key};

/// What one node can tell about the repair of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Outlook {
    /// It is pinned, so it must get its replicas.
    Pinned,
    /// This node has to copy it, or a member is missing.
    Repairable,
    /// It is pinned, but the origin has told this node, its leader, that it does not exist. Offline: it cannot be repaired.
    NotAtOrigin,
    /// It is pinned and has no claims. Only its leader knows whether it exists.
    Unfetched,
    /// It is unpinned and available, and this node has no space for it or need not copy it. If all nodes say so, the
    /// cache is too full for another replica.
    NotHere,
}

impl Outlook {
    /// Returns whether the key needs attention if it stays under-replicated.
    pub(crate) fn awaits_repair(self) -> bool {
        matches!(self, Self::Pinned | Self::Repairable)
    }
}

/// The under-replicated keys by outlook. This is a wire type.
pub(crate) type Tally = BTreeMap<Outlook, Group>;

/// A number of under-replicated keys, with details about the first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Group {
    pub(crate) keys: usize,
    pub(crate) first: Key,
    pub(crate) ready: usize,
    pub(crate) replicas: u8,
    /// How long it has lacked replicas.
    pub(crate) seconds: u64,
}

/// The under-replicated keys.
#[derive(Debug, Default)]
pub(crate) struct Shortages {
    keys: BTreeMap<Key, Short>,
    by_outlook: BTreeMap<Outlook, BTreeSet<Key>>,
    /// A histogram of the replica counts of the keys that await repair.
    by_asked: [usize; REPLICAS_MAX + 1],
}

/// What is known about a key that lacks replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Short {
    /// How many nodes should keep it.
    pub(crate) asked: u8,
    pub(crate) outlook: Outlook,
    /// When this node found out, by its uptime.
    pub(crate) since: Duration,
}

impl Shortages {
    /// Records the configured number of replicas of a `key` that lacks some, at most
    /// [`REPLICAS_MAX`]; or, with `None`, that it lacks none.
    pub(crate) fn note(&mut self, now: Duration, key: &Key, shortage: Option<(usize, Outlook)>) {
        let before = self.keys.remove(key);
        if let Some(before) = before {
            self.by_asked[usize::from(before.asked)] -= usize::from(before.outlook.awaits_repair());
            self.by_outlook.entry(before.outlook).or_default().remove(key);
        }
        if let Some((asked, outlook)) = shortage {
            let asked = asked.min(REPLICAS_MAX);
            let since = before.map_or(now, |before| before.since);
            self.by_asked[asked] += usize::from(outlook.awaits_repair());
            self.by_outlook.entry(outlook).or_default().insert(key.clone());
            self.keys.insert(key.clone(), Short { asked: asked as u8, outlook, since });
        }
    }

    /// Counts the keys by outlook. `ready` returns the live replicas of a key.
    pub(crate) fn tally(&self, now: Duration, ready: impl Fn(&Key) -> usize) -> Tally {
        let entry = |keys: &BTreeSet<Key>| {
            let (first, short) = self.keys.get_key_value(keys.first()?)?;
            let seconds = now.saturating_sub(short.since).as_secs();
            Some(Group { keys: keys.len(), first: first.clone(), ready: ready(first), replicas: short.asked, seconds })
        };
        self.by_outlook.iter().filter_map(|(outlook, keys)| Some((*outlook, entry(keys)?))).collect()
    }

    /// Returns how many keys there are.
    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Returns the first of them that begin with `prefix`, in order.
    pub(crate) fn first(&self, prefix: &str, limit: usize) -> Vec<(Key, Short)> {
        let from = self.keys.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        let matching = from.take_while(|(key, _)| key.as_str().starts_with(prefix));
        matching.take(limit).map(|(key, short)| (key.clone(), *short)).collect()
    }

    /// Returns the keys after `after`, up to and including `last`.
    pub(crate) fn between(&self, after: Option<&Key>, last: Option<&Key>) -> impl Iterator<Item = &Key> {
        let after = after.map_or(Bound::Unbounded, Bound::Excluded);
        let keys = self.keys.range::<Key, _>((after, Bound::Unbounded)).map(|(key, _)| key);
        keys.take_while(move |key| last.is_none_or(|last| *key <= last))
    }

    /// Returns the largest number of nodes that should keep a key that awaits repair; 0 if there is none.
    pub(crate) fn max_replicas(&self) -> usize {
        self.by_asked.iter().rposition(|keys| *keys > 0).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_number_follows_the_keys_that_lack_replicas_now() {
        let key = |text: &str| Key::new(text).unwrap();
        let mut shortages = Shortages::default();
        let mut note = |text: &str, asked: Option<usize>| {
            shortages.note(Duration::ZERO, &key(text), asked.zip(Some(Outlook::Pinned)));
            (shortages.len(), shortages.max_replicas())
        };
        assert_eq!(note("a", None), (0, 0));
        assert_eq!(note("a", Some(2)), (1, 2));
        assert_eq!(note("b", Some(8)), (2, 8));
        assert_eq!(note("b", Some(3)), (2, 3), "it is counted once, with its last number");
        assert_eq!(note("b", None), (1, 2));
        assert_eq!(note("a", None), (0, 0));
    }

    #[test]
    fn a_shortage_dates_from_when_it_was_first_found() {
        let key = |text: &str| Key::new(text).unwrap();
        let mut shortages = Shortages::default();
        for (second, text, asked) in [
            (1, "a/x", Some(2)),
            (2, "a/y", Some(3)),
            (3, "b", Some(2)),
            (4, "a/x", Some(4)),
            (5, "b", None),
            (6, "b", Some(2)),
        ] {
            shortages.note(Duration::from_secs(second), &key(text), asked.zip(Some(Outlook::Pinned)));
        }
        let short = |asked, second| Short { asked, outlook: Outlook::Pinned, since: Duration::from_secs(second) };
        assert_eq!(shortages.first("a/", 9), [(key("a/x"), short(4, 1)), (key("a/y"), short(3, 2))]);
        assert_eq!(shortages.first("", 1).len(), 1);
        assert_eq!(shortages.first("b", 9), [(key("b"), short(2, 6))]);
        let between = |after: Option<&str>, last: Option<&str>| {
            let after = after.map(key);
            let last = last.map(key);
            shortages.between(after.as_ref(), last.as_ref()).map(Key::to_string).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(between(None, Some("a/y")), "a/x a/y");
        assert_eq!(between(Some("a/x"), None), "a/y b");
    }
}
