//! The command line. The exit status is 0 for success, 1 for a failure and 2 for a usage error.
//!
//! | file | concern |
//! | --- | --- |
//! | `settings`, `provider`, `auth`, `key_patterns`, `etcd` | node settings, from flags, environment variables and a file |
//! | `setup`, `reload` | validates the settings, and applies changes to a running node |
//! | `exposure` | refuses credentials for origins at a public address without `--auth` |
//! | `serve`, `systemd` | runs one node in this process; systemd notifications |
//! | `admin`, `secret`, `gateway_secrets` | the admin token and socket; secret files, and changes of them |
//! | `dev`, `child`, `hints`, `running` | a local cluster with one process per node, and its discovery by other commands |
//! | `lifeline` | supervises a subprocess so that it cannot outlive the node |
//! | `endpoint`, `stream`, `clusters`, `ask`, `table`, `progress` | the admin API client, and output formatting |
//! | `status`, `top`, `events`, `wait`, `members`, `keys`, `du`, `locate`, `update`, `intents`, `deny`, `plan`, `drain` | admin commands |
//! | `actors`, `app_tables` | an embedding application's caches and actors |
//! | `mirror_options`, `client_setup` | package mirrors, and the configuration of their clients |
//! | `prefetch`, `input` | warms the cache from a list; file arguments |
//! | `record` | records a workload for the simulator |
//! | `doctor` | diagnostics |
//! | `help`, `manual`, `features` | the layout of the help; shell completions and man pages; options that this build lacks |
//! | `init` | PID 1 in a container |
//! | `migrate` | migration from etcd to gossip |
//! | `failure`, `log`, `traces`, `signals`, `output`, `limits`, `watchdog` | process-wide concerns |

mod actors;
mod admin;
mod app_tables;
mod ask;
mod auth;
mod block_options;
mod child;
mod client_setup;
mod clusters;
mod deny;
mod dev;
mod doctor;
#[cfg(test)]
mod documented;
mod drain;
mod du;
mod endpoint;
#[cfg(feature = "etcd")]
mod etcd;
mod events;
mod exposure;
mod failure;
mod features;
mod gateway_secrets;
mod git_options;
mod help;
mod hints;
mod init;
mod input;
mod intents;
mod key_patterns;
mod keys;
mod lifeline;
mod limits;
mod locate;
mod log;
mod manual;
mod members;
#[cfg(feature = "etcd")]
mod migrate;
mod mirror_options;
mod output;
mod plan;
mod prefetch;
mod progress;
mod provider;
mod record;
mod reload;
mod running;
mod secret;
mod serve;
mod settings;
mod setup;
mod signals;
mod status;
mod store_options;
mod stream;
mod systemd;
mod table;
mod target;
mod top;
#[cfg(feature = "otlp")]
mod traces;
mod update;
mod wait;
mod watchdog;

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand, parser::ValueSource};
use datad_gossip::ClusterKey;
use rustix::fs::Mode;

use self::{failure::Failure, watchdog::Watchdog};

/// How long background tasks may delay the exit.
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// A cluster cache for git repositories, packages and files. Each is fetched from its origin once, replicated, and served by any
/// node.
#[derive(Parser)]
#[command(version, propagate_version = true, max_term_width = 110, after_help = EXAMPLES)]
#[command(mut_subcommands = settings::assign_parsers)]
pub(crate) struct Cli {
    #[command(flatten)]
    log: log::LogOptions,
    #[command(subcommand)]
    command: Command,
}

const EXAMPLES: &str = "\
Examples:
  # Cache git repositories on three local nodes:
  datad-gossip dev --git 'https://{key}.git'
  # Then, in another terminal:
  git clone http://127.0.0.1:8400/github.com/octocat/Hello-World
  datad-gossip status

COMMAND -h shows a command's main options, and COMMAND --help all of them.
Every setting has an environment variable, such as DATAD_HTTP for --http.
Exit status: 0 success, 1 failure, 2 usage error.";

#[derive(Subcommand)]
enum Command {
    /// Runs a local test cluster, one process per node
    Dev(Box<dev::DevOptions>),
    /// Runs one node of a cluster
    Serve(Box<serve::ServeOptions>),
    /// Validates and prints a node's settings without starting it
    Check(Box<serve::CheckOptions>),
    /// Generates a cluster key, the shared secret that lets a node join
    #[command(after_help = "Example:\n  datad-gossip keygen --out cluster.key")]
    Keygen {
        /// Write the key to this new file, with mode 0600 [default: standard output]
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// Generates an access token for a client
    Token(auth::Token),
    /// Prints the settings for git and package managers
    Setup(client_setup::Setup),
    /// Shows a summary of the cluster's state
    Status(ask::Ask),
    /// Shows a live view of the cluster
    Top(top::Top),
    /// Lists the members, or removes a dead one
    Members(members::Members),
    /// Lists the known keys
    Keys(keys::Keys),
    /// Shows an application's caches and actors, or one actor's state
    Actors(actors::Actors),
    /// Shows the used space by source and package
    Du(du::Du),
    /// Shows which nodes hold a key and which ones should
    Locate(locate::Locate),
    /// Streams cluster events and their causes
    Watch(events::Watch),
    /// Shows the past events of a key
    History(events::OfKey),
    /// Records the cluster's workload for replay in the simulator
    Record(record::Record),
    /// Fetches a lock file, or a list of keys, images and models
    Prefetch(prefetch::Prefetch),
    /// Brings every replica of a key up to date, or fetches the key
    Update(update::Update),
    /// Keeps matching keys replicated and safe from eviction
    Pin(intents::PinKey),
    /// Removes a pin
    Unpin(intents::UnpinKey),
    /// Deletes every replica of a key
    Forget(intents::ForgetKey),
    /// Refuses a package, version, image or key on all nodes
    Deny(deny::Deny),
    /// Lists the pins
    Pins(ask::Ask),
    /// Prints the pins and deny rules for `import`
    Export(intents::Export),
    /// Adds the pins and deny rules that `export` has written
    Import(intents::Import),
    /// Estimates how much data would move if members left or joined
    Plan(plan::Plan),
    /// Hands off a node's keys and takes it out of service
    Drain(drain::Drain),
    /// Diagnoses a machine, node or cluster, and suggests fixes
    Doctor(Box<doctor::Doctor>),
    /// Waits until every key is fully replicated, as between restarts
    Wait(wait::Wait),
    /// Prints a shell completion script
    Completions(manual::Completions),
    /// Writes man pages to a folder
    Man(manual::Manual),
    /// Imports pins and keys from etcd, after the switch to gossip
    #[cfg(feature = "etcd")]
    Migrate(migrate::Migrate),
}

/// Parses the command line and runs the command.
pub(crate) fn main() -> ExitCode {
    let mut arguments = std::env::args_os().skip(1).peekable();
    if arguments.next_if(|first| first == lifeline::NAME).is_some() {
        return lifeline::main(arguments);
    }
    if init::is_needed() {
        return init::main();
    }
    // TLS clients that are created later use this process-wide default.
    #[allow(deprecated, reason = "ring has no post-quantum key exchange; see docs/security.md")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    limits::raise();
    let Cli { log, command } = parse();
    match run(log, command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure::Usage(what)) => {
            output::stderr_line(&format!("error: {what}\n\nFor more information, try '--help'."));
            ExitCode::from(2)
        }
        Err(Failure::Failed(error)) => {
            output::stderr_line(&format!("error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

/// Parses the command line and the environment.
fn parse() -> Cli {
    let program = settings::names::ignore_empty_variables(help::layout(Cli::command()));
    let matches = program.try_get_matches().unwrap_or_else(|error| match settings::names::removed_flag(&error) {
        Some(message) => Cli::command().error(error.kind(), message).exit(),
        None => features::explain(error).exit(),
    });
    if let Some(message) = matches.subcommand().and_then(|(_, matches)| exposed_secret(matches)) {
        Cli::command().error(clap::error::ErrorKind::ValueValidation, message).exit();
    }
    Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
}

/// Returns an error message if a secret was passed on the command line, where other users can read it.
fn exposed_secret(matches: &ArgMatches) -> Option<String> {
    let typed = |name: &&str| matches.value_source(name) == Some(ValueSource::CommandLine);
    let values =
        |name: &str| matches.try_get_raw(name).ok().flatten().into_iter().flatten().filter_map(|text| text.to_str());
    for name in matches.ids().map(clap::Id::as_str).filter(typed) {
        let instead = match name {
            "cluster_key" => "use --cluster-key-file FILE, or set DATAD_CLUSTER_KEY",
            "origin_credentials" if values(name).any(provider::are_credentials) => {
                "name a file that contains them (chmod 600), or set DATAD_ORIGIN_CREDENTIALS"
            }
            "at" if values(name).any(provider::has_user) => "remove it from the URL and use --admin-token-file FILE",
            "etcd" | "from_etcd" if values(name).any(provider::has_user) => {
                "remove it from the URL and use --etcd-user and --etcd-password-file"
            }
            _ if values(name).any(provider::has_user) => {
                "remove it from the URL and use --origin-credentials FILE (chmod 600) with the line HOST USER \
                 PASSWORD, or set DATAD_ORIGIN_CREDENTIALS to that line"
            }
            _ => continue,
        };
        let option = name.replace('_', "-");
        return Some(format!("--{option} exposes a secret to other users of this machine: {instead}"));
    }
    None
}

fn run(log: log::LogOptions, command: Command) -> Result<(), Failure> {
    let default_filter = match command {
        Command::Serve(_) => "info",
        Command::Doctor(_) => "off",              // Its report covers everything.
        _ => "warn,rustls_platform_verifier=off", // Commands report an invalid certificate themselves.
    };
    #[cfg(feature = "otlp")]
    let traces = match &command {
        Command::Serve(options) => {
            options.traces()?.map(|(url, node)| traces::Traces::begin(&url, &node)).transpose()?
        }
        _ => None,
    };
    let filter = log.install(
        default_filter,
        #[cfg(feature = "otlp")]
        traces.as_ref(),
    )?;
    for warning in settings::unknown::variables(&Cli::command()).map_err(Failure::Usage)? {
        match command {
            Command::Serve(_) => tracing::warn!("{warning}"),
            _ => output::stderr_line(&format!("warning: {warning}")),
        }
    }
    match &command {
        Command::Keygen { out } => return keygen(out.as_deref()),
        Command::Token(token) => return auth::token(token),
        Command::Completions(completions) => return manual::completions(completions, Cli::command()),
        Command::Man(folder) => return manual::manual(folder, help::layout(Cli::command())),
        // Keep all files private, including those that subprocesses write.
        Command::Serve(_) | Command::Dev(_) => drop(rustix::process::umask(Mode::RWXG | Mode::RWXO)),
        _ => {}
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().map_err(anyhow::Error::from)?;
    let watchdog = match &command {
        Command::Serve(_) => {
            let limits = watchdog::Limits::default();
            Some(Watchdog::start(runtime.handle(), limits, || std::process::abort()).map_err(anyhow::Error::from)?)
        }
        _ => None,
    };
    let done = runtime.block_on(dispatch(command, &log, filter, watchdog.as_ref()));
    runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT);
    #[cfg(feature = "otlp")]
    drop(traces);
    done
}

async fn dispatch(
    command: Command,
    log: &log::LogOptions,
    filter: log::LogFilter,
    watchdog: Option<&Watchdog>,
) -> Result<(), Failure> {
    match command {
        Command::Dev(options) => dev::run(*options, log).await,
        Command::Serve(options) => serve::run(*options, filter, watchdog).await,
        Command::Check(options) => serve::check(&options),
        Command::Keygen { .. } | Command::Token(_) | Command::Completions(_) | Command::Man(_) => Ok(()),
        Command::Status(ask) => status::status(&ask).await,
        Command::Top(top) => top::top(&top).await,
        Command::Members(members) => members::members(&members).await,
        Command::Keys(keys) => keys::keys(&keys).await,
        Command::Actors(actors) => actors::actors(&actors).await,
        Command::Du(du) => du::du(&du).await,
        Command::Deny(deny) => deny::deny(&deny).await,
        Command::Locate(locate) => locate::locate(&locate).await,
        Command::Watch(watch) => events::watch(&watch).await,
        Command::History(of) => events::history(&of).await,
        Command::Record(record) => record::record(&record).await,
        Command::Prefetch(prefetch) => prefetch::prefetch(&prefetch).await,
        Command::Update(update) => update::update(&update).await,
        Command::Pin(pin) => intents::pin(&pin).await,
        Command::Unpin(unpin) => intents::unpin(&unpin).await,
        Command::Forget(forget) => intents::forget(&forget).await,
        Command::Setup(setup) => client_setup::setup(&setup).await,
        Command::Pins(ask) => intents::pins(&ask).await,
        Command::Export(export) => intents::export(&export).await,
        Command::Import(import) => intents::import(&import).await,
        Command::Plan(plan) => plan::plan(&plan).await,
        Command::Drain(drain) => drain::drain(&drain).await,
        Command::Doctor(doctor) => doctor::doctor(*doctor).await,
        Command::Wait(wait) => wait::wait(&wait).await,
        #[cfg(feature = "etcd")]
        Command::Migrate(migrate) => migrate::run(&migrate).await,
    }
}

fn keygen(out: Option<&Path>) -> Result<(), Failure> {
    let key = ClusterKey::generate().to_text();
    match out {
        Some(path) => secret::create(path, &key)?,
        None => output::line(&key)?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_option_of_a_node_has_a_variable_with_its_name() {
        let command = Cli::command();
        for name in ["serve", "check", "dev"] {
            let options = command.find_subcommand(name).unwrap().get_arguments();
            let named = options.filter(|option| !option.is_hide_set() && !option.is_positional());
            for option in named.filter(|option| option.get_id() != "help") {
                let long = option.get_long().unwrap_or_else(|| panic!("{} has no name", option.get_id()));
                let variable = format!("DATAD_{}", long.to_uppercase().replace('-', "_"));
                assert_eq!(option.get_env().and_then(|env| env.to_str()), Some(variable.as_str()), "{name}");
            }
        }
    }

    #[test]
    fn invalid_arguments_are_wrong_usage() {
        for arguments in [
            &["datad-gossip"][..],
            &["datad-gossip", "nothing"],
            &["datad-gossip", "dev", "--nodes", "0"],
            &["datad-gossip", "dev", "--nodes", "many"],
            &["datad-gossip", "serve", "--http", "nowhere"],
            &["datad-gossip", "serve", "--repair-delay", "soon"],
            &["datad-gossip", "serve", "--profile", "moon"],
            &["datad-gossip", "locate"],
            &["datad-gossip", "locate", "../x"],
            &["datad-gossip", "status", "--at", "not a url"],
        ] {
            let error = Cli::try_parse_from(arguments).err().unwrap_or_else(|| panic!("{arguments:?} was accepted"));
            assert_eq!(error.exit_code(), 2, "{arguments:?}");
        }
    }
}
