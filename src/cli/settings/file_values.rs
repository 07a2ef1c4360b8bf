//! Passes the values of the config file through the parsers of their flags, so that both accept the same forms.

use std::{error::Error, path::PathBuf};

use clap::{Arg, Command, FromArgMatches, Id, builder::Resettable};
use datad_gossip::internal::syntax::parse_duration;
use serde::Serialize;
use toml::{Table, Value};

use super::values::{has_type, is_by_prefix, is_list};

/// Converts `value` to the form in which `Flags`, whose command is `flags`, serializes `option`.
///
/// # Errors
/// The flag would reject the value.
pub(super) fn normalize<Flags: FromArgMatches + Serialize>(
    flags: &Command,
    option: &Arg,
    value: Value,
) -> Result<Value, String> {
    let is_text = has_type::<String>(option) || has_type::<PathBuf>(option);
    let parse = |texts: &[String]| parse_flag::<Flags>(flags, option, texts);
    match value {
        Value::Table(entries) if is_by_prefix(option) => {
            let (tables, scalars): (Table, Table) = entries.into_iter().partition(|(_, value)| value.is_table());
            let pairs: Vec<_> = scalars.iter().map(|(prefix, value)| format!("{prefix}={}", text_of(value))).collect();
            // A prefix may contain a comma.
            let unsplit = flags.clone().mut_arg(option.get_id(), |option| option.value_delimiter(None));
            let mut all =
                if pairs.is_empty() { Table::new().into() } else { parse_flag::<Flags>(&unsplit, option, &pairs)? };
            for (prefix, table) in tables {
                all.as_table_mut().ok_or("expected one value for each prefix")?.insert(prefix, with_durations(table)?);
            }
            Ok(all)
        }
        Value::Array(items) if is_list(option) && !is_text && !items.is_empty() => {
            parse(&items.iter().map(text_of).collect::<Vec<_>>())
        }
        Value::Table(_) | Value::Array(_) => Ok(value),
        Value::String(text) if is_text && is_list(option) => parse(&[text]),
        _ if is_text => Ok(value),
        _ => parse(&[text_of(&value)]),
    }
}

fn parse_flag<Flags: FromArgMatches + Serialize>(
    flags: &Command,
    option: &Arg,
    texts: &[String],
) -> Result<Value, String> {
    let arguments = texts.iter().map(|text| format!("--{}={text}", option.get_long().unwrap_or_default()));
    // Variables and the other options play no part.
    let command = flags
        .clone()
        .no_binary_name(true)
        .mut_args(|option| option.env(None::<&str>).requires(Resettable::<Id>::Reset));
    let parsed = command.try_get_matches_from(arguments).and_then(|matches| Flags::from_arg_matches(&matches));
    let mut table =
        Table::try_from(parsed.map_err(|error| cause(option, &error))?).map_err(|error| error.to_string())?;
    table.remove(option.get_id().as_str()).ok_or_else(|| "a value is missing".to_owned())
}

fn cause(option: &Arg, error: &clap::Error) -> String {
    let choices = option.get_possible_values().into_iter().filter(|choice| !choice.is_hide_set());
    let choices: Vec<_> = choices.map(|choice| format!("`{}`", choice.get_name())).collect();
    if choices.is_empty() {
        error.source().map_or_else(|| error.kind().to_string(), ToString::to_string)
    } else {
        format!("expected one of {}", choices.join(", "))
    }
}

/// Normalizes the durations of a refresh policy.
fn with_durations(mut policy: Value) -> Result<Value, String> {
    for field in ["interval", "min", "max", "idle"] {
        if let Some(value) = policy.get_mut(field) {
            let duration = parse_duration(&text_of(value)).map_err(|error| format!("`{field}`: {error}"))?;
            *value = humantime::format_duration(duration).to_string().into();
        }
    }
    Ok(policy)
}

fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), |text| text.trim().to_owned())
}
