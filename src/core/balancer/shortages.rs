//! Keys that have fewer live replicas than configured, whether or not there are members that could
//! keep more (pure).

use std::{collections::BTreeMap, ops::Bound, time::Duration};

use crate::{config::REPLICAS_MAX, key::Key};

/// The under-replicated keys, with a histogram of their required replica counts.
#[derive(Debug, Default)]
pub(crate) struct Shortages {
    keys: BTreeMap<Key, Short>,
    by_asked: [usize; REPLICAS_MAX + 1],
}

/// What is known about a key that lacks replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Short {
    /// How many nodes should keep it.
    pub(crate) asked: u8,
    /// When this node found out, by its uptime.
    pub(crate) since: Duration,
}

impl Shortages {
    /// Records the configured number of replicas of a `key` that lacks some, at most
    /// [`REPLICAS_MAX`]; or, with `None`, that it lacks none.
    pub(crate) fn note(&mut self, now: Duration, key: &Key, asked: Option<usize>) {
        let before = self.keys.get(key).copied();
        match asked {
            Some(asked) => {
                let asked = asked.min(REPLICAS_MAX);
                self.by_asked[asked] += 1;
                let since = before.map_or(now, |before| before.since);
                self.keys.insert(key.clone(), Short { asked: asked as u8, since });
            }
            None => drop(self.keys.remove(key)),
        }
        if let Some(before) = before {
            self.by_asked[usize::from(before.asked)] -= 1;
        }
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

    /// Returns the largest number of nodes that should keep one of them; 0 if there is none.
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
        let mut note = |text: &str, asked| {
            shortages.note(Duration::ZERO, &key(text), asked);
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
            shortages.note(Duration::from_secs(second), &key(text), asked);
        }
        let short = |asked, second| Short { asked, since: Duration::from_secs(second) };
        assert_eq!(shortages.first("a/", 9), [(key("a/x"), short(4, 1)), (key("a/y"), short(3, 2))]);
        assert_eq!(shortages.first("", 1).len(), 1);
        assert_eq!(shortages.first("b", 9), [(key("b"), short(2, 6))]);
        let between = |after: Option<&str>, last: Option<&str>| {
            let (after, last) = (after.map(key), last.map(key));
            shortages.between(after.as_ref(), last.as_ref()).map(Key::to_string).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(between(None, Some("a/y")), "a/x a/y");
        assert_eq!(between(Some("a/x"), None), "a/y b");
    }
}
