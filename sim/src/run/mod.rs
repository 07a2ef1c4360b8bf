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

mod asked;
pub mod blame;
mod branching;
mod caller;
mod claims;
mod counters;
mod faults;
mod front;
pub mod history;
mod lasting;
mod liveness;
pub mod own;
mod policies;
mod promises;
pub mod pushes;
pub mod report;
pub mod requests;
pub mod scale;
pub mod smallest;
pub mod states;
mod thread;
mod waiting;
mod way;
mod wishes;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io::Read,
    sync::{Arc, Mutex, OnceLock},
    time::{Duration, Instant as RealInstant},
};

use datad_gossip::{
    key::{Key, NodeName},
    placement::{Ring, RingOptions},
};
use rand::{Rng, rngs::StdRng};
use tracing::subscriber::{NoSubscriber, with_default};

use self::{
    branching::Branching,
    claims::Claims,
    faults::Faults,
    history::Operation,
    own::Own,
    report::{Report, Reporter},
    requests::Requests,
    states::{Change, States},
    thread::on_fresh_thread,
    way::Pace,
};
use crate::{
    cluster::{self, Cluster, Parts, rng},
    data::{
        Data,
        builtin::{Builtin, Habits},
        custom::Custom,
        git::Mirrors,
        upstream::Upstream,
    },
    invariants::{
        CALM, l14_new_requests, l15_idle, s01_no_going_back::NoGoingBack, s03_same_owners::SameOwners,
        s04_few_move::FewMove, s10_no_strangers, s11_bounds, s13_repairs_go_on::Repairs, s17_gossip,
        s19_nothing_copied::InPlace, s19_remembered::Remembered, s21_answered_soon::BYTES_PER_SECOND,
        s22_honest::Lacking, s26_departures::Departures, s31_claims_spread::Spread,
    },
    machine::{decisions, disk::SimDisk, entropy, etcd::Etcd, fabric, panics},
    model::{Clock, Decision, Event, RequestKind, Violation, What},
    oracle::{self, Oracle, probes::Probes},
    script::{self, ETCD_MEMBERS, Script, branch::Coverage, recorded::Costs},
    trace::{Keep, Trace},
};

/// How long the core has to be healthy again after the last fault.
const HEALING: Duration = Duration::from_secs(90);
/// Added to the time after which the upstream wants to be asked again.
const HEEDING: Duration = Duration::from_secs(1);
/// How long slow writes go on, and connections adapt, after disks and links are as usual again.
const AFTERMATH: Duration = Duration::from_secs(5);
/// The time between two checks of everything.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The time between two checks of the recovery.
const RECOVERY_INTERVAL: Duration = Duration::from_millis(400);
/// Pairs of a node and a key that are compared in one check; with more of them, checks take turns.
const PAIRS_MAX: usize = 1_500;
/// The time between two requests for the status of nodes.
const STATUS_INTERVAL: Duration = Duration::from_millis(500);
/// A run that follows only some keys has this many times fewer checks and requests for the status, until its script ends.
const SPARSE: u32 = 20;
/// How long an idle cluster is watched.
const IDLE: Duration = Duration::from_secs(4);

/// What to run.
#[derive(Clone)]
pub struct Options {
    /// Everything that is not in the script follows from it.
    pub seed: u64,
    /// The script.
    pub script: Arc<Script>,
    /// What to keep of the trace.
    pub keep: Keep,
    /// What a user's program adds.
    pub own: Own,
    /// Whether to count what moves and how long repairs take.
    pub report: bool,
    /// Lets the operating system decide something, to test that it is noticed.
    pub leak: bool,
    /// The moment from which on chance decides anew.
    pub anew: Option<Anew>,
    /// Makes a violation of liveness tell when its check held last.
    pub watch: Option<Watch>,
    /// Whether to keep the decisions of the nodes, in place of logging them.
    pub decisions: bool,
    /// The situations of earlier runs, if this one is to branch at rare ones. The script must not be scaled.
    pub coverage: Option<Arc<Mutex<Coverage>>>,
}

/// From this moment on, the script plans nothing more, and chance follows from another seed.
#[derive(Debug, Clone, Copy)]
pub struct Anew {
    /// The moment.
    pub at: Duration,
    /// The seed.
    pub seed: u64,
    /// Whether the faults that have begun end at this moment, instead of when they were to.
    pub heals: bool,
}

/// Follows the checks of liveness through a whole run.
#[derive(Debug, Clone, Default)]
pub struct Watch {
    /// The only key that counts, if there is one.
    key: Option<String>,
    /// When each check held last.
    held: BTreeMap<usize, Duration>,
}

impl Options {
    /// A run of this script.
    #[must_use]
    pub fn new(seed: u64, script: impl Into<Arc<Script>>) -> Self {
        Self {
            seed,
            script: script.into(),
            keep: Keep::Hash,
            own: Own::default(),
            report: false,
            leak: false,
            anew: None,
            watch: None,
            decisions: false,
            coverage: None,
        }
    }

    /// The run that the command line makes of this seed: mostly five machines for a minute.
    #[must_use]
    pub fn random(seed: u64) -> Self {
        let drawn = || script::draw::draw(seed, &script::draw::Shape::default());
        Self::new(seed, script::scenarios::revisited(seed).unwrap_or_else(drawn))
    }
}

/// How a run ended.
#[derive(Debug, Clone, Default)]
pub struct Outcome {
    /// Its seed.
    pub seed: u64,
    /// The name of its script.
    pub scenario: String,
    /// The property that did not hold, if there is one.
    pub violation: Option<Violation>,
    /// Hash of everything that happened.
    pub hash: u64,
    /// The events, if they were kept.
    pub events: Vec<Event>,
    /// Simulated time.
    pub virtual_time: Duration,
    /// Real time.
    pub wall_time: Duration,
    /// Faults by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// The probes that fired.
    pub probes: Probes,
    /// The own conditions that were true at some time.
    pub reached: BTreeSet<String>,
    /// The results of requests.
    pub requests: requests::Counts,
    /// The counts of updates.
    pub updates: oracle::Counts,
    /// The fates of datagrams.
    pub datagrams: fabric::Counts,
    /// What moved and how long it took, if that was requested.
    pub report: Option<Report>,
    /// What machines and keys were like, if the events were kept.
    pub states: Vec<Change>,
    /// What clients wrote and read.
    pub history: Vec<Operation>,
    /// What happened until the end of the script, before everything is healed; `None` if the run ended earlier.
    pub costs: Option<Costs>,
    /// The decisions of the nodes, if they were kept.
    pub decisions: Vec<Decision>,
    /// The script that repeats a run with branches.
    pub branched: Option<Arc<Script>>,
}

impl Outcome {
    /// The line that describes a run: `seed S scenario X: ok|VIOLATION ... virtual T wall T trace
    /// HASH`.
    #[must_use]
    pub fn line(&self) -> String {
        let verdict = self.violation.as_ref().map_or_else(|| "ok".to_owned(), |found| format!("VIOLATION {found}"));
        let Self { seed, scenario, virtual_time, wall_time, hash, .. } = self;
        let (virtual_s, wall_s) = (virtual_time.as_secs_f64(), wall_time.as_secs_f64());
        format!(
            "seed {seed} scenario {scenario}: {verdict} virtual {virtual_s:.3}s wall {wall_s:.2}s trace {hash:016x}"
        )
    }
}

/// Libraries that draw once for the whole process do so in the first run, whose result is
/// discarded.
static WARM: OnceLock<()> = OnceLock::new();

/// Runs a script on a separate thread. The same options give the same outcome, even in another
/// process: the first call in a process makes a short run before.
///
/// # Panics
/// The script was not checked, or the simulator is broken. Panics of nodes are violations.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "the real duration is for people, and decides nothing")]
pub fn run(options: &Options) -> Outcome {
    WARM.get_or_init(warm_up);
    let began = RealInstant::now();
    let mut outcome = on_own_thread(options);
    outcome.wall_time = began.elapsed();
    outcome
}

fn warm_up() {
    // Each kind of data and of coordination has libraries of its own.
    for (git, etcd) in [(false, false), (true, false), (false, true)] {
        let lasts = Duration::from_millis(500);
        let mut script = script::draw::draw(0, &script::draw::Shape { nodes: 2, lasts, git, etcd, dense: false });
        (script.data.keys, script.requests) = (2, Vec::new());
        // Its log would look like a part of the run that was asked for.
        let quietly = |run| with_default(NoSubscriber::new(), || judge(run));
        let _ = on_seeded_thread(&Options::new(0, script), quietly);
    }
}

fn on_own_thread(options: &Options) -> Outcome {
    let (seed, scenario) = (options.seed, options.script.name.clone());
    let stuck = |now| Outcome { violation: Some(Violation::stuck(now)), virtual_time: now, ..Outcome::default() };
    Outcome { seed, scenario, ..on_seeded_thread(options, judge).unwrap_or_else(stuck) }
}

/// Calls `work` with a run that has not begun, on a thread whose clock and randomness follow from the seed.
///
/// # Errors
/// Time stands still since then.
fn on_seeded_thread<T: Send + 'static>(
    options: &Options,
    work: impl FnOnce(Run) -> T + Send + 'static,
) -> Result<T, Duration> {
    let options = options.clone();
    on_fresh_thread(format!("seed-{}", options.seed), move |now_ns| {
        entropy::enter(options.seed);
        panics::collect();
        let _listening = (options.decisions || options.coverage.is_some()).then(decisions::listen);
        let clock = Clock::new(now_ns);
        work(Run::new(&options, &clock, &Trace::new(clock.clone(), options.keep)))
    })
}

fn judge(mut run: Run) -> Outcome {
    let (clock, trace) = (run.cluster.clock.clone(), run.cluster.trace.clone());
    let violation = run.whole().err();
    match &violation {
        Some(violation) => trace.tell(What::Violation { detail: violation.to_string() }),
        None => trace.note("ok"),
    }
    let core = violation.is_none().then(|| run.core(Duration::ZERO, &run.keys));
    let Run { cluster, keys, requests, .. } = &run;
    let history = history::collect(cluster, keys, &requests.reads, core.as_ref(), &requests.intents);
    let truth = run.cluster.oracle.truth();
    let (updates, probes) = (truth.counts, truth.probes.clone());
    drop(truth);
    Outcome {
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
        branched: run.branching.map(|_| run.script),
        ..Outcome::default()
    }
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
    /// Whether a node may have missed forgets for good. Others copy what it brings back.
    has_outdated: bool,
}

impl Run {
    fn new(options: &Options, clock: &Clock, trace: &Trace) -> Self {
        let mut script = Script::clone(&options.script);
        script::draw::expand(&mut rng(options.seed, 1), &mut script);
        script.scale_down();
        let names = script.machines();
        trace.note(format!("{}: {} machines", script.name, names.len()));
        let fabric =
            fabric::Fabric::new(rng(options.seed, 2).next_u64(), script.network.clone(), clock.clone(), trace.clone());
        let mut seeds = rng(options.seed, 6);
        let disks: Vec<SimDisk> = names.iter().map(|_| SimDisk::new(seeds.next_u64(), clock.clone())).collect();
        disks.iter().for_each(|disk| disk.change(|condition| condition.delay = script.data.write_pause));
        let oracle = Oracle::new(&script, clock.clone(), trace.clone());
        let data: Box<dyn Data> = match &options.own.data {
            Some(own) => Box::new(Custom::new(own.clone(), disks[..script.cluster.nodes].to_vec())),
            None => builtin(&script, options.seed, &disks, clock),
        };
        let mut requests = Requests::default();
        requests.may_be_misordered = script.may_misorder_versions();
        requests.must_resume = script.has_few_crashes_only() && !script.data.git && options.own.data.is_none();
        let is_to_program = |request: &script::Request| request.what.is_to_program();
        let has_program = script.requests.iter().any(is_to_program);
        let program = if has_program { requests.counters.program() } else { options.own.program.clone() };
        options.anew.iter().for_each(|anew| script.plan_until(anew.at, anew.heals));
        let keys = data.keys();
        // The address after the machines' is a stranger's.
        let members = (1..=ETCD_MEMBERS.len()).map(|number| cluster::ip(names.len() + number));
        let etcd = script
            .cluster
            .etcd
            .then(|| Etcd::new(rng(options.seed, 7).next_u64(), members, fabric.clone(), clock.clone()));
        let parts = Parts { fabric, etcd, data, disks, program, oracle, trace: trace.clone(), clock: clock.clone() };
        let cluster = Cluster::new(&script, rng(options.seed, 3), parts);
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
            checks: Checks::default(),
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
            next_check: Duration::ZERO,
            next_status: Duration::ZERO,
            next_key: 0,
            costs: None,
            script: Arc::new(script),
        }
    }

    fn whole(&mut self) -> Result<(), Violation> {
        for number in 0..self.cluster.machines.len() {
            if !self.script.is_later(self.cluster.machines[number].name.as_str()) {
                self.cluster.join(number);
            }
        }
        self.turmoil()?;
        self.costs = Some(self.costs_so_far());
        self.cluster.trace.note("heal the core");
        self.cluster.end_workload();
        self.faults.heal(&mut self.cluster);
        let healed = self.cluster.clock.now();
        self.healed = healed;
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
        let (requests::Counts { asked, waited, .. }, truth) = (self.requests.counts, self.cluster.oracle.truth());
        let oracle::Counts { fetches, copies, .. } = truth.counts;
        Costs { requests: asked, waited, fetched: fetches, copied: copies }
    }

    /// Runs requests and faults, and checks everything now and then.
    fn turmoil(&mut self) -> Result<(), Violation> {
        loop {
            self.advance(self.due.front().map_or(self.script.lasts, |(at, _)| *at))?;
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

    /// Lets time pass up to `at`, and checks everything meanwhile. Returns early at a branch, whose strike is due then.
    fn advance(&mut self, at: Duration) -> Result<(), Violation> {
        let step = self.script.network.latency;
        while self.cluster.clock.now() < at {
            let until = at.min(self.next_check);
            let mut branching = self.branching.as_mut().filter(|_| until <= self.script.lasts);
            self.cluster.run_unless(until, step, |cluster| {
                branching.as_mut().is_some_and(|branching| branching.strikes(&mut self.script, cluster, &self.faults))
            })?;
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
        self.watch();
        self.safety()
    }

    fn safety(&mut self) -> Result<(), Violation> {
        self.requests.judge(&self.cluster)?;
        self.requests.pushes.check(&self.cluster)?;
        let now = self.cluster.clock.now();
        let is_formed = self.cluster.oracle.truth().calm_since.is_some_and(|since| now >= since + CALM);
        self.requests.counters.check(is_formed, self.script.is_orderly())?;
        for _ in 0..self.requests.counters.take_moved() {
            self.cluster.oracle.truth().probes.hit("actor moved");
        }
        self.rough_until = if self.faults.is_smooth() { self.rough_until } else { now };
        // A holder that stops in the middle of a value keeps its beginning back for a while, too.
        let reads_well = self.script.data.read_pause.is_zero();
        let rate = Some(self.script.network.bytes_per_second).filter(|rate| *rate > 0).unwrap_or(u64::MAX);
        let pace = Pace {
            smooth: reads_well && now >= self.rough_until + AFTERMATH,
            resumes: !self.script.data.git && self.own.data.is_none(),
            pause: self.script.data.answer_pause,
            bytes_per_second: rate.min(BYTES_PER_SECOND),
        };
        self.requests.judge_waiting(&self.cluster, pace)?;
        if let Some(violation) = self.cluster.oracle.violation() {
            return Err(violation);
        }
        let keys = self.some_keys();
        let seen = self.cluster.snapshot(keys);
        let truth = self.cluster.oracle.truth();
        self.checks.no_going_back.check(&seen, |name, key| truth.had(self.cluster.number(name.as_str()), key))?;
        drop(truth);
        self.checks.claims.look(&seen, &self.cluster)?;
        self.nothing_copied(&seen)?;
        self.honest(&seen)?;
        self.despite_faults(&seen)?;
        self.repairs_go_on(&seen)?;
        self.policies(&seen)?;
        self.departures(&seen)?;
        self.note_outdated(&seen);
        self.remembered(&seen)?;
        self.checks.same_owners.check(&seen, &self.keys)?;
        self.checks.few_move.check(&seen, &self.keys)?;
        self.own.look(&seen, &mut self.reached)?;
        s10_no_strangers::check(&seen)?;
        s11_bounds::check(&seen, self.requests.under_way())?;
        s17_gossip::check(&seen, self.cluster.begun_since(now.saturating_sub(s17_gossip::TOLD_FOR)))
    }

    /// The keys to compare this time: all that the run follows, or the next part if that would take too long.
    fn some_keys(&mut self) -> Vec<Key> {
        let followed = self.script.data.followed.unwrap_or(usize::MAX).clamp(1, self.keys.len());
        let count = (PAIRS_MAX / self.cluster.machines.len()).clamp(1, followed);
        let keys = self.keys[..followed].iter().cycle().skip(self.next_key).take(count).cloned().collect();
        self.next_key = (self.next_key + count) % followed;
        keys
    }

    /// Checks whether a healthy node is suspected as dead; for the probe.
    fn suspicions(&self) {
        for (_, machine, client) in self.cluster.up() {
            for member in client.view().members() {
                if member.state != datad_gossip::MemberState::Dead {
                    continue;
                }
                let suspect = &self.cluster.machines[self.cluster.number(member.name.as_str())];
                let linked = self.cluster.fabric.is_linked(machine.address.ip(), suspect.address.ip());
                if suspect.is_well() && suspect.is_serving() && !linked {
                    self.cluster.oracle.truth().probes.hit("false suspicion");
                }
            }
        }
    }

    fn finish_requests(&mut self) -> Result<(), Violation> {
        let deadline = self.cluster.clock.now() + caller::longest(&self.cluster) + self.requests.transfer;
        while self.requests.under_way() > 0 && self.cluster.clock.now() < deadline {
            self.advance(self.cluster.clock.now() + CHECK_INTERVAL)?;
            self.drop_outside();
        }
        match self.requests.under_way() {
            0 => Ok(()),
            left => Err(Violation::liveness(14, format!("{left} requests have not ended"))),
        }
    }

    /// Forgets requests at machines that are broken for good.
    fn drop_outside(&mut self) {
        let core = self.script.core();
        self.requests.retain(|machine| core.contains(self.cluster.machines[machine].name.as_str()));
    }

    /// Waits until all properties hold. Nodes that are still to be restarted get their time first.
    fn recover(&mut self) -> Result<(), Violation> {
        let began = self.cluster.clock.now();
        let (mut healing, mut to_restart) = (began, self.faults.to_restart());
        loop {
            match self.liveness(began) {
                Ok(()) => return Ok(()),
                Err(violation) if self.cluster.clock.now() >= healing + HEALING => return Err(violation),
                Err(_) => {
                    self.cluster.ask_listings();
                    self.advance(self.cluster.clock.now() + RECOVERY_INTERVAL)?;
                }
            }
            if self.faults.to_restart() != to_restart {
                (healing, to_restart) = (self.cluster.clock.now(), self.faults.to_restart());
            }
        }
    }

    /// Asks every node of the core for every key that the upstream has.
    fn new_requests(&mut self) -> Result<(), Violation> {
        let core = self.script.core();
        let machines: Vec<usize> = core.iter().map(|name| self.cluster.number(name)).collect();
        let is_limited = self.script.cluster.client_new_keys > 0;
        for key in self.keys.clone() {
            // Nodes heed the time after which the upstream wants to be asked again, also when it would answer earlier.
            while self.cluster.data.may_hang(&key, HEEDING) {
                self.advance(self.cluster.clock.now() + HEEDING)?;
            }
            self.free_only_updaters()?;
            let before = self.requests.counts;
            for &machine in &machines {
                let kind = if machine % 2 == 0 && !is_limited { RequestKind::Http1 } else { RequestKind::Get };
                self.requests.ask(&mut self.cluster, machine, &key, kind);
                if self.has_program {
                    self.requests.ask(&mut self.cluster, machine, &key, RequestKind::Message);
                    self.requests.ask(&mut self.cluster, machine, &key, RequestKind::Actor);
                }
            }
            let asked = self.requests.counts.asked - before.asked;
            if asked < machines.len() as u64 {
                return Err(Violation::liveness(14, format!("only {asked} of {core:?} take requests")));
            }
            self.requests.expect_all(l14_new_requests::check);
            self.finish_requests()?;
        }
        Ok(())
    }

    /// Waits for copies with a limited rate where nodes have one updater: these cannot leave one to requests.
    fn free_only_updaters(&mut self) -> Result<(), Violation> {
        let (node, core) = (&self.script.node, self.script.core());
        let may_block = node.updaters == 1 && node.repair_bytes_per_second > 0;
        let is_busy = |cluster: &Cluster| {
            let truth = cluster.oracle.truth();
            truth
                .running()
                .iter()
                .any(|update| !update.upstream && core.contains(cluster.machines[update.machine].name.as_str()))
        };
        let deadline = self.cluster.clock.now() + HEALING;
        while may_block && is_busy(&self.cluster) && self.cluster.clock.now() < deadline {
            self.advance(self.cluster.clock.now() + CHECK_INTERVAL)?;
        }
        Ok(())
    }

    /// Watches a cluster without work.
    fn idle(&mut self) -> Result<(), Violation> {
        let before = self.cluster.fabric.counts().sent;
        self.advance(self.cluster.clock.now() + IDLE)?;
        let sent = self.cluster.fabric.counts().sent - before;
        let core = self.core(Duration::ZERO, &self.keys);
        let running = self.cluster.up().count().max(1);
        l15_idle::check_level(&core, sent as f64 / IDLE.as_secs_f64() / running as f64)
    }

    fn expected(&self) -> Result<(), Violation> {
        let (expect, updates) = (self.script.expect, self.cluster.oracle.truth().counts);
        let is_removed = |machine: &&cluster::Machine| {
            machine.removed.lock().expect("nothing panics while it holds this lock").is_some()
        };
        let removed = self.cluster.machines.iter().filter(is_removed).count() as u64;
        for (property, what, count, fewest) in [
            (7, "only copies given up", updates.evicted, expect.given_up_min),
            (12, "removed members", removed, expect.removed_min),
        ] {
            if let Some(fewest) = fewest.filter(|fewest| count < *fewest) {
                return Err(
                    Violation::safety(property, format!("{count} {what}, expected {fewest} at least")).belated()
                );
            }
        }
        let counts = [
            (9, "requests that failed", self.requests.counts.failed, expect.failed_max),
            (6, "requests to the upstream", updates.fetches, expect.fetches_max),
            (13, "copies from node to node", updates.copies, expect.copies_max),
        ];
        let mut broken = counts.iter().filter(|(.., count, most)| most.is_some_and(|most| *count > most)).peekable();
        let Some((property, ..)) = broken.peek().copied() else { return Ok(()) };
        let detail = |(_, what, count, most): &(u8, &str, u64, Option<u64>)| {
            format!("{count} {what}, expected {} at most", most.unwrap_or_default())
        };
        Err(Violation::safety(*property, broken.map(detail).collect::<Vec<_>>().join("; ")).belated())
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

/// The data of an upstream, already on the owners' disks if the script sets that.
fn builtin(script: &Script, seed: u64, disks: &[SimDisk], clock: &Clock) -> Box<dyn Data> {
    let keys: Vec<Key> =
        (0..script.data.keys).map(|number| Key::new(format!("key/{number}")).expect("a valid key")).collect();
    let script::Data { disk_bytes, vouches, fetch_long, scan_pause, read_pause, answer_pause, remove_max, .. } =
        script.data;
    let upstream = Upstream::new(rng(seed, 5).next_u64(), &keys, &script.data, clock.clone());
    if script.data.git {
        let mirrors = Mirrors::new(upstream, disks.to_vec(), clock.clone());
        owned(script, &keys, |machine, key| mirrors.place(machine, key));
        return Box::new(mirrors);
    }
    let builtin = Builtin::new(upstream, disks.to_vec(), disk_bytes).with(Habits {
        vouches,
        fetch_long,
        scan_pause,
        read_pause,
        answer_pause,
        remove_max,
    });
    owned(script, &keys, |machine, key| builtin.place(machine, key));
    Box::new(builtin)
}

/// Puts each key on the disks of its owners, if the script sets that.
fn owned(script: &Script, keys: &[Key], place: impl Fn(usize, &Key)) {
    if !script.data.placed {
        return;
    }
    let present = (1..=script.cluster.nodes - script.cluster.later).map(|number| format!("n{number}"));
    let members = present.map(|name| (NodeName::new(name).expect("a valid name"), script.node.weight));
    let ring = Ring::build(members, RingOptions::default());
    for key in keys.iter().take(script.data.held.unwrap_or(keys.len())) {
        for owner in ring.owners(key, script.node.replicas) {
            let number: usize = owner.as_str()[1..].parse().expect("names are a letter and a number");
            place(number - 1, key);
        }
    }
}

/// Something that the seed does not decide.
fn leaked_byte() -> u8 {
    let mut byte = [0];
    let read = std::fs::File::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut byte));
    if read.is_err() { 0 } else { byte[0] }
}
