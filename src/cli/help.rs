//! The layout of the help: commands and options are grouped by task, and `-h` shows only the main settings.

use clap::{Arg, Command};
use wildmatch::WildMatch;

/// Commands that are not listed here come last.
const COMMANDS: [(&str, &str); 4] = [
    ("Set up and run", "dev serve check keygen token setup"),
    ("Inspect a cluster", "status top members keys actors du locate watch history doctor"),
    ("Manage data", "prefetch update pin unpin pins forget deny export import"),
    ("Manage nodes", "plan drain wait migrate"),
];

/// Patterns for the flags of a node, in display order. A flag belongs to the first pattern that matches it.
const SETTINGS: [(&str, &str); 13] = [
    ("Node", "config name data http advertise-http shutdown-* drain-timeout"),
    ("Joining a cluster", "seed listen advertise cluster* tls-* zone expect-members profile"),
    ("Origins", "git files mirror exec allow origin-* private-origins offline upstream* data-url key-depth"),
    ("Git", "git-*"),
    ("Files and package mirrors", "files-* mirror-* block-* cache-rule public-url"),
    ("Client access and HTTPS", "auth* rules tokens jwt-* http-tls-* host-name admin-* webhook-*"),
    ("Freshness", "refresh validation-* not-found-* drop-deleted"),
    ("Disk space", "cache-size disk-* last-copies scrub-*"),
    ("Replication", "replicas prefix-replicas weight zone-* hot-* balance-* trim-*"),
    ("Failures and repair", "repair* dead-* mass-failure-*"),
    ("Limits and timeouts", "request* client-* update* fetch-* attempts"),
    ("Coordination through etcd instead of gossip", "etcd*"),
    ("Logs", "access-log otlp"),
];

/// The settings that `-h` shows.
const MAIN_SETTINGS: [(&str, &str); 13] = [
    ("config", "TOML file with any of the settings"),
    ("name", "Unique node name [default: the host name]"),
    ("data", "Data folder"),
    ("http", "TCP address for clients [default: 127.0.0.1:8400]"),
    ("cluster-key-file", "Secret that all nodes share; see keygen"),
    ("seed", "UDP addresses of some nodes; the same list on all"),
    ("listen", "UDP address for nodes [default: 0.0.0.0:8400]"),
    ("git", "Cache git repositories: 'https://{key}.git'"),
    ("files", "Cache a directory, S3 bucket or web server"),
    ("mirror", "Cache a registry: pypi, npm, oci, hf, cargo, ..."),
    ("allow", "Fetch only matching keys: 'github.com/my-org/*'"),
    ("replicas", "Copies of each key [default: 2]"),
    ("cache-size", "Disk space to use, such as 500GB [default: all]"),
];

/// Applies the layout to the program and its commands.
pub(super) fn layout(program: Command) -> Command {
    let commands = command_list(&program);
    let header = *program.get_styles().get_header();
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n{commands}\n{header}Options:{header:#}\n{{options}}{{after-help}}"
    );
    program.help_template(template).mut_subcommands(|command| match command.get_name() {
        "serve" | "check" | "dev" => with_short_help(with_groups(command)),
        "doctor" => without_settings(with_groups(command)),
        _ => command,
    })
}

fn command_list(program: &Command) -> String {
    let header = program.get_styles().get_header();
    let literal = program.get_styles().get_literal();
    let is_listed = |name: &&str| COMMANDS.iter().any(|(_, names)| names.split(' ').any(|listed| listed == *name));
    let others: Vec<_> = program.get_subcommands().map(Command::get_name).filter(|name| !is_listed(name)).collect();
    let mut text = String::new();
    for (title, names) in COMMANDS.into_iter().chain([("Other commands", others.join(" ").as_str())]) {
        text += &format!("\n{header}{title}:{header:#}\n");
        for command in names.split(' ').filter_map(|name| program.find_subcommand(name)) {
            text += &format!(
                "  {literal}{:12}{literal:#} {}\n",
                command.get_name(),
                command.get_about().unwrap_or_default()
            );
        }
    }
    text
}

fn with_groups(mut command: Command) -> Command {
    let patterns = SETTINGS
        .iter()
        .flat_map(|(title, patterns)| patterns.split(' ').map(|pattern| (*title, WildMatch::new(pattern))));
    let mut remaining: Vec<Arg> = command.get_arguments().cloned().collect();
    let mut position = 0;
    for (title, pattern) in patterns {
        for option in remaining.extract_if(.., |option| option.get_long().is_some_and(|flag| pattern.matches(flag))) {
            position += 1;
            // This also moves the option to the end, and clap orders the groups by their first options.
            command = command.mut_arg(option.get_id(), |option| {
                option.help_heading(title).display_order(position).hide_short_help(true)
            });
        }
    }
    command
}

/// Leaves the settings to the help of `serve`, except those that `doctor` usually gets.
fn without_settings(command: Command) -> Command {
    command.mut_args(|option| match option.get_long() {
        Some("config" | "admin-token-file") => option.help_heading(None).hide_short_help(false),
        _ if option.is_hide_short_help_set() => option.hide(true),
        _ => option,
    })
}

/// Makes `-h` show the main settings and the first paragraph of examples.
fn with_short_help(command: Command) -> Command {
    let header = command.get_styles().get_header();
    let literal = command.get_styles().get_literal();
    let row = |(flag, summary): (&str, &str)| {
        let value =
            command.get_arguments().find(|option| option.get_long() == Some(flag))?.get_value_names()?.first()?;
        Some(format!("  {literal}{:26}{literal:#} {summary}\n", format!("--{flag} {value}")))
    };
    let rows: String = MAIN_SETTINGS.into_iter().filter_map(row).collect();
    let notes = command.get_after_help().unwrap_or_default().to_string();
    let example = notes.split("\n\n").find(|paragraph| paragraph.starts_with("Example")).unwrap_or_default();
    let short = format!("{header}Main settings{header:#} (--help lists all):\n{rows}\n{example}");
    command.after_help(short).after_long_help(notes)
}
