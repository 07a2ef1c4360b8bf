//! The results of a sweep in files: a line of JSON for each seed, from which a sweep that was ended goes on, and JUnit's XML
//! for build servers.

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::Write,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context;
use datad_sim::Outcome;
use quick_junit::{NonSuccessKind, Report, TestCase, TestCaseStatus, TestSuite};
use serde::{Deserialize, Serialize};

/// The result of one seed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Ran {
    pub(crate) seed: u64,
    /// The command that repeats it.
    pub(crate) replay: String,
    /// The exit status of that command.
    pub(crate) status: u8,
    /// What did not hold.
    pub(crate) violation: Option<String>,
    /// Whether it ran twice, to see whether it repeats itself.
    pub(crate) twice: bool,
    pub(crate) virtual_s: f64,
    pub(crate) wall_s: f64,
    pub(crate) requests: u64,
    pub(crate) good_requests: u64,
    /// Faults by kind.
    pub(crate) faults: BTreeMap<String, u64>,
    /// The probes that fired, and how often.
    pub(crate) probes: BTreeMap<String, u64>,
    /// A 1 for each of its warnings.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) warnings: BTreeMap<String, u64>,
}

impl Ran {
    pub(crate) fn new(outcome: &Outcome, replay: String, status: u8, twice: bool) -> Self {
        let named = |counts: &mut dyn Iterator<Item = (&'static str, u64)>| {
            counts.map(|(name, count)| (name.to_owned(), count)).collect()
        };
        Self {
            seed: outcome.seed,
            replay,
            status,
            violation: outcome.violation.as_ref().map(ToString::to_string),
            twice,
            virtual_s: outcome.virtual_time.as_secs_f64(),
            wall_s: outcome.wall_time.as_secs_f64(),
            requests: outcome.requests.asked,
            good_requests: outcome.requests.good,
            faults: named(&mut outcome.faults.iter().map(|(kind, count)| (*kind, *count))),
            probes: named(&mut outcome.probes.fired()),
            warnings: outcome.warnings().keys().map(|what| (what.clone(), 1)).collect(),
        }
    }
}

/// A line of the file.
#[derive(Serialize, Deserialize)]
struct Line<R> {
    /// What ran.
    version: String,
    #[serde(flatten)]
    ran: R,
}

/// The file with a line for each seed.
pub(crate) struct Results {
    path: PathBuf,
    file: File,
    version: String,
}

impl Results {
    /// Opens the file, and returns the results of this `version` that are in it already. Another version may have others.
    pub(crate) fn open(path: &Path, version: String) -> anyhow::Result<(Self, Vec<Ran>)> {
        let cannot = || format!("cannot use {} for the results", path.display());
        let text = if path.exists() { fs::read_to_string(path).with_context(cannot)? } else { String::new() };
        let mut file = OpenOptions::new().create(true).append(true).open(path).with_context(cannot)?;
        // The last line may have broken off.
        if !text.is_empty() && !text.ends_with('\n') {
            file.write_all(b"\n").with_context(cannot)?;
        }
        let lines = text.lines().filter_map(|line| serde_json::from_str::<Line<Ran>>(line).ok());
        let ran = lines.filter(|line| line.version == version).map(|line| line.ran).collect();
        Ok((Self { path: path.to_owned(), file, version }, ran))
    }

    /// Adds a line.
    pub(crate) fn add(&mut self, ran: &Ran) -> anyhow::Result<()> {
        let line = serde_json::to_string(&Line { version: self.version.clone(), ran })? + "\n";
        self.file.write_all(line.as_bytes()).with_context(|| format!("cannot write {}", self.path.display()))
    }
}

/// Writes the results for build servers: a test case for each seed.
pub(crate) fn write_junit(path: &Path, ran: &[Ran]) -> anyhow::Result<()> {
    let mut suite = TestSuite::new("seeds");
    for Ran { seed, replay, status, violation, wall_s, .. } in ran {
        let mut verdict = TestCaseStatus::success();
        if *status != 0 {
            verdict = TestCaseStatus::non_success(NonSuccessKind::Failure);
            verdict.set_message(violation.as_deref().unwrap_or("nondeterminism: two runs of this seed differ"));
            verdict.set_description(replay.as_str());
        }
        let mut case = TestCase::new(format!("seed {seed}"), verdict);
        case.set_classname("datad-sim").set_time(Duration::from_secs_f64(*wall_s));
        suite.add_test_case(case);
    }
    let mut report = Report::new("datad-sim");
    report.add_test_suite(suite);
    let text = report.to_string().context("cannot write the results as XML")?;
    fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}
