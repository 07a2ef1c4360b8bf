//! Decides about the keys and releases of one package. Pure.

use std::{
    borrow::Cow,
    time::{Duration, SystemTime},
};

use crate::{
    provider::deny::Rule,
    providers::{
        escape::unescape,
        mirror::releases::{Refusal, Release, Versions},
    },
};

/// A key without its query and headers, in parts.
#[derive(Clone, Copy)]
pub(in crate::providers::mirror) struct Name<'k> {
    pub(super) whole: &'k str,
    /// The key of its package.
    pub(in crate::providers::mirror) owner: &'k str,
    /// The same without the mirror's name.
    pub(super) package: &'k str,
    /// What follows the package.
    pub(super) file: &'k str,
    pub(super) versions: Option<&'static dyn Versions>,
}

impl<'k> Name<'k> {
    pub(in crate::providers::mirror) fn version(&self) -> Option<Cow<'k, str>> {
        self.versions?.version(self.package, self.file).map(unescaped)
    }

    /// Returns a rule for this key, its package or the version in its name.
    pub(super) fn rule<'r>(&self, rules: &[&'r Rule]) -> Option<&'r Rule> {
        rules.first()?;
        self.rule_for(rules, self.whole, self.version().as_deref())
    }

    fn rule_for<'r>(&self, rules: &[&'r Rule], key: &str, version: Option<&str>) -> Option<&'r Rule> {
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

/// All that applies to one package.
pub(super) struct Policy<'a> {
    pub(super) name: Name<'a>,
    pub(super) denied: Vec<&'a Rule>,
    pub(super) exempt: Vec<&'a Rule>,
    /// `None` if the mirror has none, or the requested key is exempt.
    pub(super) min_age: Option<Duration>,
}

impl Policy<'_> {
    pub(super) fn judge(&self, release: &Release, now: SystemTime) -> Option<Refusal> {
        let key = format!("{}/{}", self.name.owner, release.file);
        let find = |rules| self.name.rule_for(rules, &key, Some(&release.version));
        if let Some(rule) = find(&self.denied) {
            return Some(Refusal::Denied(rule.explain()));
        }
        let min_age = self.min_age.filter(|_| find(&self.exempt).is_none())?;
        let Some(published) = release.published else { return Some(Refusal::Undated) };
        (published + min_age > now).then_some(Refusal::TooYoung(published + min_age))
    }

    /// Returns the message for clients.
    pub(super) fn explain(&self, refusal: Refusal) -> String {
        let subject = self
            .name
            .version()
            .map_or_else(|| self.name.whole.to_owned(), |version| format!("{}@{version}", self.name.owner));
        let min_age = humantime::format_duration(self.min_age.unwrap_or_default());
        match refusal {
            Refusal::Denied(message) => message,
            Refusal::TooYoung(allowed) => {
                // The formatter has no later years.
                let allowed = allowed.min(SystemTime::UNIX_EPOCH + Duration::from_secs(253_402_300_799));
                let allowed = humantime::format_rfc3339_seconds(allowed);
                format!(
                    "{subject} is younger than this cache's minimum age of {min_age}; it will be allowed at {allowed}"
                )
            }
            Refusal::Undated => format!(
                "the origin gives no publication time for {subject}, and this cache has a minimum age of {min_age}"
            ),
        }
    }
}
