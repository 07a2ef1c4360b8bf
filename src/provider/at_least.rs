//! A client's minimum requirement for the data of a key.

use std::{fmt, fmt::Write, str::FromStr};

use http::{HeaderMap, HeaderValue};
use serde::{Deserialize, Serialize};

use super::{
    header_names::{AT_LEAST, SECOND_OPINION, VERSION},
    version::DataVersion,
};

/// Returns the version in a response's headers.
pub(crate) fn version_in(headers: &HeaderMap) -> Option<DataVersion> {
    headers.get(VERSION)?.to_str().ok()?.parse().ok()
}

/// The maximum length of a part's name: twice that of a git object id.
const PART_BYTES_MAX: usize = 128;

/// A minimum requirement for the data of a key.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum AtLeast {
    /// This version, or a newer one.
    Version(DataVersion),
    /// A part that the provider knows by this name, such as a commit of a repository.
    Part(String),
}

impl AtLeast {
    /// Returns the requirement in a request's headers.
    ///
    /// # Errors
    /// The header is malformed.
    pub(crate) fn demanded(headers: &HeaderMap) -> Result<Option<Self>, NotAtLeast> {
        headers.get(AT_LEAST).map(|value| value.to_str().map_err(|_| NotAtLeast)?.parse()).transpose()
    }

    /// Returns the item that a response reports as missing, if it has a name.
    pub(crate) fn lacking(headers: &HeaderMap) -> Option<Self> {
        headers.get(SECOND_OPINION)?.to_str().ok().filter(|value| *value != "?1")?.parse().ok()
    }

    pub(crate) fn to_value(&self) -> HeaderValue {
        // Every response has a version, so avoid growing the buffer.
        let mut text = String::with_capacity(32);
        write!(text, "{self}").expect("writing to a string cannot fail");
        text.parse().expect("versions and names of parts are visible ASCII")
    }
}

impl fmt::Display for AtLeast {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Version(version) => version.fmt(f),
            Self::Part(name) => f.write_str(name),
        }
    }
}

/// The text names neither a version nor a part of the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected a version as in X-Datad-Version, or a full git object id")]
pub struct NotAtLeast;

impl FromStr for AtLeast {
    type Err = NotAtLeast;

    fn from_str(text: &str) -> Result<Self, NotAtLeast> {
        if let Ok(version) = text.parse() {
            return Ok(Self::Version(version));
        }
        let is_name =
            text.bytes().all(|byte| byte.is_ascii_alphanumeric()) && (1..=PART_BYTES_MAX).contains(&text.len());
        is_name.then(|| Self::Part(text.to_owned())).ok_or(NotAtLeast)
    }
}

impl From<AtLeast> for String {
    fn from(wanted: AtLeast) -> Self {
        wanted.to_string()
    }
}

impl TryFrom<String> for AtLeast {
    type Error = NotAtLeast;

    fn try_from(text: String) -> Result<Self, NotAtLeast> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_or_the_name_of_a_part_is_understood_and_nothing_else() {
        let version = AtLeast::Version(DataVersion::of_unknown_age("x"));
        let part = AtLeast::Part("0123456789012345678901234567890123456789".to_owned());
        for wanted in [version, part] {
            assert_eq!(wanted.to_string().parse(), Ok(wanted.clone()));
            let headers = HeaderMap::from_iter([(SECOND_OPINION, wanted.to_value()), (AT_LEAST, wanted.to_value())]);
            assert_eq!(AtLeast::lacking(&headers), Some(wanted.clone()));
            assert_eq!(AtLeast::demanded(&headers), Ok(Some(wanted)));
        }
        for text in ["", "a b", "--upload-pack=x", "1.2-3", &"a".repeat(PART_BYTES_MAX + 1)] {
            assert_eq!(text.parse::<AtLeast>(), Err(NotAtLeast), "{text}");
        }
        let nameless = HeaderMap::from_iter([(SECOND_OPINION, HeaderValue::from_static("?1"))]);
        assert_eq!(AtLeast::lacking(&nameless), None);
    }
}
