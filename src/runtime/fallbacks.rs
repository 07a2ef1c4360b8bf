//! Counts and logs the responses that mirrors give in place of the origin's current one.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use tracing::{info, warn};

use crate::{
    core::health::{Concern, Topic},
    key::Key,
    provider::FallbackKind,
};

/// How long `doctor` names a fallback.
const REPORT_TTL: Duration = Duration::from_secs(3_600);

/// The fallbacks of one node, by mirror and kind.
#[derive(Debug, Default)]
pub(crate) struct Fallbacks(Mutex<BTreeMap<(String, FallbackKind), Tally>>);

#[derive(Debug)]
struct Tally {
    count: u64,
    last_key: Key,
    last_at: Duration,
}

impl Fallbacks {
    pub(crate) fn record(&self, now: Duration, mirror: String, key: &Key, kind: FallbackKind) {
        match kind {
            FallbackKind::Earlier | FallbackKind::Steered => warn!(%key, "fallback: serving {}", kind.describe()),
            FallbackKind::Equal | FallbackKind::Variant => info!(%key, "fallback: serving {}", kind.describe()),
        }
        let mut tallies = self.tallies();
        let name = (mirror, kind);
        let count = tallies.get(&name).map_or(0, |tally| tally.count) + 1;
        tallies.insert(name, Tally { count, last_key: key.clone(), last_at: now });
    }

    /// Returns the total of each kind. A rate needs two samples, so zeros are included.
    pub(crate) fn counts(&self) -> Vec<(&'static str, u64)> {
        let mut counts = BTreeMap::from(FallbackKind::ALL.map(|kind| (kind.label(), 0)));
        for ((_, kind), tally) in self.tallies().iter() {
            *counts.entry(kind.label()).or_default() += tally.count;
        }
        counts.into_iter().collect()
    }

    pub(crate) fn concerns(&self, now: Duration) -> Vec<Concern> {
        let mut concerns = Vec::new();
        for ((_, kind), Tally { count, last_key, last_at }) in self.tallies().iter() {
            let age = Duration::from_secs(now.saturating_sub(*last_at).as_secs());
            if age < REPORT_TTL {
                let age = humantime::format_duration(age);
                let what = kind.describe();
                let text =
                    format!("fallback for `{last_key}` {age} ago: served {what} ({count} in this mirror so far)");
                concerns.push(Concern::new(Topic::Fallback, text));
            }
        }
        concerns
    }

    fn tallies(&self) -> MutexGuard<'_, BTreeMap<(String, FallbackKind), Tally>> {
        self.0.lock().expect("no panic under this lock")
    }
}
