//! Passes values between nodes whose types may differ.
//!
//! | the receiver's type has | the receiver |
//! | --- | --- |
//! | a field that the loader's type lacked | rejects the value, and so loads its own |
//! | fewer fields | keeps the bytes too, and passes on those |

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::time::Instant;
use tracing::debug;

use super::{
    codec::{Value, ValueCodec},
    entry::{Encoded, Encoding, Entry},
    error::CacheError,
    local::{Loaded, Local},
    messages::{Details, Found, NO_GROUP},
    store::Ticket,
};
use crate::encoding::fields::Fields;

/// What a node has noted when a call arrived.
#[derive(Clone, Copy)]
pub(super) struct Arrival {
    pub(super) at: Instant,
    pub(super) group: u64,
    pub(super) codec: ValueCodec,
}

impl Arrival {
    pub(super) fn reply(self, loaded: Loaded) -> Found {
        match loaded {
            Ok(entry) => self.export(&entry).unwrap_or(Found::Nothing),
            Err(CacheError::Loader { node, reason }) => Found::Failed { node, reason },
            Err(_) => Found::Nothing,
        }
    }

    pub(super) fn export(self, entry: &Entry) -> Option<Found> {
        let encoded = entry.value.as_ref().map(|value| self.encode(entry, value)).transpose().ok()?;
        let (value, fields) = encoded.unzip();
        let now = Instant::now();
        let details = Details {
            fields,
            ttl: entry.has_own_ttl.then_some(entry.ttl),
            is_fallback: entry.is_fallback,
            took_us: Some((now - self.at).as_micros() as u64),
        };
        Some(Found::Entry {
            value,
            age: entry.age(now),
            group: if entry.is_foreign { NO_GROUP } else { self.group },
            details,
        })
    }

    fn encode(self, entry: &Entry, value: &Value) -> Result<(Bytes, Fields), String> {
        let count_fields = || (self.codec.fields)(value);
        match entry.encoding.get() {
            Some(encoded) => Ok((encoded.bytes.clone(), encoded.fields.get_or_init(count_fields).clone())),
            None => Ok(((self.codec.encode_in)(entry.format, value)?, count_fields())),
        }
    }
}

impl Local {
    /// Decodes the entry that a peer was `asked` for. It is stored only if the peer sees the same group: otherwise it may not have
    /// met a member that knows of an invalidation.
    pub(super) fn accept(&self, found: Found, asked: Instant, ticket: Option<&Ticket<'_>>) -> Option<Entry> {
        let in_transit = found.in_transit(asked);
        let entry = self.import(found, in_transit)?;
        if let Some(ticket) = ticket.filter(|_| !entry.is_foreign) {
            self.insert(ticket, &entry);
        }
        Some(entry)
    }

    /// Decodes a peer's entry, which has spent at most `in_transit` on its way.
    pub(super) fn import(&self, found: Found, in_transit: Duration) -> Option<Entry> {
        let Found::Entry { value: bytes, age, group, details } = found else { return None };
        let Details { fields, ttl, is_fallback, .. } = details;
        let decoded = bytes.clone().map(|bytes| decode(&self.codec, bytes, fields.unwrap_or_default())).transpose();
        let decoded = decoded.inspect_err(|error| debug!(cache = self.settings.name, error, "a peer has another type"));
        let (value, encoding) = decoded.ok()?.unzip();
        let default_ttl = self.settings.ttl_of(value.as_ref());
        let bytes = bytes.unwrap_or_default();
        let mut entry = Entry {
            age_when_received: age.saturating_add(in_transit),
            is_fallback,
            is_foreign: group != self.group().digest,
            ..Entry::new(value, &bytes, ttl, default_ttl)
        };
        if let Some(encoding) = encoding {
            entry.encoding = encoding;
        }
        Some(self.weighed(entry))
    }
}

/// Returns the value and its encoding. The store keeps the encoding if this node's type cannot reproduce it.
fn decode(codec: &ValueCodec, bytes: Bytes, fields: Fields) -> Result<(Value, Encoding), String> {
    let value = (codec.decode)(&bytes)?;
    let ours = (codec.fields)(&value);
    if !fields.include(&ours) {
        return Err("its value lacks a field".to_owned());
    }
    let kind = if fields == ours { Encoding::New } else { Encoding::Original };
    Ok((value, kind(Arc::new(Encoded { bytes, fields: fields.into() }))))
}
