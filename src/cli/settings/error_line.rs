//! Locates an invalid setting in a config file.

use toml::{Table, de::DeTable};

/// Returns the 1-based line of the setting whose removal makes `accept` succeed.
pub(super) fn line(text: &str, all: &Table, accept: impl Fn(Table) -> bool) -> Option<usize> {
    let is_wrong = |name: &&String| {
        let mut rest = all.clone();
        rest.remove(*name);
        accept(rest)
    };
    all.keys().filter(is_wrong).filter_map(|name| line_of(text, name)).min()
}

/// Formats a syntax error as `LINE: CAUSE`. It does not quote the line, which may contain a secret.
pub(super) fn syntax(text: &str, error: &toml::de::Error) -> String {
    let number = line_at(text, error.span().map_or(0, |span| span.start));
    let hint = match text.lines().nth(number - 1).unwrap_or_default() {
        line if line.contains('\u{a0}') => "; replace the non-breaking space with an ordinary one",
        line if line.contains(['“', '”', '‘', '’']) => "; replace the curly quotes with straight ones",
        _ => "",
    };
    format!("{number}: invalid TOML: {}{hint}", error.message())
}

fn line_at(text: &str, offset: usize) -> usize {
    1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count()
}

/// Returns the 1-based line of an entry in the table of a setting.
pub(super) fn line_of_entry(text: &str, name: &str, entry: &str) -> Option<usize> {
    let table = DeTable::parse(text).ok()?;
    let (_, entries) = table.get_ref().iter().find(|(key, _)| key.get_ref() == name)?;
    let key = entries.get_ref().as_table()?.keys().find(|key| key.get_ref() == entry)?;
    Some(line_at(text, key.span().start))
}

/// Returns the 1-based line of a setting.
pub(super) fn line_of(text: &str, name: &str) -> Option<usize> {
    let table = DeTable::parse(text).ok()?;
    let key = table.get_ref().keys().find(|key| key.get_ref() == name)?;
    Some(line_at(text, key.span().start))
}
