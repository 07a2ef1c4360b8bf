//! One seed, with all details of its run.

use std::{
    fs::{self, File},
    io::{BufWriter, Write},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::Context;
use datad_sim::{
    Options, Outcome,
    model::{Event, Snapshot, What, first_difference},
    run::history::jepsen,
    script::recorded::Costs,
    timeline,
    trace::Keep,
};
use indicatif::{ProgressBar, ProgressStyle};

use super::{NONDETERMINISM, drawn, report, status};

/// Files to write.
pub(crate) struct Outputs {
    pub(crate) trace: Option<PathBuf>,
    pub(crate) timeline: Option<PathBuf>,
    pub(crate) report: Option<PathBuf>,
    pub(crate) history: Option<PathBuf>,
    pub(crate) script: Option<PathBuf>,
}

pub(crate) fn run(what: &super::What, seed: u64, outputs: &Outputs, twice: bool, leak: bool) -> anyhow::Result<u8> {
    let mut options = what.options(seed)?;
    options.keep = match outputs {
        _ if twice => Keep::All,
        Outputs { trace: Some(_), .. } => Keep::All,
        Outputs { timeline: Some(_), .. } => Keep::Story,
        _ => Keep::Hash,
    };
    options.report = outputs.report.is_some();
    options.leak = leak;
    if let Some(path) = &outputs.script {
        write(path, &options.script.to_toml())?;
    }
    let outcome = with_progress(options.clone());
    if let Some(path) = &outputs.trace {
        write_events(path, &outcome.events).with_context(|| format!("cannot write {}", path.display()))?;
    }
    if let Some(path) = &outputs.timeline {
        let story: Vec<Event> =
            outcome.events.iter().filter(|event| !matches!(event.what, What::Datagram { .. })).cloned().collect();
        write(path, &timeline::page(&options.script, &outcome, &story))?;
    }
    if let Some(path) = &outputs.history {
        write(path, &jepsen(&outcome.history))?;
    }
    if let (Some(path), Some(report)) = (&outputs.report, &outcome.report) {
        write(path, &serde_json::to_string_pretty(report)?)?;
        println!("{}", report::text(report));
    }
    if twice {
        let again = with_progress(options.clone());
        if let Some((at, first, second)) = first_difference(&outcome.events, &again.events) {
            let show = |event: Option<Event>| event.map_or_else(|| "nothing".to_owned(), |event| event.to_string());
            println!("event {at} differs:\n  first:  {}\n  second: {}", show(first), show(second));
            println!("{}", outcome.line());
            return Ok(NONDETERMINISM);
        }
        println!("both runs produced the same {} events", outcome.events.len());
    }
    tell(what, &options.script, &outcome);
    if let (Some(recording), Some(costs)) = (what.recording()?, outcome.costs) {
        println!("{}", compared(recording.costs(), costs));
    }
    Ok(status(&outcome))
}

/// Runs, and shows on a terminal how far the script has come.
fn with_progress(mut options: Options) -> Outcome {
    let lasts = options.script.lasts;
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len} virtual s, eta {eta}").expect("a valid template");
    let bar = ProgressBar::new(lasts.as_secs()).with_style(style);
    // Draws from a thread of its own, because that of the run has a virtual clock.
    bar.enable_steady_tick(Duration::from_millis(200));
    let shown = bar.clone();
    let show = move |seen: &Snapshot| {
        shown.set_position(seen.now.min(lasts).as_secs());
        true
    };
    options.own.always.push(("progress".into(), Arc::new(show)));
    let outcome = datad_sim::run(&options);
    bar.finish_and_clear();
    outcome
}

fn tell(what: &super::What, script: &datad_sim::Script, outcome: &Outcome) {
    let Outcome { requests, updates, datagrams, .. } = outcome;
    println!("{}", drawn(script));
    println!(
        "requests: {} made, {} good, {} failed, {} waited over a second; {} origin fetches, {} \
         copies, {} dropped; datagrams: {} sent, {} lost, {} corrupted, {} reordered, {} \
         duplicated",
        requests.asked,
        requests.good,
        requests.failed,
        requests.waited,
        updates.fetches,
        updates.copies,
        updates.dropped,
        datagrams.sent,
        datagrams.lost,
        datagrams.corrupted,
        datagrams.overtaken,
        datagrams.duplicated,
    );
    if outcome.violation.is_some() {
        println!("replay: {} --timeline seed-{}.html", what.replay(outcome.seed), outcome.seed);
    }
    println!("{}", outcome.line());
}

/// What the real cluster did beside what this run did.
fn compared(real: Costs, here: Costs) -> String {
    let row = |what: &str, real: u64, here: u64| format!("{what:<28}{real:>10}{here:>10}\n");
    let rows = [
        row("requests", real.requests, here.requests),
        row("waited over a second", real.waited, here.waited),
        row("fetched from the upstream", real.fetched, here.fetched),
        row("copied from node to node", real.copied, here.copied),
    ];
    format!("\n{:<28}{:>10}{:>10}\n{}", "", "recorded", "here", rows.concat())
}

fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

fn write_events(path: &Path, events: &[Event]) -> anyhow::Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    for event in events {
        serde_json::to_writer(&mut file, event)?;
        file.write_all(b"\n")?;
    }
    Ok(file.flush()?)
}
