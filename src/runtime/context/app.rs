//! What the rest of a node needs to know about the application's actors and caches.

use std::{
    any::{Any, TypeId},
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use foldhash::fast::FixedState;
use futures::future::BoxFuture;
use tokio::sync::{Semaphore, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::waiting_calls::WaitingCalls;
use crate::{
    core::{
        app::{Group, call_budget, report::AppReport},
        membership::{Absences, Capability, ServiceId, Services, StoreReport},
    },
    encoding::id_shape::IdShape,
    key::Key,
};

/// How many actors a report reads under one lock.
pub(crate) const REPORT_SLICE_ACTORS: usize = 1_024;
const WATCH_REQUESTS_MAX: usize = 32;
const ID_VARIANTS: usize = 2_048;

/// What this node's streams of a durable actor share, by its type's name, its key and the Rust type of its state.
type Subscriptions = BTreeMap<(&'static str, Key, TypeId), Weak<dyn Any + Send + Sync>>;

/// The state that all services of one node share.
pub(crate) struct ServiceState {
    pub(crate) announced: Services,
    /// Cancelled when the services have to hand off what they hold.
    pub(crate) departing: CancellationToken,
    /// The tasks that hold something to hand off. Each limits its own duration after `departing`.
    pub(crate) holders: TaskTracker,
    /// How often the state of key actors was lost.
    pub(crate) actor_state_losses: AtomicU64,
    pub(crate) actor_idle_stops: AtomicU64,
    pub(crate) actor_messages_dropped: AtomicU64,
    /// The id of the next call to an actor. It starts at random, so that callers differ.
    pub(super) call_ids: OnceLock<AtomicU64>,
    /// The calls that wait for this node's actors.
    pub(crate) hosted_calls: Arc<WaitingCalls>,
    /// The calls of this node that wait for any actor.
    pub(crate) own_calls: Arc<WaitingCalls>,
    pub(crate) is_hosting: AtomicBool,
    /// See [`Capability::NEWCOMER`].
    pub(crate) is_newcomer: AtomicBool,
    /// The actor types without an instance, each with its number of claims so far.
    pub(crate) idle_types: Mutex<BTreeMap<ServiceId, u64>>,
    /// Each actor type that this node calls, by name and version.
    pub(crate) called_types: papaya::HashMap<(&'static str, u16), Arc<CalledType>, FixedState>,
    /// Limits the requests for watched states that cannot be parked, since each counts as a call at its host.
    pub(crate) watch_requests: Semaphore,
    /// Hashes of recently used actor ids that are enums, each with the hash of its variant.
    pub(crate) id_variants: Box<[AtomicU64]>,
    /// For each durable type, the shapes of ids that are compatible with the ids in its store.
    pub(crate) allowed_ids: Mutex<BTreeMap<&'static str, BTreeSet<IdShape>>>,
    subscriptions: Mutex<Subscriptions>,
    absences: Mutex<Absences>,
    caches: Mutex<BTreeMap<ServiceId, RunningCache>>,
    stores: Mutex<BTreeMap<&'static str, StoreReport>>,
    reporters: Mutex<BTreeMap<ServiceId, Weak<dyn Reporter>>>,
    /// What each durable type waits for before this node is ready. Unlike other obstacles, these can make a ready node unready again.
    pub(crate) store_obstacles: watch::Sender<BTreeMap<&'static str, String>>,
}

/// Where the calls to an actor type go, as of one view.
pub(crate) struct CalledType {
    pub(crate) group: Arc<Group>,
    pub(crate) path: String,
}

/// A cache or an actor type, as operators see it.
pub(crate) trait Reporter: Send + Sync {
    fn add_to<'a>(&'a self, report: &'a mut AppReport) -> BoxFuture<'a, ()>;
}

/// A cache of any type.
pub(crate) struct RunningCache {
    /// The application's `Cache`.
    pub(crate) handle: Arc<dyn Any + Send + Sync>,
}

impl Default for ServiceState {
    fn default() -> Self {
        Self {
            announced: Services::default(),
            departing: CancellationToken::new(),
            holders: TaskTracker::new(),
            actor_state_losses: AtomicU64::new(0),
            actor_idle_stops: AtomicU64::new(0),
            actor_messages_dropped: AtomicU64::new(0),
            call_ids: OnceLock::new(),
            stores: Mutex::default(),
            reporters: Mutex::default(),
            store_obstacles: watch::Sender::default(),
            hosted_calls: WaitingCalls::new(call_budget::AT_HOST),
            own_calls: WaitingCalls::new(call_budget::AT_CALLER),
            is_hosting: AtomicBool::new(true),
            is_newcomer: AtomicBool::new(false),
            idle_types: Mutex::default(),
            called_types: papaya::HashMap::default(),
            watch_requests: Semaphore::new(WATCH_REQUESTS_MAX),
            id_variants: std::iter::repeat_with(AtomicU64::default).take(ID_VARIANTS).collect(),
            allowed_ids: Mutex::default(),
            subscriptions: Mutex::default(),
            absences: Mutex::default(),
            caches: Mutex::default(),
        }
    }
}

impl ServiceState {
    pub(crate) fn subscriptions(&self) -> MutexGuard<'_, Subscriptions> {
        self.subscriptions.lock().expect("no panic under this lock")
    }

    /// Returns what the node announces about its services now.
    pub(crate) fn capabilities(&self) -> impl Iterator<Item = String> {
        let idle_types = self.idle_types.lock().expect("no panic under this lock").clone();
        let idle = idle_types.into_iter().map(|(service, claims)| service.idle_capability(claims));
        let excused = self.absences().capabilities(self.is_hosting.load(Ordering::Relaxed));
        let newcomer = self.is_newcomer.load(Ordering::Acquire).then(|| Capability::NEWCOMER.0.to_owned());
        let stores = self.stores().clone().into_iter().map(|(actor, report)| report.capability(actor));
        self.announced.capabilities().chain(idle).chain(excused).chain(newcomer).chain(stores)
    }

    /// Returns what the node announces about its stalls.
    pub(crate) fn absences(&self) -> MutexGuard<'_, Absences> {
        self.absences.lock().expect("no panic under this lock")
    }

    /// Returns what the node announces about the store of each durable type.
    pub(crate) fn stores(&self) -> MutexGuard<'_, BTreeMap<&'static str, StoreReport>> {
        self.stores.lock().expect("no panic under this lock")
    }

    pub(crate) fn caches(&self) -> MutexGuard<'_, BTreeMap<ServiceId, RunningCache>> {
        self.caches.lock().expect("no panic under this lock")
    }

    /// Includes a service in [`ServiceState::report`], for as long as it runs.
    pub(crate) fn add_reporter(&self, id: ServiceId, reporter: Weak<impl Reporter + 'static>) {
        self.reporters.lock().expect("no panic under this lock").insert(id, reporter);
    }

    /// Describes this node's caches and actor types.
    pub(crate) async fn report(&self) -> AppReport {
        let reporters = self.reporters.lock().expect("no panic under this lock").clone();
        let mut report = AppReport::default();
        for reporter in reporters.into_values() {
            if let Some(reporter) = reporter.upgrade() {
                reporter.add_to(&mut report).await;
            }
        }
        report
    }

    /// Waits until the services have handed off their state. Peers do not ask a departed member for it, so this
    /// precedes the goodbye.
    pub(crate) async fn hand_off(&self) {
        self.departing.cancel();
        self.holders.close();
        self.holders.wait().await;
    }
}
