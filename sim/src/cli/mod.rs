//! Commands: run one seed, sweep over many, make a failing one smaller, find out when it began to fail, list what there is.

mod blame;
mod list;
mod one;
mod report;
mod results;
mod scale;
mod shrink;
mod sweep;

use std::{
    env, fmt, fs,
    hash::{DefaultHasher, Hasher},
    ops::Range,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use clap::{Args, Parser, Subcommand};
use datad_gossip::key::NodeName;
use datad_sim::{
    Options, Outcome, Script,
    machine::running::MachineTime,
    model::Class,
    script::{
        draw,
        recorded::{Recording, WhatIf},
        scenarios,
    },
};
use signal_hook::{consts::SIGPIPE, flag};

pub(crate) const CRASH: u8 = 1;
pub(crate) const USAGE: u8 = 2;
pub(crate) const SAFETY: u8 = 3;
pub(crate) const LIVENESS: u8 = 4;
pub(crate) const NONDETERMINISM: u8 = 5;

/// The interval of lines of progress without a terminal.
const PROGRESS_EVERY: Duration = Duration::from_secs(60);

/// Runs clusters of datad-gossip nodes on a simulated network, disk and clock.
///
/// Everything in a run follows from its seed. Exit status: 0 all properties held, 3 a safety
/// property was violated, 4 a liveness property was violated or a probe of a sweep never fired, 5 a
/// seed did not repeat itself, 1 something panicked or failed, 2 wrong usage.
/// RUST_LOG=datad_sim=info shows the events, RUST_LOG=debug the logs of the nodes.
#[derive(Parser)]
#[command(version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs one seed and shows how it ended.
    Run {
        #[command(flatten)]
        what: What,
        /// The seed, from which everything follows.
        #[arg(long)]
        seed: u64,
        /// Writes every event to this file, one JSON document a line.
        #[arg(long, value_name = "F.jsonl")]
        trace: Option<PathBuf>,
        /// Writes a web page: lanes of nodes, faults as bands, requests, claims and repairs as
        /// marks.
        #[arg(long, value_name = "F.html")]
        timeline: Option<PathBuf>,
        /// Shows what moved, how long replicas were missing, and the results of requests, with their
        /// course in time, and writes it to this file.
        #[arg(long, value_name = "F.json")]
        report: Option<PathBuf>,
        /// Writes what clients wrote and read to this file, as Jepsen does, for checkers of consistency.
        #[arg(long, value_name = "F.jsonl")]
        history: Option<PathBuf>,
        /// Writes the script of the run, to read or to change.
        #[arg(long, value_name = "F.toml")]
        script: Option<PathBuf>,
        /// Runs twice and names the first event that differs.
        #[arg(long)]
        check_determinism: bool,
        /// Lets the operating system decide something, as a test.
        #[arg(long, hide = true)]
        leak: bool,
    },
    /// Runs many seeds, shows how to repeat those that fail, and sums up what happened.
    Sweep {
        #[command(flatten)]
        what: What,
        /// The seeds: `A..B`, without B.
        #[arg(long, value_parser = seeds)]
        seeds: Range<u64>,
        #[command(flatten)]
        how: sweep::How,
    },
    /// Finds the smallest part of a failing seed's script that still fails, and writes it to a
    /// file.
    Shrink {
        #[command(flatten)]
        what: What,
        /// The seed that fails.
        #[arg(long)]
        seed: u64,
        /// File for the smaller script [default: `seed-S.toml`].
        #[arg(long, value_name = "F.toml")]
        output: Option<PathBuf>,
    },
    /// Finds out when the failure of a seed was caused and from when on it was inevitable, and shows what happened then.
    Blame {
        #[command(flatten)]
        what: What,
        /// The seed that fails.
        #[arg(long)]
        seed: u64,
        /// Runs from each of about eight moments. With fewer, bad luck looks more like a cause.
        #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        tries: u32,
        /// Only tells the moment of the cause. For most violations, that needs no further runs.
        #[arg(long)]
        brief: bool,
    },
    /// Measures a cluster of many nodes: how soon it forms, how soon all nodes know of a claim and of a death, and what
    /// an idle node sends. Time and memory grow with the square of the number of nodes.
    Scale {
        /// The number of nodes.
        #[arg(long, value_parser = clap::value_parser!(u16).range(2..=1_000))]
        nodes: u16,
        /// The seed, from which everything follows.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// QUIC runs without TLS, which saves time and memory.
        #[arg(long)]
        plaintext: bool,
    },
    /// Lists the scenarios, the properties that are checked, and the probes that have to fire.
    List,
}

/// What to run, besides the seed.
#[derive(Args, Clone)]
struct What {
    /// A scenario by name, a file, or what `datad-gossip record` has recorded [default: everything is drawn from the seed].
    #[arg(long, value_name = "NAME|FILE.toml|FILE.jsonl")]
    scenario: Option<String>,
    /// What if this node of a recording had not been there? Others get its requests.
    #[arg(long, value_name = "NODE")]
    without: Vec<NodeName>,
    /// Copies of each key [default: drawn, or those of the scenario].
    #[arg(long)]
    replicas: Option<usize>,
    /// Machines with a provider [default: 5, or the scenario's number].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    nodes: Option<u16>,
    /// Virtual minutes with faults; some drawn scripts need more [default: 1, or the scenario's length].
    #[arg(long, value_parser = minutes)]
    minutes: Option<f64>,
    /// The nodes coordinate through etcd instead of gossip.
    #[arg(long)]
    etcd: bool,
    /// The nodes mirror git repositories, with a simulated git.
    #[arg(long)]
    git: bool,
    /// A drawn script has more kinds of load, and several kinds of unusual clients and disks instead of one.
    #[arg(long, conflicts_with = "scenario")]
    dense: bool,
    /// QUIC runs without TLS, which saves time and memory with many nodes.
    #[arg(long)]
    plaintext: bool,
}

impl What {
    fn options(&self, seed: u64) -> anyhow::Result<Options> {
        Ok(Options::new(seed, self.script(seed)?))
    }

    fn script(&self, seed: u64) -> anyhow::Result<Arc<Script>> {
        let nodes = self.nodes.map(usize::from);
        let mut script = match (&self.scenario, self.recording()?) {
            (_, Some(recording)) => recording.script(&WhatIf { nodes, without: self.without.clone() })?,
            _ if !self.without.is_empty() => anyhow::bail!("--without needs a recording: --scenario FILE.jsonl"),
            (Some(name), None) => {
                let mut script = scenarios::load(name)?;
                script.cluster.nodes = nodes.unwrap_or(script.cluster.nodes);
                script
            }
            (None, None) => {
                let shape = self.shape();
                let is_usual = shape == draw::Shape::default() && self.minutes.is_none() && self.replicas.is_none();
                scenarios::revisited(seed).filter(|_| is_usual).unwrap_or_else(|| draw::draw(seed, &shape))
            }
        };
        script.node.replicas = self.replicas.unwrap_or(script.node.replicas);
        // A drawn script is longer where its subject or its episode needs that.
        script.lasts = self.lasts().filter(|_| self.scenario.is_some()).unwrap_or(script.lasts);
        script.cluster.etcd |= self.etcd;
        script.cluster.plaintext |= self.plaintext;
        script.data.git |= self.git;
        script.check()?;
        Ok(script.into())
    }

    fn lasts(&self) -> Option<Duration> {
        self.minutes.map(|minutes| Duration::from_secs_f64(minutes * 60.0))
    }

    /// The shape of the scripts that are drawn.
    fn shape(&self) -> draw::Shape {
        let usual = draw::Shape::default();
        let (nodes, lasts) = (self.nodes.map_or(usual.nodes, usize::from), self.lasts().unwrap_or(usual.lasts));
        draw::Shape { nodes, lasts, etcd: self.etcd, git: self.git, dense: self.dense }
    }

    /// What was recorded, if that is the scenario.
    fn recording(&self) -> anyhow::Result<Option<Recording>> {
        let path = self.scenario.as_ref().map(Path::new);
        let recorded = path.filter(|path| path.extension().is_some_and(|extension| extension == "jsonl"));
        Ok(recorded.map(Recording::read).transpose()?)
    }

    /// A hash of this program and of the scenario.
    fn version(&self) -> anyhow::Result<String> {
        let mut hasher = DefaultHasher::new();
        hasher.write(&fs::read(env::current_exe()?)?);
        if let Some(name) = &self.scenario {
            let script =
                if self.recording()?.is_some() { fs::read_to_string(name)? } else { scenarios::load(name)?.to_toml() };
            hasher.write(script.as_bytes());
        }
        Ok(format!("{:016x}", hasher.finish()))
    }

    /// The command that runs this seed again.
    fn replay(&self, seed: u64) -> String {
        use fmt::Write;
        let mut command = format!("datad-sim run --seed {seed}");
        if let Some(scenario) = &self.scenario {
            let _ = write!(command, " --scenario {scenario}");
        }
        for name in &self.without {
            let _ = write!(command, " --without {name}");
        }
        if let Some(replicas) = self.replicas {
            let _ = write!(command, " --replicas {replicas}");
        }
        if let Some(nodes) = self.nodes {
            let _ = write!(command, " --nodes {nodes}");
        }
        if let Some(minutes) = self.minutes {
            let _ = write!(command, " --minutes {minutes}");
        }
        if self.etcd {
            command += " --etcd";
        }
        if self.git {
            command += " --git";
        }
        if self.dense {
            command += " --dense";
        }
        if self.plaintext {
            command += " --plaintext";
        }
        command
    }
}

/// The drawn parameters of a seed, for people.
fn drawn(script: &Script) -> String {
    let (node, network) = (&script.node, &script.network);
    let mut kinds: Vec<&str> = script.faults.iter().map(|fault| fault.kind.name()).collect();
    kinds.sort_unstable();
    kinds.dedup();
    format!(
        "{} nodes, {} clients, {} replicas, {} updaters, {} keys, {:?} {:?} profile, latency {:?} + {:?}, faults: {}",
        script.cluster.nodes,
        script.cluster.clients,
        node.replicas,
        node.updaters,
        script.data.keys,
        script.lasts,
        node.profile.gossip_interval,
        network.latency,
        network.jitter,
        if kinds.is_empty() { "none".to_owned() } else { kinds.join(", ") },
    )
}

fn seeds(text: &str) -> Result<Range<u64>, String> {
    let (from, to) = text.split_once("..").ok_or("expected A..B")?;
    let number = |text: &str| text.parse::<u64>().map_err(|error| format!("`{text}`: {error}"));
    let range = number(from)?..number(to)?;
    if range.is_empty() { Err("there is no seed in this range".into()) } else { Ok(range) }
}

fn minutes(text: &str) -> Result<f64, String> {
    let minutes: f64 = text.parse().map_err(|_| "expected a number")?;
    if (0.01..=10_000.0).contains(&minutes) { Ok(minutes) } else { Err("expected 0.01 to 10000".into()) }
}

fn status(outcome: &Outcome) -> u8 {
    match outcome.violation.as_ref().map(|violation| violation.class) {
        None => 0,
        Some(Class::Safety | Class::Own) => SAFETY,
        Some(Class::Liveness) => LIVENESS,
        Some(Class::Crash) => CRASH,
    }
}

/// Runs the command line.
pub(crate) fn main() -> ExitCode {
    let cli = Cli::parse();
    // A reader that has seen enough, such as `head`, ends the program without a panic.
    let _ = flag::register_conditional_default(SIGPIPE, Arc::new(true.into()));
    // Nodes log the faults that hit them; that is shown only on request.
    let quiet = tracing_subscriber::filter::LevelFilter::OFF.into();
    let filter = tracing_subscriber::EnvFilter::builder().with_default_directive(quiet).from_env_lossy();
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).with_timer(MachineTime).init();
    let done = match cli.command {
        Command::Run { what, seed, trace, timeline, report, history, script, check_determinism, leak } => {
            let outputs = one::Outputs { trace, timeline, report, history, script };
            one::run(&what, seed, &outputs, check_determinism, leak)
        }
        Command::Sweep { what, seeds, how } => sweep::sweep(&what, seeds, &how),
        Command::Shrink { what, seed, output } => shrink::shrink(&what, seed, output),
        Command::Blame { what, seed, tries, brief } => blame::tell(&what, seed, tries, brief),
        Command::Scale { nodes, seed, plaintext } => scale::tell(nodes.into(), seed, plaintext),
        Command::List => Ok(list::list()),
    };
    match done {
        Ok(status) => ExitCode::from(status),
        Err(error) if error.is::<datad_sim::script::ScriptError>() => {
            eprintln!("datad-sim: {error:#}");
            ExitCode::from(USAGE)
        }
        Err(error) => {
            eprintln!("datad-sim: {error:#}");
            ExitCode::from(CRASH)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn script(arguments: &str, seed: u64) -> Arc<Script> {
        let line = format!("datad-sim run --seed {seed} {arguments}");
        let Command::Run { what, .. } = Cli::parse_from(line.split_whitespace()).command else { unreachable!() };
        what.script(seed).unwrap()
    }

    #[test]
    fn minutes_set_the_length_of_a_scenario_and_cut_no_drawn_script_short() {
        assert_eq!(script("--scenario rolling-restart --minutes 7", 1).lasts, Duration::from_secs(420));
        for seed in 1..10 {
            assert_eq!(script("--dense --minutes 1", seed).lasts, script("--dense", seed).lasts, "seed {seed}");
        }
    }
}
