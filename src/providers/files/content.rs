//! The content and metadata of an object at its source.

use std::{
    collections::BTreeMap,
    time::{SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use futures::{StreamExt, stream};

use super::upstream::Filter;
use crate::{
    provider::{content::Supplier, digest::Digest},
    providers::parts::ByteStream,
};

/// The metadata by which changes are detected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Metadata {
    /// In bytes, if known in advance.
    pub(crate) size: Option<u64>,
    /// Seconds since the Unix epoch; 0 if the source does not report it.
    pub(crate) modified: u64,
    /// An `ETag`, a date or similar. Empty if the source reports none.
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
    pub(crate) bytes: ByteStream<'static>,
}

/// The result of a conditional read.
pub(crate) enum Compared {
    Changed(Content),
    /// Has the headers of a 304 response.
    Unchanged(Representation),
}

impl From<Bytes> for Content {
    fn from(bytes: Bytes) -> Self {
        let metadata = Metadata { size: Some(bytes.len() as u64), modified: 0, validator: String::new() };
        Self { metadata, representation: Representation::default(), bytes: stream::iter([Ok(bytes)]).boxed() }
    }
}

impl Content {
    /// Applies the filter, if there is one.
    pub(super) fn filtered(mut self) -> Self {
        match self.representation.filter.take() {
            Some(Filter(filter)) => Self { bytes: filter(self.bytes), ..self },
            None => self,
        }
    }
}

/// The headers that describe an object's content.
#[derive(Debug, Default)]
pub(crate) struct Representation {
    pub(crate) content_type: Option<String>,
    /// Whether the content type is deliberate, rather than a store's default.
    pub(crate) is_exact: bool,
    /// Whether the source announces that it serves byte ranges.
    pub(crate) accepts_ranges: bool,
    /// Other headers, such as `content-encoding`, by lowercase name.
    pub(crate) headers: BTreeMap<String, String>,
    /// The step that a whole download has yet to pass through.
    pub(crate) filter: Option<Filter>,
    /// The digest that the filter verifies.
    pub(crate) digest: Option<Digest>,
    /// Replaces the `ETag` in the keys of its blocks.
    pub(crate) supplier: Option<Supplier>,
}

/// Converts a time to seconds since the Unix epoch.
pub(crate) fn seconds_of(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}
