//! Passes values between nodes whose types may differ.
//!
//! | the receiver's type has | the receiver |
//! | --- | --- |
//! | a field that the loader's type lacked | rejects the value, and so loads its own |
//! | fewer fields | keeps the bytes too, and passes on those |

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;
use tracing::debug;

use super::{
    codec::{Value, ValueCodec},
    entry::{Encoded, Entry},
    error::CacheError,
    local::{Loaded, Local},
    messages::{Details, Found, NO_GROUP},
    store::Ticket,
};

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

    fn export(self, entry: &Entry) -> Option<Found> {
        let encoded = match (entry.original.as_deref(), &entry.value) {
            (Some(original), _) => Some(original.clone()),
            (None, Some(value)) => {
                let bytes = (self.codec.encode_in)(entry.format, value).ok()?;
                Some(Encoded { bytes, fields: (self.codec.fields)(value) })
            }
            (None, None) => None,
        };
        let (value, fields) = encoded.map(|encoded| (encoded.bytes, encoded.fields)).unzip();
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
}

impl Local {
    /// Decodes the entry that a peer was `asked` for. It is stored only if the peer sees the same group: otherwise it may not have
    /// met a member that knows of an invalidation.
    pub(super) fn accept(&self, found: Found, asked: Instant, ticket: Option<&Ticket<'_>>) -> Option<Entry> {
        let Found::Entry { value: bytes, age, group, details } = found else { return None };
        let Details { fields, ttl, is_fallback, took_us } = details;
        let decoded = bytes
            .clone()
            .map(|bytes| decode(&self.codec, Encoded { bytes, fields: fields.unwrap_or_default() }))
            .transpose();
        let decoded = decoded.inspect_err(|error| debug!(cache = self.settings.name, error, "a peer has another type"));
        let (value, original) = decoded.ok()?.unzip();
        let in_transit = took_us.map(|took| asked.elapsed().saturating_sub(Duration::from_micros(took)));
        let default_ttl = self.settings.ttl_of(value.as_ref());
        let bytes = bytes.unwrap_or_default();
        let entry = Entry {
            age_when_received: age.saturating_add(in_transit.unwrap_or_default()),
            original: original.flatten().map(Arc::new),
            is_fallback,
            is_foreign: group != self.group().digest,
            ..Entry::new(value, &bytes, ttl, default_ttl)
        };
        let entry = self.weighed(entry, bytes.len());
        if let Some(ticket) = ticket.filter(|_| !entry.is_foreign) {
            self.insert(ticket, &entry);
        }
        Some(entry)
    }
}

/// Returns the value, and its encoding if this node's type cannot reproduce that.
fn decode(codec: &ValueCodec, encoded: Encoded) -> Result<(Value, Option<Encoded>), String> {
    let value = (codec.decode)(&encoded.bytes)?;
    let ours = (codec.fields)(&value);
    if !encoded.fields.include(&ours) {
        return Err("its value lacks a field".to_owned());
    }
    Ok((value, (encoded.fields != ours).then_some(encoded)))
}
