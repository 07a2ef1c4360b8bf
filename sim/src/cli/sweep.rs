//! Many seeds, and the sum of their results.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    num::NonZero,
    ops::Range,
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use anyhow::Context;
use clap::Args;
use datad_sim::{
    Options, Script,
    oracle::probes,
    run,
    script::{branch::Coverage, guide::Guide},
};
use indicatif::{HumanDuration, ProgressBar, ProgressStyle};
use signal_hook::{
    consts::{SIGINT, SIGTERM},
    flag,
};

use super::{
    CRASH, LIVENESS, NONDETERMINISM, PROGRESS_EVERY, What, drawn,
    results::{Ran, Results, write_junit},
    status,
};

/// This number of seeds is enough for every probe to fire.
const PROBES_AFTER: u64 = 1_000;
/// Guided runs before the first one that branches. Faults excuse much, so common defects show sooner without branches.
const UNBRANCHED: usize = 10;

/// Sweep options.
#[derive(Args)]
pub(crate) struct How {
    /// Number of parallel runs [default: the number of processors].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=256))]
    jobs: Option<u16>,
    /// Runs every Nth seed twice and checks that the traces match.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    check_determinism_every: Option<u64>,
    /// Stops at the first failure.
    #[arg(long)]
    fail_fast: bool,
    /// Runs as many seeds as `--seeds` contains, but picks those from A upwards whose dense scripts cover rare
    /// combinations. After the first ten, every second run also injects a fault when a node reaches a rare state; if it
    /// fails, its script is written to `branched-SEED.toml`.
    #[arg(long, conflicts_with_all = ["scenario", "results"])]
    guided: bool,
    /// Appends each result to this file as JSON lines. Seeds already recorded for the same simulator and scenario are
    /// skipped, so an interrupted sweep resumes.
    #[arg(long, value_name = "F.jsonl")]
    results: Option<PathBuf>,
    /// Writes a JUnit XML report.
    #[arg(long, value_name = "F.xml")]
    junit: Option<PathBuf>,
}

/// The results so far.
#[derive(Default)]
struct Sum {
    /// The running time at the last line of progress.
    told: Duration,
    ran: Vec<Ran>,
    file: Option<Results>,
    /// Why a file could not be written.
    trouble: Option<anyhow::Error>,
}

impl Sum {
    fn failures(&self) -> usize {
        self.ran.iter().filter(|ran| ran.status != 0).count()
    }

    fn count(&self, count: impl Fn(&Ran) -> u64) -> u64 {
        self.ran.iter().map(count).sum()
    }

    fn by_name(&self, counts: impl Fn(&Ran) -> &BTreeMap<String, u64>) -> BTreeMap<&str, u64> {
        let mut sums = BTreeMap::new();
        for (name, count) in self.ran.iter().flat_map(counts) {
            *sums.entry(name.as_str()).or_default() += count;
        }
        sums
    }
}

pub(crate) fn sweep(what: &What, seeds: Range<u64>, how: &How) -> anyhow::Result<u8> {
    let what = &What { dense: what.dense || how.guided, ..what.clone() };
    what.script(seeds.start)?;
    let jobs = how.jobs.map_or_else(|| thread::available_parallelism().map_or(1, NonZero::get), usize::from);
    let mut sum = Sum::default();
    if let Some(path) = &how.results {
        let (file, earlier) = Results::open(path, what.version()?)?;
        sum.file = Some(file);
        // The file may also have results of other sweeps.
        let is_wanted = |ran: &Ran| seeds.contains(&ran.seed) && ran.replay == what.replay(ran.seed);
        sum.ran = earlier.into_iter().filter(is_wanted).collect();
    }
    let known: BTreeSet<u64> = sum.ran.iter().map(|ran| ran.seed).collect();
    let bar = ProgressBar::new(seeds.end - seeds.start).with_position(known.len() as u64);
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len} {elapsed} eta {eta} {msg}");
    bar.set_style(style.expect("a valid template"));
    let guide = how.guided.then(|| Guide::new(seeds.start, what.shape()).take((seeds.end - seeds.start) as usize));
    let plain = seeds.clone().filter(|seed| !how.guided && !known.contains(seed));
    let next = Mutex::new(guide.into_iter().flatten().chain(plain).enumerate());
    let coverage = Arc::<Mutex<Coverage>>::default();
    let sum = Mutex::new(sum);
    let enough = Arc::new(AtomicBool::new(false));
    // The first Ctrl-C ends the sweep with its summary; a second one ends it at once.
    flag::register_conditional_shutdown(SIGINT, 128 + SIGINT, enough.clone())?;
    flag::register(SIGINT, enough.clone())?;
    flag::register(SIGTERM, enough.clone())?;
    let next = || next.lock().expect("nothing panics while it holds this lock").next();
    thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                while let Some((number, seed)) = next().filter(|_| !enough.load(Ordering::Relaxed)) {
                    let twice = how.check_determinism_every.is_some_and(|every| (number as u64).is_multiple_of(every));
                    let coverage =
                        (how.guided && number >= UNBRANCHED && number.is_multiple_of(2)).then(|| coverage.clone());
                    if one(what, seed, coverage, twice, &bar, &sum) != 0 && how.fail_fast {
                        enough.store(true, Ordering::Relaxed);
                    }
                }
            });
        }
    });
    bar.finish_and_clear();
    let mut sum = sum.into_inner().expect("nothing panics while it holds this lock");
    sum.ran.sort_by_key(|ran| ran.seed);
    if how.guided {
        println!("situations: {}", coverage.lock().expect("nothing panics while it holds this lock").situations());
    }
    let status = tell(&sum, what, bar.elapsed());
    if let Some(path) = &how.junit {
        write_junit(path, &sum.ran)?;
    }
    if let Some(error) = sum.trouble {
        return Err(error);
    }
    let left = seeds.end - seeds.start - sum.ran.len() as u64;
    if left > 0 {
        println!("ended early: {left} seeds were not run");
    }
    Ok(if status == 0 && left > 0 { CRASH } else { status })
}

fn one(
    what: &What,
    seed: u64,
    coverage: Option<Arc<Mutex<Coverage>>>,
    twice: bool,
    bar: &ProgressBar,
    sum: &Mutex<Sum>,
) -> u8 {
    let options = match what.options(seed) {
        Ok(options) => options,
        Err(error) => {
            bar.suspend(|| println!("seed {seed}: {error}"));
            return CRASH;
        }
    };
    let outcome = run::run(&Options { coverage, ..options.clone() });
    let options = Options { script: outcome.branched.clone().unwrap_or(options.script), ..options };
    let repeats = !twice || run::run(&options).hash == outcome.hash;
    let status = if repeats { status(&outcome) } else { NONDETERMINISM };
    let mut sum = sum.lock().expect("nothing panics while it holds this lock");
    let mut ran = Ran::new(&outcome, what.replay(seed), status, twice);
    if let Some(script) = outcome.branched.as_ref().filter(|_| status != 0 && options.script.app.is_none()) {
        match keep(seed, script) {
            Ok(replay) => ran.replay = replay,
            Err(error) => {
                sum.trouble.get_or_insert(error);
            }
        }
    }
    if status != 0 {
        let more = if repeats { "" } else { " --check-determinism" };
        let drawn = drawn(&options.script);
        bar.suspend(|| println!("{}\n  drawn: {drawn}\n  replay: {}{more}", outcome.line(), ran.replay));
    }
    if let Some(Err(error)) = sum.file.as_mut().map(|file| file.add(&ran)) {
        sum.trouble.get_or_insert(error);
    }
    sum.ran.push(ran);
    if sum.failures() > 0 {
        bar.set_message(format!("{} failed", sum.failures()));
    }
    bar.inc(1);
    if bar.is_hidden() && bar.elapsed() - sum.told >= PROGRESS_EVERY {
        sum.told = bar.elapsed();
        let done = bar.position();
        let all = bar.length().unwrap_or_default();
        let took = HumanDuration(bar.elapsed());
        let left = HumanDuration(bar.eta());
        eprintln!("{done} of {all} seeds in {took}, {left} to go, {} failed", sum.failures());
    }
    status
}

/// Writes the script of a run with branches to a file. Returns the command that repeats the run.
fn keep(seed: u64, script: &Script) -> anyhow::Result<String> {
    let path = format!("branched-{seed}.toml");
    fs::write(&path, script.to_toml()).with_context(|| format!("cannot write {path}"))?;
    Ok(format!("datad-sim run --seed {seed} --scenario {path}"))
}

fn tell(sum: &Sum, what: &What, took: Duration) -> u8 {
    let list = |counts: Vec<String>| if counts.is_empty() { "none".to_owned() } else { counts.join(", ") };
    let seconds = |time: fn(&Ran) -> f64| sum.ran.iter().map(time).sum::<f64>();
    let virtual_s = seconds(|ran| ran.virtual_s);
    let wall_s = seconds(|ran| ran.wall_s);
    let speed = virtual_s / wall_s.max(f64::EPSILON);
    println!(
        "{} seeds in {took:.0?}, {virtual_s:.0} virtual s, {speed:.0} times real time on each core, {} repeated",
        sum.ran.len(),
        sum.count(|ran| u64::from(ran.twice)),
    );
    println!("requests: {} made, {} good", sum.count(|ran| ran.requests), sum.count(|ran| ran.good_requests));
    let faults = sum.by_name(|ran| &ran.faults);
    println!("faults: {}", list(faults.iter().map(|(kind, count)| format!("{kind} {count}")).collect()));
    let fired = sum.by_name(|ran| &ran.probes);
    let probes = probes::ALL.map(|(name, _)| (name, fired.get(name).copied().unwrap_or_default()));
    println!("probes: {}", list(probes.iter().map(|(name, count)| format!("{name} {count}")).collect()));
    let silent: Vec<&str> = probes.iter().filter(|(_, count)| *count == 0).map(|(name, _)| *name).collect();
    let toothless = what.scenario.is_none() && sum.ran.len() as u64 >= PROBES_AFTER && !silent.is_empty();
    if toothless {
        println!("these probes never fired, so the sweep shows nothing about them: {}", silent.join(", "));
    }
    for (what, seeds) in sum.by_name(|ran| &ran.warnings) {
        println!("warning: in {seeds} of {} seeds, {what}", sum.ran.len());
    }
    let failed = || sum.ran.iter().filter(|ran| ran.status != 0);
    for ran in failed() {
        println!("failed: {}", ran.replay);
    }
    println!("{} of {} seeds failed", sum.failures(), sum.ran.len());
    failed().map(|ran| ran.status).min().unwrap_or(if toothless { LIVENESS } else { 0 })
}
