//! Finds and edits the fields of an encoded value by their paths.
//!
//! A field is *dropped* if a reader's type ignores it. Such a field is missing when the reader encodes its copy again. But so is a field
//! that the reader takes under an alias, or omits while it is empty. To tell them apart, the search changes the field's value and decodes
//! again: the copy stays the same only if the field is dropped.
//!
//! The elements of a list are compared as a group, because a set has another order in each copy.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
};

use ciborium::Value;

use super::{format::Format, round_trip::Decoder};

/// The length limit of a path, which may contain the keys of a map.
const PATH_BYTES_MAX: usize = 200;
/// The name for all keys of a map.
const ANY_KEY: &str = "*";
/// The most bytes that are decoded in trials, to find out whether missing fields are read. Fields that remain undecided count as dropped.
const TRIAL_BYTES_MAX: usize = 64 << 20;

/// Returns the path of a field that is not null in `sent`, and that `reader` drops. `again` is the reader's copy, encoded again.
///
/// Both lack the byte that names their format. A malformed one gives `None`.
pub(super) fn dropped(format: Format, sent: &[u8], again: Option<&[u8]>, reader: Decoder) -> Option<Vec<String>> {
    if again == Some(sent) {
        return None;
    }
    let trials_left = TRIAL_BYTES_MAX / sent.len().max(1 << 10);
    let sent = &format.decode::<Value>(sent).ok()?;
    let again = again.and_then(|again| format.decode(again).ok()).unwrap_or(Value::Null);
    let mut search = Search {
        format,
        sent,
        reader,
        content: OnceCell::new(),
        path: Vec::new(),
        known_read: BTreeSet::new(),
        trials_left,
    };
    search.finds_dropped(&[sent], &[&again]).then_some(search.path)
}

/// Joins the names of a path for a message, as in `lines.price.currency`.
pub(super) fn printable(names: &[String]) -> String {
    let mut path = String::new();
    for character in names.join(".").chars() {
        let character = if character.is_control() { char::REPLACEMENT_CHARACTER } else { character };
        if path.len() + character.len_utf8() > PATH_BYTES_MAX {
            break;
        }
        path.push(character);
    }
    path
}

/// Calls `edit` with the key and the value of each entry at `path`. A path leads through lists without a name for them.
pub(super) fn edit_entries(value: &mut Value, path: &[&str], edit: &mut dyn FnMut(&mut Value, &mut Value)) {
    let Some((name, rest)) = path.split_first() else { return };
    match value {
        Value::Map(entries) => {
            for (key, value) in entries.iter_mut().filter(|(key, _)| *name == ANY_KEY || name_of(key) == *name) {
                if rest.is_empty() {
                    edit(key, value);
                } else {
                    edit_entries(value, rest, edit);
                }
            }
        }
        Value::Array(elements) => {
            for element in elements {
                edit_entries(element, path, edit);
            }
        }
        Value::Tag(_, content) => edit_entries(content, path, edit),
        _ => {}
    }
}

struct Search<'a> {
    format: Format,
    sent: &'a Value,
    reader: Decoder,
    /// The digest of the reader's copy.
    content: OnceCell<Option<u64>>,
    path: Vec<String>,
    /// The depth and the name of fields that the reader has under another name. The values of a map need only one trial.
    known_read: BTreeSet<(usize, String)>,
    trials_left: usize,
}

impl Search<'_> {
    /// Compares all values that the two messages have at the current path. If it finds a dropped field, the path leads there.
    fn finds_dropped(&mut self, sent: &[&Value], again: &[&Value]) -> bool {
        let kept_fields = fields_of(again);
        for (name, values) in fields_of(sent) {
            let kept = kept_fields.get(&name).map(Vec::as_slice).unwrap_or_default();
            let is_missing = kept.len() < values.len() && count_set(kept) < count_set(&values);
            self.path.push(name);
            if (is_missing && !self.is_always_read(count_set(&values), kept)) || self.finds_dropped(&values, kept) {
                return true;
            }
            self.path.pop();
        }
        false
    }

    /// Returns whether the reader takes each of the `count` values at the current path.
    fn is_always_read(&mut self, count: usize, kept: &[&Value]) -> bool {
        // Several variants in one list may have a field of this name.
        if !kept.is_empty() {
            return (0..count).all(|place| self.notices_change(Some(place)));
        }
        let field = (self.path.len(), self.path.last().cloned().unwrap_or_default());
        if !self.known_read.contains(&field) && !self.notices_change(None) {
            return false;
        }
        self.known_read.insert(field);
        true
    }

    /// Changes the values at the current path, or `only` one of them. Returns whether that changes the reader's copy.
    fn notices_change(&mut self, only: Option<usize>) -> bool {
        let Some(trials_left) = self.trials_left.checked_sub(1) else { return false };
        self.trials_left = trials_left;
        let Some(content) = *self.content.get_or_init(|| self.content_of(self.sent)) else { return false };
        let mut changed = self.sent.clone();
        let mut place = 0;
        let path: Vec<&str> = self.path.iter().map(String::as_str).collect();
        edit_entries(&mut changed, &path, &mut |_, value| {
            if value.is_null() {
                return;
            }
            if only.is_none_or(|only| only == place) {
                *value = if value.is_text() { Value::Bool(true) } else { Value::Text("?".to_owned()) };
            }
            place += 1;
        });
        self.content_of(&changed) != Some(content)
    }

    fn content_of(&self, value: &Value) -> Option<u64> {
        let encoded = self.format.encode(value).ok()?;
        Some(self.reader.digest(self.format, &encoded[1..]).ok()?.content)
    }
}

fn count_set(values: &[&Value]) -> usize {
    values.iter().filter(|value| !value.is_null()).count()
}

/// Returns the values of the maps among `values`, and within their lists, by name.
fn fields_of<'a>(values: &[&'a Value]) -> BTreeMap<String, Vec<&'a Value>> {
    let mut fields = BTreeMap::new();
    for value in values {
        add_fields(value, &mut fields);
    }
    fields
}

fn add_fields<'a>(value: &'a Value, fields: &mut BTreeMap<String, Vec<&'a Value>>) {
    match value {
        Value::Map(entries) => {
            for (key, value) in entries {
                fields.entry(name_of(key)).or_default().push(value);
            }
        }
        Value::Array(elements) => {
            for element in elements {
                add_fields(element, fields);
            }
        }
        Value::Tag(_, content) => add_fields(content, fields),
        _ => {}
    }
}

fn name_of(key: &Value) -> String {
    match key {
        Value::Text(text) => text.clone(),
        Value::Integer(number) => i128::from(*number).to_string(),
        Value::Bool(flag) => flag.to_string(),
        _ => ANY_KEY.to_owned(),
    }
}
