//! Parses and evaluates access rules. Pure.
//!
//! ```text
//! # who        may           with these keys
//! alice        read          github.com/our-org/* docs/*
//! @builders    read,update   github.com/our-org/*
//! @builders  = ci-1 ci-2 repo:our-org/*
//! anyone       read          public/*
//! prometheus   monitor       *
//! ```
//!
//! Rules only grant rights, so their order does not matter. Everything else is denied.

mod right;
mod statement;

use std::{collections::BTreeMap, sync::Arc};

use wildmatch::WildMatch;

pub use self::right::Right;
use self::{
    right::Permission,
    statement::{ANYONE, Statement},
};
use crate::{
    provider::deny::split_version,
    syntax::lines::{ParseError, Word, lines},
};

/// An authenticated client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    pub(crate) name: Arc<str>,
    /// The groups that its credential names.
    pub(super) groups: Vec<String>,
}

impl Subject {
    /// Creates a subject that belongs to `groups`, in addition to the groups that the rules assign.
    pub fn new(name: impl Into<Arc<str>>, groups: impl IntoIterator<Item = String>) -> Self {
        Self { name: name.into(), groups: groups.into_iter().collect() }
    }
}

/// A parsed rules file. Each line is `WHO RIGHTS KEYS`, or `@GROUP = MEMBERS`.
#[derive(Debug, Default)]
pub struct Rules {
    lines: Vec<Line>,
    /// The members of each group.
    groups: BTreeMap<String, Vec<WildMatch>>,
    warnings: Vec<ParseError>,
}

#[derive(Debug)]
struct Line {
    number: usize,
    who: Grantee,
    rights: Vec<Permission>,
    keys: Vec<WildMatch>,
}

#[derive(Debug)]
enum Grantee {
    Anyone,
    Group(String),
    Named(WildMatch),
}

impl Grantee {
    fn new(name: &str) -> Self {
        match name.strip_prefix('@') {
            Some(group) => Self::Group(group.to_owned()),
            None if name == ANYONE => Self::Anyone,
            None => Self::Named(WildMatch::new(name)),
        }
    }
}

impl Rules {
    /// Parses a rules file.
    ///
    /// # Errors
    /// The first syntax error.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        let (rules, errors) = Self::parse_valid_lines(text, str::to_owned);
        errors.into_iter().next().map_or(Ok(rules), Err)
    }

    /// Returns the rules of the valid lines, and the errors of the others. Leaving a line out can only take rights away.
    pub(super) fn parse_valid_lines(text: &str, normalize: impl Fn(&str) -> String) -> (Self, Vec<ParseError>) {
        let mut rules = Self::default();
        let mut errors = Vec::new();
        for line in lines(text) {
            let number = line.number();
            let words = line.words();
            match statement::parse(&words, &mut rules.warnings) {
                Ok(Some(Statement::Group { name, members })) => {
                    let members = members.iter().map(|member| WildMatch::new(&member.text));
                    rules.groups.entry(name.to_owned()).or_default().extend(members);
                }
                Ok(Some(Statement::Grant { who, rights, keys })) => {
                    let mut patterns: Vec<_> =
                        keys.iter().flat_map(|key| [key.text.clone(), normalize(&key.text)]).collect();
                    patterns.dedup();
                    let keys: Vec<_> = patterns.iter().map(|pattern| WildMatch::new(pattern)).collect();
                    let grant = |who: &Word| Line {
                        number,
                        who: Grantee::new(&who.text),
                        rights: rights.clone(),
                        keys: keys.clone(),
                    };
                    rules.lines.extend(who.iter().map(grant));
                }
                Ok(None) => {}
                Err(error) => errors.push(error),
            }
        }
        (rules, errors)
    }

    /// Returns the places that are valid syntax but probably mistakes, such as `update` in `alice read update docs/*`.
    #[must_use]
    pub fn warnings(&self) -> &[ParseError] {
        &self.warnings
    }

    /// Returns the number of the first line that grants `right` on `what`, which is a key or a pattern. Returns `None`
    /// if access is denied. Pass no subject for an anonymous client.
    #[must_use]
    pub fn decide(&self, subject: Option<&Subject>, right: Right, what: &str) -> Option<usize> {
        let granted = |line: &&Line| line.keys.iter().any(|keys| covers(keys, what));
        self.lines_for(subject, Permission::Right(right)).find(granted).map(|line| line.number)
    }

    /// Like [`decide`](Self::decide), for the right `deny`. The right on a package covers its versions.
    #[must_use]
    pub fn decide_deny(&self, subject: &Subject, pattern: &str) -> Option<usize> {
        let package = split_version(pattern).map_or(pattern, |(package, _)| package);
        let granted = |line: &&Line| line.keys.iter().any(|keys| covers(keys, pattern) || covers(keys, package));
        self.lines_for(Some(subject), Permission::Deny).find(granted).map(|line| line.number)
    }

    /// Returns sorted, disjoint prefixes that cover all keys that `subject` may read.
    pub(super) fn readable_prefixes(&self, subject: Option<&Subject>) -> Vec<String> {
        let patterns = self.readable_patterns(subject);
        let mut prefixes: Vec<String> =
            patterns.map(|text| text.split(['*', '?']).next().unwrap_or_default().to_owned()).collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
        prefixes
    }

    /// Returns the patterns of the keys that `subject` may read.
    pub(super) fn readable_patterns(&self, subject: Option<&Subject>) -> impl Iterator<Item = String> {
        self.lines_for(subject, Permission::Right(Right::Read)).flat_map(|line| &line.keys).map(WildMatch::pattern)
    }

    fn lines_for(&self, subject: Option<&Subject>, right: Permission) -> impl Iterator<Item = &Line> {
        self.lines.iter().filter(move |line| line.rights.contains(&right) && self.is_for(&line.who, subject))
    }

    fn is_for(&self, who: &Grantee, subject: Option<&Subject>) -> bool {
        match (who, subject) {
            (Grantee::Anyone, _) => true,
            (_, None) => false,
            (Grantee::Named(name), Some(subject)) => name.matches(&subject.name),
            (Grantee::Group(group), Some(subject)) => {
                let members = self.groups.get(group);
                subject.groups.contains(group)
                    || members.is_some_and(|members| members.iter().any(|name| name.matches(&subject.name)))
            }
        }
    }
}

/// Returns whether `rule` matches every key that `wanted` matches. A `?` in the rule must not consume a `*` in
/// `wanted`.
fn covers(rule: &WildMatch, wanted: &str) -> bool {
    rule.matches(wanted) && !(wanted.contains('*') && rule.pattern().contains('?'))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FILE: &str = "\
# who        may           with these keys
alice        read          org/* docs/*
@builders    read,update   org/a?c
@builders  = ci-* bob
anyone       read          public/*
ops          drain,monitor *
";

    /// `@NAME` is a member of that group.
    fn subject(who: &str) -> Subject {
        Subject::new(who, who.strip_prefix('@').map(str::to_owned))
    }

    fn decide(who: &str, right: Right, key: &str) -> Option<usize> {
        let subject = (!who.is_empty()).then(|| subject(who));
        Rules::parse(FILE).unwrap().decide(subject.as_ref(), right, key)
    }

    #[test]
    fn a_subject_has_the_rights_of_its_lines_and_no_others() {
        for (who, right, key, line) in [
            ("alice", Right::Read, "org/x/y", Some(2)),
            ("alice", Right::Read, "organic", None),
            ("alice", Right::Read, "*", None),
            ("alice", Right::Update, "org/x", None),
            ("ci-7", Right::Update, "org/abc", Some(3)),
            ("@builders", Right::Read, "org/abc", Some(3)),
            ("bobby", Right::Read, "org/abc", None),
            ("", Right::Read, "org/abc", None),
            ("", Right::Read, "public/x", Some(5)),
            ("bobby", Right::Read, "public/x", Some(5)),
            ("ops", Right::Monitor, "*", Some(6)),
            ("ops", Right::Read, "org/abc", None),
        ] {
            assert_eq!(decide(who, right, key), line, "{who} {right:?} {key}");
        }
    }

    #[test]
    fn an_error_has_its_line_and_column() {
        for (text, position, what) in [
            ("alice raed x", "1:7", "`raed` is not a right; expected one of: read"),
            ("\nalice read,,pin x", "2:7", "`` is not"),
            ("alice read", "1:7", "WHO RIGHTS KEYS"),
            ("alice read a/", "1:12", "a/*"),
            ("alice read a//b", "1:12", "empty"),
            ("alice read,drain a *", "1:18", "whole cluster"),
            ("builders = a", "1:1", "begins with @"),
        ] {
            let error = Rules::parse(text).unwrap_err().to_string();
            assert!(error.starts_with(&format!("{position}: ")) && error.contains(what), "{text}: {error}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused(text in "[a-z@=*,#/ \\n\\t\\PC]{0,60}") {
            if let Err(error) = Rules::parse(&text) {
                prop_assert!((1..=text.lines().count()).contains(&error.line) && error.column >= 1);
            }
        }

        /// A right on a pattern implies that right on each matching key.
        #[test]
        fn a_right_to_a_pattern_is_one_to_all_of_its_keys(rule in "[ab*?]{1,6}", wanted in "[ab*?]{1,5}", key in "[ab]{1,7}") {
            let rule = WildMatch::new(&rule);
            let pattern = WildMatch::new(&wanted);
            prop_assert!(!covers(&rule, &wanted) || !pattern.matches(&key) || rule.matches(&key));
        }

        /// Adding a line revokes nothing, and every grant comes from a single line.
        #[test]
        fn rules_only_add_rights(
            lines in prop::collection::vec(("(alice|bob|@g|anyone|[a*]{1,2})", "(read|pin|read,update)", "[ab*?]{1,4}"), 0..6),
            key in "[ab]{1,4}",
        ) {
            let text = |lines: &[(String, String, String)]| -> String {
                lines.iter().map(|(who, rights, keys)| format!("{who} {rights} {keys}\n")).collect()
            };
            let allows = |text: String, subject: Option<&Subject>, right| Rules::parse(&text).unwrap().decide(subject, right, &key).is_some();
            for subject in [None, Some(subject("alice")), Some(subject("@g"))] {
                for right in Right::ALL {
                    let alone = lines.iter().any(|line| allows(text(std::slice::from_ref(line)), subject.as_ref(), right));
                    prop_assert_eq!(allows(text(&lines), subject.as_ref(), right), alone);
                }
                let rules = Rules::parse(&text(&lines)).unwrap();
                let listed = rules.readable_prefixes(subject.as_ref());
                let within = listed.iter().filter(|prefix| key.starts_with(prefix.as_str())).count();
                prop_assert!(within <= 1, "a key would be listed twice");
                prop_assert!(within == 1 || rules.decide(subject.as_ref(), Right::Read, &key).is_none());
            }
        }
    }
}
