//! Tells an operator what a new deny rule covers, and what they may have meant.

use std::collections::BTreeSet;

use crate::{
    api::Covered,
    gateway::{auth::principal::Principal, state::State},
    key::Key,
    provider::{HEADER, KeyFacts, content, deny::split_version},
};

const LISTED_MAX: usize = 100;
/// How many held keys are compared with a rule, for each of two prefixes.
const COMPARED_MAX: usize = 10_000;
const NEAREST_MAX: usize = 3;

pub(super) async fn of(state: &State, patterns: &[Key]) -> Covered {
    let mut files = BTreeSet::new();
    for pattern in patterns {
        let keys = state.client.covered_by(pattern).await;
        files.extend(keys.iter().filter_map(|key| Key::new(key.as_str().split(HEADER).next()?).ok()));
    }
    let total = files.len();
    let never_matches = total == 0 && patterns.iter().all(|pattern| never_matches(state, pattern));
    Covered { patterns: patterns.to_vec(), total, files: files.into_iter().take(LISTED_MAX).collect(), never_matches }
}

fn mirror_names(state: &State) -> Vec<&str> {
    state.mirrors.iter().map(|it| it.name.as_str()).filter(|name| !name.is_empty()).collect()
}

fn is_in_mirror(state: &State, pattern: &Key) -> bool {
    let first = pattern.as_str().split('/').next().unwrap_or_default();
    first.contains(['*', '?']) || mirror_names(state).iter().any(|name| name.eq_ignore_ascii_case(first))
}

fn never_matches(state: &State, pattern: &Key) -> bool {
    let needs_mirror = split_version(pattern.as_str()).is_some() || state.transport.has_only_mirrors();
    mirror_names(state).contains(&pattern.as_str()) || needs_mirror && !is_in_mirror(state, pattern)
}

pub(super) async fn warning(state: &State, principal: &Principal, covered: &Covered) -> Option<String> {
    let pattern = covered.patterns.first().filter(|_| covered.total == 0)?;
    let text = pattern.as_str();
    let first = text.split('/').next()?;
    let mirrors = mirror_names(state);
    let mount = state.transport.mount_of(pattern).filter(|mount| !mount.0.name().is_empty());
    if mirrors.contains(&text) {
        return Some(format!("THIS RULE CAN NEVER MATCH: for the whole mirror, deny '{text}/*'"));
    }
    let has_version = split_version(text).is_some();
    let is_typo = mirrors.iter().any(|name| strsim::damerau_levenshtein(name, first) <= 1);
    if covered.never_matches || is_typo && !is_in_mirror(state, pattern) {
        let known =
            if mirrors.is_empty() { String::new() } else { format!("; the mirrors are {}", mirrors.join(", ")) };
        return Some(format!(
            "THIS RULE CAN NEVER MATCH A PACKAGE: {pattern} does not begin with the name of a mirror{known}"
        ));
    }
    let mut names = BTreeSet::new();
    let start = String::from_iter(text.chars().take(first.len() + 3));
    for prefix in [mount.map_or("", |mount| mount.0.name()), &start] {
        for key in state.client.held_files(prefix, COMPARED_MAX, &|key| content::id(key).is_none()).await {
            let about =
                state.transport.mount_of(&key).map_or_else(|| KeyFacts::of_file(&key), |it| it.0.describe(&key));
            if principal.may_see(about.owner) || principal.may_deny(about.owner) {
                names.insert(match about.version.filter(|_| has_version) {
                    Some(version) => format!("{}@{version}", about.package),
                    None => about.package.into_owned(),
                });
            }
        }
    }
    let nearest = nearest(text, names);
    let advice =
        if nearest.is_empty() { String::new() } else { format!("; the nearest names are {}", nearest.join(", ")) };
    Some(format!("{pattern} matches nothing that is held, and applies only to future requests{advice}"))
}

fn nearest(typed: &str, names: BTreeSet<String>) -> Vec<String> {
    let mut names = Vec::from_iter(names.into_iter().filter(|name| name != typed));
    names.sort_by_cached_key(|name| strsim::osa_distance(typed, name));
    names.truncate(NEAREST_MAX);
    names
}
