//! The parts of a key that rules refer to. Pure.

use std::borrow::Cow;

use super::{escape::unescape, releases::Versions};
use crate::provider::deny::{DenyList, Rule};

/// A key without its query and headers, in parts.
#[derive(Clone, Copy)]
pub(super) struct Name<'k> {
    pub(super) whole: &'k str,
    /// The key of its package.
    pub(super) owner: &'k str,
    /// The same without the mirror's name.
    pub(super) package: &'k str,
    /// What follows the package.
    pub(super) file: &'k str,
    pub(super) versions: Option<&'static dyn Versions>,
}

impl<'k> Name<'k> {
    pub(super) fn version(&self) -> Option<Cow<'k, str>> {
        self.versions?.version(self.package, self.file).map(unescaped)
    }

    /// Returns a rule for this key, its package or the version in its name.
    pub(super) fn rule<'r>(&self, rules: &[&'r Rule]) -> Option<&'r Rule> {
        rules.first()?;
        let is_descriptor = self.versions.is_some_and(|versions| versions.is_descriptor(self.file));
        self.rule_for(rules, self.whole, self.version().as_deref().filter(|_| !is_descriptor))
    }

    /// Returns the packages that the name of a file reveals, with the mirror's name, and its version.
    pub(super) fn aliases(&self) -> Option<(Vec<String>, String)> {
        let (packages, version) = self.versions?.in_file_name(&unescaped(self.package))?;
        let mirror = &self.whole[..self.whole.len() - self.package.len()];
        Some((packages.iter().map(|package| [mirror, package].concat()).collect(), version))
    }

    pub(super) fn rule_for_alias<'r>(&self, rules: &'r DenyList) -> Option<&'r Rule> {
        let (packages, version) = self.aliases()?;
        packages
            .iter()
            .find_map(|owner| Name { owner, ..*self }.rule_for(&rules.concerning(owner), owner, Some(&version)))
    }

    pub(super) fn rule_for<'r>(&self, rules: &[&'r Rule], key: &str, version: Option<&str>) -> Option<&'r Rule> {
        let names = [key, self.owner, &unescaped(key)];
        rules.iter().copied().find(|rule| {
            let has_version = |(version, versions): (&str, &dyn Versions)| {
                rule.matches_release(self.owner, version, |ruled| versions.covers(ruled, version))
            };
            names.iter().any(|name| rule.matches(name)) || version.zip(self.versions).is_some_and(has_version)
        })
    }
}

fn unescaped(text: &str) -> Cow<'_, str> {
    if text.contains('%') { String::from_utf8_lossy(&unescape(text)).into_owned().into() } else { text.into() }
}
