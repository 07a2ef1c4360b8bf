//! Query parameters and percent-encoding. Values are bytes, because git's paths need not be UTF-8. Pure.

use std::ops::RangeInclusive;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

use super::error::{BrowseError, Result};
use crate::providers::git::protocol::object::number;

/// The maximum length of a path, revision or pattern.
pub(super) const VALUE_BYTES_MAX: usize = 4_096;
const PARAMETERS_MAX: usize = 64;
/// The largest line number or offset: git parses them as 32-bit integers.
pub(super) const NUMBER_MAX: usize = 1_000_000_000;
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The parameters that have not been read yet.
pub(super) struct Query<'a>(Vec<(&'a str, Vec<u8>)>);

impl<'a> Query<'a> {
    pub(super) fn parse(query: &'a str) -> Result<Self> {
        if pairs(query).count() > PARAMETERS_MAX {
            return Err(BrowseError::Invalid(format!("more than {PARAMETERS_MAX} query parameters")));
        }
        pairs(query).map(|(name, value)| Ok((name, decode(&value.replace('+', " "))?))).collect::<Result<_>>().map(Self)
    }

    pub(super) fn bytes(&mut self, name: &str) -> Result<Option<Vec<u8>>> {
        let mut values = self.take(name);
        if values.len() > 1 {
            return Err(BrowseError::Invalid(format!("`{name}` is given more than once")));
        }
        Ok(values.pop())
    }

    pub(super) fn flag(&mut self, name: &str) -> Result<Option<bool>> {
        match self.bytes(name)?.as_deref() {
            None => Ok(None),
            Some(b"" | b"1" | b"true") => Ok(Some(true)),
            Some(b"0" | b"false") => Ok(Some(false)),
            Some(_) => Err(BrowseError::Invalid(format!("`{name}` must be true or false"))),
        }
    }

    pub(super) fn number(&mut self, name: &str, range: RangeInclusive<usize>) -> Result<Option<usize>> {
        let invalid =
            || BrowseError::Invalid(format!("`{name}` must be a number from {} to {}", range.start(), range.end()));
        self.bytes(name)?
            .map(|digits| number(&digits).filter(|value| range.contains(value)).ok_or_else(invalid))
            .transpose()
    }

    /// Returns the page size. A client may ask for ten times the default.
    pub(super) fn limit(&mut self, default: usize) -> Result<usize> {
        Ok(self.number("limit", 1..=default * 10)?.unwrap_or(default))
    }

    pub(super) fn skip(&mut self) -> Result<usize> {
        Ok(self.number("skip", 0..=NUMBER_MAX)?.unwrap_or(0))
    }

    /// Returns the values of `path`, sorted. An empty value is ignored.
    pub(super) fn paths(&mut self) -> Result<Vec<Vec<u8>>> {
        let mut paths = self
            .take("path")
            .into_iter()
            .filter(|path| !path.is_empty())
            .map(checked_path)
            .collect::<Result<Vec<_>>>()?;
        paths.sort();
        Ok(paths)
    }

    /// Rejects any parameter that was not read.
    pub(super) fn finish(self) -> Result<()> {
        self.0.first().map_or(Ok(()), |(name, _)| {
            Err(BrowseError::Invalid(format!("unknown parameter `{name}`; /-/openapi.json lists the parameters")))
        })
    }

    fn take(&mut self, name: &str) -> Vec<Vec<u8>> {
        self.0.extract_if(.., |(other, _)| *other == name).map(|(_, value)| value).collect()
    }
}

/// Splits a query into names and encoded values.
pub(super) fn pairs(query: &str) -> impl Iterator<Item = (&str, &str)> {
    query.split('&').filter(|pair| !pair.is_empty()).map(|pair| pair.split_once('=').unwrap_or((pair, "")))
}

/// Decodes percent escapes, once.
pub(super) fn decode(text: &str) -> Result<Vec<u8>> {
    let bytes: Vec<u8> = percent_decode_str(text).collect();
    if bytes.len() > VALUE_BYTES_MAX || bytes.contains(&0) {
        return Err(BrowseError::Invalid(format!(
            "a path or parameter contains NUL or exceeds {VALUE_BYTES_MAX} bytes"
        )));
    }
    Ok(bytes)
}

/// Encodes a path or a query value.
pub(super) fn encode(bytes: &[u8]) -> String {
    percent_encode(bytes, ESCAPED).to_string()
}

/// Checks that a path is relative and normalized, and removes a trailing slash.
pub(super) fn checked_path(mut path: Vec<u8>) -> Result<Vec<u8>> {
    path.pop_if(|byte| *byte == b'/');
    if path.split(|byte| *byte == b'/').any(|component| matches!(component, b"" | b"." | b"..")) {
        return Err(BrowseError::Invalid(format!("`{}` has an empty, `.` or `..` component", encode(&path))));
    }
    Ok(path)
}
