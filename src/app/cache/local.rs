//! The state of a cache on one running node.

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use rand::RngExt;
use siphasher::sip::SipHasher13;
use tokio::{
    sync::{Notify, oneshot, watch},
    time::Instant,
};
use tracing::{Instrument, debug, warn};

use super::{
    codec::{Value, ValueCodec},
    demand::Demands,
    entry::{Encoding, Entry},
    error::CacheError,
    settings::{Loaders, Settings},
    slots::Slots,
    store::{Store, Ticket},
};
use crate::{
    app::common::{
        CurrentGroup, Home,
        calls::{self, Address, Call, WhenFull},
        deadlock::{self, TaskId},
    },
    core::{
        app::{CacheUsage, CopyRole, Group, Participant, Peeks, Stamps, Standing, statistics::Failures},
        membership::{ServiceId, View},
        router::RetryBudget,
    },
    key::Key,
    runtime::Shared,
    util::{log_throttle::LogThrottle, single_flight::SingleFlight, trace},
};

/// The log of the keys that absent members have missed takes an eighth of `max_bytes`, within these bounds. A replay is one reply.
const LOG_BYTES_MIN: u64 = 256 << 10;
const LOG_BYTES_MAX: u64 = 8 << 20;
/// How many loads of one key may run at once. With only one, a slow load from before an invalidation would delay the next load.
const SLOTS_PER_KEY: usize = 2;

pub(super) type Loaded = Result<Entry, CacheError>;

pub(super) struct Local {
    pub(super) home: Home,
    pub(super) settings: Settings,
    pub(super) loaders: Loaders,
    pub(super) codec: ValueCodec,
    pub(super) slots: Slots,
    pub(super) demands: Demands,
    pub(super) retries: Retries,
    pub(super) counts: Counts,
    loads: Mutex<Loads>,
    pub(super) warnings: Warnings,
    pub(super) id: ServiceId,
    /// `id` as text, which each load needs.
    task_service: Arc<str>,
    pub(super) store: Store,
    /// The misses in progress, by the serial of their ticket.
    pub(super) flights: SingleFlight<(u64, Stage), Loaded>,
    /// The running loads by key, if `max_concurrent_loads` is set. Each invalidation starts another load, so without a limit for each key,
    /// one key could take all slots.
    pub(super) limited_loads: SingleFlight<Bytes, Loaded>,
    pub(super) lease: ArcSwapOption<Lease>,
    pub(super) standing: Mutex<Standing>,
    /// The latest stamps of the peers that this node pushes replicas to.
    pub(super) stamps: ArcSwap<Stamps>,
    pub(super) peeks: Mutex<Peeks>,
    /// Notified by a miss that has to ask the neighbours, because some member has not reported its handoff.
    pub(super) wants_reports: Notify,
    /// `None` while this node may have values that their leaders lack.
    pub(super) handoff: Mutex<Option<Handoff>>,
    /// The [`Group::ownership`] to which the roles of the values were last lowered.
    pub(super) roles: watch::Sender<u64>,
    group: CurrentGroup,
}

/// The end of a handoff.
#[derive(Clone, Copy)]
pub(super) struct Handoff {
    /// See [`Group::ownership`].
    pub(super) ownership: u64,
    /// Loads with a ticket up to this one may have begun under other owners.
    pub(super) last_serial: u64,
}

/// See [`CacheUsage`].
#[derive(Default)]
pub(super) struct Counts {
    pub(super) hits: AtomicU64,
    pub(super) misses: AtomicU64,
    pub(super) stale_reads: AtomicU64,
    pub(super) loads: AtomicU64,
    pub(super) invalidations: AtomicU64,
}

/// The loaders that run on this node, and those that have failed.
#[derive(Default)]
pub(super) struct Loads {
    /// The uptime at its start and the first key of each, by its number.
    pub(super) running: BTreeMap<u64, (Duration, Bytes)>,
    pub(super) failures: Failures,
}

#[derive(Default)]
pub(super) struct Warnings {
    pub(super) alone: LogThrottle,
    pub(super) load_failed: LogThrottle,
    pub(super) not_invalidated: LogThrottle,
    pub(super) other_shape: LogThrottle,
    too_large: LogThrottle,
}

/// The state of [failovers](super::failover).
pub(super) struct Retries {
    pub(super) budget: RetryBudget,
    pub(super) last_free: Mutex<Option<Instant>>,
    /// Whether the latest retry has failed.
    pub(super) has_failed: AtomicBool,
    /// The queue for the budget.
    pub(super) turn: tokio::sync::Mutex<()>,
    pub(super) running: watch::Sender<usize>,
    /// Whether a load has failed slowly here and then succeeded elsewhere, and none has succeeded here since.
    pub(super) hangs: watch::Sender<bool>,
}

/// The stages of a miss. Each waits only for later ones, so nodes that take each other for the leader do not deadlock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Fetch,
    /// A fetch for a loader or an actor, which must not wait for a stream that its own caller may hold.
    NestedFetch,
    Lead,
    Load,
    /// A load on a node without a lease.
    Bypass,
}

/// The permission to serve local values, for one view and a short time.
pub(super) struct Lease {
    pub(super) view: Arc<View>,
    pub(super) until: Instant,
    /// The digest of the group whose invalidations this node has.
    pub(super) label: u64,
}

impl Local {
    pub(super) fn new(home: Home, settings: Settings, loaders: Loaders, codec: ValueCodec) -> Self {
        let context = &home.shared.context;
        let log_bytes_max = (settings.max_bytes / 8).clamp(LOG_BYTES_MIN, LOG_BYTES_MAX) as usize;
        let standing = Standing::new(context.uptime(), &context.config.profile, log_bytes_max);
        Self {
            store: Store::new(settings.max_bytes, settings.stale_if_error, home.shared.context.rng().random()),
            group: CurrentGroup::new(&home.shared, settings.id()),
            flights: SingleFlight::default(),
            limited_loads: SingleFlight::with_concurrency(SLOTS_PER_KEY),
            lease: ArcSwapOption::empty(),
            standing: Mutex::new(standing),
            stamps: ArcSwap::default(),
            peeks: Mutex::default(),
            wants_reports: Notify::new(),
            handoff: Mutex::default(),
            roles: watch::Sender::default(),
            slots: Slots::new(settings.max_concurrent_loads),
            demands: Demands::new(settings.max_concurrent_loads.is_some()),
            retries: Retries {
                budget: RetryBudget::earned(),
                has_failed: AtomicBool::new(false),
                last_free: Mutex::default(),
                turn: tokio::sync::Mutex::default(),
                running: watch::Sender::default(),
                hangs: watch::Sender::default(),
            },
            counts: Counts::default(),
            loads: Mutex::default(),
            warnings: Warnings::default(),
            id: settings.id(),
            task_service: settings.id().to_string().into(),
            home,
            settings,
            loaders,
            codec,
        }
    }

    pub(super) fn shared(&self) -> &Arc<Shared> {
        &self.home.shared
    }

    pub(super) fn group(&self) -> Arc<Group> {
        self.group.load(self.shared())
    }

    pub(super) fn loads(&self) -> MutexGuard<'_, Loads> {
        self.loads.lock().expect("no panic under this lock")
    }

    pub(super) fn usage(&self) -> CacheUsage {
        let counts = &self.counts;
        let load_errors = self.loads().failures.count;
        CacheUsage {
            hits: counts.hits.load(Relaxed),
            misses: counts.misses.load(Relaxed),
            stale_reads: counts.stale_reads.load(Relaxed),
            loads: counts.loads.load(Relaxed),
            load_errors,
            invalidations: counts.invalidations.load(Relaxed),
            ..self.store.usage()
        }
    }

    /// Returns whether `entry` may be served if the loader fails.
    pub(super) fn is_usable(&self, entry: &Entry) -> bool {
        entry.age(Instant::now()) < entry.ttl.saturating_add(self.settings.stale_if_error)
    }

    pub(super) fn usable(&self, id: &[u8]) -> Option<Entry> {
        self.store.get(id).filter(|entry| self.is_usable(entry))
    }

    /// Adds the weight to a new entry.
    pub(super) fn weighed(&self, entry: Entry) -> Entry {
        let encoded_bytes = entry.encoded_bytes as usize;
        let decoded_bytes = entry.value.as_ref().map_or(0, |value| self.weigh(value, encoded_bytes));
        let original_bytes = if matches!(entry.encoding, Encoding::Original(_)) { encoded_bytes } else { 0 };
        Entry { value_bytes: decoded_bytes.saturating_add(original_bytes) as u64, ..entry }
    }

    /// Returns why this node keeps the value of `id`.
    pub(super) fn role_of(&self, id: &[u8]) -> CopyRole {
        let group = self.group();
        let key = ring_key(id);
        let mut owners = group.owners(&key).take(self.shared().context.config.replicas);
        CopyRole::of(owners.position(|owner| owner.node == *group.view.me()))
    }

    /// Stores `entry` with `ticket`, and logs if it can never be kept. Returns false if its key has been invalidated.
    pub(super) fn insert(&self, ticket: &Ticket<'_>, entry: &Entry) -> bool {
        let is_valid = ticket.insert(entry, self.role_of(&ticket.id));
        let bytes = ticket.weight_of(entry);
        let max_bytes = self.settings.max_bytes;
        // A capacity of 0 turns the cache into a single flight on purpose.
        if bytes > max_bytes
            && max_bytes > 0
            && let Some(times) = self.warnings.too_large.admit(self.shared().context.uptime())
        {
            warn!(
                cache = self.settings.name,
                bytes, max_bytes, times, "a value is too large to be cached, so each read loads it; increase max_bytes"
            );
        }
        is_valid
    }

    fn weigh(&self, value: &Value, encoded_bytes: usize) -> usize {
        let weigher = self.loaders.weigher.as_ref();
        // The panic hook reports a weigher that panics.
        let weighed = weigher.and_then(|weigh| catch_unwind(AssertUnwindSafe(|| weigh(value, encoded_bytes))).ok());
        weighed.unwrap_or_else(|| (self.codec.decoded_bytes)(value))
    }

    pub(super) fn task_id(&self, id: &[u8]) -> TaskId {
        TaskId { service: self.task_service.clone(), key: ring_key(id) }
    }

    /// Sends a call about the key `id`. Returns `None` if it gets no reply.
    pub(super) async fn call<C: Call>(
        &self,
        to: &Participant,
        id: &[u8],
        call: &C,
        timeout: Duration,
    ) -> Option<C::Reply> {
        tracing::trace!(cache = self.settings.name, peer = %to.node, call = C::METHOD, "calling a peer");
        let to = Address { node: &to.node, service: &self.id.name, version: to.version };
        let when_full = if deadlock::is_in_task() { WhenFull::Fail } else { WhenFull::Wait };
        let reply = calls::send(self.shared(), to, &ring_key(id), call, timeout, when_full).await;
        reply.inspect_err(|error| debug!(?to, call = C::METHOD, %error, "no reply")).ok()
    }

    /// Runs `work` to its end, even if the caller is cancelled.
    pub(super) async fn detached<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, CacheError>> + Send + 'static,
    ) -> Result<T, CacheError> {
        let (sender, result) = oneshot::channel();
        self.shared().context.spawn(async move { drop(sender.send(work.await)) }.instrument(trace::current()));
        result.await.unwrap_or_else(|_| Err(self.not_running()))
    }

    pub(super) fn not_running(&self) -> CacheError {
        CacheError::NotRunning(self.settings.name.clone())
    }
}

/// Returns the key that places `id` on the ring.
pub(super) fn ring_key(id: &[u8]) -> Key {
    let mut digits = [0; 16];
    hex::encode_to_slice(SipHasher13::new().hash(id).to_be_bytes(), &mut digits).expect("each byte has two digits");
    Key::new(str::from_utf8(&digits).expect("digits are text")).expect("hex digits are a valid key")
}
