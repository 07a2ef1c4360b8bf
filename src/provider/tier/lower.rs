//! The upstream side: what a lower tier requests, and the age that it is told. Pure.

use std::time::Duration;

use headers::{CacheControl, HeaderMapExt};
use http::{HeaderMap, request::Parts};

use super::chain::{CDN_LOOP, Chain};
use crate::provider::header_names::AGE_MS;

/// A request extension: the client is a node of a lower tier.
#[derive(Debug, Clone, Default)]
pub(crate) struct LowerTier {
    pub(crate) chain: Chain,
    pub(crate) max_age: Option<Duration>,
}

impl LowerTier {
    pub(crate) fn parse(headers: &HeaderMap) -> Option<Self> {
        let chain = Chain::parse(headers, &CDN_LOOP)?;
        Some(Self { chain, max_age: headers.typed_get::<CacheControl>().and_then(|control| control.max_age()) })
    }

    pub(crate) fn of(request: &Parts) -> Option<&Self> {
        request.extensions.get()
    }

    /// Lowers `max_age` to that of the tier that sent `request`, if any.
    pub(crate) fn limit(request: &Parts, max_age: Duration) -> Duration {
        Self::of(request).and_then(|tier| tier.max_age).map_or(max_age, |limit| limit.min(max_age))
    }
}

/// Adds [`AGE_MS`] to the response if `request` comes from a lower tier.
pub(crate) fn report_age(request: &Parts, response: &mut HeaderMap, age: Duration) {
    if LowerTier::of(request).is_some() {
        response.insert(AGE_MS, u64::try_from(age.as_millis()).unwrap_or(u64::MAX).into());
    }
}
