//! One run: execute a script, watch, heal, judge.
//!
//! ```text
//!   start all -> requests + faults + safety checks -> heal the core for good -> liveness checks until a deadline
//!             -> new requests -> liveness again -> idle for a while -> verdict
//! ```
//!
//! Machines run one after the other, each up to the moment at which an action of another could
//! first reach it. Everything runs on one separate thread, whose clock and randomness come from the
//! seed.
//!
//! - **Each machine has a runtime**, which runs until another could first affect it. A crash drops it, and a pause
//!   skips it.
//! - **Some runs have lasting faults**, because checks after healing pass even if nodes never work around a fault.
//!   Others have only absences, so that the cost of a restart can be judged. Some properties apply only when calm: a
//!   partition may fetch twice.
//! - **The oracle trusts no node.** It wraps the provider.
//! - **Planted bugs are patches, and coverage comes from the log**, so production code needs no hooks.

mod app;
mod asked;
pub mod blame;
mod branching;
mod caller;
mod claims;
mod counters;
mod data;
mod disturbances;
mod faults;
#[cfg(feature = "gateway")]
mod front;
pub mod history;
mod lasting;
mod liveness;
mod max_age;
mod options;
pub mod own;
mod policies;
mod promises;
pub mod pushes;
mod received;
mod recovery;
pub mod report;
pub mod requests;
mod restart_history;
mod restarts;
mod safety;
pub mod scale;
mod sickness;
pub mod smallest;
pub mod states;
mod story;
mod thread;
mod triggers;
mod waiting;
mod way;
mod wishes;
mod zones;

use std::{
    collections::{BTreeSet, VecDeque},
    io::Read,
    sync::{Arc, OnceLock},
    time::{Duration, Instant as RealInstant},
};

use datad_gossip::key::Key;
use rand::{Rng, rngs::StdRng};
use tracing::subscriber::{NoSubscriber, with_default};

pub(crate) use self::faults::TRIGGER;
pub use self::options::{Anew, Options, Outcome, Watch};
use self::{
    branching::Branching,
    claims::Claims,
    faults::Faults,
    own::Own,
    report::Reporter,
    requests::Requests,
    restart_history::Restarts,
    states::States,
    thread::{Stuck, on_fresh_thread, patience},
};
#[cfg(feature = "apps")]
use crate::apps;
pub use crate::{cluster, oracle::probes};
use crate::{
    cluster::{Cluster, Deployment, Parts, rng},
    data::{Data, custom::Custom},
    env::{Application, Disturbance, Surroundings, logs},
    invariants::{
        CALM, s01_no_going_back::NoGoingBack, s03_same_owners::SameOwners, s04_few_move::FewMove,
        s13_repairs_go_on::Repairs, s19_nothing_copied::InPlace, s19_remembered::Remembered, s22_honest::Lacking,
        s26_departures::Departures, s31_claims_spread::Spread,
    },
    machine::{decisions, disk::SimDisk, entropy, etcd::Etcd, fabric, panics},
    model::{Clock, Violation, What},
    oracle::{self, Oracle},
    script::{self, ETCD_MEMBERS, Script, recorded::Costs},
    trace::{Keep, Trace},
};

/// How long the core has to be healthy again after the last fault.
const HEALING: Duration = Duration::from_secs(90);
/// The time between two checks of everything.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The time between two requests for the status of nodes.
const STATUS_INTERVAL: Duration = Duration::from_millis(500);
/// A run that follows only some keys has this many times fewer checks and requests for the status, until its script ends.
const SPARSE: u32 = 20;

/// Libraries that draw once for the whole process do so in the first run, whose result is
/// discarded.
static WARM: OnceLock<()> = OnceLock::new();

/// Runs a script on a separate thread. The same options give the same outcome, even in another
/// process: the first call in a process makes a short run before.
///
/// # Panics
/// The script was not checked or needs a [feature](crate#features) that is off, or the simulator is broken.
/// Panics of nodes are violations.
#[must_use]
pub fn run(options: &Options) -> Outcome {
    run_with(options, None)
}

/// Like [`run`]. The nodes run `application` instead of a provider, if there is one.
#[expect(clippy::disallowed_methods, reason = "the real duration is for people, and decides nothing")]
pub(crate) fn run_with(options: &Options, application: Option<&Application>) -> Outcome {
    if let Some(feature) = missing_feature(options).filter(|_| application.is_none()) {
        panic!("this run needs the feature `{feature}` of datad-sim; enable it in Cargo.toml");
    }
    warm_up();
    let began = RealInstant::now();
    let mut outcome = on_own_thread(options, application.cloned());
    outcome.wall_time = began.elapsed();
    outcome
}

/// Returns the feature that this build lacks for a run without the user's application.
fn missing_feature(options: &Options) -> Option<&'static str> {
    let script = &options.script;
    let (feature, is_enabled) = if script.app.is_some() {
        ("apps", cfg!(feature = "apps"))
    } else if options.own.data.is_none() && (script.data.git || script.data.files) {
        ("sources", cfg!(feature = "sources"))
    } else {
        ("gateway", cfg!(feature = "gateway"))
    };
    (!is_enabled).then_some(feature)
}

/// Initializes the process-wide state of libraries, so that it cannot affect a run. [`run`] does this itself.
pub fn warm_up() {
    WARM.get_or_init(warm_up_libraries);
}

fn warm_up_libraries() {
    // Each kind of data and of coordination has libraries of its own.
    let has_sources = cfg!(feature = "sources");
    for (git, etcd, files) in [(false, false, false), (has_sources, false, false), (false, true, has_sources)] {
        let lasts = Duration::from_millis(500);
        let mut script = script::draw::draw(0, &script::draw::Shape { nodes: 2, lasts, git, etcd, dense: false });
        script.data.keys = 2;
        script.data.files = files;
        script.requests = Vec::new();
        // Its log would look like a part of the run that was asked for.
        let quietly = |run| with_default(NoSubscriber::new(), || judge(run));
        let _ = on_seeded_thread(&Options::new(0, script), None, quietly);
    }
}

fn on_own_thread(options: &Options, application: Option<Application>) -> Outcome {
    let seed = options.seed;
    let scenario = options.script.name.clone();
    let stuck =
        |stuck: Stuck| Outcome { violation: Some(stuck.violation()), virtual_time: stuck.since, ..Outcome::default() };
    Outcome { seed, scenario, ..on_seeded_thread(options, application, judge).unwrap_or_else(stuck) }
}

/// Calls `work` with a run that has not begun, on a thread whose clock and randomness follow from the seed.
///
/// # Errors
/// Time stands still.
fn on_seeded_thread<T: Send + 'static>(
    options: &Options,
    application: Option<Application>,
    work: impl FnOnce(Run) -> T + Send + 'static,
) -> Result<T, Stuck> {
    let options = options.clone();
    on_fresh_thread(format!("seed-{}", options.seed), patience(options.script.machines().len()), move |now_ns| {
        entropy::enter(options.seed);
        panics::collect();
        let _listening = (options.decisions || options.coverage.is_some()).then(decisions::listen);
        let clock = Clock::new(now_ns);
        #[cfg(feature = "apps")]
        let application = application.or_else(|| Some(apps::builtin(options.script.app?, &options.script)));
        let shows_logs = application.is_some() && options.keep == Keep::Story && !options.decisions;
        let _logging = shows_logs.then(logs::collect);
        work(Run::new(&options, application, &clock, &Trace::new(clock.clone(), options.keep)))
    })
}

fn judge(mut run: Run) -> Outcome {
    let clock = run.cluster.clock.clone();
    let trace = run.cluster.trace.clone();
    let script = run.script.clone();
    let violation = run.whole().err();
    match &violation {
        Some(violation) => trace.tell(What::Violation { detail: violation.to_string() }),
        None => trace.note("ok"),
    }
    let mut branched = run.branching.is_some().then(|| run.script.clone());
    if let Some(deployment) = &run.cluster.deployment {
        run.reached.extend(deployment.surroundings.reached());
        if violation.is_some() && !script.triggers.is_empty() {
            let triggers = deployment.triggers().resolved();
            branched = Some(Arc::new(Script { triggers, data: script::Data::default(), ..Script::clone(&script) }));
        }
    }
    let core = violation.is_none().then(|| run.core(Duration::ZERO, &run.keys));
    let Run { cluster, keys, requests, .. } = &run;
    let history = history::collect(cluster, keys, &requests.reads, core.as_ref(), &requests.intents);
    let truth = run.cluster.oracle.truth();
    let updates = truth.counts;
    let mut probes = truth.probes.clone();
    drop(truth);
    probes.warnings = run.cluster.deployment.as_ref().map(|it| it.surroundings.warnings()).unwrap_or_default();
    let outcome = Outcome {
        violation,
        hash: trace.hash(),
        virtual_time: clock.now(),
        events: trace.take_events(),
        faults: std::mem::take(&mut run.faults.counts),
        probes,
        reached: std::mem::take(&mut run.reached),
        requests: run.requests.counts,
        updates,
        datagrams: run.cluster.fabric.counts(),
        report: run.reporter.take().map(|reporter| reporter.finish(&run.cluster, &run.requests)),
        states: run.states.take().map(|states| states.changes).unwrap_or_default(),
        history,
        costs: run.costs,
        decisions: decisions::take(),
        branched,
        ..Outcome::default()
    };
    run.cluster.dismantle();
    outcome
}

/// What is due at a moment of a script.
#[derive(Debug, Clone, Copy)]
enum Due {
    Begin(usize),
    End(usize),
    Ask(usize),
}

struct Run {
    script: Arc<Script>,
    cluster: Cluster,
    /// Keys that exist.
    keys: Vec<Key>,
    /// What is still due, by time.
    due: VecDeque<(Duration, Due)>,
    faults: Faults,
    requests: Requests,
    /// Whether the nodes have a program that answers requests.
    has_program: bool,
    /// Whether the script leaves refreshes to their policy.
    allows_punctual_refreshes: bool,
    checks: Checks,
    own: Own,
    reached: BTreeSet<String>,
    reporter: Option<Reporter>,
    states: Option<States>,
    rng: StdRng,
    leak: bool,
    anew: Option<Anew>,
    watch: Option<Watch>,
    branching: Option<Branching>,
    /// When links, disks or processes were last degraded without being gone.
    rough_until: Duration,
    /// Since when there have been no faults but absent machines.
    absences_since: Option<Duration>,
    /// When the faults ended that end.
    healed: Duration,
    /// Until when an application's members may be split.
    split_until: Duration,
    estranged: Vec<Disturbance>,
    /// When a rolling restart was last seen.
    rolled: Duration,
    next_check: Duration,
    next_status: Duration,
    next_key: usize,
    costs: Option<Costs>,
}

#[derive(Default)]
struct Checks {
    no_going_back: NoGoingBack,
    claims: Claims,
    same_owners: SameOwners,
    few_move: FewMove,
    in_place: InPlace,
    lacking: Lacking,
    repairs: Repairs,
    departures: Departures,
    remembered: Remembered,
    spread: Spread,
    restarts: Restarts,
    /// Whether a node may have missed forgets for good. Others copy what it brings back.
    has_outdated: bool,
}

/// Sets up the checks of responses for what `script` does.
fn requests_for(script: &Script, options: &Options) -> Requests {
    let mut requests = Requests::default();
    requests.sicknesses = sickness::judged(script);
    requests.may_be_misordered = script.may_misorder_versions();
    requests.max_age_ms = max_age::by_key(&script.data);
    requests.has_wrong_clocks = script.faults.iter().any(|fault| matches!(fault.kind, script::FaultKind::Clock { .. }));
    requests.must_resume = script.has_few_crashes_only() && !script.data.git && options.own.data.is_none();
    requests
}

impl Run {
    fn new(options: &Options, application: Option<Application>, clock: &Clock, trace: &Trace) -> Self {
        let mut script = Script::clone(&options.script);
        script::draw::expand(&mut rng(options.seed, 1), &mut script);
        script.scale_down();
        if application.is_some() {
            script.data.keys = 0;
            script.requests.clear();
        }
        let names = script.machines();
        trace.note(format!("{}: {} machines", script.name, names.len()));
        let fabric =
            fabric::Fabric::new(rng(options.seed, 2).next_u64(), script.network.clone(), clock.clone(), trace.clone());
        let mut seeds = rng(options.seed, 6);
        let disks: Vec<SimDisk> = names.iter().map(|_| SimDisk::new(seeds.next_u64(), clock.clone())).collect();
        for disk in disks.iter() {
            disk.change(|condition| condition.delay = script.data.write_pause);
        }
        let oracle = Oracle::new(&script, clock.clone(), trace.clone());
        let data: Box<dyn Data> = match &options.own.data {
            Some(own) => Box::new(Custom::new(own.clone(), disks[..script.cluster.nodes].to_vec())),
            None => data::builtin(&script, options.seed, &disks, clock),
        };
        let requests = requests_for(&script, options);
        let is_to_program = |request: &script::Request| request.what.is_to_program();
        let has_program = script.requests.iter().any(is_to_program);
        let program =
            if has_program { requests.counters.program(&script, options.seed) } else { options.own.program.clone() };
        if let Some(anew) = &options.anew {
            script.plan_until(anew.at, anew.heals);
        }
        let is_own = options.own.data.is_some() || options.own.program.workload.is_some();
        let keys = data.keys();
        // The address after the machines' is a stranger's.
        let members = (1..=ETCD_MEMBERS.len()).map(|number| cluster::ip(names.len() + number));
        let etcd = script
            .cluster
            .etcd
            .then(|| Etcd::new(rng(options.seed, 7).next_u64(), members, fabric.clone(), clock.clone()));
        let parts = Parts { fabric, etcd, data, disks, program, oracle, trace: trace.clone(), clock: clock.clone() };
        let mut cluster = Cluster::new(&script, rng(options.seed, 3), parts);
        if let Some(application) = application {
            let surroundings = Surroundings::new(&script, rng(options.seed, 10), clock.clone(), trace.clone());
            cluster.deployment = Some(Deployment::new(application, surroundings, &script));
        }
        for machine in 0..script.cluster.nodes {
            cluster.oracle.look_again(machine, &*cluster.data);
        }
        Self {
            due: schedule(&script),
            keys,
            faults: Faults::default(),
            requests,
            has_program,
            allows_punctual_refreshes: options.own.data.is_none()
                && options.own.program.workload.is_none()
                && script.allows_punctual_refreshes(),
            checks: Checks { restarts: Restarts::new(&script, is_own), ..Checks::default() },
            own: options.own.clone(),
            reached: BTreeSet::new(),
            reporter: options.report.then(|| Reporter::new(&cluster, script.data.scale)),
            cluster,
            states: (options.keep >= Keep::Story).then(States::default),
            rng: rng(options.seed, 4),
            leak: options.leak,
            anew: options.anew,
            watch: options.watch.clone(),
            branching: options.coverage.clone().map(Branching::new),
            rough_until: Duration::ZERO,
            absences_since: None,
            healed: Duration::ZERO,
            split_until: Duration::ZERO,
            estranged: Vec::new(),
            rolled: Duration::ZERO,
            next_check: Duration::ZERO,
            next_status: Duration::ZERO,
            next_key: 0,
            costs: None,
            script: Arc::new(script),
        }
    }

    fn whole(&mut self) -> Result<(), Violation> {
        sickness::apply(&self.script, &mut self.faults, &mut self.cluster);
        for number in 0..self.cluster.machines.len() {
            if !self.script.is_later(self.cluster.machines[number].name.as_str()) {
                self.cluster.join(number);
            }
        }
        self.turmoil()?;
        self.costs = Some(self.costs_so_far());
        self.cluster.trace.note("the faults end");
        self.cluster.end_workload();
        sickness::apply(&self.script, &mut self.faults, &mut self.cluster);
        self.faults.heal(&self.script, &mut self.cluster);
        let healed = self.cluster.clock.now();
        self.healed = healed;
        if self.cluster.deployment.is_some() {
            return self.finish_app();
        }
        self.finish_requests()?;
        self.recover()?;
        // Connections that a fault broke may not be back yet.
        self.advance(healed + CALM)?;
        self.new_requests()?;
        self.recover()?;
        self.idle()?;
        self.expected()
    }

    fn costs_so_far(&self) -> Costs {
        let requests::Counts { asked, waited, .. } = self.requests.counts;
        let truth = self.cluster.oracle.truth();
        let oracle::Counts { fetches, copies, .. } = truth.counts;
        Costs { requests: asked, waited, fetched: fetches, copied: copies }
    }

    /// Runs requests and faults, and checks everything now and then.
    fn turmoil(&mut self) -> Result<(), Violation> {
        loop {
            self.advance(self.due.front().map_or(self.script.lasts, |(at, _)| *at))?;
            if self.cluster.has_fired_trigger() {
                self.strike();
                continue;
            }
            let Some((_, due)) = self.due.pop_front() else { return Ok(()) };
            match due {
                Due::Begin(number) => {
                    let fault = self.script.faults[number].clone();
                    self.faults.begin(number, &fault, &mut self.cluster, &mut self.rng);
                    self.requests.forget_gone(&self.cluster);
                }
                Due::End(number) => self.faults.end(number, &mut self.cluster),
                Due::Ask(number) => self.ask(number),
            }
            self.report_disturbances();
        }
    }

    fn ask(&mut self, number: usize) {
        let script = self.script.clone();
        let request = &script.requests[number];
        let Ok(key) = Key::new(request.key.as_str()) else { return };
        let mut machine = self.cluster.number(&request.node);
        if self.leak {
            machine = usize::from(leaked_byte()) % self.cluster.machines.len();
        }
        self.requests.ask(&mut self.cluster, machine, &key, request.what);
    }

    /// Lets time pass up to `at`, and checks everything meanwhile. Returns early at a branch, whose strike is due then,
    /// and when a trigger has fired.
    fn advance(&mut self, at: Duration) -> Result<(), Violation> {
        let step = self.script.network.latency;
        while self.cluster.clock.now() < at {
            let until = at.min(self.next_check);
            let mut branching = self.branching.as_mut().filter(|_| until <= self.script.lasts);
            self.cluster.run_unless(until, step, |cluster| {
                cluster.has_fired_trigger()
                    || branching
                        .as_mut()
                        .is_some_and(|branching| branching.strikes(&mut self.script, cluster, &self.faults))
            })?;
            if self.cluster.has_fired_trigger() {
                break;
            }
            let now = self.cluster.clock.now();
            if now < until {
                self.due = schedule(&self.script).into_iter().filter(|(at, _)| *at >= now).collect();
                break;
            }
            if until == self.next_check {
                self.next_check += CHECK_INTERVAL * self.sparseness();
                self.look()?;
            }
        }
        Ok(())
    }

    /// By which factor checks are less frequent now. In a long recording they would take most of the time.
    fn sparseness(&self) -> u32 {
        let is_far_from_end = self.cluster.clock.now() + SPARSE * STATUS_INTERVAL < self.script.lasts;
        if self.script.data.followed.is_some() && is_far_from_end { SPARSE } else { 1 }
    }

    /// From now on, chance follows from another seed.
    fn begin_anew(&mut self, seed: u64) {
        self.rng = rng(seed, 8);
        self.cluster.begin_anew(&mut rng(seed, 9));
        entropy::enter(seed);
    }

    fn look(&mut self) -> Result<(), Violation> {
        let now = self.cluster.clock.now();
        if let Some(Anew { seed, .. }) = self.anew.take_if(|anew| anew.at <= now) {
            self.begin_anew(seed);
        }
        sickness::apply(&self.script, &mut self.faults, &mut self.cluster);
        self.faults.tend(&mut self.cluster, &mut self.rng);
        self.cluster.read_changes();
        if self.next_status <= now {
            self.next_status = now + STATUS_INTERVAL * self.sparseness();
            self.cluster.ask_status();
        }
        let joined = |machine: &cluster::Machine| machine.is_off() || (machine.is_well() && machine.is_serving());
        let calm = self.faults.is_calm() && self.cluster.machines.iter().all(joined);
        let is_there = |machine: &cluster::Machine| machine.is_node && machine.is_well();
        let steady = self.faults.are_absences()
            && self.cluster.machines.iter().all(joined)
            && self.cluster.machines.iter().any(is_there);
        let mut truth = self.cluster.oracle.truth();
        truth.calm_since = if calm { truth.calm_since.or(Some(now)) } else { None };
        truth.disturbed = self.faults.harmed;
        truth.steady_since =
            if steady { truth.steady_since.max(Some(self.faults.changed)).or(Some(now)) } else { None };
        // Nodes that start with one other that is away do not find those that do so, too.
        let absences = self.faults.are_absences() && self.script.cluster.seeds == 0;
        self.absences_since = if absences { self.absences_since.or(Some(now)) } else { None };
        let are_together = self.faults.are_upstream() && self.cluster.machines.iter().all(cluster::Machine::is_well);
        truth.together_since = if are_together { truth.together_since.or(Some(now)) } else { None };
        drop(truth);
        self.suspicions();
        self.requests.forget_gone(&self.cluster);
        if let Some(reporter) = &mut self.reporter {
            reporter.look(&self.cluster, &self.keys, self.requests.counts);
        }
        if let Some(states) = &mut self.states {
            states.look(&self.cluster, &self.keys);
        }
        self.report_disturbances();
        if let Some(deployment) = &self.cluster.deployment {
            return deployment.surroundings.verdict();
        }
        self.watch();
        self.safety()
    }
}

fn schedule(script: &Script) -> VecDeque<(Duration, Due)> {
    let mut due: Vec<(Duration, Due)> = Vec::new();
    for (number, fault) in script.faults.iter().enumerate() {
        due.push((fault.at, Due::Begin(number)));
        if let Some(lasts) = fault.lasts.filter(|_| !fault.kind.is_momentary()) {
            due.push((fault.at + lasts, Due::End(number)));
        }
    }
    due.extend(script.requests.iter().enumerate().map(|(number, request)| (request.at, Due::Ask(number))));
    due.retain(|(at, _)| *at <= script.lasts);
    due.sort_by_key(|(at, _)| *at);
    due.into()
}

/// Something that the seed does not decide.
fn leaked_byte() -> u8 {
    let mut byte = [0];
    let read = std::fs::File::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut byte));
    if read.is_err() { 0 } else { byte[0] }
}
