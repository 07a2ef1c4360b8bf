//! Reports mistyped and misplaced names of settings and environment variables.

use clap::{Arg, Command, error::ContextKind};
use datad_gossip::internal::syntax::unknown_variables;

use super::{names, values::is_by_prefix};
use crate::cli::features;

const PREFIX: &str = "DATAD_";

/// Returns the error message for an unknown name in the config file.
pub(super) fn setting(name: &str, value: &toml::Value, options: &Command) -> String {
    if let Some(message) = features::missing(name).or_else(|| names::removed_key(name)) {
        return message;
    }
    let known: Vec<_> = options.get_arguments().map(|option| option.get_id().to_string()).collect();
    let is_section = value.as_table().is_some_and(|table| table.keys().any(|key| known.contains(key)));
    match nearest(name, options).map(Arg::get_id) {
        _ if is_section => format!("unknown setting `{name}`; the file has no sections, so remove the line [{name}]"),
        Some(nearest) => format!("unknown setting `{name}`; did you mean `{nearest}`?"),
        None => format!("unknown setting `{name}`; `datad-gossip serve --help` lists all settings"),
    }
}

/// Finds a prefix in the table of the setting `name` that is itself the name of a setting. Returns it with the error message.
///
/// TOML puts every line below `[refresh]` into that table, so a setting that is appended to the file ends up there.
pub(super) fn misplaced<'v>(name: &str, value: &'v toml::Value, options: &Command) -> Option<(&'v str, String)> {
    names::find(options, name).filter(|option| is_by_prefix(option))?;
    let is_setting = |name: &str| names::find(options, name).is_some() || names::removed_key(name).is_some();
    let prefix = value.as_table()?.keys().find(|prefix| is_setting(prefix))?;
    let message = format!(
        "`{prefix}` is a setting, but `{name}` would take it for a key prefix; in a file, move it above the first \
         [table], and for the keys below a folder of that name, write \"{prefix}/\""
    );
    Some((prefix, message))
}

/// Returns a warning for each `DATAD_*` variable that no command reads. Values are left out, since they may be secret.
///
/// # Errors
/// A variable has a removed name.
pub(crate) fn variables(program: &Command) -> Result<Vec<String>, String> {
    let options = program.get_subcommands().chain([program]).flat_map(Command::get_arguments);
    let known: Vec<_> = options.filter_map(names::variable).collect();
    let warning = |name: String| {
        let nearest = nearest(name.strip_prefix(PREFIX)?, program.find_subcommand("serve")?).and_then(Arg::get_env);
        if let Some(message) = features::missing(&name) {
            return Some(format!("ignoring a variable: {message}"));
        }
        let advice = nearest.map(|nearest| format!("; did you mean {}?", nearest.display())).unwrap_or_default();
        Some(format!("ignoring the unknown variable {name}{advice}"))
    };
    let unknown = unknown_variables(std::env::vars_os(), &known);
    let removed: Vec<_> = unknown.iter().filter_map(|name| names::removed_variable(name)).collect();
    if !removed.is_empty() {
        return Err(removed.join("; "));
    }
    Ok(unknown.into_iter().filter_map(warning).collect())
}

/// Returns the option that clap would suggest for a flag with this name.
fn nearest<'o>(name: &str, options: &'o Command) -> Option<&'o Arg> {
    let flag = format!("--{}", name.to_lowercase().replace('_', "-"));
    let error = options.clone().no_binary_name(true).try_get_matches_from([&flag]).err();
    let flag = error.and_then(|error| Some(error.get(ContextKind::SuggestedArg)?.to_string())).unwrap_or(flag);
    names::find(options, flag.strip_prefix("--")?)
}
