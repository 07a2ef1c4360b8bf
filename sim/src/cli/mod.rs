//! The simulator's command line.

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
        BuiltinApp, draw,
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

/// How often to print progress when there is no terminal.
const PROGRESS_EVERY: Duration = Duration::from_secs(60);

/// Runs clusters of datad-gossip nodes on a simulated network, disk and clock.
///
/// A run is fully determined by its seed. Exit status: 0 all properties held, 1 panic or other failure, 2 usage error,
/// 3 safety violation, 4 liveness violation or a probe that never fired in a sweep, 5 nondeterminism.
/// RUST_LOG=datad_sim=info shows the events, and RUST_LOG=debug the node logs.
#[derive(Parser)]
#[command(version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs one seed and prints the result.
    Run {
        #[command(flatten)]
        what: What,
        /// The random seed.
        #[arg(long)]
        seed: u64,
        /// Writes every event to this file as JSON lines.
        #[arg(long, value_name = "F.jsonl")]
        trace: Option<PathBuf>,
        /// Writes an HTML timeline of each node's faults, requests, claims and repairs.
        #[arg(long, value_name = "F.html")]
        timeline: Option<PathBuf>,
        /// Prints a report on data movement, under-replication and request results over time, and writes it to this
        /// file.
        #[arg(long, value_name = "F.json")]
        report: Option<PathBuf>,
        /// Writes a Jepsen-style history of client operations, for consistency checkers.
        #[arg(long, value_name = "F.jsonl")]
        history: Option<PathBuf>,
        /// Writes the run's script, which can be edited and used as a scenario.
        #[arg(long, value_name = "F.toml")]
        script: Option<PathBuf>,
        /// Runs twice and reports the first event that differs.
        #[arg(long)]
        check_determinism: bool,
        /// Injects nondeterminism, to test the determinism check.
        #[arg(long, hide = true)]
        leak: bool,
    },
    /// Runs many seeds, and prints a summary and the commands that reproduce failures.
    Sweep {
        #[command(flatten)]
        what: What,
        /// The seed range `A..B`, excluding B.
        #[arg(long, value_parser = seeds)]
        seeds: Range<u64>,
        #[command(flatten)]
        how: sweep::How,
    },
    /// Minimizes the script of a failing seed and writes it to a file.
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
    /// Finds when a failure was caused and when it became inevitable, and shows the events at those times.
    Blame {
        #[command(flatten)]
        what: What,
        /// The seed that fails.
        #[arg(long)]
        seed: u64,
        /// Reruns from each of about eight points in time. Fewer reruns give a noisier result.
        #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        tries: u32,
        /// Reports only the time of the cause, which usually needs no reruns.
        #[arg(long)]
        brief: bool,
    },
    /// Measures a large cluster: time to form, time to propagate a claim and a failure, and idle traffic. Run time and
    /// memory grow quadratically with the number of nodes.
    Scale {
        /// The number of nodes.
        #[arg(long, value_parser = clap::value_parser!(u16).range(2..=1_000))]
        nodes: u16,
        /// The random seed.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Runs QUIC without TLS, to save time and memory.
        #[arg(long)]
        plaintext: bool,
    },
    /// Lists the scenarios, checked properties and coverage probes.
    List,
}

/// What to run, besides the seed.
#[derive(Args, Clone)]
struct What {
    /// A scenario name, a script file, or a recording from `datad-gossip record` [default: generated from the seed].
    #[arg(long, value_name = "NAME|FILE.toml|FILE.jsonl")]
    scenario: Option<String>,
    /// Replays a recording without this node; the others receive its requests.
    #[arg(long, value_name = "NODE")]
    without: Vec<NodeName>,
    /// Replicas of each key [default: random, or the scenario's].
    #[arg(long)]
    replicas: Option<usize>,
    /// Number of storage nodes [default: 5, or the scenario's].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    nodes: Option<u16>,
    /// Simulated minutes with faults; some generated scripts run longer [default: 1, or the scenario's].
    #[arg(long, value_parser = minutes)]
    minutes: Option<f64>,
    /// Coordinates through etcd instead of gossip.
    #[arg(long)]
    etcd: bool,
    /// Mirrors git repositories, using a simulated git.
    #[arg(long)]
    git: bool,
    /// Stores values with the real files provider.
    #[arg(long, conflicts_with = "git")]
    files: bool,
    /// Generates scripts that combine more workloads, unusual clients and unusual disks.
    #[arg(long, conflicts_with = "scenario")]
    dense: bool,
    /// Puts the machines of generated scripts in two to four zones, and makes some scripts lose a zone.
    #[arg(long, conflicts_with = "scenario")]
    zones: bool,
    /// Generates scripts in which busy key actors move: a mass join of mixed versions, and a rolling restart.
    #[arg(long, conflicts_with_all = ["scenario", "dense", "git"])]
    actors: bool,
    /// Generates scripts with late DNS, new addresses, nodes that stop together, and partial returns from a power failure.
    #[arg(long, conflicts_with_all = ["scenario", "dense", "actors"])]
    power: bool,
    /// Runs a built-in application beside a failing database. Without options that shape the script, every tenth seed does that.
    #[arg(long, conflicts_with_all = ["scenario", "dense", "actors", "power", "git", "files", "zones", "nodes", "minutes", "replicas"])]
    app: Option<BuiltinApp>,
    /// Gives the application one fault at a time, and checks that it stays available.
    #[arg(long, requires = "app")]
    one_fault: bool,
    /// Runs QUIC without TLS, to save time and memory.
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
            (None, None) if self.actors => draw::draw_actors(seed),
            (None, None) if self.power => draw::draw_power(seed),

            (None, None) => {
                let shape = self.shape();
                let is_usual = shape == draw::Shape::default() && self.minutes.is_none() && self.replicas.is_none();
                let may_be_app = shape == draw::Shape::default() && self.replicas.is_none() && !self.zones;
                match self.app.or(BuiltinApp::of_seed(seed).filter(|_| may_be_app)) {
                    Some(app) => draw::draw_builtin_as(app, seed, self.builtin_shape()),
                    None => scenarios::revisited(seed).filter(|_| is_usual).unwrap_or_else(|| draw::draw(seed, &shape)),
                }
            }
        };
        if self.zones {
            draw::add_zones(seed, &mut script);
        }
        script.node.replicas = self.replicas.unwrap_or(script.node.replicas);
        // A drawn script is longer where its subject or its episode needs that.
        script.lasts = self.lasts().filter(|_| self.scenario.is_some()).unwrap_or(script.lasts);
        script.cluster.etcd |= self.etcd;
        script.cluster.plaintext |= self.plaintext;
        script.data.git = (script.data.git || self.git) && !self.files;
        script.data.files |= self.files;
        script.check()?;
        Ok(script.into())
    }

    fn lasts(&self) -> Option<Duration> {
        self.minutes.map(|minutes| Duration::from_secs_f64(minutes * 60.0))
    }

    /// The shape of the scripts that are drawn.
    fn shape(&self) -> draw::Shape {
        let usual = draw::Shape::default();
        let nodes = self.nodes.map_or(usual.nodes, usize::from);
        let lasts = self.lasts().unwrap_or(usual.lasts);
        // Both real providers take the same scripts.
        draw::Shape { nodes, lasts, etcd: self.etcd, git: self.git || self.files, dense: self.dense }
    }

    fn builtin_shape(&self) -> draw::BuiltinShape {
        let mut shape = draw::BuiltinShape::default();
        shape.has_one_fault = self.one_fault;
        shape.has_etcd = self.etcd;
        shape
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
        if self.files {
            command += " --files";
        }
        if self.dense {
            command += " --dense";
        }
        if self.zones {
            command += " --zones";
        }
        if let Some(app) = self.app {
            command += &format!(" --app {app:?}").to_lowercase();
        }
        if self.one_fault {
            command += " --one-fault";
        }
        if self.power {
            command += " --power";
        }
        if self.actors {
            command += " --actors";
        }
        if self.plaintext {
            command += " --plaintext";
        }
        command
    }
}

/// The drawn parameters of a seed, for people.
fn drawn(script: &Script) -> String {
    let node = &script.node;
    let network = &script.network;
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
    if range.is_empty() { Err("the range is empty".into()) } else { Ok(range) }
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
