//! Evaluates conditional and range requests (RFC 9110, sections 13 and 14). Pure.
//!
//! Preconditions are evaluated in the order of section 13.2.2. A request for several ranges gets
//! the whole object, which the RFC allows.

use std::{ops::Range, time::SystemTime};

use headers::{
    ETag, HeaderMap, HeaderMapExt, IfMatch, IfModifiedSince, IfNoneMatch, IfRange, IfUnmodifiedSince, LastModified,
};
use http::{Method, header};

/// The metadata that conditions are evaluated against.
pub(crate) struct Validators {
    /// In bytes.
    pub(crate) size: u64,
    /// Always strong.
    pub(crate) etag: ETag,
    /// If `None`, date conditions are ignored.
    pub(crate) modified: Option<SystemTime>,
}

/// The kind of response to a GET or HEAD.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// 200.
    Whole,
    /// 206, and these bytes.
    Part(Range<u64>),
    /// 304.
    NotModified,
    /// 412.
    PreconditionFailed,
    /// 416.
    RangeNotSatisfiable,
}

/// Evaluates the headers of a GET or HEAD.
pub(crate) fn decide(method: &Method, headers: &HeaderMap, object: &Validators) -> Outcome {
    if let Some(failed) = precondition(headers, object) {
        return failed;
    }
    let requested = headers.get(header::RANGE).filter(|_| *method == Method::GET);
    let Some(range) = requested.and_then(|value| parse_range(value.to_str().ok()?)) else { return Outcome::Whole };
    let modified = object.modified.map(LastModified::from);
    let unchanged = |condition: IfRange| !condition.is_modified(Some(&object.etag), modified.as_ref());
    // A condition that cannot be parsed does not hold.
    let fresh = !headers.contains_key(header::IF_RANGE) || headers.typed_get::<IfRange>().is_some_and(unchanged);
    if fresh { range.within(object.size).map_or(Outcome::RangeNotSatisfiable, Outcome::Part) } else { Outcome::Whole }
}

fn precondition(headers: &HeaderMap, object: &Validators) -> Option<Outcome> {
    if let Some(condition) = headers.typed_get::<IfMatch>() {
        if !condition.precondition_passes(&object.etag) {
            return Some(Outcome::PreconditionFailed);
        }
    } else if let Some(condition) = headers.typed_get::<IfUnmodifiedSince>()
        && object.modified.is_some_and(|modified| !condition.precondition_passes(modified))
    {
        return Some(Outcome::PreconditionFailed);
    }
    if let Some(condition) = headers.typed_get::<IfNoneMatch>() {
        return (!condition.precondition_passes(&object.etag)).then_some(Outcome::NotModified);
    }
    let since = headers.typed_get::<IfModifiedSince>()?;
    (!since.is_modified(object.modified?)).then_some(Outcome::NotModified)
}

/// One requested range, both ends included.
#[derive(Debug, Clone, Copy)]
enum RangeSpec {
    From(u64, Option<u64>),
    Last(u64),
}

impl RangeSpec {
    fn within(self, size: u64) -> Option<Range<u64>> {
        match self {
            Self::From(first, last) if first < size => {
                Some(first..last.map_or(size, |last| last.saturating_add(1).min(size)))
            }
            Self::Last(count) if count > 0 && size > 0 => Some(size.saturating_sub(count)..size),
            _ => None,
        }
    }
}

/// Parses `Range`. Returns `None` for other units, multiple ranges and invalid syntax, which are all ignored.
fn parse_range(text: &str) -> Option<RangeSpec> {
    let number = |text: &str| -> Option<u64> { text.bytes().all(|b| b.is_ascii_digit()).then(|| text.parse().ok())? };
    let (unit, spec) = text.split_once('=')?;
    let (first, last) = spec.trim().split_once('-')?;
    if !unit.eq_ignore_ascii_case("bytes") {
        return None;
    }
    match (first, last) {
        ("", count) => number(count).map(RangeSpec::Last),
        (first, "") => number(first).map(|first| RangeSpec::From(first, None)),
        (first, last) => {
            let first = number(first)?;
            let last = number(last)?;
            (first <= last).then_some(RangeSpec::From(first, Some(last)))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http::HeaderValue;
    use proptest::prelude::*;

    use super::*;

    const DATE: &str = "Thu, 01 Jan 2026 00:00:00 GMT";
    const BEFORE: &str = "Wed, 31 Dec 2025 00:00:00 GMT";

    fn respond(size: u64, headers: &[(&'static str, &str)]) -> Outcome {
        let modified = SystemTime::UNIX_EPOCH + Duration::from_secs(1_767_225_600);
        answer_of(size, Some(modified), headers)
    }

    fn answer_of(size: u64, modified: Option<SystemTime>, headers: &[(&'static str, &str)]) -> Outcome {
        let object = Validators { size, etag: "\"e\"".parse().unwrap(), modified };
        let map = headers
            .iter()
            .map(|(name, value)| (http::HeaderName::from_static(name), HeaderValue::from_str(value).unwrap()));
        decide(&Method::GET, &map.collect(), &object)
    }

    #[test]
    fn ranges_are_cut_to_the_object() {
        for (text, expected) in [
            ("bytes=0-0", Outcome::Part(0..1)),
            ("bytes=2-", Outcome::Part(2..10)),
            ("bytes=2-99", Outcome::Part(2..10)),
            ("bytes=-3", Outcome::Part(7..10)),
            ("bytes=-99", Outcome::Part(0..10)),
            ("Bytes=1-18446744073709551615", Outcome::Part(1..10)),
            ("bytes=10-", Outcome::RangeNotSatisfiable),
            ("bytes=-0", Outcome::RangeNotSatisfiable),
            ("bytes=5-2", Outcome::Whole),
            ("bytes=0-1,3-4", Outcome::Whole),
            ("bytes=+1-2", Outcome::Whole),
            ("lines=1-2", Outcome::Whole),
            ("bytes=-", Outcome::Whole),
            ("bytes=99999999999999999999-", Outcome::Whole),
        ] {
            assert_eq!(respond(10, &[("range", text)]), expected, "{text}");
        }
        assert_eq!(respond(0, &[("range", "bytes=0-")]), Outcome::RangeNotSatisfiable);
    }

    #[test]
    fn a_range_is_given_only_of_the_requested_version() {
        let with = |condition| respond(10, &[("range", "bytes=0-1"), ("if-range", condition)]);
        assert_eq!(with("\"e\""), Outcome::Part(0..2));
        assert_eq!(with("\"x\""), Outcome::Whole);
        assert_eq!(with("W/\"e\""), Outcome::Whole);
        assert_eq!(with(DATE), Outcome::Part(0..2));
        assert_eq!(with(BEFORE), Outcome::Whole);
        assert_eq!(with("nonsense"), Outcome::Whole);
    }

    #[test]
    fn conditions_are_evaluated_in_their_order() {
        for (headers, expected) in [
            (&[("if-none-match", "\"e\"")][..], Outcome::NotModified),
            (&[("if-none-match", "*")], Outcome::NotModified),
            (&[("if-none-match", "W/\"e\"")], Outcome::NotModified),
            (&[("if-none-match", "\"x\""), ("if-modified-since", DATE)], Outcome::Whole),
            (&[("if-modified-since", DATE)], Outcome::NotModified),
            (&[("if-modified-since", BEFORE)], Outcome::Whole),
            (&[("if-match", "\"x\"")], Outcome::PreconditionFailed),
            (&[("if-match", "\"e\""), ("if-unmodified-since", BEFORE)], Outcome::Whole),
            (&[("if-unmodified-since", BEFORE)], Outcome::PreconditionFailed),
            (&[("if-match", "\"x\""), ("if-none-match", "\"e\"")], Outcome::PreconditionFailed),
            (&[("if-none-match", "\"e\""), ("range", "bytes=0-1")], Outcome::NotModified),
        ] {
            assert_eq!(respond(10, headers), expected, "{headers:?}");
        }
    }

    #[test]
    fn no_date_is_made_up_for_an_object_without_one() {
        let range = ("range", "bytes=0-1");
        for headers in
            [&[("if-modified-since", DATE)][..], &[("if-unmodified-since", BEFORE)], &[("if-range", DATE), range]]
        {
            assert_eq!(answer_of(10, None, headers), Outcome::Whole, "{headers:?}");
        }
    }

    proptest! {
        #[test]
        fn a_part_is_never_empty_and_never_beyond_the_end(text in "bytes=[0-9]{0,20}-[0-9]{0,20}", size in 0u64..1000) {
            if let Outcome::Part(range) = respond(size, &[("range", &text)]) {
                prop_assert!(range.start < range.end && range.end <= size);
            }
        }
    }
}
