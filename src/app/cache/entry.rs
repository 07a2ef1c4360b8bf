//! A value or an absence, with its age.

use std::{
    sync::{Arc, Mutex, OnceLock, Weak},
    time::Duration,
};

use bytes::Bytes;
use tokio::time::Instant;

use super::{
    codec::Value,
    messages::{Get, Purpose},
};
use crate::{
    core::app::{Reload, Stamps},
    encoding::{fields::Fields, value::Format},
};

/// A smaller encoding gets no weak reference in the store, because the reference keeps about 100 bytes allocated.
const REMEMBERED_BYTES_MIN: usize = 4 << 10;

#[derive(Clone)]
pub(super) struct Entry {
    pub(super) value: Option<Value>,
    pub(super) format: Format,
    pub(super) encoded_bytes: u32,
    pub(super) received: Instant,
    pub(super) age_when_received: Duration,
    pub(super) ttl: Duration,
    /// Whether the loader has set the `ttl`.
    pub(super) has_own_ttl: bool,
    /// The memory of `value`, and of its encoding if that is [kept](Encoding::Original).
    pub(super) value_bytes: u64,
    pub(super) encoding: Encoding,
    /// Added by the first read that wants a newer value.
    pub(super) reload: Option<Arc<Mutex<Reload>>>,
    /// Whether it stands in for a load that has failed or is slow. Never set in the store.
    pub(super) is_fallback: bool,
    /// Whether it comes from a peer that sees another group, and so may lack an invalidation. Never set in the store.
    pub(super) is_foreign: bool,
}

/// The encoded form of a value, which a node can send to peers without encoding the value again.
#[derive(Clone)]
pub(super) enum Encoding {
    /// The bytes that a peer has sent. They are kept because this node's type lacks some of their fields.
    Original(Arc<Encoded>),
    /// Shared by all readers that wait for the value. The store has `Earlier` instead.
    New(Arc<Encoded>),
    /// A weak reference to a `New` encoding, which lasts for as long as one of its readers holds it.
    Earlier(Weak<Encoded>),
}

/// A value as its loader's node has encoded it.
pub(super) struct Encoded {
    pub(super) bytes: Bytes,
    /// The fields of the value. They are counted when a peer first needs the value.
    pub(super) fields: OnceLock<Fields>,
}

/// A value that this node has loaded for the cluster.
#[derive(Clone)]
pub(super) struct NewValue {
    pub(super) id: Bytes,
    pub(super) entry: Entry,
    /// The stamps of the replicas from before the load began.
    pub(super) stamps: Arc<Stamps>,
}

impl Encoding {
    pub(super) fn get(&self) -> Option<Arc<Encoded>> {
        match self {
            Self::Original(encoded) | Self::New(encoded) => Some(encoded.clone()),
            Self::Earlier(encoded) => encoded.upgrade(),
        }
    }

    /// Returns the form for the store.
    pub(super) fn to_stored(&self) -> Self {
        match self {
            Self::New(encoded) if encoded.bytes.len() >= REMEMBERED_BYTES_MIN => Self::Earlier(Arc::downgrade(encoded)),
            Self::New(_) => Self::Earlier(Weak::new()),
            other => other.clone(),
        }
    }
}

impl Entry {
    /// Creates an entry of age zero that is not weighed yet. An absence is `encoded` as nothing.
    pub(super) fn new(value: Option<Value>, encoded: &[u8], own_ttl: Option<Duration>, default_ttl: Duration) -> Self {
        Self {
            value,
            format: Format::of(encoded).unwrap_or(Format::Cbor),
            encoded_bytes: u32::try_from(encoded.len()).unwrap_or(u32::MAX),
            received: Instant::now(),
            age_when_received: Duration::ZERO,
            ttl: own_ttl.unwrap_or(default_ttl),
            has_own_ttl: own_ttl.is_some(),
            value_bytes: 0,
            encoding: Encoding::Earlier(Weak::new()),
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

    /// Returns whether it is recent enough for `get`.
    pub(super) fn satisfies(&self, get: &Get) -> bool {
        let age = self.age(Instant::now());
        age < self.ttl && !matches!(get.purpose, Purpose::Refresh(max_age) if age >= max_age)
    }

    /// Returns when the entry will have been expired for `grace`, unless that is never.
    pub(super) fn useless_from(&self, grace: Duration) -> Option<Instant> {
        self.received.checked_add(self.ttl.checked_add(grace)?.saturating_sub(self.age_when_received))
    }

    pub(super) fn into_fallback(self) -> Self {
        Self { is_fallback: true, ..self }
    }
}
