//! Runs an application's own caches, actors and provider under drawn faults, from an ordinary test.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZero,
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use datad_gossip::{Client, NodeBuilder};

use crate::{
    env::{Application, Env, Release, Store, job},
    explain,
    machine::entropy,
    run::{Options, Outcome, TRIGGER, run_with},
    script::{
        Script,
        draw::{AppShape, Faults, draw_app},
    },
    trace::Keep,
};

/// How often the first seed may run until two consecutive runs are the same. A lazy static that builds a hash map or draws a random
/// number changes the run that initializes it, and the next run may then reach another one.
const REPETITIONS_MAX: usize = 4;

/// An application in the simulator. See the [guide](crate::guide).
///
/// The node that loads a cached value keeps the decoded copy, as all others do. So a test sees what the encoding leaves out.
#[derive(Clone)]
#[must_use = "nothing runs until `sweep` is called"]
pub struct App {
    application: Application,
    shape: AppShape,
    script: Option<Script>,
    situations: BTreeSet<String>,
}

impl App {
    /// Creates a test. At each start of a machine, `setup` adds the application's caches, actors, provider and settings to its node.
    pub fn new(setup: impl Fn(NodeBuilder, Env) -> NodeBuilder + Send + Sync + 'static) -> Self {
        let application = Application::new(Release { setup: Arc::new(setup), workloads: Vec::new() });
        Self { application, shape: AppShape::default(), script: None, situations: BTreeSet::new() }
    }

    /// Fills the database before the first machine starts, with [`Store::preload`].
    pub fn prepare(mut self, prepare: impl Fn(&Store) + Send + Sync + 'static) -> Self {
        self.application.preparations.push(Arc::new(prepare));
        self
    }

    /// Adds an outside service, such as a payment API or an SQL database. `create` makes its state once for each run, and machines call
    /// it through [`Env::service`].
    ///
    /// Its calls are atomic, and suffer the faults of the database at the same time. Triggers aim at each service alone.
    /// This test has a payment API, and real SQL on SQLite (the crate `rusqlite`, with its feature `bundled`). It fails, because
    /// a crash or a lost reply after the charge leaves no order:
    ///
    /// ```should_panic
    /// use std::time::Duration;
    ///
    /// use datad_sim::{App, Env};
    /// use rusqlite::Connection;
    ///
    /// #[derive(Default)]
    /// struct Payments {
    ///     charged: Vec<i64>,
    /// }
    ///
    /// fn open_database() -> Connection {
    ///     let sql = Connection::open_in_memory().unwrap();
    ///     sql.execute_batch("CREATE TABLE orders (id INTEGER PRIMARY KEY)").unwrap();
    ///     sql
    /// }
    ///
    /// async fn order(env: &Env, id: i64) -> anyhow::Result<()> {
    ///     env.service::<Payments>("payments").write("charge", move |api| api.charged.push(id)).await?;
    ///     let insert = move |sql: &mut Connection| sql.execute("INSERT INTO orders VALUES (?1)", [id]);
    ///     env.service("sql").write("insert order", insert).await??;
    ///     Ok(())
    /// }
    ///
    /// App::new(|node, _| node)
    ///     .service("payments", Payments::default)
    ///     .service("sql", open_database)
    ///     .workload(async |_, env| {
    ///         while env.is_running() {
    ///             let _ = order(&env, env.unique_id() as i64).await;
    ///             env.think(Duration::from_secs(1)).await;
    ///         }
    ///     })
    ///     .finally(async |_, env| {
    ///         let charges = env.service::<Payments>("payments").peek(|api| api.charged.len());
    ///         let count = |sql: &Connection| sql.query_row("SELECT count(*) FROM orders", [], |row| row.get(0));
    ///         assert_eq!(env.service("sql").peek(count), Ok(charges as i64));
    ///     })
    ///     .sweep(1..20);
    /// ```
    ///
    /// All machines share the one connection, so begin and commit an SQL transaction within one `write`. SQLite's `CURRENT_TIMESTAMP` follows
    /// the run. Its `random()` does not repeat, so pass `env.random` as a parameter.
    ///
    /// # Panics
    /// The name is taken.
    pub fn service<S: Send + 'static>(mut self, name: &str, create: impl Fn() -> S + Send + Sync + 'static) -> Self {
        let earlier =
            self.application.services.insert(name.to_owned(), Arc::new(move || Arc::new(Mutex::new(create()))));
        assert!(earlier.is_none(), "there is already a service {name:?}");
        self
    }

    /// Adds a workload. It runs on every machine once its node has joined, and again after each restart. It ends before a graceful
    /// stop, and when the faults end; see [`Env::is_running`]. A panic fails the run.
    ///
    /// Tasks that it spawns end with their machine. Their destructors run then, but tasks that those spawn do not, and their panics are
    /// ignored.
    pub fn workload(mut self, workload: impl AsyncFn(Client, Env) + Send + Sync + 'static) -> Self {
        self.application.current.workloads.push(job(workload));
        self
    }

    /// Adds a check that runs once, on one machine of the healed cluster. A panic fails the run, and so does a check that takes
    /// over ten simulated minutes.
    pub fn finally(mut self, check: impl AsyncFn(Client, Env) + Send + Sync + 'static) -> Self {
        self.application.final_checks.push(job(check));
        self
    }

    /// Makes a sweep fail unless some seed calls [`Env::reach`] with this name.
    pub fn must_reach(mut self, situation: &str) -> Self {
        self.situations.insert(situation.to_owned());
        self
    }

    /// Chooses the faults; default [`Faults::All`].
    pub fn faults(mut self, faults: Faults) -> Self {
        self.shape.faults = faults;
        self
    }

    /// Starts each run with the set-up and the workloads of `old`, and replaces them in a rolling restart. If `old` has no workload,
    /// its machines run those of this version. Its services, preparations, final checks and situations are added to this version's.
    ///
    /// ```no_run
    /// use datad_gossip::Cache;
    /// use datad_sim::{App, Faults};
    ///
    /// fn release(version: u16) -> App {
    ///     let cache = Cache::<u8, u16>::builder("pages").version(version);
    ///     let cache = cache.loader(move |_, _| async move { anyhow::Ok(Some(version)) });
    ///     let registered = cache.clone();
    ///     App::new(move |node, _| node.cache(&registered)).workload(async move |_, _| {
    ///         assert_eq!(cache.get(&1).await.unwrap().as_deref(), Some(&version));
    ///     })
    /// }
    ///
    /// release(2).upgrade_from(release(1)).faults(Faults::Deployments).sweep(1..20);
    /// ```
    pub fn upgrade_from(mut self, old: Self) -> Self {
        self.application.previous = Some(old.application.current);
        self.application.preparations.extend(old.application.preparations);
        self.application.final_checks.extend(old.application.final_checks);
        for (name, create) in old.application.services {
            self.application.services.entry(name).or_insert(create);
        }
        self.situations.extend(old.situations);
        self.shape.has_upgrade = true;
        self
    }

    /// Sets how many machines run from the start; default 3. Up to two more may join.
    ///
    /// # Panics
    /// It is less than 2.
    pub fn machines(mut self, machines: usize) -> Self {
        assert!(machines >= 2, "a cluster needs at least two machines");
        self.shape.machines = machines;
        self
    }

    /// Sets for how long workloads and faults run; default 45 simulated seconds. With [`Faults::All`], a run may end up to a
    /// sixth earlier, right after a fault.
    ///
    /// # Panics
    /// It is less than ten seconds.
    pub fn duration(mut self, duration: Duration) -> Self {
        assert!(duration.as_secs() >= 10, "a run needs at least ten seconds, because the cluster has to form");
        self.shape.lasts = duration;
        self
    }

    /// Uses this script for every seed, instead of drawing the machines and faults.
    pub fn script(mut self, script: Script) -> Self {
        self.script = Some(script);
        self
    }

    /// Runs one seed, and returns the outcome even if it is a failure.
    ///
    /// # Panics
    /// The script is invalid.
    #[must_use]
    pub fn run(&self, seed: u64) -> Outcome {
        run_with(&self.options(seed), Some(&self.application()))
    }

    /// Runs the seeds on all cores, and the first one twice. The variable `DATAD_SIM_SEED` replaces them with one seed. If all pass,
    /// it prints one line with the injected faults, and one for each [warning](Outcome::warnings).
    ///
    /// # Panics
    /// A run fails, the first seed does not repeat, no trigger of a given script fires, or no seed reaches a [situation](App::must_reach).
    #[track_caller]
    pub fn sweep(&self, seeds: impl IntoIterator<Item = u64, IntoIter: Send>) {
        let mut seeds = seeds.into_iter();
        let chosen = explain::chosen_seed();
        let (first, runs) =
            self.run_repeatedly(chosen.or_else(|| seeds.next()).expect("a sweep needs at least one seed"));
        let mut outcomes = vec![first];
        if chosen.is_none() {
            for outcome in self.run_until_failure(&mut seeds).into_values() {
                self.assert_passed(&outcome);
                outcomes.push(outcome);
            }
            let is_reached = |situation: &String| outcomes.iter().any(|outcome| outcome.reached.contains(situation));
            let missed: Vec<&String> = self.situations.iter().filter(|situation| !is_reached(situation)).collect();
            assert!(missed.is_empty(), "no seed has reached {missed:?}; run more seeds, or change the workload");
        }
        let has_triggers = self.script.as_ref().is_some_and(|script| !script.triggers.is_empty());
        let has_fired = outcomes.iter().any(|outcome| outcome.faults.contains_key(TRIGGER));
        assert!(
            has_fired || !has_triggers,
            "no trigger of the script has fired; check their targets against the timeline"
        );
        let remark = if runs > 2 { explain::INITIALIZED } else { "" };
        explain::print(&format!("{}{remark}", explain::success(&outcomes)));
        for warning in explain::warnings(&outcomes) {
            explain::print(&warning);
        }
    }

    /// Asserts that a seed passes and repeats. Returns its outcome, and how often it has run.
    #[track_caller]
    fn run_repeatedly(&self, seed: u64) -> (Outcome, usize) {
        let options = Options { keep: Keep::All, ..self.options(seed) };
        let mut previous = run_with(&options, Some(&self.application()));
        self.assert_passed(&previous);
        let mut runs = 1;
        while entropy::is_supported() {
            let next = run_with(&options, Some(&self.application()));
            runs += 1;
            let Some(difference) = explain::difference(seed, &previous.events, &next.events) else {
                return (next, runs);
            };
            assert!(runs < REPETITIONS_MAX, "{difference}");
            if let Some(violation) = &next.violation {
                panic!("seed {seed} passed at first, and then failed: {}\n{difference}", violation.detail);
            }
            previous = next;
        }
        explain::print(explain::UNSUPPORTED);
        (previous, runs)
    }

    fn run_until_failure(&self, seeds: &mut (dyn Iterator<Item = u64> + Send)) -> BTreeMap<u64, Outcome> {
        let remaining = Mutex::new(Some(seeds));
        let remaining = || remaining.lock().expect("nothing panics while it holds this lock");
        let (sender, outcomes) = std::sync::mpsc::channel();
        let work = || {
            for seed in std::iter::from_fn(|| remaining().as_mut()?.next()) {
                let outcome = self.run(seed);
                if outcome.violation.is_some() {
                    *remaining() = None;
                }
                let _ = sender.send((seed, outcome));
            }
        };
        thread::scope(|scope| {
            for _ in 0..thread::available_parallelism().map_or(1, NonZero::get) {
                scope.spawn(work);
            }
        });
        outcomes.try_iter().collect()
    }

    #[track_caller]
    fn assert_passed(&self, outcome: &Outcome) {
        if let Some(violation) = &outcome.violation {
            let mut options = self.options(outcome.seed);
            options.script = outcome.branched.clone().unwrap_or(options.script);
            let details = explain::failure(options, Some(&self.application()), violation);
            panic!("seed {} fails after {:.1?}: {}\n{details}", outcome.seed, outcome.virtual_time, violation.detail);
        }
    }

    fn options(&self, seed: u64) -> Options {
        let script = self.script.clone().unwrap_or_else(|| draw_app(seed, &self.shape));
        if let Err(error) = script.check() {
            panic!("the script cannot run: {error}");
        }
        Options::new(seed, script)
    }

    fn application(&self) -> Application {
        let mut application = self.application.clone();
        if let Some(previous) = application.previous.as_mut().filter(|previous| previous.workloads.is_empty()) {
            previous.workloads.clone_from(&application.current.workloads);
        }
        application
    }
}
