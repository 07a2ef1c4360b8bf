//! Finds a field that one message has and another lacks.
//!
//! The elements of a list are compared as a group, because a set has another order in each copy. The two formats write some types
//! differently: an IP address is a map in CBOR and a text in JSON. That is no loss.

use std::collections::BTreeMap;

use ciborium::Value;

/// The length limit of a path, which may contain the keys of a map.
const PATH_BYTES_MAX: usize = 200;
/// The name for all keys of a map, if they cannot be matched.
const ANY_KEY: &str = "*";

/// Whether two messages have the same format.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Formats {
    Same,
    Different,
}

/// Returns the printable path of a field that is not null in `sent` and is missing in `again`.
pub(super) fn dropped(sent: &Value, again: &Value, formats: Formats) -> Option<String> {
    let names = dropped_below(&[sent], &[again], formats)?;
    let mut path = String::new();
    for character in names.join(".").chars() {
        let character = if character.is_control() { char::REPLACEMENT_CHARACTER } else { character };
        if path.len() + character.len_utf8() > PATH_BYTES_MAX {
            break;
        }
        path.push(character);
    }
    Some(path)
}

/// Compares all values that the two messages have at one path. Returns the rest of the path to a dropped field.
fn dropped_below(sent: &[&Value], again: &[&Value], formats: Formats) -> Option<Vec<String>> {
    let sent = Group::of(sent);
    if sent.maps.is_empty() {
        return None;
    }
    let again = Group::of(again);
    let mut are_keys_comparable = true;
    if formats == Formats::Different {
        let is_written_differently = again.maps.len() < sent.maps.len() && again.scalars > sent.scalars;
        if is_written_differently {
            return None;
        }
        are_keys_comparable = sent.has_plain_keys() && again.has_plain_keys();
    }
    let kept_fields = again.fields(are_keys_comparable);
    for (name, values) in sent.fields(are_keys_comparable) {
        let kept = kept_fields.get(&name).map(Vec::as_slice).unwrap_or_default();
        if kept.len() < values.len() && count_set(kept) < count_set(&values) {
            return Some(vec![name]);
        }
        if let Some(mut names) = dropped_below(&values, kept, formats) {
            names.insert(0, name);
            return Some(names);
        }
    }
    None
}

fn count_set(values: &[&Value]) -> usize {
    values.iter().filter(|value| !value.is_null()).count()
}

/// The values at one path, with lists replaced by their elements.
#[derive(Default)]
struct Group<'a> {
    maps: Vec<&'a [(Value, Value)]>,
    /// The number of other values that are not null.
    scalars: usize,
}

impl<'a> Group<'a> {
    fn of(values: &[&'a Value]) -> Self {
        let mut group = Self::default();
        for value in values {
            group.add(value);
        }
        group
    }

    fn add(&mut self, value: &'a Value) {
        match value {
            Value::Map(entries) => self.maps.push(entries),
            Value::Array(elements) => {
                for element in elements {
                    self.add(element);
                }
            }
            Value::Tag(_, content) => self.add(content),
            Value::Null => {}
            _ => self.scalars += 1,
        }
    }

    fn entries(&self) -> impl Iterator<Item = &'a (Value, Value)> {
        self.maps.iter().copied().flatten()
    }

    /// Returns whether all keys have the same name in both formats.
    fn has_plain_keys(&self) -> bool {
        self.entries().all(|(key, _)| key.is_text() || key.is_integer() || key.is_bool())
    }

    fn fields(&self, are_keys_comparable: bool) -> BTreeMap<String, Vec<&'a Value>> {
        let mut fields = BTreeMap::<_, Vec<_>>::new();
        for (key, value) in self.entries() {
            let name = match key {
                Value::Text(text) if are_keys_comparable => text.clone(),
                Value::Integer(number) if are_keys_comparable => i128::from(*number).to_string(),
                Value::Bool(flag) if are_keys_comparable => flag.to_string(),
                _ => ANY_KEY.to_owned(),
            };
            fields.entry(name).or_default().push(value);
        }
        fields
    }
}
