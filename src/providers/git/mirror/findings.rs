//! Remembers what listings and requests have found, for the updates that follow them and for `doctor`.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::Instant;

use super::activity::{Turn, lock};
use crate::{
    key::Key,
    provider::{Scope, tier::UpstreamAge},
    providers::git::protocol::{
        object::ObjectId,
        plan::{Broken, Plan, Skipped},
        references::References,
    },
    util::{memory, ttl_map::TtlMap},
};

const TTL: Duration = Duration::from_secs(60);
/// Longer than the refresh interval of an idle repository.
const SKIPPED_TTL: Duration = Duration::from_secs(7 * 24 * 3_600);
/// The capacities, in bytes of listings and in other items.
const LISTINGS_BYTES_MAX: usize = 64 << 20;
const ITEMS_MAX: usize = 100_000;

/// What the origin has listed.
#[derive(Clone)]
pub(crate) struct Listing {
    pub(super) turn: Arc<Turn>,
    pub(super) references: References,
    pub(super) upstream: UpstreamAge,
}

type Recent<K, V> = Mutex<TtlMap<K, V, Instant>>;

pub(crate) struct Findings {
    listings: Recent<(Key, Scope), Listing>,
    skipped: Recent<Key, BTreeMap<Vec<u8>, Skipped>>,
    /// All objects of a refused request, by the one that git has reported as missing.
    wants: Recent<(Key, ObjectId), Vec<ObjectId>>,
}

impl Default for Findings {
    fn default() -> Self {
        Self {
            listings: TtlMap::new(memory::scaled(LISTINGS_BYTES_MAX)).into(),
            skipped: TtlMap::new(ITEMS_MAX).into(),
            wants: TtlMap::new(ITEMS_MAX).into(),
        }
    }
}

impl Findings {
    /// Keeps the latest listing of a scope.
    pub(super) fn keep(&self, key: &Key, listing: Listing) {
        let mut all = lock(&self.listings);
        let subject = (key.clone(), listing.turn.scope.clone());
        if all.get(&subject, Instant::now()).is_none_or(|kept| kept.turn.number < listing.turn.number) {
            let weight = listing.references.records().len() + (32 << 10);
            all.remove(&subject);
            all.insert_weighted(subject, listing, weight, Instant::now(), TTL);
        }
    }

    pub(crate) fn latest(&self, key: &Key, scope: &Scope) -> Option<Listing> {
        lock(&self.listings).get(&(key.clone(), scope.clone()), Instant::now()).cloned()
    }

    /// Replaces what is known about the references that `turn` has decided.
    pub(super) fn set_skipped(&self, key: &Key, turn: &Turn, plan: &Plan) {
        let overtaken = turn.overtaken();
        let mut all = lock(&self.skipped);
        let mut skipped = all.remove(key).unwrap_or_default();
        skipped.retain(|name, _| !turn.scope.covers(name) || overtaken.covers(name));
        skipped.extend(plan.skipped.clone());
        if let weight @ 1.. = skipped.len() {
            all.insert_weighted(key.clone(), skipped, weight, Instant::now(), SKIPPED_TTL);
        }
    }

    pub(super) fn broken(&self, key: &Key) -> Broken {
        let all = lock(&self.skipped);
        all.get(key, Instant::now())
            .into_iter()
            .flatten()
            .filter_map(|(_, it)| Some((it.broken?, it.reason.clone())))
            .collect()
    }

    pub(crate) fn describe_skipped(&self, key: &Key) -> Option<String> {
        let all = lock(&self.skipped);
        let skipped = all.get(key, Instant::now())?;
        let names = Vec::from_iter(skipped.keys().take(3).map(|name| format!("{:.60}", String::from_utf8_lossy(name))));
        let more = if skipped.len() > names.len() {
            format!(" and {} more", skipped.len() - names.len())
        } else {
            String::new()
        };
        Some(format!("skipped {}{more}; the first because {}", names.join(", "), skipped.values().next()?.reason))
    }

    pub(crate) fn note_wants(&self, key: &Key, missing: ObjectId, wants: Vec<ObjectId>) {
        let weight = wants.len();
        lock(&self.wants).insert_weighted((key.clone(), missing), wants, weight, Instant::now(), TTL);
    }

    pub(super) fn take_wants(&self, key: &Key, missing: ObjectId) -> Vec<ObjectId> {
        lock(&self.wants).remove(&(key.clone(), missing)).unwrap_or_default()
    }
}
