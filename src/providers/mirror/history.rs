//! The earlier generations of an index that names its parts by hash, and the choice among them. Pure.
//!
//! A signed index falls back as a whole. An unsigned one falls back part by part, which also works if no generation is complete.

use std::{collections::BTreeMap, time::SystemTime};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::holdings::{EARLIER_MAX, Holdings};

/// The paths at which each part can be requested, by a name that is the same in all generations.
pub(super) type PartPaths = BTreeMap<String, Vec<String>>;

/// The facts about one format.
pub(super) trait HashedIndex: Sync {
    /// Lists the parts of the index at `path`.
    fn parts(&self, path: &str, index: &[u8]) -> PartPaths;

    fn is_signed(&self) -> bool;

    /// Returns the path of its detached signature.
    fn signature(&self, _path: &str) -> Option<String> {
        None
    }

    /// Returns from when on clients reject it.
    fn expiry(&self, _index: &[u8]) -> Option<SystemTime> {
        None
    }

    /// Replaces some parts of an unsigned index.
    fn with_parts(&self, _index: &[u8], _parts: &PartPaths) -> Option<Vec<u8>> {
        None
    }
}

/// It is stored as CBOR.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct History {
    /// Of a signed index, the oldest first.
    generations: Vec<Generation>,
    /// Of an unsigned one, the newest held version of each part.
    parts: PartPaths,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Generation {
    pub(super) index: Bytes,
    pub(super) signature: Option<Bytes>,
}

/// An index for an outage.
#[derive(Clone)]
pub(super) struct Substitute {
    pub(super) generation: Generation,
    /// The paths of the used parts that the cluster lacks for the current index.
    pub(super) missing: Vec<String>,
}

/// One index, and what the cluster holds now.
pub(super) struct Inventory<'a> {
    pub(super) format: &'a dyn HashedIndex,
    pub(super) path: &'a str,
    pub(super) is_held: &'a dyn Fn(&str) -> bool,
    pub(super) now: SystemTime,
}

impl Inventory<'_> {
    /// Adds a generation that is about to be replaced.
    pub(super) fn retire(&self, mut history: History, outgoing: Generation) -> History {
        if !self.format.is_signed() {
            history.parts.retain(|_, paths| self.holds(paths));
            history.parts.extend(self.held_parts(&outgoing.index));
            return history;
        }
        history.generations.retain(|earlier| earlier.index != outgoing.index);
        if history.generations.len() >= EARLIER_MAX {
            history.generations = Vec::from_iter(self.best(history.generations));
        }
        history.generations.push(outgoing);
        history
    }

    /// Returns an index of which the cluster holds more than of the `current` one.
    pub(super) fn substitute(&self, history: History, current: &Bytes) -> Option<Substitute> {
        let History { mut generations, mut parts } = history;
        let listed = self.format.parts(self.path, current);
        generations.push(Generation { index: current.clone(), signature: None });
        let signed = if self.format.is_signed() { Some(self.best(generations)?) } else { None };
        if let Some(best) = &signed {
            parts = self.held_parts(&best.index);
        }
        parts.retain(|name, paths| self.holds(paths) && listed.get(name).is_some_and(|new| !self.holds(new)));
        if parts.is_empty() {
            return None;
        }
        // The origin is known to serve the form of path that clients have used.
        let same_form = |(name, paths): (&String, &Vec<String>)| {
            listed[name].get(paths.iter().position(|path| (self.is_held)(path))?).cloned()
        };
        let generation = match signed {
            Some(best) => best,
            None => Generation { index: self.format.with_parts(current, &parts)?.into(), signature: None },
        };
        Some(Substitute { generation, missing: parts.iter().filter_map(same_form).collect() })
    }

    fn best(&self, generations: Vec<Generation>) -> Option<Generation> {
        let mut best = None;
        let mut most = Holdings::default();
        for generation in generations {
            let listed = self.format.parts(self.path, &generation.index);
            let holdings = Holdings {
                absent: most.complete.keys().filter(|name| !listed.contains_key(*name)).cloned().collect(),
                complete: listed
                    .into_iter()
                    .filter(|(_, paths)| self.holds(paths))
                    .map(|(name, _)| (name, 1))
                    .collect(),
            };
            if holdings.displaces(&most) && self.format.expiry(&generation.index).is_none_or(|expiry| self.now < expiry)
            {
                best = Some(generation);
                most = holdings;
            }
        }
        best
    }

    fn held_parts(&self, index: &[u8]) -> PartPaths {
        self.format.parts(self.path, index).into_iter().filter(|(_, paths)| self.holds(paths)).collect()
    }

    fn holds(&self, paths: &[String]) -> bool {
        paths.iter().any(|path| (self.is_held)(path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An index is a list of parts such as `a1`. With `!`, it has expired.
    struct Words {
        is_signed: bool,
    }

    impl HashedIndex for Words {
        fn parts(&self, _: &str, index: &[u8]) -> PartPaths {
            str::from_utf8(index).unwrap().split(' ').map(|part| (part[..1].into(), vec![part.into()])).collect()
        }

        fn is_signed(&self) -> bool {
            self.is_signed
        }

        fn expiry(&self, index: &[u8]) -> Option<SystemTime> {
            index.contains(&b'!').then_some(SystemTime::UNIX_EPOCH)
        }

        fn with_parts(&self, index: &[u8], parts: &PartPaths) -> Option<Vec<u8>> {
            let mut all = self.parts("", index);
            all.extend(parts.clone());
            Some(Vec::from_iter(all.into_values().flatten()).join(" ").into())
        }
    }

    fn choose(is_signed: bool, published: &'static str, held: &str) -> Bytes {
        let inventory = Inventory {
            format: &Words { is_signed },
            path: "",
            is_held: &|part| held.contains(part),
            now: SystemTime::UNIX_EPOCH,
        };
        let (earlier, current) = published.rsplit_once(", ").unwrap();
        let mut history = History::default();
        for index in earlier.split(", ") {
            history = inventory.retire(history, Generation { index: index.into(), signature: None });
            assert!(history.generations.len() <= EARLIER_MAX);
        }
        inventory.substitute(history, &current.into()).map_or("current".into(), |it| it.generation.index)
    }

    #[test]
    fn a_signed_index_falls_back_to_its_newest_complete_generation() {
        for (published, held, expected) in [
            ("a1 b1, a2 b2", "a1 a2", "current"),
            ("a1 b1, a2 b1, a3 b3", "a1 b1 a2 a3", "a2 b1"),
            ("a1 b1, a2 b2, a3 b3, a4 b4, a5 b5, a6 b6, a7 b7", "a1 b1 a2 a5 a7", "a1 b1"),
            ("a1 b1, a2", "a1 b1 a2", "current"),
            ("a1 b1 !, a2 b2", "a1 b1 a2", "current"),
        ] {
            assert_eq!(choose(true, published, held), expected, "{published}");
        }
    }

    #[test]
    fn an_unsigned_index_combines_generations_and_brings_back_no_removed_part() {
        assert_eq!(choose(false, "a1 b1 c1 d1, a2 b2 c2, a3 b3 c3", "a1 b1 b2 c3 d1"), "a1 b2 c3");
    }
}
