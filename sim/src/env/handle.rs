//! One process's view of a run: its database, its random numbers, and the records of the test.

use std::{
    any::{Any, TypeId},
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    fmt::{self, Display},
    pin::pin,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::future::{BoxFuture, join_all, select};
use rand::{
    RngExt, SeedableRng,
    distr::uniform::{SampleRange, SampleUniform},
    rngs::StdRng,
};
use tokio::{
    runtime::{self, Handle},
    sync::watch,
};

use super::{
    disturbances::{Disturbance, Disturbances},
    store::Store,
};
use crate::{
    data::custom::Place,
    model::{Clock, Name, Violation},
    script::Script,
    trace::Trace,
};

/// How long a workload may take to return after [`Env::is_running`] has become false.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);

thread_local! {
    static PROCESSES: RefCell<Vec<(runtime::Id, Weak<Process>)>> = const { RefCell::new(Vec::new()) };
}

tokio::task_local! {
    /// Whether the workload has called `is_running`, and so will return by itself.
    static IS_COOPERATIVE: Cell<bool>;
}

/// What one process of an [`App`](crate::App) gets from the simulator. Cheap to clone.
#[derive(Clone)]
pub struct Env(Arc<Process>);

struct Process {
    run: Arc<Surroundings>,
    name: Name,
    place: Place,
    locals: ByType,
    is_stopping: watch::Sender<bool>,
}

/// What outlives the processes of a run.
pub(crate) struct Surroundings {
    pub(crate) store: Store,
    clock: Clock,
    trace: Trace,
    rng: Mutex<StdRng>,
    last_id: AtomicU64,
    records: ByType,
    reached: Mutex<BTreeSet<String>>,
    disturbances: Mutex<Disturbances>,
    violation: Mutex<Option<Violation>>,
}

impl Env {
    /// Returns the environment of the calling process, for code that has no handle.
    ///
    /// # Panics
    /// The caller does not run on a machine of an [`App`](crate::App).
    #[must_use]
    #[track_caller]
    pub fn current() -> Self {
        Self::try_current().expect("Env::current needs a simulated machine, so call it on no thread of your own")
    }

    /// Returns this machine's connection to the database.
    #[must_use]
    pub fn store(&self) -> Store {
        self.0.run.store.connect(self.0.name.clone())
    }

    /// Returns the machine's number. Machine 0 is called `n1`.
    #[must_use]
    pub fn machine(&self) -> usize {
        self.0.place.machine
    }

    /// Returns the machine's disk, for a provider.
    #[must_use]
    pub fn place(&self) -> Place {
        self.0.place.clone()
    }

    /// Returns the time since the start of the run. Wrong clocks do not affect it.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.0.run.clock.now()
    }

    /// Returns false once the machine stops gracefully or the faults are over. A workload that calls this has ten seconds to return
    /// then. Others are cancelled at once.
    #[must_use]
    pub fn is_running(&self) -> bool {
        let _ = IS_COOPERATIVE.try_with(|flag| flag.set(true));
        !*self.0.is_stopping.borrow()
    }

    /// Returns a number in `range` that follows from the seed.
    ///
    /// # Panics
    /// The range is empty.
    pub fn random<T: SampleUniform>(&self, range: impl SampleRange<T>) -> T {
        lock(&self.0.run.rng).random_range(range)
    }

    /// Returns true with this probability.
    #[must_use]
    pub fn chance(&self, probability: f64) -> bool {
        self.random(0.0..1.0) < probability
    }

    /// Sleeps for a random time up to `longest`.
    pub async fn think(&self, longest: Duration) {
        tokio::time::sleep(longest.mul_f64(self.random(0.0..1.0))).await;
    }

    /// Returns a number above all that it has returned in this run, on any machine.
    #[must_use]
    pub fn unique_id(&self) -> u64 {
        self.0.run.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Reads or changes the run's one value of type `T`, which all machines share and no fault affects. Record there what the
    /// application has acknowledged.
    ///
    /// # Panics
    /// `access` calls this again for the same type.
    pub fn record<T: Default + Send + 'static, R>(&self, access: impl FnOnce(&mut T) -> R) -> R {
        let record = self.0.run.records.get_or_insert(Mutex::<T>::default);
        // A failed assertion has poisoned it, and has already failed the run.
        record.clear_poison();
        let mut value = record.try_lock().expect("calls of Env::record for one type cannot be nested");
        access(&mut value)
    }

    /// Returns this process's one value of type `T`, which `create` makes after each start. It replaces a `static`, and lets the
    /// set-up and the workloads share the application's state.
    pub fn local<T: Send + Sync + 'static>(&self, create: impl FnOnce() -> T) -> Arc<T> {
        self.0.locals.get_or_insert(create)
    }

    /// Adds an event to the timeline.
    pub fn event(&self, text: impl Display) {
        self.note("event", text);
    }

    /// Records that the run has reached a situation; see [`App::must_reach`](crate::App::must_reach).
    pub fn reach(&self, situation: &str) {
        if lock(&self.0.run.reached).insert(situation.to_owned()) {
            self.event(format_args!("reached: {situation}"));
        }
    }

    /// Returns whether a network fault or a pause may have split the cluster at any time so far. Each side then has its own actors,
    /// and misses the other's invalidations.
    #[must_use]
    pub fn was_partitioned(&self) -> bool {
        self.had(&[Disturbance::Network, Disturbance::Pause], Duration::ZERO)
    }

    /// Returns whether any of these faults was present at some time since `since`.
    pub(crate) fn had(&self, kinds: &[Disturbance], since: Duration) -> bool {
        lock(&self.0.run.disturbances).any_since(kinds, since)
    }

    /// Fails the run if a built-in property does not hold.
    pub(crate) fn judge(&self, verdict: Result<(), Violation>) {
        if let Err(violation) = verdict {
            lock(&self.0.run.violation).get_or_insert(violation);
        }
    }

    /// Makes this the environment of the calling runtime.
    pub(crate) fn enter(&self) {
        PROCESSES.with_borrow_mut(|all| all.push((Handle::current().id(), Arc::downgrade(&self.0))));
    }

    /// Runs the workloads after `start`, until they end or have to.
    pub(crate) async fn work(self, start: impl Future<Output = ()>, workloads: Vec<BoxFuture<'static, ()>>) {
        self.until_stopped(start).await;
        join_all(workloads.into_iter().map(|workload| self.until_stopped(workload))).await;
    }

    async fn until_stopped(&self, work: impl Future<Output = ()>) {
        let deadline = async {
            let _ = self.0.is_stopping.subscribe().wait_for(|is_stopping| *is_stopping).await;
            if IS_COOPERATIVE.with(Cell::get) {
                tokio::time::sleep(FINISH_TIMEOUT).await;
            }
        };
        IS_COOPERATIVE.scope(Cell::new(false), select(pin!(deadline), pin!(work))).await;
    }

    pub(crate) fn stop_workloads(&self) {
        self.0.is_stopping.send_replace(true);
    }

    /// Drops the values of a process that has ended. They may refer to this handle.
    pub(crate) fn clear(&self) {
        let locals = std::mem::take(&mut *lock(&self.0.locals.0));
        drop(locals);
    }

    pub(super) fn try_current() -> Option<Self> {
        let current = Handle::try_current().ok()?.id();
        PROCESSES.with_borrow(|all| all.iter().rfind(|(id, _)| *id == current)?.1.upgrade()).map(Self)
    }

    pub(super) fn note(&self, kind: &str, text: impl Display) {
        self.0.run.trace.note(format!("{} {kind}: {text}", self.0.name));
    }
}

impl fmt::Debug for Env {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Env").field(&self.0.name).finish()
    }
}

impl Surroundings {
    pub(crate) fn new(script: &Script, mut rng: StdRng, clock: Clock, trace: Trace) -> Self {
        Self {
            store: Store::new(script, StdRng::from_rng(&mut rng), clock.clone(), trace.clone()),
            clock,
            trace,
            rng: rng.into(),
            last_id: AtomicU64::new(0),
            records: ByType::default(),
            reached: Mutex::default(),
            disturbances: Mutex::default(),
            violation: Mutex::default(),
        }
    }

    /// Returns the environment of a new process.
    pub(crate) fn env(self: &Arc<Self>, name: Name, place: Place) -> Env {
        Env(Arc::new(Process {
            run: self.clone(),
            name,
            place,
            locals: ByType::default(),
            is_stopping: watch::Sender::new(false),
        }))
    }

    pub(crate) fn observe(&self, present: Vec<Disturbance>) {
        lock(&self.disturbances).observe(self.clock.now(), present);
    }

    pub(crate) fn take_record<T: Default + Send + 'static>(&self) -> T {
        std::mem::take(&mut lock(&self.records.get_or_insert(Mutex::<T>::default)))
    }

    pub(crate) fn verdict(&self) -> Result<(), Violation> {
        lock(&self.violation).take().map_or(Ok(()), Err)
    }

    pub(crate) fn reached(&self) -> BTreeSet<String> {
        lock(&self.reached).clone()
    }
}

/// One value of each type.
#[derive(Default)]
struct ByType(Mutex<BTreeMap<TypeId, Arc<dyn Any + Send + Sync>>>);

impl ByType {
    fn get_or_insert<T: Send + Sync + 'static>(&self, create: impl FnOnce() -> T) -> Arc<T> {
        if let Some(value) = lock(&self.0).get(&TypeId::of::<T>()) {
            return value.clone().downcast().expect("a value is stored under its type");
        }
        let value = Arc::new(create());
        lock(&self.0).insert(TypeId::of::<T>(), value.clone());
        value
    }
}

/// Ignores poisoning, so that only the application's own panic is reported.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
