//! The messages of a test: what was injected, what failed, what led to it, and how to repeat it.

use std::{collections::BTreeMap, env, fs, io::Write, sync::Arc, thread};

use crate::{
    env::Application,
    machine::entropy,
    model::{Event, Violation, What, first_difference},
    run::{Options, Outcome, TRIGGER, run_with, smallest::smallest_with},
    timeline,
    trace::Keep,
};

/// Runs only this seed.
const SEED: &str = "DATAD_SIM_SEED";
/// If it is set, the script of a failing run is made as small as possible, which takes many runs.
const SHRINK: &str = "DATAD_SIM_SHRINK";
/// How many faults a message shows, and how many other events.
const EVENTS_SHOWN: usize = 15;

const USUAL_CAUSES: &str = "The usual causes:
  - state that outlives a run, such as a static or a captured Arc; use Env::local or Env::record
  - a lazy static that only one of the runs has initialized; force it before the sweep
  - threads of your own, or a clock that is read in spawn_blocking
  - real files, sockets or processes
  - an order or a hash that depends on memory addresses, as with ahash and foldhash";
pub(crate) const UNSUPPORTED: &str = "datad-sim: runs repeat only on Linux for x86-64 and ARM64. Here a failure is real, but its seed may \
    not show it again. Use a container or a virtual machine to debug it.";

pub(crate) const INITIALIZED: &str =
    ". The first run changed something for later ones; that is fine only for a constant lazy static";

/// Prints a line that the test harness does not hide, unlike one of `eprintln!`.
pub(crate) fn print(line: &str) {
    let _ = std::io::stderr().write_all(format!("{line}\n").as_bytes());
}

/// Describes a sweep that has passed.
pub(crate) fn success(outcomes: &[Outcome]) -> String {
    let mut counts = BTreeMap::<&str, u64>::new();
    for (kind, count) in outcomes.iter().flat_map(|outcome| &outcome.faults) {
        let kind = match kind.split(',').next().unwrap_or(kind) {
            "weather" => "bad link",
            "flap" => "flapping link",
            "roll" => "rolling restart",
            "clock" => "clock jump",
            "slow" => "slow process",
            kind => kind,
        };
        *counts.entry(kind).or_default() += count;
    }
    let aimed = counts.remove(TRIGGER).map(|count| format!("; {count} of them aimed at an event")).unwrap_or_default();
    let faults: Vec<String> = counts.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
    let faults = if faults.is_empty() { "none".to_owned() } else { faults.join(", ") };
    let seeds = if outcomes.len() == 1 { "1 seed".to_owned() } else { format!("{} seeds", outcomes.len()) };
    format!("datad-sim: {} passed {seeds}. Faults: {faults}{aimed}", thread::current().name().unwrap_or("the test"))
}

/// Returns a line for each distinct warning, with the first seed that has it.
pub(crate) fn warnings(outcomes: &[Outcome]) -> Vec<String> {
    let mut seeds = BTreeMap::<&String, Vec<(u64, &String)>>::new();
    for outcome in outcomes {
        for (what, error) in outcome.warnings() {
            seeds.entry(what).or_default().push((outcome.seed, error));
        }
    }
    let line = |(what, seeds): (&String, Vec<(u64, &String)>)| {
        let (seed, error) = seeds[0];
        format!("datad-sim: warning: in {} of {} seeds, {what}; in seed {seed}: {error:?}", seeds.len(), outcomes.len())
    };
    seeds.into_iter().map(line).collect()
}

/// Returns the seed that the user has chosen.
pub(crate) fn chosen_seed() -> Option<u64> {
    let seed = variable(SEED)?;
    Some(seed.parse().unwrap_or_else(|_| panic!("{SEED} is a number, not {seed:?}")))
}

/// Runs again, writes the timeline and the script, and returns a text that says where they are.
pub(crate) fn failure(mut options: Options, application: Option<&Application>, violation: &Violation) -> String {
    let seed = options.seed;
    // Each further run would take a minute, and leave another thread behind.
    if violation.is_stuck() {
        return replay(seed);
    }
    let is_shrunk = variable(SHRINK).is_some();
    if is_shrunk {
        print(&format!("datad-sim: shrinking the script of seed {seed}, which takes dozens of runs"));
        options.script = Arc::new(smallest_with(&options, application, violation, &mut |_| {}));
    }
    options.keep = Keep::Story;
    let outcome = run_with(&options, application);
    let mut lines = Vec::new();
    match &outcome.violation {
        None => lines.push(format!("A second run of this seed did not fail. {}", causes())),
        Some(_) if is_shrunk => lines.push(format!("with the shrunk script: {}", options.script.about)),
        Some(_) => {}
    }
    let (faults, others): (Vec<&Event>, Vec<&Event>) = outcome
        .events
        .iter()
        .filter(|event| !matches!(event.what, What::Violation { .. } | What::Over { .. }))
        .partition(|event| matches!(event.what, What::Fault { .. }));
    for (title, events) in [("the last faults:", faults), ("the last events:", others)] {
        lines.push(if events.is_empty() { format!("{title} none") } else { title.to_owned() });
        lines.extend(
            events[events.len().saturating_sub(EVENTS_SHOWN)..].iter().map(|event| line(event, &outcome.events)),
        );
    }
    let test = test_name();
    let suffix = if is_shrunk { "-shrunk" } else { "" };
    let stem = format!("{}-{seed}{suffix}", test.as_deref().unwrap_or("main").replace("::", "-"));
    let page = write(&format!("{stem}.html"), &timeline::page(&options.script, &outcome, &outcome.events));
    let script = write(&format!("{stem}.toml"), &options.script.to_toml());
    lines.push(format!("the run as a page: {page}"));
    let advice = if is_shrunk { String::new() } else { format!(" ({SHRINK}=1 makes it small)") };
    lines.push(format!("its script: {script}{advice}"));
    lines.push(replay(seed));
    lines.join("\n")
}

fn replay(seed: u64) -> String {
    let command =
        test_name().map_or_else(|| env::args().collect::<Vec<_>>().join(" "), |test| format!("cargo test {test}"));
    let package = variable("CARGO_PKG_NAME").filter(|_| command.starts_with("cargo")).map(|name| format!(" -p {name}"));
    format!("to see it again: {SEED}={seed} {command}{}", package.unwrap_or_default())
}

fn test_name() -> Option<String> {
    thread::current().name().filter(|name| *name != "main").map(str::to_owned)
}

/// Describes where two runs of `seed` differ, if they do.
pub(crate) fn difference(seed: u64, first: &[Event], second: &[Event]) -> Option<String> {
    let (_, first, second) = first_difference(first, second)?;
    let [first, second] = [first, second].map(|event| event.map_or("nothing".to_owned(), |event| event.to_string()));
    Some(format!(
        "two runs of seed {seed} differ, so the test is not deterministic.\n  first:  {first}\n  second: {second}\n{}",
        causes()
    ))
}

fn line(event: &Event, all: &[Event]) -> String {
    match &event.what {
        What::Fault { kind: TRIGGER, detail, .. } => format!("  {:.3}s {TRIGGER}: {detail}", event.at.as_secs_f64()),
        What::Fault { kind, machines, number, .. } => {
            let end = all.iter().find(|other| other.what == What::Over { number: *number });
            let until = end.map(|end| format!(", until {:.3}s", end.at.as_secs_f64())).unwrap_or_default();
            format!("  {:.3}s {kind}: {}{until}", event.at.as_secs_f64(), machines.join(" "))
        }
        _ => format!("  {event}"),
    }
}

fn causes() -> &'static str {
    if entropy::is_supported() { USUAL_CAUSES } else { UNSUPPORTED }
}

/// Writes a temporary file, and returns its path.
fn write(name: &str, text: &str) -> String {
    let folder = env::temp_dir().join("datad-sim");
    let path = folder.join(name);
    match fs::create_dir_all(&folder).and_then(|()| fs::write(&path, text)) {
        Ok(()) => path.display().to_string(),
        Err(error) => format!("{}, which cannot be written: {error}", path.display()),
    }
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_has_one_line_for_all_its_seeds() {
        let warned = |seed| {
            let mut outcome = Outcome { seed, ..Outcome::default() };
            outcome.probes.warnings.insert("it fails".into(), format!("error\n{seed}"));
            outcome
        };
        let lines = warnings(&[Outcome::default(), warned(4), warned(5)]);
        assert_eq!(lines, [r#"datad-sim: warning: in 2 of 3 seeds, it fails; in seed 4: "error\n4""#]);
    }
}
