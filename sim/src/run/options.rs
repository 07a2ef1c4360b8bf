//! The options and the outcome of a run.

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

/// The options of a run.
#[derive(Clone)]
pub struct Options {
    /// The seed for all random choices that the script leaves open.
    pub seed: u64,
    /// The script.
    pub script: Arc<Script>,
    /// What to keep of the trace.
    pub keep: Keep,
    /// Custom additions from the program under test.
    pub own: Own,
    /// Whether to measure data transfers and repair times.
    pub report: bool,
    /// Injects nondeterminism from the operating system, to test that it is detected.
    pub leak: bool,
    /// The point at which the run is reseeded.
    pub anew: Option<Anew>,
    /// Makes a liveness violation report when its check last passed.
    pub watch: Option<Watch>,
    /// Whether to collect the nodes' decisions instead of logging them.
    pub decisions: bool,
    /// The situations of earlier runs, if this one is to branch at rare ones. The script must not be scaled.
    pub coverage: Option<Arc<Mutex<Coverage>>>,
}

/// A point after which a run uses a different seed and starts no more scripted events.
#[derive(Debug, Clone, Copy)]
pub struct Anew {
    /// The virtual time.
    pub at: Duration,
    /// The new seed.
    pub seed: u64,
    /// Whether active faults end at this time instead of at their scheduled time.
    pub heals: bool,
}

/// Tracks the liveness checks throughout a run.
#[derive(Debug, Clone, Default)]
pub struct Watch {
    /// Restricts the checks to this key, if set.
    pub(super) key: Option<String>,
    /// The time at which each check last passed.
    pub(super) held: BTreeMap<usize, Duration>,
}

impl Options {
    /// Creates the options for a run of this script.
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

    /// Creates the options that the command line uses for this seed: usually five machines for a minute.
    #[must_use]
    pub fn random(seed: u64) -> Self {
        if let Some(app) = script::BuiltinApp::of_seed(seed) {
            return Self::new(seed, script::draw::draw_builtin(app, seed));
        }
        let drawn = || script::draw::draw(seed, &script::draw::Shape::default());
        Self::new(seed, script::scenarios::revisited(seed).unwrap_or_else(drawn))
    }
}

/// The result of a run.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Outcome {
    /// Its seed.
    pub seed: u64,
    /// The name of its script.
    pub scenario: String,
    /// The property that did not hold, if there is one.
    pub violation: Option<Violation>,
    /// The hash of the trace.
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
    #[doc(hidden)]
    pub probes: Probes,
    /// The custom conditions that were true at least once.
    pub reached: BTreeSet<String>,
    /// The results of requests.
    #[doc(hidden)]
    pub requests: requests::Counts,
    /// The counts of updates.
    #[doc(hidden)]
    pub updates: oracle::Counts,
    /// The datagram delivery counts.
    #[doc(hidden)]
    pub datagrams: fabric::Counts,
    /// Data transfers and repair times, if requested.
    #[doc(hidden)]
    pub report: Option<Report>,
    /// The states of machines and keys over time, if the events were kept.
    #[doc(hidden)]
    pub states: Vec<Change>,
    /// The history of client reads and writes.
    #[doc(hidden)]
    pub history: Vec<Operation>,
    /// What happened until the end of the script, before everything is healed; `None` if the run ended earlier.
    #[doc(hidden)]
    pub costs: Option<Costs>,
    /// The decisions of the nodes, if they were kept.
    #[doc(hidden)]
    pub decisions: Vec<Decision>,
    /// The script that repeats a run with branches.
    #[doc(hidden)]
    pub branched: Option<Arc<Script>>,
}

impl Outcome {
    /// Returns what has gone wrong without failing the run, each with one of its errors: an actor in memory that an error has ended, or a
    /// message or a timer that still fails at the end.
    #[must_use]
    pub fn warnings(&self) -> &BTreeMap<String, String> {
        &self.probes.warnings
    }

    /// Formats the summary line: `seed S scenario X: ok|VIOLATION ... virtual T wall T trace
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
