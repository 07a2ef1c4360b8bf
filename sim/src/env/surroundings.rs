//! What outlives the processes of a run: the database, the services and the records of the test.

use std::{
    any::{Any, TypeId},
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64},
    },
    time::Duration,
};

use datad_gossip::durable_actors::MessageTables;
use rand::{SeedableRng, rngs::StdRng};

use super::{
    connection::Connection,
    disturbances::{Disturbance, Disturbances},
    store::Store,
    transaction::Rows,
};
use crate::{
    machine::panics,
    model::{Clock, Violation},
    script::Script,
    trace::Trace,
};

pub(crate) struct Surroundings {
    pub(crate) connection: Connection,
    /// The state of each service, in a `Mutex`.
    pub(crate) services: BTreeMap<String, Arc<dyn Any + Send + Sync>>,
    /// Whether any workload has started.
    pub(crate) has_worked: AtomicBool,
    pub(crate) cancelled_workloads: AtomicU64,
    pub(super) rows: Arc<Mutex<Rows>>,
    messages: Arc<Mutex<MessageTables>>,
    sent: Arc<AtomicU64>,
    pub(super) clock: Clock,
    pub(super) trace: Trace,
    pub(super) rng: Mutex<StdRng>,
    pub(super) last_id: AtomicU64,
    pub(super) records: ByType,
    pub(super) reached: Mutex<BTreeSet<String>>,
    /// The first error that has ended an actor, by its type.
    pub(super) failed_actors: Mutex<BTreeMap<String, String>>,
    pub(super) disturbances: Mutex<Disturbances>,
    /// From when on the calls of each healthy machine have to succeed.
    pub(super) healthy_from: Mutex<BTreeMap<usize, Duration>>,
    pub(super) violation: Mutex<Option<Violation>>,
}

impl Surroundings {
    pub(crate) fn new(script: &Script, mut rng: StdRng, clock: Clock, trace: Trace) -> Self {
        Self {
            connection: Connection::new(script, StdRng::from_rng(&mut rng), clock.clone(), trace.clone()),
            services: BTreeMap::new(),
            has_worked: AtomicBool::new(false),
            cancelled_workloads: AtomicU64::new(0),
            rows: Arc::default(),
            messages: Arc::default(),
            sent: Arc::default(),
            clock,
            trace,
            rng: rng.into(),
            last_id: AtomicU64::new(0),
            records: ByType::default(),
            reached: Mutex::default(),
            failed_actors: Mutex::default(),
            disturbances: Mutex::default(),
            healthy_from: Mutex::default(),
            violation: Mutex::default(),
        }
    }

    pub(crate) fn store(&self) -> Store {
        Store {
            rows: self.rows.clone(),
            messages: self.messages.clone(),
            sent: self.sent.clone(),
            connection: self.connection.clone(),
        }
    }

    pub(crate) fn observe(&self, present: Vec<Disturbance>, healthy_from: BTreeMap<usize, Duration>) {
        lock(&self.disturbances).observe(self.clock.now(), present);
        *lock(&self.healthy_from) = healthy_from;
    }

    pub(crate) fn take_record<T: Default + Send + 'static>(&self) -> T {
        std::mem::take(&mut lock(&self.records.get_or_insert(Mutex::<T>::default)))
    }

    /// Drops the records, which may refer to this.
    pub(crate) fn clear(&self) {
        self.records.clear();
    }

    pub(crate) fn verdict(&self) -> Result<(), Violation> {
        lock(&self.violation).take().map_or(Ok(()), Err)
    }

    /// Returns the [warnings](crate::Outcome::warnings) of a run that has ended.
    pub(crate) fn warnings(&self) -> BTreeMap<String, String> {
        let mut warnings = BTreeMap::new();
        for (actor, error) in lock(&self.failed_actors).iter() {
            warnings.insert(format!("an error has ended an actor {actor}"), error.clone());
        }
        for (queue, message) in lock(&self.messages).failing() {
            let what = format!("a message or a timer of an actor {} still fails at the end", queue.actor);
            warnings.entry(what).or_insert_with(|| message.error.clone().unwrap_or_default());
        }
        warnings
    }

    pub(crate) fn reached(&self) -> BTreeSet<String> {
        lock(&self.reached).clone()
    }
}

/// One value of each type, in the order of their creation. The order of type ids differs between builds.
#[derive(Default)]
pub(super) struct ByType(Mutex<Vec<(TypeId, Arc<dyn Any + Send + Sync>)>>);

impl ByType {
    pub(super) fn get_or_insert<T: Send + Sync + 'static>(&self, create: impl FnOnce() -> T) -> Arc<T> {
        if let Some((_, value)) = lock(&self.0).iter().find(|(id, _)| *id == TypeId::of::<T>()) {
            return value.clone().downcast().expect("a value is stored under its type");
        }
        let value = Arc::new(create());
        lock(&self.0).push((TypeId::of::<T>(), value.clone()));
        value
    }

    pub(super) fn clear(&self) {
        let values = std::mem::take(&mut *lock(&self.0));
        values.into_iter().rev().for_each(panics::discard);
    }
}

/// Ignores poisoning, so that only the application's own panic is reported.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
