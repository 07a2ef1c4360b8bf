//! Looks up the [removals](crate::core::catalog::Removal) of keys, and queues what origins say about them for `operations/removals.rs`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use tokio::sync::{Notify, oneshot};

use super::{context::Context, lookup::Lookup};
use crate::{
    core::{
        catalog::{OriginAnswer, Refusal},
        refresh::Verdict,
        registry::HolderState,
    },
    key::Key,
    provider::{Block, RemovalPolicy},
    util::{single_flight::SingleFlight, ttl_map::TtlMap},
};

/// The size and the TTL of the cache of origins' "missing" and "denied" answers. A cache miss costs another check.
const REPEATED_MAX: usize = 65_536;
const REPEATED_TTL: Duration = Duration::from_hours(24);
const VERDICTS_MAX: usize = 1_024;

/// Returns what clients get in place of the copy of `key` itself, if anything.
pub(crate) fn refusal(context: &Context, lookup: &Lookup, key: &Key) -> Option<Refusal> {
    let removal = lookup.policy.removal(key).filter(|_| !context.is_offline)?;
    removal.refusal(context.provider.as_ref()?.removal_policy(key), context.world.unix_ms())
}

/// Returns whether the origin's removal or denial of `key` no longer counts as an outage.
pub(crate) fn is_removed(context: &Context, lookup: &Lookup, key: &Key) -> bool {
    lookup.policy.removal(key).is_some_and(|removal| removal.is_final(policy(context, key), context.world.unix_ms()))
}

pub(crate) fn policy(context: &Context, key: &Key) -> RemovalPolicy {
    context.provider.as_ref().map(|provider| provider.removal_policy(key)).unwrap_or_default()
}

/// Returns the key whose removal also ends reads of `key`. The files and variants of a mirror each have their own URL at the origin.
pub(crate) fn removed_with(context: &Context, lookup: &Lookup, key: &Key) -> Option<Key> {
    match context.mount_of(key) {
        Some(_) => Block::parse(key).map(|block| block.version.file),
        None => lookup.policy.parent_of(key),
    }
}

/// The answers that this node has had from its origins.
pub(crate) struct RemovalReports {
    queue: Mutex<Queue>,
    /// Signals a new report.
    pub(crate) added: Notify,
    /// The uptime at which the origin last lacked or denied each key.
    repeated: Mutex<TtlMap<Key, Duration>>,
    /// The running survey of each origin.
    pub(crate) surveys: SingleFlight<String, Option<Verdict>>,
    /// The last survey verdict about each origin, with the family (such as the package) of the key that was missing.
    verdicts: Mutex<TtlMap<String, (Verdict, String)>>,
}

/// The latest answer about a key, and all who wait until it is recorded.
pub(crate) struct Report {
    pub(crate) answer: OriginAnswer,
    /// Dropping these senders wakes the waiters.
    waiters: Vec<oneshot::Sender<()>>,
}

/// It has at most one report for each held key.
#[derive(Default)]
struct Queue {
    waiting: BTreeMap<Key, Report>,
    running: BTreeSet<Key>,
}

impl RemovalReports {
    pub(super) fn new() -> Self {
        Self {
            queue: Mutex::default(),
            added: Notify::new(),
            repeated: Mutex::new(TtlMap::new(REPEATED_MAX)),
            surveys: SingleFlight::default(),
            verdicts: Mutex::new(TtlMap::new(VERDICTS_MAX)),
        }
    }

    /// Reports what the origin has told this node about its copy of `key`. Returns when all reachable members know it. Cancel safe.
    pub(crate) async fn report(&self, context: &Context, lookup: &Lookup, key: &Key, answer: OriginAnswer) {
        let is_news = if answer == OriginAnswer::Present {
            // Check the queue first: a report leaves it only after its record is visible in `lookup`.
            lock(&self.queue).has(key) || lookup.policy.removal(key).is_some()
        } else {
            lookup.own_claim(key).is_some_and(HolderState::has_it) && removed_with(context, lookup, key).is_none()
        };
        if !is_news {
            return;
        }
        if answer != OriginAnswer::Present {
            let now = context.uptime();
            lock(&self.repeated).insert(key.clone(), now, now, REPEATED_TTL);
        }
        context.stop.run_until_cancelled(self.add(key, answer)).await;
    }

    /// Queues an answer about a key that any node holds. The receiver ends when it is recorded.
    pub(crate) fn add(&self, key: &Key, answer: OriginAnswer) -> oneshot::Receiver<()> {
        let (waiter, recorded) = oneshot::channel();
        let mut queue = lock(&self.queue);
        let report = queue.waiting.entry(key.clone()).or_insert(Report { answer, waiters: Vec::new() });
        report.answer = answer;
        report.waiters.retain(|waiter| !waiter.is_closed());
        report.waiters.push(waiter);
        self.added.notify_one();
        recorded
    }

    /// Dequeues a report for a key that has none in progress, so that the answers about a key are recorded in order.
    pub(crate) fn start(&self) -> Option<(Key, Report)> {
        let queue = &mut *lock(&self.queue);
        let key = queue.waiting.keys().find(|key| !queue.running.contains(*key))?.clone();
        queue.running.insert(key.clone());
        queue.waiting.remove_entry(&key)
    }

    pub(crate) fn finish(&self, key: &Key) {
        lock(&self.queue).running.remove(key);
    }

    /// Returns whether the origin has lacked or denied `key` within `max_age`.
    pub(crate) fn was_repeated_within(&self, key: &Key, max_age: Duration, now: Duration) -> bool {
        lock(&self.repeated).get(key, now).is_some_and(|at| now.saturating_sub(*at) < max_age)
    }

    pub(crate) fn verdicts(&self) -> MutexGuard<'_, TtlMap<String, (Verdict, String)>> {
        lock(&self.verdicts)
    }
}

impl Queue {
    fn has(&self, key: &Key) -> bool {
        self.waiting.contains_key(key) || self.running.contains(key)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no panic under this lock")
}
