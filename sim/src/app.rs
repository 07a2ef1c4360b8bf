//! Runs an application's own caches, actors and provider under drawn faults, from an ordinary test.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Write,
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
    run::{Options, Outcome, run_with},
    script::{
        Script,
        draw::{AppShape, Faults, draw_app},
    },
    trace::Keep,
};

/// An application in the simulator. See the [guide](crate::guide).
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

    /// Adds a workload. It runs on every machine once its node has joined, and again after each restart. It ends before a graceful
    /// stop, and when the faults end; see [`Env::is_running`]. A panic fails the run.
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
    /// its machines run those of this version. Its preparations, final checks and situations are added to this version's.
    pub fn upgrade_from(mut self, old: Self) -> Self {
        self.application.previous = Some(old.application.current);
        self.application.preparations.extend(old.application.preparations);
        self.application.final_checks.extend(old.application.final_checks);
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

    /// Sets for how long workloads and faults run; default 45 simulated seconds.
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

    /// Runs the seeds on all cores, and the first one twice. The variable `DATAD_SIM_SEED` replaces them with one seed.
    ///
    /// # Panics
    /// A run fails, the two runs of the first seed differ, or no seed reaches a [situation](App::must_reach).
    #[track_caller]
    pub fn sweep(&self, seeds: impl IntoIterator<Item = u64, IntoIter: Send>) {
        if let Some(seed) = explain::chosen_seed() {
            self.run_twice(seed);
            return;
        }
        let mut seeds = seeds.into_iter();
        let mut reached = self.run_twice(seeds.next().expect("a sweep needs at least one seed")).reached;
        for outcome in self.run_until_failure(&mut seeds).into_values() {
            self.assert_passed(&outcome);
            reached.extend(outcome.reached);
        }
        let missed: Vec<&String> = self.situations.difference(&reached).collect();
        assert!(missed.is_empty(), "no seed has reached {missed:?}; run more seeds, or change the workload");
    }

    /// Asserts that a seed passes, and that a second run is the same.
    #[track_caller]
    fn run_twice(&self, seed: u64) -> Outcome {
        let options = Options { keep: Keep::All, ..self.options(seed) };
        let first = run_with(&options, Some(&self.application()));
        self.assert_passed(&first);
        if !entropy::is_supported() {
            // The test harness would hide `eprintln!`.
            let _ = writeln!(std::io::stderr(), "{}", explain::UNSUPPORTED);
            return first;
        }
        let second = run_with(&options, Some(&self.application()));
        if let Some(difference) = explain::difference(seed, &first.events, &second.events) {
            panic!("{difference}");
        }
        first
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
            let details = explain::failure(self.options(outcome.seed), Some(&self.application()), violation);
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
