//! Hides the private parts of keys: the query, and the values of forwarded headers. Pure.
//!
//! A client chooses them, and they often are its secret, such as the signature of a URL. Each becomes `*`, so a redacted key
//! is the pattern of the keys that it stands for. A hash would keep them apart, but would let anyone test guesses offline.
//!
//! ```text
//! file/%3Fsig=SECRET          file/%3F*
//! file/%23x-api-key=SECRET    file/%23x-api-key=*
//! ```

use std::borrow::Cow;

use super::mount::{HEADER, QUERY};

/// What replaces a private part.
pub(crate) const HIDDEN: &str = "*";
/// The headers whose values the node chooses. No rule can forward them.
const OWN_HEADERS: [&str; 3] = ["accept", "datad-", "x-datad-"];
/// How a query or a header begins in the path of a URL that names a key.
const MARKERS_IN_URL: [&str; 3] = ["%3F", "%253F", "%2523"];
/// What may follow a key in a sentence.
const PUNCTUATION: [char; 7] = ['`', '"', ')', ',', ';', ':', '.'];

/// Returns the offset of the first private part in a key, a prefix or a sentence.
pub(crate) fn private_start(text: &str) -> Option<usize> {
    text.match_indices("/%").find_map(|(at, _)| {
        let rest = &text[at..];
        if rest.starts_with(QUERY) {
            return Some(at + QUERY.len());
        }
        let (name, _) = rest.strip_prefix(HEADER)?.split('/').next()?.split_once('=')?;
        (!is_own_header(name)).then(|| at + HEADER.len() + name.len() + "=".len())
    })
}

fn is_own_header(name: &str) -> bool {
    OWN_HEADERS.iter().any(|own| name == *own || (own.ends_with('-') && name.starts_with(own)))
}

/// Hides the private parts of all keys in `text`, which is a key or a sentence.
pub(crate) fn redact(text: &str) -> Cow<'_, str> {
    if !text.contains('%') {
        return text.into();
    }
    let mut redacted = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(start) = private_start(rest) {
        redacted.push_str(&rest[..start]);
        rest = &rest[start + part_length(&redacted, &rest[start..])..];
        redacted.push_str(HIDDEN);
    }
    redacted.push_str(rest);
    Vec::from_iter(redacted.split(' ').map(redact_url)).join(" ").into()
}

/// Returns the length of the private part at the start of `rest`, which follows `before`. Neither a query nor a header
/// value contains a slash, and a query contains no space.
///
/// A header value may contain anything else. So unless its key is in backticks, the words after it count as private too.
fn part_length(before: &str, rest: &str) -> usize {
    let component = rest.split('/').next().unwrap_or_default();
    if before.ends_with(QUERY) {
        match component.split_once(' ') {
            Some((word, _)) => word.trim_end_matches(PUNCTUATION).len(),
            None => component.strip_suffix('`').unwrap_or(component).len(),
        }
    } else {
        let is_quoted = before.rsplit(' ').next().is_some_and(|key| key.starts_with('`'));
        component.rfind('`').filter(|_| is_quoted).unwrap_or(component.len())
    }
}

/// Redacts a word that is a URL or its path, as in the event about `PUT /-/pins/KEY`. There, a key is percent-encoded once more.
fn redact_url(word: &str) -> Cow<'_, str> {
    if !word.starts_with('/') && !word.contains("://") {
        return word.into();
    }
    let upper = word.to_ascii_uppercase();
    match MARKERS_IN_URL.iter().filter_map(|marker| Some(upper.find(marker)? + marker.len())).min() {
        Some(end) => [&word[..end], HIDDEN].concat().into(),
        None => word.into(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn queries_and_forwarded_headers_are_hidden() {
        for (text, expected) in [
            ("a/%3Fsig=s", "a/%3F*"),
            ("a/%3Fsig=s/%23accept=b/%23x-key=s t/%62lock/9.e/0-1", "a/%3F*/%23accept=b/%23x-key=*/%62lock/9.e/0-1"),
            ("a/%23accept-language=s", "a/%23accept-language=*"),
            ("n1: a/%3Fs: failed, because `b/%3Fs` is full", "n1: a/%3F*: failed, because `b/%3F*` is full"),
            ("holds `a/%23x=s t`, which is gone", "holds `a/%23x=*`, which is gone"),
            ("a/%23x=s t was fetched", "a/%23x=*"),
            ("PUT /-/pins/a/%253Fsig%3Ds by n1", "PUT /-/pins/a/%253F* by n1"),
            ("GET /a/%2523x%3Ds%20t returned 503", "GET /a/%2523* returned 503"),
        ] {
            assert_eq!(redact(text), expected);
            assert_eq!(redact(expected), expected);
        }
    }

    #[test]
    fn paths_and_the_variants_of_the_node_stay() {
        for text in ["a b/%2Dc", "a/%253Fb", "npm/a/%23accept=b", "a/%23datad-link=1", "a/%23x-datad-history=", "100%"]
        {
            assert_eq!(redact(text), text);
            assert_eq!(private_start(text), None);
        }
    }

    proptest! {
        #[test]
        fn no_letter_of_a_secret_stays(query in "[S=&%`\":.,é]{1,9}", header in "[S=`\":., é]{1,9}") {
            let key = format!("a/%3F{query}/%23x={header}");
            for text in [key.clone(), format!("`{key}` and {key}: failed"), format!("{key} `{key}`")] {
                prop_assert!(!redact(&text).contains(['S', 'é']), "{}", redact(&text));
            }
        }
    }
}
