//! Maps URL paths to the text of keys, and back. Pure.
//!
//! Each segment is percent-decoded, so equivalent spellings are one key. What a key cannot contain is then written as `%XX`.
//! `Key::from_path` refuses that form, so the keys of other paths keep their names.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode, percent_decode_str, percent_encode, percent_encode_byte};

use crate::key::{Key, KeyError};

/// An empty segment, as after a final slash. A dot is never escaped otherwise.
pub(super) const EMPTY: &str = "%2E";

/// What is escaped in a request path. S3 reads a literal `+` as a space.
pub(super) const IN_PATH: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'%')
    .add(b'+')
    .add(b'<')
    .add(b'>')
    .add(b'?')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');
const IN_SEGMENT: &AsciiSet = &IN_PATH.add(b'/');
/// How many layers of percent-encoding are searched for dot segments.
const DECODINGS_MAX: usize = 4;

/// Converts a URL path without its leading slash.
pub(super) fn from_url(path: &str) -> Result<String, KeyError> {
    if path.starts_with('/') {
        return Err(KeyError::EmptyComponent);
    }
    let mut text = String::with_capacity(path.len() + 1);
    for segment in path.split('/') {
        let bytes = Cow::from(percent_decode_str(segment));
        check(&bytes, DECODINGS_MAX)?;
        push_component(&mut text, &bytes);
        text.push('/');
    }
    text.pop();
    Ok(text)
}

/// Drops `.` segments and repeated slashes, which clients produce when they join a base URL and a path.
pub(super) fn without_filler(path: &str) -> Cow<'_, str> {
    let mut path = Cow::from(path);
    while path.contains("//") || path.contains("/./") {
        path = path.replace("//", "/").replace("/./", "/").into();
    }
    path
}

/// Converts the path of an object in a bucket, whose name may be no valid key.
pub(super) fn object_key(path: &str) -> Result<Key, KeyError> {
    Key::from_path(path).or_else(|error| {
        let text = from_url(path.strip_prefix('/').unwrap_or(path)).ok();
        let is_object = |text: &String| !text.contains(EMPTY) && !text.contains("%2F");
        text.filter(is_object).map_or(Err(error), Key::new)
    })
}

/// Reverses [`from_url`].
pub(super) fn to_url(text: &str) -> String {
    let segment = |component| percent_encode(&unescape(component), IN_SEGMENT).to_string();
    text.split('/').map(segment).collect::<Vec<_>>().join("/")
}

/// Returns whether [`from_url`] can return `text`. Keys also come from pins and peers.
pub(super) fn is_canonical(text: &str) -> bool {
    from_url(&to_url(text)).is_ok_and(|canonical| canonical == text)
}

/// Converts any bytes to one component.
pub(super) fn escape(bytes: impl AsRef<[u8]>) -> String {
    let mut text = String::new();
    push_component(&mut text, bytes.as_ref());
    text
}

/// Reverses [`escape`].
pub(super) fn unescape(component: &str) -> Vec<u8> {
    if component == EMPTY { Vec::new() } else { percent_decode_str(component).collect() }
}

/// Returns whether `text` contains a `%XX` sequence.
pub(super) fn has_escapes(text: &str) -> bool {
    text.split('%').skip(1).any(starts_with_hex_pair)
}

/// Normalizes the percent-encoding of a query (RFC 3986, section 6.2.2).
pub(super) fn normalize_query(query: &str) -> String {
    let mut pieces = query.split('%');
    let mut text = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let byte = starts_with_hex_pair(piece).then(|| u8::from_str_radix(&piece[..2], 16).ok()).flatten();
        match byte {
            Some(byte) if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) => text.push(byte.into()),
            byte => text.push_str(percent_encode_byte(byte.unwrap_or(b'%'))),
        }
        text.push_str(if byte.is_some() { &piece[2..] } else { piece });
    }
    text
}

fn push_component(text: &mut String, bytes: &[u8]) {
    let start = text.len();
    if bytes.is_empty() {
        text.push_str(EMPTY);
    }
    for chunk in bytes.utf8_chunks() {
        for (at, character) in chunk.valid().char_indices() {
            let is_refused = match character {
                '/' | '\\' => true,
                '-' => text.len() == start,
                ':' => text.ends_with(':'),
                '%' => starts_with_hex_pair(&chunk.valid()[at + 1..]),
                other => other.is_control(),
            };
            if is_refused {
                text.extend(character.encode_utf8(&mut [0; 4]).bytes().map(percent_encode_byte));
            } else {
                text.push(character);
            }
        }
        text.extend(chunk.invalid().iter().copied().map(percent_encode_byte));
    }
}

/// Rejects a segment that some origin would resolve outside its folder. Servers variously decode twice, split at `%2F` or a
/// backslash, drop `;parameters`, and stop at NUL.
fn check(segment: &[u8], decodings_left: usize) -> Result<(), KeyError> {
    let is_dots = |piece: &[u8]| matches!(piece, b"." | b"..") || piece.starts_with(b"..;");
    if segment.split(|byte| b"/\\".contains(byte)).any(is_dots) {
        return Err(KeyError::DotComponent);
    }
    if segment.contains(&0) {
        return Err(KeyError::Character("control character"));
    }
    match (std::borrow::Cow::from(percent_decode(segment)), decodings_left) {
        (decoded, _) if *decoded == *segment => Ok(()),
        (_, 0) => Err(KeyError::Character("too many layers of percent escapes")),
        (decoded, left) => check(&decoded, left - 1),
    }
}

fn starts_with_hex_pair(text: &str) -> bool {
    text.as_bytes().first_chunk::<2>().is_some_and(|pair| pair.iter().all(u8::is_ascii_hexdigit))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::key::Key;

    const PATHS: &str = "([-a2F:+.%/ü]|%2[5BDEFef]|%3[AF]|%5C|%0A|%FF|%C2%85){1,16}";

    fn segments(path: &str) -> Vec<Vec<u8>> {
        path.split('/').map(|segment| percent_decode_str(segment).collect()).collect()
    }

    #[test]
    fn no_spelling_of_a_dot_segment_is_accepted() {
        for path in ["..", "a/%2e", "a%2F..%2Fb", "a%5C..", "%252e%252e/b", "a/..;x/b", "..%252Fb"] {
            assert_eq!(from_url(path), Err(KeyError::DotComponent), "{path}");
        }
    }

    proptest! {
        /// A mapping that can be reversed is also injective.
        #[test]
        fn a_path_maps_to_a_valid_key_and_back(path in PATHS) {
            if let Ok(text) = from_url(&path) {
                prop_assert!(Key::new(&text).is_ok() && is_canonical(&text), "{text}");
                prop_assert_eq!(segments(&to_url(&text)), segments(&path));
            }
        }

        #[test]
        fn existing_keys_keep_their_names_and_new_ones_are_distinct(path in PATHS) {
            if let Ok(text) = from_url(&path) {
                let has_slash = segments(&path).iter().any(|segment| segment.contains(&b'/'));
                match Key::from_path(&path) {
                    Ok(key) if !has_slash => prop_assert_eq!(key.as_str(), text),
                    _ => prop_assert!(has_escapes(&text), "{text}"),
                }
            }
        }
    }
}
