//! The operator's deny rules and the [inherited] ones, indexed for a lookup on every request. Pure.
//!
//! Rules ignore case, because forges, hubs and some registries do.

pub(crate) mod concern;
mod filter;
pub(crate) mod glob;
pub(crate) mod inherited;

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

pub(crate) use self::glob::split_version;
use self::{
    filter::{PrefixFilter, SEPARATORS},
    inherited::{InheritedKey, Records, is_taken_over},
};
use wildmatch::WildMatch;

use crate::key::Key;

/// A response extension: the cluster itself refuses the request, for this reason.
#[cfg(any(feature = "files", feature = "gateway"))]
#[derive(Debug, Clone)]
pub(crate) struct RefusalReason(pub(crate) String);

/// Begins the reason of a refusal by an upstream tier. Members exchange and store only the text of a refusal.
const FROM_TIER: &str = "the upstream cache refuses it: ";

/// Returns the reason for an upstream tier's refusal, given its header.
pub(crate) fn from_tier(header: &str) -> String {
    let reason = decode_header(header);
    format!("{FROM_TIER}{}", reason.trim_start_matches(FROM_TIER))
}

pub(crate) fn is_from_tier(reason: &str) -> bool {
    reason.starts_with(FROM_TIER)
}

/// Makes any text a valid header value.
pub(crate) fn encode_header(text: &str) -> String {
    const ESCAPED: &percent_encoding::AsciiSet = &percent_encoding::CONTROLS.add(b'%');
    percent_encoding::utf8_percent_encode(text, ESCAPED).to_string()
}

pub(crate) fn decode_header(value: &str) -> String {
    const LETTERS_MAX: usize = 2_000;
    let text = percent_encoding::percent_decode_str(value).decode_utf8_lossy();
    text.chars().filter(|letter| !letter.is_control()).take(LETTERS_MAX).collect()
}

/// The key patterns that a rule, as the operator has entered it, may mean. Never empty; an image may have several.
pub(crate) type Spellings = Vec<Key>;

/// A key pattern, or `PACKAGE@VERSION`.
#[derive(Debug)]
pub(crate) struct Rule {
    pub(crate) pattern: Key,
    pub(crate) reason: Arc<str>,
    /// The key of its record. That is the pattern, unless the rule is inherited.
    record: Key,
    /// The text before the first wildcard, in lower case.
    prefix: Box<[u8]>,
    whole: WildMatch,
    /// The package and the version.
    parts: Option<[WildMatch; 2]>,
}

impl Rule {
    /// Returns `None` if the record is not a rule, but the marker of an upstream tier; see [`inherited`].
    fn new(record: &Key, reason: Arc<str>) -> Option<Self> {
        let pattern = InheritedKey::parse(record).map_or_else(|| Some(record.clone()), InheritedKey::pattern)?;
        let text = pattern.as_str();
        let compile = WildMatch::new_case_insensitive;
        Some(Self {
            prefix: lowercase(text.split(['*', '?']).next().unwrap_or_default()).as_bytes().into(),
            whole: compile(text),
            parts: split_version(text).map(|(package, version)| [package, version].map(compile)),
            pattern,
            reason,
            record: record.clone(),
        })
    }

    /// Returns whether the rule is that of an upstream tier.
    pub(crate) fn is_inherited(&self) -> bool {
        self.record != self.pattern
    }

    pub(crate) fn matches(&self, name: &str) -> bool {
        self.whole.matches(name)
    }

    /// Returns whether the rule names this release. `is_same` decides about other spellings of the rule's version.
    pub(crate) fn matches_release(&self, package: &str, version: &str, is_same: impl Fn(&str) -> bool) -> bool {
        let parts = self.parts.as_ref().zip(split_version(self.pattern.as_str()));
        parts.is_some_and(|([packages, versions], (_, text))| {
            packages.matches(package) && (versions.matches(version) || is_same(text))
        })
    }

    /// Returns the message for clients.
    pub(crate) fn explain(&self) -> String {
        let colon = if self.reason.is_empty() { "" } else { ": " };
        let cache = if self.is_inherited() { "an upstream cache" } else { "this cache" };
        format!("{} is denied by the operator of {cache}{colon}{}", self.pattern, self.reason)
    }

    fn order(&self) -> (&[u8], &Key, &Key) {
        (&self.prefix, &self.pattern, &self.record)
    }
}

fn lowercase(text: &str) -> Cow<'_, str> {
    if text.bytes().any(|byte| byte.is_ascii_uppercase() || !byte.is_ascii()) {
        text.to_lowercase().into()
    } else {
        text.into()
    }
}

/// Rules in the order of their prefixes, so that a few binary searches find all that may apply.
#[derive(Debug, Clone, Default)]
pub(crate) struct DenyList {
    rules: Vec<Arc<Rule>>,
    filter: PrefixFilter,
    markers: Records,
    /// The key prefixes of this node's origins.
    origins: Vec<String>,
}

impl DenyList {
    /// Creates a list in which an inherited rule applies only to the keys of its own origin.
    pub(crate) fn for_origins(prefixes: Vec<String>) -> Self {
        Self { origins: prefixes, ..Self::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Rule> {
        self.rules.iter().map(|rule| &**rule)
    }

    /// Returns the key and the reason of each rule and marker.
    pub(crate) fn records(&self) -> impl Iterator<Item = (&Key, &Arc<str>)> {
        self.iter().map(|rule| (&rule.record, &rule.reason)).chain(&self.markers)
    }

    /// Returns the inherited records by the prefix of their origin.
    pub(crate) fn inherited(&self) -> BTreeMap<String, Records> {
        let mut origins: BTreeMap<String, Records> = BTreeMap::new();
        for (key, reason) in self.records() {
            if let Some(InheritedKey { prefix, .. }) = InheritedKey::parse(key) {
                origins.entry(prefix.to_owned()).or_default().insert(key.clone(), reason.clone());
            }
        }
        origins
    }

    /// Adds or replaces a record, or without a reason removes it.
    pub(crate) fn set(&mut self, record: &Key, reason: Option<&Arc<str>>) {
        let Some(rule) = Rule::new(record, reason.cloned().unwrap_or_default()) else {
            self.markers.remove(record);
            self.markers.extend(reason.map(|reason| (record.clone(), reason.clone())));
            return;
        };
        self.filter.insert(&rule.prefix, rule.pattern.as_str().contains(['*', '?']));
        let found = self.rules.binary_search_by(|other| other.order().cmp(&rule.order()));
        self.rules.splice(found.map_or_else(|at| at..at, |at| at..at + 1), reason.map(|_| Arc::new(rule)));
    }

    pub(crate) fn find(&self, key: &Key) -> Option<&Rule> {
        self.concerning(key.as_str()).into_iter().find(|rule| rule.matches(key.as_str()))
    }

    /// Returns the rules that may match `name`, one of its versions, or a key below it.
    pub(crate) fn concerning(&self, name: &str) -> Vec<&Rule> {
        let mut found = self.search(name);
        found.retain(|rule| {
            InheritedKey::parse(&rule.record).is_none_or(|key| !is_taken_over(key.prefix, name, &self.origins))
        });
        found
    }

    fn search(&self, name: &str) -> Vec<&Rule> {
        let name = lowercase(name);
        let name = name.as_bytes();
        if !self.filter.may_concern(name) {
            return Vec::new();
        }
        let (mut earlier, mut later) = self.rules.split_at(self.rules.partition_point(|rule| *rule.prefix <= *name));
        let mut found = Vec::new();
        while let Some(next) = later.first().filter(|rule| rule.prefix.starts_with(name)) {
            let start = &next.prefix[..=name.len()];
            let (group, rest) = later.split_at(later.partition_point(|rule| rule.prefix.starts_with(start)));
            if SEPARATORS.contains(&start[name.len()]) {
                found.extend(group.iter().map(|rule| &**rule));
            }
            later = rest;
        }
        while let Some((last, rest)) = earlier.split_last() {
            let common = last.prefix.iter().zip(name).take_while(|(one, other)| one == other).count();
            earlier = rest;
            if common < last.prefix.len() {
                earlier = &rest[..rest.partition_point(|rule| *rule.prefix <= name[..common])];
            } else if common == name.len() || last.pattern.as_str().contains(['*', '?']) {
                found.push(last);
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn the_index_finds_every_rule_that_a_scan_finds(
            patterns in proptest::collection::vec("[abA/@*?]{1,5}", 0..40),
            package in "[abA]{1,3}",
            rest in "([/@][ab])?",
        ) {
            let mut list = DenyList::default();
            for pattern in patterns.iter().flat_map(Key::new) {
                list.set(&pattern, Some(&"".into()));
            }
            let matches = |rule: &&Rule| rule.matches(&format!("{package}{rest}"));
            assert_eq!(list.concerning(&package).into_iter().filter(matches).count(), list.iter().filter(matches).count());
            for pattern in patterns.iter().flat_map(Key::new) {
                list.set(&pattern, None);
            }
            assert!(list.is_empty());
        }
    }

    #[test]
    fn a_scope_is_not_a_version() {
        assert_eq!(split_version("npm/@team/demo@1.0.1"), Some(("npm/@team/demo", "1.0.1")));
        assert_eq!(split_version("oci/app@sha256:ab"), Some(("oci/app", "sha256:ab")));
        assert_eq!([split_version("npm/@team/demo"), split_version("npm/@team")], [None; 2]);
    }
}
