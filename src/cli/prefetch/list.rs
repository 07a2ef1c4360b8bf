//! Parses the list of `prefetch`.

use std::collections::BTreeSet;

use datad_gossip::internal::syntax::lines;
use url::Url;

use crate::cli::{ask::parse_key, endpoint::in_path, provider::without_user};

pub(super) struct Entry {
    pub(super) line: usize,
    /// The entry as written, without credentials.
    pub(super) text: String,
    pub(super) target: Result<Target, String>,
}

pub(super) struct Target {
    /// The root of the entry's URL. `None` for a key.
    pub(super) node: Option<Url>,
    /// Percent-encoded, without a leading slash.
    pub(super) path: String,
    pub(super) query: Option<String>,
}

impl Target {
    pub(super) fn of_path(path: String) -> Self {
        Self { node: None, path, query: None }
    }
}

/// Returns the distinct entries, including invalid ones.
pub(super) fn parse(text: &str) -> Vec<Entry> {
    let mut seen = BTreeSet::new();
    let all = lines(text).map(|line| (line.number(), without_user(&line.value())));
    all.filter(|(_, text)| seen.insert(text.clone()))
        .map(|(line, text)| Entry { line, target: target(&text), text })
        .collect()
}

fn target(text: &str) -> Result<Target, String> {
    if !text.contains("://") {
        if text.contains('*') {
            return Err("a pattern cannot be fetched, because origins are not listed; name each key".to_owned());
        }
        return Ok(Target::of_path(in_path(&parse_key(text)?)));
    }
    let url = Url::parse(text).map_err(|error| format!("invalid URL: {error}"))?;
    let path = url.path().trim_start_matches('/');
    if !matches!(url.scheme(), "http" | "https") || path.is_empty() || path.starts_with("-/") {
        return Err("expected a key, or the HTTP URL of data on a node".to_owned());
    }
    Ok(Target { node: url.join("/").ok(), path: path.to_owned(), query: url.query().map(str::to_owned) })
}
