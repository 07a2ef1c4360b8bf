//! The syntax of values. An option's type selects its parser, so all options of all commands accept the same forms.

use std::{any::TypeId, net::SocketAddr, path::PathBuf};

use clap::{Arg, ArgAction, Command, builder::BoolishValueParser};

use super::address::parse_address;

/// Assigns the parsers of a command's options.
pub(crate) fn assign_parsers(command: Command) -> Command {
    command.mut_args(|option| match () {
        () if has_type::<bool>(&option) => option.value_parser(BoolishValueParser::new()),
        () if has_type::<SocketAddr>(&option) => option.value_parser(parse_address).value_name("HOST:PORT"),
        () if is_size(&option) => option.value_parser(parse_size),
        () if is_share(&option) => option.value_parser(parse_share),
        () if has_type::<String>(&option) && is_list(&option) => option.value_parser(parse_item),
        () if option.get_value_parser().possible_values().is_some() => option.ignore_case(true),
        () => option,
    })
}

pub(super) fn has_type<T: 'static>(option: &Arg) -> bool {
    option.get_value_parser().type_id() == TypeId::of::<T>()
}

pub(super) fn is_list(option: &Arg) -> bool {
    matches!(option.get_action(), ArgAction::Append)
}

/// Returns whether the option has a value for each key prefix, which makes it a table in the file.
pub(super) fn is_by_prefix(option: &Arg) -> bool {
    is_list(option) && !has_type::<String>(option) && !has_type::<PathBuf>(option)
}

pub(super) fn is_size(option: &Arg) -> bool {
    has_type::<u64>(option) && has_value_name(option, "SIZE")
}

pub(super) fn is_share(option: &Arg) -> bool {
    has_type::<f64>(option) && has_value_name(option, "FRACTION")
}

fn has_value_name(option: &Arg, name: &str) -> bool {
    option.get_value_names().is_some_and(|names| names == [name])
}

/// Parses a number of bytes. A bandwidth may end in `/s`.
fn parse_size(text: &str) -> Result<u64, &'static str> {
    let size = text.trim().trim_end_matches("/s").replace('_', "").parse::<bytesize::ByteSize>();
    // The config file's integers are signed.
    let bytes = size.ok().map(|size| size.0).filter(|bytes| i64::try_from(*bytes).is_ok());
    bytes.ok_or("expected a size such as 500GB or 2TiB")
}

fn parse_share(text: &str) -> Result<f64, &'static str> {
    let share = match text.trim().strip_suffix('%') {
        // A division would round differently from the equivalent fraction.
        Some(percent) => format!("{}e-2", percent.trim_end()).parse(),
        None => text.trim().parse(),
    };
    share.map_err(|_| "expected a fraction such as 0.9 or 90%")
}

fn parse_item(text: &str) -> Result<String, std::convert::Infallible> {
    Ok(text.trim().to_owned())
}

/// Removes the empty items of a list, and splits a list of hosts at spaces too.
///
/// # Errors
/// An item cannot be a host.
pub(super) fn clean_list(setting: &str, items: &mut Vec<toml::Value>) -> anyhow::Result<()> {
    let Some(mut texts) = items.iter().map(toml::Value::as_str).collect::<Option<Vec<_>>>() else { return Ok(()) };
    let has_hosts = matches!(setting, "seeds" | "host_names" | "etcd" | "upstream_urls");
    if has_hosts {
        let hosts = texts.iter().flat_map(|text| text.split([',', ';']).flat_map(str::split_whitespace));
        texts = hosts.map(|host| host.trim_matches(['"', '\''])).collect();
    }
    let has_url = texts.iter().any(|text| text.contains("://"));
    anyhow::ensure!(setting != "seeds" || !has_url, "`seeds` has a URL; write a node's UDP address as HOST:PORT");
    let cleaned: Vec<_> = texts.into_iter().map(str::trim).filter(|text| !text.is_empty()).map(Into::into).collect();
    // An empty list may mean "all", as it does for `allow`.
    if !cleaned.is_empty() {
        *items = cleaned;
    }
    Ok(())
}
