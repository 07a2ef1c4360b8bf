//! Finds the `DATAD_*` environment variables that nothing reads, for the program and for embedded nodes.

use std::ffi::OsString;

const PREFIX: &str = "DATAD_";
/// Variables that others set: a node for its `--exec` program, and Kubernetes for each service.
const FOREIGN: [&str; 6] =
    ["DATAD_PEER_URL", "DATAD_REASON", "*_SERVICE_HOST", "*_SERVICE_PORT*", "*_PORT_*_TCP*", "*_PORT_*_UDP*"];
/// A typo of a known name with at most this many letters after the prefix has an edit distance of 1. Longer names allow 2.
const SHORT_NAME_LETTERS: usize = 6;

/// Returns the names of the variables in `environment` that have our prefix and a value, and are neither `known` nor set by others.
pub fn unknown_variables(
    environment: impl IntoIterator<Item = (OsString, OsString)>,
    known: &[impl AsRef<str>],
) -> Vec<String> {
    let with_value = environment.into_iter().filter(|(_, value)| !value.is_empty());
    let names: Vec<String> = with_value.filter_map(|(name, _)| name.into_string().ok()).collect();
    let is_known = |name: &str| known.iter().any(|known| known.as_ref() == name);
    let is_unknown = |name: &&String| name.starts_with(PREFIX) && !is_known(name) && !is_foreign(name, &names);
    names.iter().filter(is_unknown).cloned().collect()
}

/// Returns the `known` variable of which `name` is probably a typo, such as `DATAD_SEED` for `DATAD_SEEDS`.
pub(crate) fn mistyped_variable<'k>(name: &str, known: &[&'k str]) -> Option<&'k str> {
    let distance = |known: &str| strsim::damerau_levenshtein(&name.to_uppercase(), known);
    let typos_max = |known: &str| if known.len() <= PREFIX.len() + SHORT_NAME_LETTERS { 1 } else { 2 };
    known.iter().copied().filter(|known| distance(known) <= typos_max(known)).min_by_key(|known| distance(known))
}

fn is_foreign(name: &str, names: &[String]) -> bool {
    let is_service = |service: &str| names.contains(&format!("{service}_SERVICE_HOST"));
    FOREIGN.iter().any(|pattern| wildmatch::WildMatch::new(pattern).matches(name))
        || name.strip_suffix("_PORT").is_some_and(is_service)
}
