//! Locates an invalid setting in a config file.

use toml::{Table, de::DeTable};

/// Returns the 1-based line of the setting whose removal makes `accept` succeed. Returns `None` if there is no such
/// setting, or if the text is not TOML, in which case the parser's error has the line.
pub(super) fn line(text: &str, accept: impl Fn(Table) -> bool) -> Option<usize> {
    let all: Table = text.parse().ok()?;
    let places = DeTable::parse(text).ok()?;
    let mut places: Vec<(&str, usize)> =
        places.get_ref().keys().map(|name| (name.get_ref().as_ref(), name.span().start)).collect();
    places.sort_by_key(|(_, at)| *at);
    let is_wrong = |(name, _): &&(&str, usize)| {
        let mut rest = all.clone();
        rest.remove(*name);
        accept(rest)
    };
    places.iter().find(is_wrong).map(|(_, at)| 1 + text[..*at].matches('\n').count())
}
