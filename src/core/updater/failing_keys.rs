//! The keys behind this node's [`OriginProblem`]s.
//!
//! A claim cannot carry such a problem: the copy is intact and must stay `Ready` to be served.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    core::{
        membership::{OriginProblem, OriginProblemKind},
        registry::REASON_BYTES_MAX,
    },
    key::{Key, NodeName},
};

const KEYS_MAX: usize = 10_000;
/// Clients can request any number of absent keys, which must not crowd out the held ones.
const ABSENT_KEYS_MAX: usize = 1_000;
/// How long an absent key is reported. Nothing retries it, so no success would ever clear it.
const ABSENT_TTL: Duration = Duration::from_secs(300);
/// Problems that a member announces. Each takes a few hundred bytes of gossip.
const PROBLEMS_MAX: usize = 4;

#[derive(Debug)]
struct Entry {
    origin: String,
    kind: OriginProblemKind,
    reason: String,
    at: Duration,
}

/// A bounded set of keys, each with its problem.
#[derive(Debug, Default)]
pub(crate) struct FailingKeys(BTreeMap<Key, Entry>);

impl FailingKeys {
    pub(crate) fn insert(&mut self, now: Duration, origin: &str, key: &Key, kind: OriginProblemKind, reason: &str) {
        if self.0.len() < KEYS_MAX || self.0.contains_key(key) {
            let reason = truncate(reason);
            self.0.insert(key.clone(), Entry { origin: origin.to_owned(), kind, reason, at: now });
        }
    }

    pub(crate) fn remove(&mut self, key: &Key) {
        self.0.remove(key);
    }

    /// Returns the kind and the reason of the key's problem.
    pub(crate) fn get(&self, key: &Key) -> Option<(OriginProblemKind, &str)> {
        self.0.get(key).map(|entry| (entry.kind, entry.reason.as_str()))
    }

    /// Returns up to `limit` keys with `prefix` that follow `after`, each with its reason.
    pub(crate) fn page(&self, prefix: &str, after: Option<&Key>, limit: usize) -> Vec<(Key, String)> {
        let found = self.0.iter().filter(|(key, _)| Some(*key) > after && key.as_str().starts_with(prefix));
        found.take(limit).map(|(key, entry)| (key.clone(), entry.reason.clone())).collect()
    }

    /// Drops expired keys and groups the others by origin and kind, the largest problems first.
    pub(crate) fn summarize(
        &mut self,
        now: Duration,
        node: &NodeName,
        is_held: impl Fn(&Key) -> bool,
    ) -> Vec<OriginProblem> {
        let mut absent = 0..ABSENT_KEYS_MAX;
        self.0.retain(|key, entry| is_held(key) || (now < entry.at + ABSENT_TTL && absent.next().is_some()));
        let mut groups = BTreeMap::new();
        for (key, Entry { origin, kind, reason, .. }) in &self.0 {
            let problem = groups.entry((origin, kind)).or_insert_with(|| OriginProblem {
                node: node.clone(),
                origin: origin.clone(),
                kind: *kind,
                keys: 0,
                held: 0,
                example: key.clone(),
                reason: reason.clone(),
            });
            problem.keys += 1;
            problem.held += usize::from(is_held(key));
        }
        let mut problems: Vec<_> = groups.into_values().collect();
        problems.sort_by_key(|problem| std::cmp::Reverse((problem.held, problem.keys)));
        problems.truncate(PROBLEMS_MAX);
        problems
    }
}

/// Shortens an error message for gossip.
pub(crate) fn truncate(reason: &str) -> String {
    let fits = |(at, letter): &(usize, char)| at + letter.len_utf8() <= REASON_BYTES_MAX;
    reason.char_indices().take_while(fits).map(|(_, letter)| letter).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_keys_come_first_and_stay_while_absent_ones_expire() {
        let mut failing = FailingKeys::default();
        let node = NodeName::new("n1").unwrap();
        for text in ["a/1", "a/2", "b/1", "c/1", "d/1", "z/held"] {
            let key = Key::new(text).unwrap();
            failing.insert(Duration::ZERO, &text[..1], &key, OriginProblemKind::Denied, &"ü\n".repeat(999));
        }
        let page = failing.page("a/", Key::new("a/1").ok().as_ref(), 9);
        assert!(page.len() == 1 && page[0].1.len() <= REASON_BYTES_MAX, "{page:?}");
        let mut summary = |now| {
            let problems = failing.summarize(now, &node, |key| key.as_str() == "z/held");
            assert_eq!(OriginProblem::decode(&OriginProblem::encode(&problems)), problems);
            problems.iter().map(|one| format!("{} {}/{}", one.origin, one.held, one.keys)).collect::<Vec<_>>()
        };
        assert_eq!(summary(Duration::ZERO), ["z 1/1", "a 0/2", "b 0/1", "c 0/1"]);
        assert_eq!(summary(ABSENT_TTL), ["z 1/1"]);
    }
}
