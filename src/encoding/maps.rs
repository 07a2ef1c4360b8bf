//! Finds and edits the maps in an encoded value without decoding it, so that all other bytes stay exactly as they are.
//!
//! It reads CBOR (RFC 8949, section 3) and JSON as our encoders write them. Anything else, such as JSON with spaces, gives `None`.

use std::ops::Range;

use super::format::{DECODED_DEPTH_MAX, Format};

const CBOR_NULL: u8 = 0xf6;
const CBOR_BREAK: u8 = 0xff;
/// The bits of a CBOR header that hold its argument, or the argument's size.
const CBOR_ARGUMENT: u8 = 0x1f;

/// The place of a key and its value.
#[derive(Clone)]
pub(super) struct MapEntry {
    /// Where the enclosing map starts.
    map: usize,
    key: Range<usize>,
    value: Range<usize>,
}

impl MapEntry {
    fn range(&self) -> Range<usize> {
        self.key.start..self.value.end
    }

    /// Returns whether the key is a text that ends with `name`.
    pub(super) fn has_name(&self, encoded: &[u8], name: &[u8]) -> bool {
        let key = &encoded[self.key.clone()];
        key.strip_suffix(b"\"").unwrap_or(key).ends_with(name)
    }
}

/// Returns `encoded` with the entries of each map sorted by key. Entries with equal keys keep their order.
pub(super) fn sorted(encoded: &[u8]) -> Option<Vec<u8>> {
    let separator: &[u8] = if Format::of(encoded)? == Format::Json { b"," } else { b"" };
    let mut buffer = Vec::new();
    scan(encoded, &mut |bytes, entries| {
        let Some(start) = entries.first().map(|entry| entry.key.start) else { return };
        entries.sort_by_key(|entry| &bytes[entry.key.clone()]);
        buffer.clear();
        for entry in entries {
            buffer.extend_from_slice(&bytes[entry.range()]);
            buffer.extend_from_slice(separator);
        }
        buffer.truncate(buffer.len() - separator.len());
        bytes[start..start + buffer.len()].copy_from_slice(&buffer);
    })
}

/// Returns the entries whose value is null, in their order.
pub(super) fn null_entries(encoded: &[u8]) -> Option<Vec<MapEntry>> {
    let null: &[u8] = if Format::of(encoded)? == Format::Json { b"null" } else { &[CBOR_NULL] };
    let mut found = Vec::new();
    scan(encoded, &mut |bytes, entries| {
        found.extend(entries.iter().filter(|entry| &bytes[entry.value.clone()] == null).cloned());
    })?;
    found.sort_by_key(|entry| entry.value.start);
    Some(found)
}

/// Returns `encoded` without these `entries`, which must be in their order and have text keys.
pub(super) fn without(encoded: &[u8], entries: &[&MapEntry]) -> Vec<u8> {
    let mut bytes = encoded.to_vec();
    if Format::of(encoded) == Some(Format::Json) {
        for entry in entries {
            blank_json_entry(&mut bytes, entry.range());
        }
        return bytes;
    }
    for entry in entries {
        decrement_cbor_length(&mut bytes[entry.map..]);
    }
    let mut rest = Vec::with_capacity(bytes.len());
    let mut start = 0;
    for entry in entries {
        rest.extend_from_slice(&bytes[start..entry.key.start]);
        start = entry.value.end;
    }
    rest.extend_from_slice(&bytes[start..]);
    rest
}

/// Replaces an entry and one adjacent comma with spaces.
fn blank_json_entry(bytes: &mut [u8], entry: Range<usize>) {
    let previous = bytes[..entry.start].trim_ascii_end().len() - 1;
    if bytes[entry.end] == b',' {
        bytes[entry.end] = b' ';
    } else if bytes[previous] == b',' {
        bytes[previous] = b' ';
    }
    bytes[entry].fill(b' ');
}

/// Decrements the length in a map's header, and keeps the header's size.
fn decrement_cbor_length(header: &mut [u8]) {
    let digits = match header[0] & CBOR_ARGUMENT {
        0..24 => &mut header[..1],
        size @ 24..28 => &mut header[1..=1 << (size - 24)],
        _ => return,
    };
    for digit in digits.iter_mut().rev() {
        *digit = digit.wrapping_sub(1);
        if *digit != u8::MAX {
            break;
        }
    }
}

/// Receives all bytes, and the entries of one map. It may rearrange that map.
type OnMap<'a> = &'a mut dyn FnMut(&mut [u8], &mut [MapEntry]);

/// Calls `on_map` for each map in a copy of `encoded`, inner maps first. Returns the copy.
fn scan(encoded: &[u8], on_map: OnMap<'_>) -> Option<Vec<u8>> {
    let mut scanner = Scanner { bytes: encoded.to_vec(), position: 1, entries: Vec::new(), on_map };
    match Format::of(encoded)? {
        Format::Cbor => scanner.cbor_item(0)?,
        Format::Json => scanner.json_item(0)?,
    };
    (scanner.position == encoded.len()).then_some(scanner.bytes)
}

struct Scanner<'a> {
    bytes: Vec<u8>,
    position: usize,
    /// The entries of all maps that have begun and not ended.
    entries: Vec<MapEntry>,
    on_map: OnMap<'a>,
}

impl Scanner<'_> {
    fn take(&mut self, length: usize) -> Option<&[u8]> {
        let taken = self.bytes.get(self.position..)?.get(..length)?;
        self.position += length;
        Some(taken)
    }

    /// Skips the next byte if it is `byte`, and returns whether it was.
    fn skip(&mut self, byte: u8) -> bool {
        let is_next = self.bytes.get(self.position) == Some(&byte);
        self.position += usize::from(is_next);
        is_next
    }

    fn end_map(&mut self, first_entry: usize) {
        (self.on_map)(&mut self.bytes, &mut self.entries[first_entry..]);
        self.entries.truncate(first_entry);
    }

    /// Reads a header. Returns its major type and its argument, which is `None` for an indefinite length.
    fn cbor_header(&mut self) -> Option<(u8, Option<u64>)> {
        let first = self.take(1)?[0];
        let argument = match first & CBOR_ARGUMENT {
            small @ 0..24 => Some(u64::from(small)),
            size @ 24..28 => {
                let digits = self.take(1 << (size - 24))?;
                Some(digits.iter().fold(0, |number, digit| number << 8 | u64::from(*digit)))
            }
            CBOR_ARGUMENT => None,
            _ => return None,
        };
        Some((first >> 5, argument))
    }

    /// Counts off an element of an array or map. Returns whether there is one.
    fn cbor_has_next(&mut self, remaining: &mut Option<u64>) -> bool {
        match remaining {
            None => !self.skip(CBOR_BREAK),
            Some(0) => false,
            Some(count) => {
                *count -= 1;
                true
            }
        }
    }

    fn cbor_item(&mut self, depth: usize) -> Option<Range<usize>> {
        if depth > DECODED_DEPTH_MAX {
            return None;
        }
        let start = self.position;
        match self.cbor_header()? {
            // A number or a simple value.
            (0 | 1 | 7, Some(_)) => {}
            // Bytes or text.
            (2 | 3, Some(length)) => {
                self.take(length.try_into().ok()?)?;
            }
            // An array.
            (4, mut remaining) => {
                while self.cbor_has_next(&mut remaining) {
                    self.cbor_item(depth + 1)?;
                }
            }
            // A map.
            (5, mut remaining) => {
                let first_entry = self.entries.len();
                while self.cbor_has_next(&mut remaining) {
                    let key = self.cbor_item(depth + 1)?;
                    let value = self.cbor_item(depth + 1)?;
                    self.entries.push(MapEntry { map: start, key, value });
                }
                self.end_map(first_entry);
            }
            // A tag.
            (6, Some(_)) => {
                self.cbor_item(depth + 1)?;
            }
            _ => return None,
        }
        Some(start..self.position)
    }

    fn json_item(&mut self, depth: usize) -> Option<Range<usize>> {
        if depth > DECODED_DEPTH_MAX {
            return None;
        }
        let start = self.position;
        if self.skip(b'"') {
            self.json_rest_of_text()?;
        } else if self.skip(b'[') {
            self.json_rest_of_array(depth)?;
        } else if self.skip(b'{') {
            self.json_rest_of_object(start, depth)?;
        } else {
            let is_literal = |byte: &&u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
            self.position += self.bytes[start..].iter().take_while(is_literal).count();
        }
        (self.position > start).then_some(start..self.position)
    }

    fn json_rest_of_text(&mut self) -> Option<()> {
        while !self.skip(b'"') {
            self.skip(b'\\');
            self.take(1)?;
        }
        Some(())
    }

    fn json_rest_of_array(&mut self, depth: usize) -> Option<()> {
        let start = self.position;
        while !self.skip(b']') {
            if self.position > start && !self.skip(b',') {
                return None;
            }
            self.json_item(depth + 1)?;
        }
        Some(())
    }

    fn json_rest_of_object(&mut self, map: usize, depth: usize) -> Option<()> {
        let first_entry = self.entries.len();
        while !self.skip(b'}') {
            if self.entries.len() > first_entry && !self.skip(b',') {
                return None;
            }
            let key = self.json_item(depth + 1)?;
            if !self.skip(b':') {
                return None;
            }
            let value = self.json_item(depth + 1)?;
            self.entries.push(MapEntry { map, key, value });
        }
        self.end_map(first_entry);
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::encoding::format::decode;

    #[test]
    fn null_entries_are_removed_in_both_formats() {
        let large = Value::Object((0..256).map(|id| (id.to_string(), Value::Null)).collect());
        let value = json!({"a": null, "b": [null, {"c": "\"}\\", "d": null, "e": null}], "large": large});
        for format in [Format::Cbor, Format::Json] {
            let encoded = format.encode(&value).unwrap();
            let entries = null_entries(&encoded).unwrap();
            let rest = without(&encoded, &Vec::from_iter(&entries));
            assert_eq!(decode(&rest), Ok(json!({"b": [null, {"c": "\"}\\"}], "large": {}})));
        }
    }

    proptest::proptest! {
        #[test]
        fn bad_bytes_do_not_panic(cbor: Vec<u8>, json in r#"[\[\]{}",:1\\]{0,12}"#) {
            sorted(&[&[0], &cbor[..]].concat());
            sorted(&[&[1], json.as_bytes()].concat());
        }
    }
}
