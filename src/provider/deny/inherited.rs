//! The deny rules of upstream tiers, as records of this cluster's catalog. Pure.
//!
//! They are ordinary deny records, so they are replicated and stored like the operator's. Their keys are in a namespace of their own,
//! so neither kind can replace or remove the other. For a member of 0.7.0 they are rules that never match.
//!
//! | key | record |
//! | --- | --- |
//! | `%upstream/PREFIX%%REST` | the rule `PREFIXREST`, which applies only to the keys that come from the origin of `PREFIX` |
//! | `%upstream/PREFIX%%` | the *marker*: that origin is a tier. The reason is its fingerprint |

use std::{collections::BTreeMap, sync::Arc};

use super::{concern::concerns, glob::after_prefix};
use crate::key::{KEY_BYTES_MAX, Key};

const NAMESPACE: &str = "%upstream/";
const SEPARATOR: &str = "%%";

/// The reasons of records, by their keys.
pub(crate) type Records = BTreeMap<Key, Arc<str>>;

/// A deny rule of an upstream tier, in the keys of this cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UpstreamRule {
    pub(crate) pattern: String,
    pub(crate) reason: String,
}

/// The deny list that an upstream tier has returned, translated to the keys of this cluster.
#[derive(Debug, Default)]
pub(crate) struct UpstreamRules {
    pub(crate) rules: Vec<UpstreamRule>,
    /// The patterns that this tier may read, if it is shown only the rules for those.
    pub(crate) readable: Option<Vec<String>>,
}

impl UpstreamRules {
    /// Returns whether the upstream would list a rule with this pattern for this tier. If so, a rule that is missing
    /// from the list has been removed. `kind` is the kind of the pattern's mirror, or empty.
    pub(crate) fn would_show(&self, pattern: &Key, kind: &str) -> bool {
        self.readable.as_ref().is_none_or(|all| all.iter().any(|readable| concerns(pattern.as_str(), readable, kind)))
    }
}

/// The parts of a key in the namespace.
#[derive(Debug, Clone, Copy)]
pub(crate) struct InheritedKey<'k> {
    pub(crate) prefix: &'k str,
    rest: &'k str,
}

impl<'k> InheritedKey<'k> {
    pub(crate) fn parse(key: &'k Key) -> Option<Self> {
        let (prefix, rest) = key.as_str().strip_prefix(NAMESPACE)?.split_once(SEPARATOR)?;
        Some(Self { prefix, rest })
    }

    /// Returns the pattern of the rule. A marker has none.
    pub(crate) fn pattern(self) -> Option<Key> {
        Key::new([self.prefix, self.rest].concat()).ok().filter(|_| !self.rest.is_empty())
    }
}

pub(crate) fn marker_key(prefix: &str) -> Option<Key> {
    record_key(prefix, "")
}

/// Builds the key of a record. A pattern that is too long is truncated and ends with `*`, because denying too much is the lesser harm.
fn record_key(prefix: &str, rest: &str) -> Option<Key> {
    let mut text = [NAMESPACE, prefix, SEPARATOR, rest].concat();
    if text.len() > KEY_BYTES_MAX {
        text.truncate(text.floor_char_boundary(KEY_BYTES_MAX - 1));
        text.push('*');
    }
    Key::new(text).ok()
}

/// Returns the records for the `rules` of the origin of `prefix`. `prefixes` are those of all origins.
pub(crate) fn records_for(prefix: &str, prefixes: &[String], rules: &[UpstreamRule]) -> Records {
    let mut records = Records::new();
    // A member of 0.7.0 lists the records that its own cluster has inherited.
    for rule in rules.iter().filter(|rule| !rule.pattern.contains(NAMESPACE)) {
        for rest in after_prefix(&rule.pattern, prefix) {
            if !is_taken_over(prefix, &[prefix, rest].concat(), prefixes)
                && let Some(key) = record_key(prefix, rest)
            {
                records.insert(key, rule.reason.as_str().into());
            }
        }
    }
    records
}

/// Returns whether `name` comes from another origin than that of `prefix`.
pub(super) fn is_taken_over(prefix: &str, name: &str, prefixes: &[String]) -> bool {
    prefixes.iter().any(|other| other.len() > prefix.len() && name.starts_with(other))
}

/// Returns the writes that turn `stored` into `wanted`, grouped by reason. The group `None` has the keys to remove, and comes last.
pub(crate) fn changes(stored: &Records, wanted: &Records) -> Vec<(Option<Arc<str>>, Vec<Key>)> {
    let mut groups: BTreeMap<Option<Arc<str>>, Vec<Key>> = BTreeMap::new();
    for (key, reason) in wanted.iter().filter(|(key, reason)| stored.get(*key) != Some(*reason)) {
        groups.entry(Some(reason.clone())).or_default().push(key.clone());
    }
    for key in stored.keys().filter(|key| !wanted.contains_key(*key)) {
        groups.entry(None).or_default().push(key.clone());
    }
    groups.into_iter().rev().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::provider::deny::DenyList;

    fn records(prefix: &str, patterns: &[&str]) -> Records {
        let rule = |pattern: &&str| UpstreamRule { pattern: (*pattern).to_owned(), reason: "bad".to_owned() };
        records_for(prefix, &prefixes(), &Vec::from_iter(patterns.iter().map(rule)))
    }

    fn prefixes() -> Vec<String> {
        vec![String::new(), "npm/".to_owned()]
    }

    fn denies(rules: &DenyList, key: &str) -> bool {
        rules.find(&Key::new(key).unwrap()).is_some()
    }

    #[test]
    fn a_rule_applies_only_to_the_keys_of_its_origin() {
        let mut rules = DenyList::for_origins(prefixes());
        for (key, reason) in &records("", &["*evil*", "npm/demo"]) {
            rules.set(key, Some(reason));
        }
        assert_eq!(rules.iter().count(), 1);
        assert_eq!(["org/evil", "npm/evil", "npm/demo"].map(|key| denies(&rules, key)), [true, false, false]);
    }

    #[test]
    fn own_and_inherited_rules_do_not_remove_each_other() {
        let own = Key::new("npm/demo").unwrap();
        let (inherited, reason) = records("npm/", &["npm/demo"]).pop_first().unwrap();
        for (first, second) in [(&own, &inherited), (&inherited, &own)] {
            let mut rules = DenyList::default();
            rules.set(&own, Some(&reason));
            rules.set(&inherited, Some(&reason));
            rules.set(first, None);
            assert!(denies(&rules, "npm/demo"));
            rules.set(second, None);
            assert!(rules.is_empty());
        }
    }

    #[test]
    fn a_marker_is_no_rule() {
        let mut rules = DenyList::default();
        rules.set(&marker_key("npm/").unwrap(), Some(&"fingerprint".into()));
        assert!(rules.is_empty());
        assert_eq!(rules.inherited()["npm/"].len(), 1);
    }

    #[test]
    fn the_longest_rule_still_applies() {
        let name = format!("npm/{}", "a/".repeat(253) + "ab");
        let mut rules = DenyList::default();
        for (key, reason) in &records("npm/", &[&name]) {
            rules.set(key, Some(reason));
        }
        assert!(denies(&rules, &name));
    }

    #[test]
    fn only_differences_are_written_and_removals_come_last() {
        let written = changes(&records("", &["a", "b"]), &records("", &["b", "c"]));
        let key = |rest| vec![record_key("", rest).unwrap()];
        assert_eq!(written, [(Some("bad".into()), key("c")), (None, key("a"))]);
    }
}
