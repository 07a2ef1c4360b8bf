//! A value or an absence, with its age.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use tokio::time::Instant;

use super::codec::Value;
use crate::{
    core::app::Reload,
    encoding::{fields::Fields, value::Format},
};

#[derive(Clone)]
pub(super) struct Entry {
    pub(super) value: Option<Value>,
    pub(super) format: Format,
    pub(super) received: Instant,
    pub(super) age_when_received: Duration,
    pub(super) ttl: Duration,
    /// Whether the loader has set the `ttl`.
    pub(super) has_own_ttl: bool,
    /// The memory of `value` and `original`.
    pub(super) value_bytes: u64,
    /// What a peer has sent, if this node's type lacks some of it.
    pub(super) original: Option<Arc<Encoded>>,
    /// Added by the first read that wants a newer value.
    pub(super) reload: Option<Arc<Mutex<Reload>>>,
    /// Whether it stands in for a load that has failed or is slow. Never set in the store.
    pub(super) is_fallback: bool,
    /// Whether it comes from a peer that sees another group, and so may lack an invalidation. Never set in the store.
    pub(super) is_foreign: bool,
}

/// A value as its loader's node has encoded it.
#[derive(Clone)]
pub(super) struct Encoded {
    pub(super) bytes: Bytes,
    pub(super) fields: Fields,
}

impl Entry {
    /// Creates an entry of age zero that is not weighed yet. An absence is `encoded` as nothing.
    pub(super) fn new(value: Option<Value>, encoded: &[u8], own_ttl: Option<Duration>, default_ttl: Duration) -> Self {
        Self {
            value,
            format: Format::of(encoded).unwrap_or(Format::Cbor),
            received: Instant::now(),
            age_when_received: Duration::ZERO,
            ttl: own_ttl.unwrap_or(default_ttl),
            has_own_ttl: own_ttl.is_some(),
            value_bytes: 0,
            original: None,
            reload: None,
            is_fallback: false,
            is_foreign: false,
        }
    }

    pub(super) fn age(&self, now: Instant) -> Duration {
        self.age_when_received.saturating_add(now.saturating_duration_since(self.received))
    }

    pub(super) fn is_fresh(&self, now: Instant) -> bool {
        self.age(now) < self.ttl
    }

    /// Returns when the entry will have been expired for `grace`, unless that is never.
    pub(super) fn useless_from(&self, grace: Duration) -> Option<Instant> {
        self.received.checked_add(self.ttl.checked_add(grace)?.saturating_sub(self.age_when_received))
    }

    pub(super) fn into_fallback(self) -> Self {
        Self { is_fallback: true, ..self }
    }
}
