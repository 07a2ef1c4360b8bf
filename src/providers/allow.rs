//! The allow list: patterns for the keys that may be fetched, checked before any request to an origin.
//!
//! A pattern is matched against the whole key. `*` stands for any run of characters, slashes
//! included, and `?` for any single one, so `github.com/org/*` allows everything of an
//! organisation, and `*/linux` any repository with that name.

use std::sync::Arc;

use arc_swap::ArcSwap;
use wildmatch::WildMatch;

use crate::{key::Key, provider::UpdateError};

/// Patterns for the keys that may be fetched. An empty list, the default, allows every key.
///
/// ```
/// use datad_gossip::{key::Key, providers::AllowList};
///
/// let allow = AllowList::new(["github.com/my-org/*"]);
/// assert!(allow.allows(&Key::new("github.com/my-org/tools")?));
/// assert!(!allow.allows(&Key::new("github.com/other/tools")?));
/// # Ok::<(), datad_gossip::key::KeyError>(())
/// ```
///
/// Clones share the patterns, so that a program can [replace](AllowList::replace) those of a running provider.
#[derive(Debug, Clone, Default)]
pub struct AllowList(Arc<ArcSwap<Patterns>>);

#[derive(Debug, Clone, Default)]
struct Patterns {
    all: Vec<Pattern>,
    /// Whether keys begin with a host.
    with_hosts: bool,
}

#[derive(Debug, Clone)]
struct Pattern {
    exact: WildMatch,
    /// The case-insensitive form, used to explain a mismatch.
    loose: WildMatch,
}

impl Pattern {
    fn new(text: &str) -> Self {
        Self { exact: WildMatch::new(text), loose: WildMatch::new_case_insensitive(text) }
    }
}

impl Patterns {
    /// Lowercases the host of each pattern if keys begin with one. A wildcard can span slashes, so only the text before
    /// the first slash or wildcard counts as the host.
    fn with_hosts(self, with_hosts: bool) -> Self {
        if !with_hosts {
            return self;
        }
        let fold = |pattern: Pattern| {
            let text = pattern.exact.pattern();
            let (host, rest) = text.split_at(text.find(['/', '*', '?']).unwrap_or(text.len()));
            Pattern::new(&format!("{}{rest}", host.to_ascii_lowercase()))
        };
        Self { all: self.all.into_iter().map(fold).collect(), with_hosts }
    }
}

impl AllowList {
    /// Allows every key.
    #[must_use]
    pub fn everything() -> Self {
        Self::default()
    }

    /// Allows the keys that match one of `patterns`. An empty list allows every key.
    pub fn new<P: AsRef<str>>(patterns: impl IntoIterator<Item = P>) -> Self {
        let list = Self::default();
        list.replace(patterns);
        list
    }

    /// Replaces the patterns in all clones. Keys that are already cached stay.
    pub fn replace<P: AsRef<str>>(&self, patterns: impl IntoIterator<Item = P>) {
        let all: Vec<Pattern> = patterns.into_iter().map(|pattern| Pattern::new(pattern.as_ref())).collect();
        self.0.rcu(|before| Patterns { all: all.clone(), with_hosts: false }.with_hosts(before.with_hosts));
    }

    /// Makes the host part of each pattern case-insensitive, for keys that begin with a lowercase host.
    pub(crate) fn with_hosts(self) -> Self {
        self.0.rcu(|before| Patterns::clone(before).with_hosts(true));
        self
    }

    /// Returns the patterns as text.
    #[must_use]
    pub fn patterns(&self) -> Vec<String> {
        self.0.load().all.iter().map(|pattern| pattern.exact.pattern()).collect()
    }

    /// Returns whether the operator set any pattern.
    #[must_use]
    pub fn is_restricted(&self) -> bool {
        !self.0.load().all.is_empty()
    }

    /// Returns whether `key` may be fetched.
    #[must_use]
    pub fn allows(&self, key: &Key) -> bool {
        let patterns = self.0.load();
        patterns.all.is_empty() || patterns.all.iter().any(|pattern| pattern.exact.matches(key.as_str()))
    }

    /// Returns whether some key that matches `pattern`, which has the same syntax, may be fetched.
    #[must_use]
    pub fn allows_any_of(&self, pattern: &str) -> bool {
        let patterns = self.0.load();
        patterns.all.is_empty() || patterns.all.iter().any(|allowed| intersect(&allowed.exact.pattern(), pattern))
    }

    /// Checks [`AllowList::allows`] for an update.
    pub(crate) fn check(&self, key: &Key) -> Result<(), UpdateError> {
        if self.allows(key) {
            return Ok(());
        }
        let hint = match self.0.load().all.iter().any(|pattern| pattern.loose.matches(key.as_str())) {
            true => "; patterns are case-sensitive, so check its spelling",
            false => "",
        };
        Err(UpdateError::Forbidden(format!("{key} matches none of the allowed patterns{hint}")))
    }

    /// Checks [`AllowList::allows_any_of`] for a pin.
    pub(crate) fn check_pattern(&self, pattern: &Key) -> Result<(), String> {
        if self.allows_any_of(pattern.as_str()) {
            return Ok(());
        }
        Err(format!("{pattern} is outside the allowed patterns"))
    }
}

/// Returns whether some string matches both patterns, by dynamic programming over their suffixes.
fn intersect(one: &str, other: &str) -> bool {
    let one: Vec<char> = one.chars().collect();
    let other: Vec<char> = other.chars().collect();
    // The previous row: the results for the next suffix of `one` and each suffix of `other`.
    let mut below = vec![false; other.len() + 1];
    for row in (0..=one.len()).rev() {
        let mut here = vec![false; other.len() + 1];
        for column in (0..=other.len()).rev() {
            here[column] = match (one.get(row), other.get(column)) {
                (None, None) => true,
                // A star matches nothing, or what the other pattern has next.
                (Some('*'), Some('*')) => below[column] || here[column + 1],
                (Some('*'), next) => below[column] || (next.is_some() && here[column + 1]),
                (next, Some('*')) => here[column + 1] || (next.is_some() && below[column]),
                (Some(a), Some(b)) => (a == b || *a == '?' || *b == '?') && below[column + 1],
                (None, Some(_)) | (Some(_), None) => false,
            };
        }
        below = here;
    }
    below[0]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_patterns_of_a_running_provider_can_be_replaced() {
        let ours = AllowList::new(["a/*"]);
        let theirs = ours.clone().with_hosts();
        let key = |text: &str| Key::new(text).unwrap();
        assert!(theirs.allows(&key("a/x")) && !theirs.allows(&key("host/x")));
        ours.replace(["HOST/*"]);
        assert!(theirs.allows(&key("host/x")) && !theirs.allows(&key("a/x")));
    }

    #[test]
    fn a_pattern_is_allowed_if_some_key_matches_it_and_a_rule() {
        let allow = AllowList::new(["github.com/org/*", "b.example/?"]);
        for possible in ["github.com/*", "*/org/x", "github.com/org/a?c*", "*", "b.*/x", "git?ub.com/org/*"] {
            assert!(allow.allows_any_of(possible), "{possible}");
        }
        for impossible in ["gitlab.com/*", "github.com/organic/*", "GitHub.com/*", "c.example/?/x*y", "b.example/xy*z"]
        {
            assert!(!allow.allows_any_of(impossible), "{impossible}");
        }
        assert!(AllowList::everything().allows_any_of("any/*"));
    }

    proptest! {
        /// Two patterns that the same text matches have a text in common; for short patterns, such
        /// a text can be found by trying all.
        #[test]
        fn two_patterns_have_a_text_in_common_if_there_is_one(one in "[ab*?]{0,5}", other in "[ab*?]{0,5}") {
            let mut texts = vec![String::new()];
            let mut last = texts.clone();
            for _ in 0..8 {
                last = last.iter().flat_map(|text| [format!("{text}a"), format!("{text}b")]).collect();
                texts.extend(last.clone());
            }
            let first = WildMatch::new(&one);
            let second = WildMatch::new(&other);
            let found = texts.iter().any(|text| first.matches(text) && second.matches(text));
            prop_assert_eq!(intersect(&one, &other), found);
        }
    }

    fn allows(patterns: &[&str], key: &str) -> bool {
        AllowList::new(patterns).allows(&Key::new(key).unwrap())
    }

    #[test]
    fn no_patterns_allow_every_key() {
        assert!(allows(&[], "any/thing"));
        assert!(!AllowList::everything().is_restricted());
    }

    #[test]
    fn a_star_runs_across_slashes_but_the_whole_key_has_to_match() {
        assert!(allows(&["github.com/org/*"], "github.com/org/a/b"));
        assert!(allows(&["*/linux"], "git.kernel.org/pub/linux"));
        assert!(!allows(&["github.com/org/*"], "github.com/organic/a"));
        assert!(!allows(&["github.com/org/*"], "evil.com/github.com/org/a"));
        assert!(!allows(&["github.com/org"], "github.com/org/a"));
    }

    #[test]
    fn hosts_match_in_any_case_and_paths_do_not() {
        let allow = AllowList::new(["GitHub.com/Our-Org/*", "GitLab*", "*.Example/X"]).with_hosts();
        let check = |key: &str| allow.check(&Key::new(key).unwrap()).map_err(|error| error.to_string());
        for key in ["github.com/Our-Org/x", "gitlab.com/Any", "git.Example/X"] {
            assert_eq!(check(key), Ok(()));
        }
        assert!(check("github.com/our-org/x").unwrap_err().contains("case-sensitive"));
        assert!(check("git.example/x").unwrap_err().contains("case-sensitive"), "a wildcard may run into the path");
        assert!(!check("github.com/other/x").unwrap_err().contains("case-sensitive"));
        assert!(!allows(&["GitHub.com/*"], "github.com/a"), "elsewhere the first component is any name");
    }

    #[test]
    fn one_match_among_several_patterns_is_enough() {
        assert!(allows(&["a/*", "b/?"], "b/x"));
        assert!(!allows(&["a/*", "b/?"], "b/xy"));
    }

    #[test]
    fn dots_and_brackets_in_a_pattern_are_plain_text() {
        assert!(!allows(&["github.com/*"], "githubxcom/a"));
        assert!(allows(&["a[b]/*"], "a[b]/c"));
    }
}
