//! The upstream side: what a lower tier requests, and the age that it is told. Pure.

use std::time::Duration;

use http::{HeaderMap, request::Parts};

use super::chain::{CDN_LOOP, Chain};
use crate::provider::header_names::{AGE_MS, PROGRESS, WANT_DIGEST};

/// A request extension: the client is a node of a lower tier.
#[derive(Debug, Clone, Default)]
pub(crate) struct LowerTier {
    pub(crate) chain: Chain,
    pub(crate) max_age: Option<Duration>,
    pub(crate) wants_digest: bool,
    /// Whether it asks only for the [progress](super::Progress) of another request.
    pub(crate) wants_progress: bool,
}

impl LowerTier {
    pub(crate) fn parse(headers: &HeaderMap) -> Option<Self> {
        let chain = Chain::parse(headers, &CDN_LOOP)?;
        let max_age = crate::provider::expiry::seconds(headers, "max-age");
        let wants_digest = headers.contains_key(WANT_DIGEST);
        let wants_progress = headers.contains_key(PROGRESS);
        Some(Self { chain, max_age, wants_digest, wants_progress })
    }

    pub(crate) fn of(request: &Parts) -> Option<&Self> {
        request.extensions.get()
    }

    /// Returns whether `request` asks for the digest of its response.
    pub(crate) fn wants_digest(request: &Parts) -> bool {
        Self::of(request).is_some_and(|tier| tier.wants_digest)
    }
}

/// Adds [`AGE_MS`] to the response if `request` comes from a lower tier.
pub(crate) fn report_age(request: &Parts, response: &mut HeaderMap, age: Duration) {
    if LowerTier::of(request).is_some() {
        response.insert(AGE_MS, u64::try_from(age.as_millis()).unwrap_or(u64::MAX).into());
    }
}
