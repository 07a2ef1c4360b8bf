//! What a run is given, and what it returns.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use super::{history::Operation, own::Own, report::Report, requests, states::Change};
use crate::{
    machine::fabric,
    model::{Decision, Event, Violation},
    oracle::{self, probes::Probes},
    script::{self, Script, branch::Coverage, recorded::Costs},
    trace::Keep,
};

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
    pub(super) key: Option<String>,
    /// When each check held last.
    pub(super) held: BTreeMap<usize, Duration>,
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
        if let Some(app) = script::BuiltinApp::of_seed(seed) {
            return Self::new(seed, script::draw::draw_builtin(app, seed));
        }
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
        let virtual_s = virtual_time.as_secs_f64();
        let wall_s = wall_time.as_secs_f64();
        format!(
            "seed {seed} scenario {scenario}: {verdict} virtual {virtual_s:.3}s wall {wall_s:.2}s trace {hash:016x}"
        )
    }
}
