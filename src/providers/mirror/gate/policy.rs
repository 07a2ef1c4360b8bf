//! Decides about the keys and releases of one package. Pure.

use std::cell::LazyCell;
use std::time::{Duration, SystemTime};

use crate::{
    provider::deny::Rule,
    providers::mirror::{
        name::Name,
        releases::{NOT_HELD, Refusal, Release},
    },
};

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
        let key = LazyCell::new(|| format!("{}/{}", self.name.owner, release.file));
        let find =
            |rules: &[_]| if rules.is_empty() { None } else { self.name.rule_for(rules, &key, Some(&release.version)) };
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
            Refusal::NotHeld => format!("{subject}: {NOT_HELD}"),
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
