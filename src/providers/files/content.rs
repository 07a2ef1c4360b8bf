//! The content of an object, and what a source reports about it.

use std::{
    collections::BTreeMap,
    time::{SystemTime, UNIX_EPOCH},
};

use crate::providers::parts::Arriving;

/// What the source reports about an object without its content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Metadata {
    /// In bytes; `None` if the source does not know it before the end.
    pub(crate) size: Option<u64>,
    /// Seconds since the Unix epoch; 0 if the source does not report it.
    pub(crate) modified: u64,
    /// A value that changes with the content; empty if the source reports none.
    pub(crate) validator: String,
}

impl Metadata {
    /// Returns whether this proves that the object has not changed since `held` was recorded.
    pub(super) fn matches(&self, held: &Self) -> bool {
        !self.validator.is_empty()
            && (self.size.is_none() || self.size == held.size)
            && (self.modified, &self.validator) == (held.modified, &held.validator)
    }
}

/// An object as it arrives from a source.
pub(crate) struct Content {
    pub(crate) metadata: Metadata,
    pub(crate) representation: Representation,
    pub(crate) bytes: Arriving<'static>,
}

/// What a source reports about the representation of an object.
#[derive(Debug, Default)]
pub(crate) struct Representation {
    pub(crate) content_type: Option<String>,
    /// Whether the content type is specific to this object, and not what a store reports for all
    /// objects.
    pub(crate) is_exact: bool,
    /// Further HTTP headers, by their names in lower case: the encoding, how long it may be cached.
    pub(crate) headers: BTreeMap<String, String>,
}

/// Seconds since the Unix epoch.
pub(crate) fn seconds_of(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
