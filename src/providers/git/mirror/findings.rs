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
    provider::{
        Scope,
        tier::{OriginCall, UpstreamAge},
    },
    providers::git::protocol::{
        new_tips::NewTips,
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
/// The listings of one repository. A client's fetch follows its listing at once, so few others come between them.
const KEY_LISTINGS_MAX: usize = 32;
/// Beyond this share of the capacity, a repository keeps only its latest listing.
const KEY_SHARE: usize = 2;
/// The overhead of a listing, and of each new tip in it.
const LISTING_BYTES: usize = 4 << 10;
const TIP_BYTES: usize = 256;

/// What the origin has listed.
#[derive(Clone)]
pub(crate) struct Listing {
    pub(super) turn: Arc<Turn>,
    pub(super) references: References,
    pub(super) upstream: UpstreamAge,
    /// What the mirror lacked of it when they were compared.
    pub(super) new_tips: Arc<NewTips>,
}

impl Listing {
    /// Describes a listing that has just arrived.
    pub(super) fn new(turn: Arc<Turn>, references: References) -> Self {
        Self { turn, references, upstream: OriginCall::upstream_age(), new_tips: Arc::default() }
    }

    /// Returns whether an upstream tier has listed its mirror without the origin. That may be older than this mirror.
    pub(super) fn is_stale(&self) -> bool {
        self.upstream.stale.is_some()
    }

    pub(super) fn plan(&self, ours: &References, broken: &Broken) -> Plan {
        Plan::update(ours, &self.references, &self.turn.scope, &self.turn.overtaken(), broken)
    }

    /// Records what `plan` has to fetch into the mirror `ours`.
    pub(super) fn compared(self, ours: &References, plan: &Plan) -> Self {
        Self { new_tips: Arc::new(NewTips::new(&plan.wants(ours), &plan.edits)), ..self }
    }

    fn weight(&self) -> usize {
        LISTING_BYTES + self.references.records().len() + TIP_BYTES * self.new_tips.len()
    }
}

type Recent<K, V> = Mutex<TtlMap<K, V, Instant>>;

pub(crate) struct Findings {
    /// Those that differed from the mirror, the latest first.
    listings: Recent<Key, Vec<Listing>>,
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
    /// Keeps a listing for its clients and its update.
    pub(super) fn keep(&self, key: &Key, listing: Listing) {
        let now = Instant::now();
        let mut all = lock(&self.listings);
        let mut listings = all.get(key, now).cloned().unwrap_or_default();
        listings.insert(0, listing);
        listings.sort_by_key(|listing| std::cmp::Reverse(listing.turn.number));
        let mut kept: Vec<Listing> = Vec::new();
        let mut weight = 0;
        for listing in listings {
            let is_superseded = |later: &Listing| {
                let is_same = later.references == listing.references && later.is_stale() == listing.is_stale();
                let is_redundant = is_same || listing.is_stale() || listing.turn.is_obsolete();
                later.turn.scope == listing.turn.scope && is_redundant
            };
            let fits = weight + listing.weight() <= memory::scaled(LISTINGS_BYTES_MAX) / KEY_SHARE;
            if kept.is_empty() || fits && kept.len() < KEY_LISTINGS_MAX && !kept.iter().any(is_superseded) {
                weight += listing.weight();
                kept.push(listing);
            }
        }
        all.remove(key);
        all.insert_weighted(key.clone(), kept, weight, now, TTL);
    }

    /// Returns the kept listings, the latest first.
    pub(super) fn recent(&self, key: &Key) -> Vec<Listing> {
        lock(&self.listings).get(key, Instant::now()).cloned().unwrap_or_default()
    }

    pub(crate) fn recent_references(&self, key: &Key) -> Vec<References> {
        self.recent(key).into_iter().map(|listing| listing.references).collect()
    }

    pub(crate) fn latest(&self, key: &Key, scope: &Scope) -> Option<Listing> {
        self.recent(key).into_iter().find(|listing| listing.turn.scope == *scope)
    }

    /// Like [`Self::latest`], without stale listings.
    pub(super) fn latest_fresh(&self, key: &Key, scope: &Scope) -> Option<Listing> {
        self.recent(key).into_iter().find(|listing| listing.turn.scope == *scope && !listing.is_stale())
    }

    /// Returns the latest listing that covers `scope`, unless a mirror has come or gone since.
    pub(super) fn first_listing(&self, key: &Key, scope: &Scope) -> Option<References> {
        let covers = |listing: &Listing| scope.prefixes().all(|prefix| listing.turn.scope.covers(prefix.as_bytes()));
        self.open(key).into_iter().find(covers).map(|listing| listing.references)
    }

    /// Returns the listings that the mirror has still to catch up with, the latest first.
    pub(super) fn open(&self, key: &Key) -> Vec<Listing> {
        let mut listings = self.recent(key);
        listings.retain(|listing| !listing.is_stale() && !listing.turn.is_obsolete() && !listing.turn.is_replaced());
        listings
    }

    /// Returns the new tips of the [open](Self::open) listings.
    pub(super) fn new_tips(&self, key: &Key) -> NewTips {
        let mut tips = NewTips::default();
        for listing in self.open(key) {
            tips.merge(&listing.new_tips);
        }
        tips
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
