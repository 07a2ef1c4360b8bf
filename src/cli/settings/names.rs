//! The names of settings. A setting has one: `--repair-delay`, `DATAD_REPAIR_DELAY` and `repair_delay`.
//!
//! Only the lists `seeds` and `host_names` have a flag and a variable in the singular, which the file accepts too.

use clap::{
    Arg, Command,
    error::{ContextKind, ErrorKind},
};

/// The names that release 0.7.0 used, each with its replacement. Using one is an error, because silently ignoring
/// `DATAD_GIT_ALLOW` would leave a node without its allow list.
const REMOVED: [(&str, &str); 12] = [
    ("auth-kept", "auth-cache-ttl"),
    ("auth-offline", "auth-stale-ttl"),
    ("cache-rules", "cache-rule"),
    ("dead-kept", "dead-member-ttl"),
    ("git-allow", "allow"),
    ("host-names", "host-name"),
    ("mirrors", "mirror"),
    ("request-patience", "request-timeout"),
    ("seeds", "seed"),
    ("stalled-fetch-patience", "fetch-stall-timeout"),
    ("token-file", "admin-token-file"),
    ("upstreams", "origin-limits"),
];

/// Lists the names of an option in the config file.
pub(super) fn file_names(option: &Arg) -> impl Iterator<Item = String> {
    [option.get_id().as_str()].into_iter().chain(option.get_long()).map(|name| name.replace('-', "_"))
}

/// Finds an option by its name in the config file.
pub(super) fn find<'o>(options: &'o Command, name: &str) -> Option<&'o Arg> {
    let name = name.replace('-', "_");
    options.get_arguments().find(|option| file_names(option).any(|known| known == name))
}

pub(super) fn variable(option: &Arg) -> Option<&str> {
    option.get_env()?.to_str()
}

/// Returns the flag that replaces a removed one, which may be spelt as in the file.
fn replacement(name: &str) -> Option<&'static str> {
    let name = name.to_lowercase().replace('_', "-");
    REMOVED.into_iter().find(|(removed, _)| *removed == name).map(|(_, current)| current)
}

/// Returns the error message if `name` is a removed key of the config file.
pub(super) fn removed_key(name: &str) -> Option<String> {
    Some(format!("`{name}` has been renamed to `{}`", replacement(name)?.replace('-', "_")))
}

/// Returns the error message if `name` is a removed variable.
pub(super) fn removed_variable(name: &str) -> Option<String> {
    let current = replacement(name.strip_prefix("DATAD_")?)?.to_uppercase().replace('-', "_");
    Some(format!("the variable {name} has been renamed to DATAD_{current}"))
}

/// Returns the error message if clap has failed at a removed flag.
pub(crate) fn removed_flag(error: &clap::Error) -> Option<String> {
    let flag = error.get(ContextKind::InvalidArg).filter(|_| error.kind() == ErrorKind::UnknownArgument)?.to_string();
    Some(format!("{flag} has been renamed to --{}", replacement(flag.strip_prefix("--")?)?))
}

/// Makes an empty variable count as unset, because scripts and unit files cannot always omit one.
pub(crate) fn ignore_empty_variables(command: Command) -> Command {
    let is_empty = |option: &Arg| option.get_env().and_then(std::env::var_os).is_some_and(|value| value.is_empty());
    let unbind = |option: Arg| if is_empty(&option) { option.env(None::<&str>) } else { option };
    command.mut_args(unbind).mut_subcommands(ignore_empty_variables)
}
