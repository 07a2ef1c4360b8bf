//! The operator's deny rules, indexed for a lookup on every request. Pure.
//!
//! Rules ignore case, because forges, hubs and some registries do.

mod filter;

use std::{borrow::Cow, sync::Arc};

use self::filter::{PrefixFilter, SEPARATORS};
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

/// What a typed rule may mean, as keys spell it.
#[derive(Debug)]
pub(crate) struct Spellings {
    /// Never empty. An image may have several.
    pub(crate) patterns: Vec<Key>,
    /// Whether they name a package that only the names of its files reveal.
    pub(crate) is_by_name: bool,
}

impl From<Key> for Spellings {
    fn from(pattern: Key) -> Self {
        Self { patterns: vec![pattern], is_by_name: false }
    }
}

/// A key pattern, or `PACKAGE@VERSION`.
#[derive(Debug)]
pub(crate) struct Rule {
    pub(crate) pattern: Key,
    pub(crate) reason: Arc<str>,
    /// The text before the first wildcard, in lower case.
    prefix: Box<[u8]>,
    whole: WildMatch,
    /// The package and the version.
    parts: Option<[WildMatch; 2]>,
}

impl Rule {
    pub(crate) fn new(pattern: Key, reason: Arc<str>) -> Self {
        let text = pattern.as_str();
        let compile = WildMatch::new_case_insensitive;
        Self {
            prefix: lowercase(text.split(['*', '?']).next().unwrap_or_default()).as_bytes().into(),
            whole: compile(text),
            parts: split_version(text).map(|(package, version)| [package, version].map(compile)),
            pattern,
            reason,
        }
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
        format!("{} is denied by the operator of this cache{colon}{}", self.pattern, self.reason)
    }

    fn order(&self) -> (&[u8], &Key) {
        (&self.prefix, &self.pattern)
    }
}

/// Splits `PACKAGE@VERSION` or `IMAGE:TAG`.
pub(crate) fn split_version(pattern: &str) -> Option<(&str, &str)> {
    let last = pattern.rfind('/').map_or(0, |slash| slash + 1);
    let at = last + pattern[last..].find('@').or_else(|| pattern[last..].find(':')).filter(|at| *at > 0)?;
    Some((&pattern[..at], &pattern[at + 1..]))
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
}

impl DenyList {
    pub(crate) fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Rule> {
        self.rules.iter().map(|rule| &**rule)
    }

    /// Adds or replaces a rule, or without a reason removes it.
    pub(crate) fn set(&mut self, pattern: &Key, reason: Option<&Arc<str>>) {
        let rule = Rule::new(pattern.clone(), reason.cloned().unwrap_or_default());
        self.filter.insert(&rule.prefix, pattern.as_str().contains(['*', '?']));
        let found = self.rules.binary_search_by(|other| other.order().cmp(&rule.order()));
        self.rules.splice(found.map_or_else(|at| at..at, |at| at..at + 1), reason.map(|_| Arc::new(rule)));
    }

    pub(crate) fn find(&self, key: &Key) -> Option<&Rule> {
        self.concerning(key.as_str()).into_iter().find(|rule| rule.matches(key.as_str()))
    }

    /// Returns the rules that may match `name`, one of its versions, or a key below it.
    pub(crate) fn concerning(&self, name: &str) -> Vec<&Rule> {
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
