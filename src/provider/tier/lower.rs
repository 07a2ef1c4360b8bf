//! The upstream side: what a lower tier requests, and the age that it is told. Pure.

use std::time::Duration;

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
        Some(Self { chain, max_age: crate::provider::expiry::seconds(headers, "max-age") })
    }

    pub(crate) fn of(request: &Parts) -> Option<&Self> {
        request.extensions.get()
    }
}

/// Adds [`AGE_MS`] to the response if `request` comes from a lower tier.
pub(crate) fn report_age(request: &Parts, response: &mut HeaderMap, age: Duration) {
    if LowerTier::of(request).is_some() {
        response.insert(AGE_MS, u64::try_from(age.as_millis()).unwrap_or(u64::MAX).into());
    }
}
