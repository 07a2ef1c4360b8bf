//! Settings by key prefix: refresh policies and origin limits.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use crate::key::Key;

/// Longest time between two refreshes of a key.
pub(super) const YEAR: Duration = Duration::from_secs(366 * 24 * 3600);
/// The default of [`RefreshPolicy::jitter`].
const JITTER: f64 = 0.1;

/// How often held keys are refreshed in the background. One holder contacts the origin and the others copy from it. All
/// keep serving in the meantime.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct RefreshPolicy {
    /// The initial time between refreshes of a key. Default 0: never.
    #[serde(with = "humantime_serde")]
    pub interval: Duration,
    /// The shortest interval. Each update that reports a change halves the key's interval, down to this. Default:
    /// `interval`.
    #[serde(with = "humantime_serde::option", skip_serializing_if = "Option::is_none")]
    pub min: Option<Duration>,
    /// Longest interval, a year at most: each update without a change doubles the interval of its
    /// key, up to this. Default: `interval`.
    #[serde(with = "humantime_serde::option", skip_serializing_if = "Option::is_none")]
    pub max: Option<Duration>,
    /// The largest random share that is added to an interval, to spread refreshes out: 0 to 1, default 0.1.
    pub jitter: f64,
    /// The interval for idle keys: those that are not pinned and that no client has requested for this long. It must be at least
    /// `max` and at most a year. Default: none, so idle keys are refreshed like all others.
    #[serde(with = "humantime_serde::option", skip_serializing_if = "Option::is_none")]
    pub idle: Option<Duration>,
}

impl Default for RefreshPolicy {
    fn default() -> Self {
        Self { interval: Duration::ZERO, min: None, max: None, jitter: JITTER, idle: None }
    }
}

impl RefreshPolicy {
    /// Returns a policy with a fixed interval.
    #[must_use]
    pub fn every(interval: Duration) -> Self {
        Self { interval, ..Self::default() }
    }

    pub(crate) fn shortest(&self) -> Duration {
        self.min.unwrap_or(self.interval)
    }

    pub(crate) fn longest(&self) -> Duration {
        self.max.unwrap_or(self.interval)
    }

    pub(super) fn is_valid(&self) -> bool {
        let ordered = self.shortest() <= self.interval && self.interval <= self.longest() && self.longest() <= YEAR;
        let off = self.interval.is_zero() && self.min.is_none() && self.max.is_none();
        (off || (ordered && !self.shortest().is_zero()))
            && (0.0..=1.0).contains(&self.jitter)
            && self.idle.is_none_or(|idle| (self.longest()..=YEAR).contains(&idle))
    }
}

/// Limits a node's requests to an origin. Updates over the limit wait without occupying an updater.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct OriginLimit {
    /// Concurrent updates from the origin: 1 or more. Validations do not count. Default: unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<usize>,
    /// Updates and validations per second, evenly spaced: 0.001 to 1,000. Default: unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub per_second: Option<f64>,
}

impl OriginLimit {
    pub(super) fn is_valid(&self) -> bool {
        self.concurrency != Some(0) && self.per_second.is_none_or(|rate| (0.001..=1_000.0).contains(&rate))
    }
}

/// Returns the entry of `table` with the longest prefix of `key`.
pub(crate) fn of_prefix<'a, T>(table: &'a BTreeMap<String, T>, key: &Key) -> Option<(&'a str, &'a T)> {
    let matching = table.iter().filter(|(prefix, _)| key.as_str().starts_with(prefix.as_str()));
    matching.max_by_key(|(prefix, _)| prefix.len()).map(|(prefix, value)| (prefix.as_str(), value))
}
