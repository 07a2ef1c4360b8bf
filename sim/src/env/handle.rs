//! One process's view of a run: its database, its random numbers, and the records of the test.

use std::{
    any::type_name,
    cell::{Cell, RefCell},
    fmt::{self, Display},
    pin::pin,
    sync::{Arc, Mutex, OnceLock, Weak, atomic::Ordering},
    time::Duration,
};

use datad_gossip::internal::world::Step;
use futures::future::{BoxFuture, join_all, select};
use rand::{
    RngExt,
    distr::uniform::{SampleRange, SampleUniform},
};
use tokio::{
    runtime::{self, Handle},
    sync::watch,
};

use super::{
    connection::Connection,
    disturbances::{Disturbance, FaultClass},
    service::Service,
    store::Store,
    surroundings::{ByType, Surroundings, lock},
    triggers::Subject,
};
use crate::{
    data::custom::Place,
    model::{Name, Violation},
    script::{RECOVERY, TriggerPoint},
};

/// How long a workload may take to return before a graceful stop.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a machine may call `is_running` at one moment.
const ITERATIONS_MAX: u32 = 1_000_000;
/// Several retries at the longest backoff.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(300);
const DELIVERY_INTERVAL: Duration = Duration::from_millis(100);
const SKIP_MAX: Duration = Duration::from_secs(1_000 * 365 * 86_400);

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
    runtime: OnceLock<Handle>,
    phase: watch::Sender<Phase>,
    /// When the workloads were told to stop.
    stopped: OnceLock<Duration>,
    /// The numbers of the workloads that have started and not ended, from 1.
    unfinished: Mutex<Vec<usize>>,
    /// When `is_running` was last called, and how often at that time.
    last_asked: Mutex<(Duration, u32)>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Running,
    /// The faults have ended, and the run waits for the workloads that ask.
    Finishing,
    /// The process is about to stop.
    Terminating,
}

impl Env {
    /// How long the cluster may take to work around a single fault: 35 s.
    pub const RECOVERY_TIME: Duration = RECOVERY;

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
        Store { connection: self.connection(), ..self.0.run.store() }
    }

    /// Returns this machine's connection to an outside service.
    ///
    /// # Panics
    /// [`App::service`](crate::App::service) has added none with this name and type.
    #[must_use]
    #[track_caller]
    pub fn service<S: Send + 'static>(&self, name: &str) -> Service<S> {
        let Some(state) = self.0.run.services.get(name).and_then(|state| state.clone().downcast().ok()) else {
            panic!("there is no service {name:?} of type {}; add it with App::service", type_name::<S>());
        };
        Service { name: name.to_owned(), state, connection: self.connection() }
    }

    /// Returns the machine's number. Machine 0 is called `n1`. It keeps the number if its node is replaced, as `n1-2`.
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

    /// Returns false once the machine stops gracefully or the faults are over. A workload that has never called this is then
    /// cancelled. That can hide a deadlock, so a sweep prints the number of cancelled workloads.
    ///
    /// One that has called it must return. Before a graceful stop it has ten seconds, and is cancelled after that. When the faults are
    /// over it has ten minutes, and then fails the run.
    #[must_use]
    pub fn is_running(&self) -> bool {
        let _ = IS_COOPERATIVE.try_with(|flag| flag.set(true));
        self.check_time_passes();
        *self.0.phase.borrow() == Phase::Running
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

    /// Moves the date ahead at once: the database's, and `SystemTime::now` on all machines. Timers of durable actors become due, and
    /// idempotency keys expire. Sleeps, timeouts and [`Env::elapsed`] are not affected.
    /// A timer that sets itself again fires once for each skip.
    ///
    /// # Panics
    /// It is over 1,000 years.
    pub fn skip_ahead(&self, duration: Duration) {
        assert!(duration <= SKIP_MAX, "a run cannot skip {duration:?}; the limit is 1,000 years");
        self.event(format_args!("skips {duration:?} ahead"));
        self.0.run.clock.skip_ms(duration.as_nanos().div_ceil(1_000_000) as u64);
    }

    /// Waits until all messages of durable actors have taken effect, and all timers whose time has come. Use it in
    /// [`App::finally`](crate::App::finally).
    ///
    /// # Panics
    /// One is still pending after five simulated minutes. The panic names it, and its error.
    pub async fn until_nothing_is_due(&self) {
        let deadline = self.elapsed() + DELIVERY_TIMEOUT;
        while let Some(message) = self.store().describe_due() {
            assert!(self.elapsed() < deadline, "still due after {DELIVERY_TIMEOUT:?}: {message}");
            tokio::time::sleep(DELIVERY_INTERVAL).await;
        }
    }

    /// Crashes this machine, as a stack overflow or the OOM killer would end its process, and restarts it after `downtime`. It returns
    /// only once the faults are over, and then crashes nothing.
    pub async fn crash(&self, downtime: Duration) {
        self.0.run.connection.triggers().crash(&self.0.name, downtime).await;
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
        self.was_partitioned_since(Duration::ZERO)
    }

    /// Like [`Env::was_partitioned`], for the time since `moment`, a value of [`Env::elapsed`]. A partition counts until the members
    /// have met again.
    #[must_use]
    pub fn was_partitioned_since(&self, moment: Duration) -> bool {
        self.had(&[Disturbance::Split], moment)
    }

    /// Returns whether any machine has had such a fault at some time since `moment`, a value of [`Env::elapsed`]. Its effects may
    /// last longer, so subtract the time that you allow for them.
    #[must_use]
    pub fn had_since(&self, class: FaultClass, moment: Duration) -> bool {
        let kinds: &[Disturbance] = match class {
            FaultClass::Crash => &[Disturbance::Crash],
            FaultClass::Pause => &[Disturbance::Pause],
            FaultClass::Network => &[Disturbance::Network, Disturbance::Etcd],
            FaultClass::Clock => &[Disturbance::Clock],
            FaultClass::Disk => &[Disturbance::Disk],
            FaultClass::Deployment => &[Disturbance::Deployment],
            FaultClass::Database => return !self.0.run.connection.faults_since(moment).is_empty(),
        };
        self.had(kinds, moment)
    }

    /// Like [`Env::had_since`], for all classes and for partitions.
    #[must_use]
    pub fn had_fault_since(&self, moment: Duration) -> bool {
        use Disturbance::{Clock, Crash, Deployment, Disk, Split};
        self.had(&[Clock, Crash, Deployment, Disk, Split], moment) || self.had_since(FaultClass::Database, moment)
    }

    /// Returns whether a call that this machine began at `moment` has to succeed. That needs all of these:
    ///
    /// - At most one machine, link or database connection is broken.
    /// - It is not this machine, or its database connection.
    /// - No fault has begun or ended since [`Env::RECOVERY_TIME`] before `moment`.
    /// - The workloads have not been told to stop since `moment`, because the call may depend on one of them.
    ///
    /// Use it with [`Faults::OneAtATime`](crate::Faults::OneAtATime). With other faults, it is mostly false. Six of its twenty kinds
    /// of fault need an application that writes.
    ///
    /// Give the call a timeout, or it could succeed by waiting for the fault to end. A node notices a broken database only by using it, so
    /// keep reading new keys, or set a short `load_timeout`.
    ///
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// use datad_gossip::Cache;
    /// use datad_sim::{App, Env, Faults};
    ///
    /// let load = |id: u64, _| async move { Env::current().store().get::<u64>(&format!("price/{id}")).await };
    /// App::new(move |node, _| node.cache(&Cache::builder("prices").ttl(Duration::from_secs(600)).loader(load)))
    ///     .faults(Faults::OneAtATime)
    ///     .workload(async |client, env| {
    ///         let prices = client.cache::<u64, u64>("prices").unwrap();
    ///         while env.is_running() {
    ///             let began = env.elapsed();
    ///             let result = tokio::time::timeout(Duration::from_secs(5), prices.get(&env.unique_id())).await;
    ///             assert!(matches!(result, Ok(Ok(_))) || !env.is_healthy_since(began), "{result:?}");
    ///             env.think(Duration::from_millis(500)).await;
    ///         }
    ///     })
    ///     .sweep(1..21);
    /// ```
    #[must_use]
    pub fn is_healthy_since(&self, moment: Duration) -> bool {
        let calm_from = moment.saturating_sub(RECOVERY);
        // The run notices a new fault of the database only at its next check.
        let has_new_fault = self.0.run.connection.faults_since(calm_from).iter().any(|fault| fault.at >= calm_from);
        let spans_stop = self.0.stopped.get().is_some_and(|stopped| moment <= *stopped);
        !spans_stop
            && !has_new_fault
            && lock(&self.0.run.healthy_from).get(&self.machine()).is_some_and(|from| *from <= moment)
    }

    pub(crate) fn new(run: Arc<Surroundings>, name: Name, place: Place) -> Self {
        Self(Arc::new(Process {
            run,
            name,
            place,
            locals: ByType::default(),
            runtime: OnceLock::new(),
            phase: watch::Sender::new(Phase::Running),
            stopped: OnceLock::new(),
            unfinished: Mutex::default(),
            last_asked: Mutex::default(),
        }))
    }

    pub(crate) fn connection(&self) -> Connection {
        self.0.run.connection.of(self.0.name.clone())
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

    /// Ends a loop that never waits. Computing takes no simulated time, so it would run for ever.
    fn check_time_passes(&self) {
        let now = self.elapsed();
        let (at, count) = &mut *lock(&self.0.last_asked);
        *count = if *at == now { *count + 1 } else { 0 };
        *at = now;
        assert!(*count < ITERATIONS_MAX, "a workload loops, but no simulated time passes; add `env.think` to its loop");
    }

    /// Makes this the environment of the calling runtime.
    pub(crate) fn enter(&self) {
        self.0.runtime.get_or_init(Handle::current);
        PROCESSES.with_borrow_mut(|all| all.push((Handle::current().id(), Arc::downgrade(&self.0))));
    }

    /// Runs the workloads after `start`, until they end or have to.
    pub(crate) async fn work(self, start: impl Future<Output = ()>, workloads: Vec<BoxFuture<'static, ()>>) {
        self.until_stopped(start).await;
        join_all(workloads.into_iter().zip(1..).map(|(workload, number)| self.run_workload(number, workload))).await;
    }

    async fn run_workload(&self, number: usize, workload: BoxFuture<'static, ()>) {
        let counted = async {
            self.0.run.has_worked.store(true, Ordering::Relaxed);
            lock(&self.0.unfinished).push(number);
            workload.await;
            lock(&self.0.unfinished).retain(|other| *other != number);
        };
        self.until_stopped(counted).await;
        let cancelled = lock(&self.0.unfinished).extract_if(.., |other| *other == number).count();
        self.0.run.cancelled_workloads.fetch_add(cancelled as u64, Ordering::Relaxed);
    }

    async fn until_stopped(&self, work: impl Future<Output = ()>) {
        let deadline = async {
            let mut phase = self.0.phase.subscribe();
            let _ = phase.wait_for(|phase| *phase > Phase::Running).await;
            if IS_COOPERATIVE.with(Cell::get) {
                let _ = phase.wait_for(|phase| *phase == Phase::Terminating).await;
                tokio::time::sleep(FINISH_TIMEOUT).await;
            }
        };
        IS_COOPERATIVE.scope(Cell::new(false), select(pin!(deadline), pin!(work))).await;
    }

    /// Returns the number of a workload that still runs.
    pub(crate) fn unfinished_workload(&self) -> Option<usize> {
        lock(&self.0.unfinished).first().copied()
    }

    /// Tells the workloads that the faults are over.
    pub(crate) fn stop_workloads(&self) {
        self.0.stopped.get_or_init(|| self.elapsed());
        self.0.phase.send_modify(|phase| *phase = Phase::Finishing.max(*phase));
    }

    /// Tells the workloads that the process is about to stop.
    pub(crate) fn terminate(&self) {
        self.0.stopped.get_or_init(|| self.elapsed());
        self.0.phase.send_replace(Phase::Terminating);
    }

    /// Drops the values of a process that has ended. They may refer to this handle, and their destructors to its runtime.
    pub(crate) fn clear(&self) {
        let _entered = self.0.runtime.get().map(Handle::enter);
        self.0.locals.clear();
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

/// Reports a step that the node of the calling machine is about to take.
pub(crate) fn before_step(step: Step<'_>) -> Option<BoxFuture<'static, ()>> {
    let env = Env::try_current()?;
    let connection = env.connection();
    let (name, points): (_, &[TriggerPoint]) = match step {
        Step::Reply(actor) => (actor, &[TriggerPoint::BeforeReply, TriggerPoint::AfterReply]),
        Step::Invalidation(cache) => (cache, &[TriggerPoint::BeforeInvalidation]),
        Step::ActorFailure { actor, error } => {
            lock(&env.0.run.failed_actors).entry(actor.to_owned()).or_insert_with(|| error.to_owned());
            return None;
        }
        _ => return None,
    };
    let subject = Subject::named(name);
    Some(Box::pin(async move {
        for &point in points {
            connection.triggers().pass(point, &subject, &connection.machine).await;
        }
    }))
}
