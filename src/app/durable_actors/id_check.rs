//! Refuses an id whose fields differ from those of the stored ids, because its actor would start empty.
//!
//! A node checks each type and [shape](IdShape) once. Before a call or a watch it asks a host, and before a message it reads its own
//! store. A message from a transaction is sent without a node, so the receiver's host checks it before the handler runs.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
};

use ciborium::Value;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    monitor::Monitor,
    store::{MessageStore, StateId},
};
use crate::{
    app::{
        common::{
            Retry,
            calls::{self, Call, WhenFull},
        },
        key_actors::{IdType, Protocol, check_type, group, key_of},
    },
    client::Client,
    core::membership::Capability,
    encoding::id_shape::{IdShape, Likeness, fields_of},
    key::Key,
    util::single_flight::SingleFlight,
};

const PAGE_IDS: usize = 500;
/// The search reads the page after the id itself, and then up to this many pages from the start. The first page usually has a matching id.
const PAGES_MAX: usize = 200;

/// A usable id.
pub(super) struct Address {
    pub(super) key: Key,
    /// Set if the id has fields.
    pub(super) check: Option<IdCheck>,
}

/// Asks whether the stored ids of a type allow the id that is the key of this call.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct IdCheck {
    shape: IdShape,
    /// See [`Durable::FORMER_ID_FIELDS`](super::Durable::FORMER_ID_FIELDS).
    former_fields: Vec<String>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum IdVerdict {
    /// The verdict holds for all ids of the same shape.
    Allowed,
    Refused {
        fields: String,
        stored_fields: String,
    },
}

/// Why an id is not used.
#[derive(Debug, thiserror::Error)]
pub(super) enum IdError {
    #[error(
        "the id has the fields {fields}, but the stored ids have {stored_fields}, so its actor would start empty; restore the fields \
         and their order, or if that is intended, declare `const FORMER_ID_FIELDS: &[&str] = &[{stored_fields:?}]`"
    )]
    Changed { fields: String, stored_fields: String },
    /// A retry may help.
    #[error("cannot compare the id with the stored ones: {0}")]
    Unchecked(String),
}

impl Call for IdCheck {
    type Reply = Result<IdVerdict, String>;
    const METHOD: &'static str = "check-id";
}

/// What a node has read of the ids in its store.
#[derive(Default)]
pub(super) struct StoredIds {
    /// The stored fields that each refused shape differs from.
    refused: Mutex<BTreeMap<(&'static str, IdCheck), String>>,
    scans: SingleFlight<(&'static str, IdCheck), Result<Option<String>, String>>,
}

impl Address {
    pub(super) fn new(
        client: &Client,
        actor: &'static str,
        former_fields: &[&str],
        id: &(impl IdType + ?Sized),
    ) -> Result<Self, String> {
        let (key, shape) = key_of(client, actor, id)?;
        Ok(Self { key, check: shape.and_then(|shape| IdCheck::unless_passed(client, actor, shape, former_fields)) })
    }
}

impl IdCheck {
    fn unless_passed(client: &Client, actor: &'static str, shape: IdShape, former_fields: &[&str]) -> Option<Self> {
        if allowed(client).get(actor).is_some_and(|shapes| shapes.contains(&shape)) {
            return None;
        }
        Some(Self::new(shape, former_fields))
    }

    pub(super) fn new(shape: IdShape, former_fields: &[&str]) -> Self {
        Self { shape, former_fields: former_fields.iter().map(|fields| (*fields).to_owned()).collect() }
    }

    pub(super) fn has_passed(&self, client: &Client, protocol: &Protocol) -> bool {
        allowed(client).get(protocol.name()).is_some_and(|shapes| shapes.contains(&self.shape))
    }

    /// Asks a host to check the id, unless its shape has passed before. Hosts of release 0.7.0 lack this check.
    pub(super) async fn at_host(&self, client: &Client, protocol: &'static Protocol, key: &Key) -> Result<(), IdError> {
        let shared = client.shared();
        let deadline = Instant::now() + shared.context.config.request_timeout;
        let service = protocol.service_id();
        let mut retry = Retry::default();
        while !self.has_passed(client, protocol) {
            let group = group(protocol, client);
            let failure = match group.hosts(key).find(|node| group.view.supports(node, Capability::GUARDS)) {
                Some(node) => {
                    let to = calls::Address { node, service: &service.name, version: service.version };
                    let limit = deadline.saturating_duration_since(Instant::now());
                    match calls::send(shared, to, key, self, limit, WhenFull::Wait).await {
                        Ok(Ok(verdict)) => return self.conclude(client, protocol, verdict),
                        Ok(Err(reason)) if !group.stores.works_elsewhere(node) => {
                            return Err(IdError::Unchecked(reason));
                        }
                        Ok(Err(reason)) => reason,
                        Err(error) => format!("{node}: {error}"),
                    }
                }
                None if group.hosts(key).next().is_some() => break,
                None => {
                    check_type(client, protocol, &group, key).map_err(|error| IdError::Unchecked(error.to_string()))?;
                    "no node hosts the type".to_owned()
                }
            };
            if Instant::now() >= deadline || shared.context.stop.is_cancelled() {
                return Err(IdError::Unchecked(failure));
            }
            retry.pause(shared).await;
        }
        Ok(())
    }

    /// Remembers a verdict that allows the id.
    pub(super) fn conclude(&self, client: &Client, protocol: &Protocol, verdict: IdVerdict) -> Result<(), IdError> {
        if let IdVerdict::Refused { fields, stored_fields } = verdict {
            return Err(IdError::Changed { fields, stored_fields });
        }
        allowed(client).entry(protocol.name()).or_default().insert(self.shape.clone());
        Ok(())
    }
}

impl StoredIds {
    pub(super) async fn judge(&self, monitor: &Monitor, id: StateId, check: &IdCheck) -> Result<IdVerdict, String> {
        let Ok(store) = monitor.extension() else { return Ok(IdVerdict::Allowed) };
        if monitor.version(&id).await? > 0 {
            return Ok(IdVerdict::Allowed);
        }
        let subject = (id.actor, check.clone());
        let known = self.refused().get(&subject).cloned();
        let stored_fields = match known {
            Some(fields) => Some(fields),
            None => self.scans.join_running(&subject, find_other_fields(monitor, store, &id, check)).await?,
        };
        let Some(stored_fields) = stored_fields else { return Ok(IdVerdict::Allowed) };
        self.refused().insert(subject, stored_fields.clone());
        Ok(IdVerdict::Refused { fields: fields_of(&parse(&id.id)), stored_fields })
    }

    fn refused(&self) -> MutexGuard<'_, BTreeMap<(&'static str, IdCheck), String>> {
        self.refused.lock().expect("no panic under this lock")
    }
}

/// Returns the fields of a stored id whose fields differ from those of `id`. Returns `None` if any stored id has the same fields as `id`.
async fn find_other_fields(
    monitor: &Monitor,
    store: &dyn MessageStore,
    id: &StateId,
    check: &IdCheck,
) -> Result<Option<String>, String> {
    let mut other_fields = None;
    let mut after = id.clone();
    for number in 0..=PAGES_MAX {
        let page = monitor.request(store.ids(&after, PAGE_IDS)).await?;
        for stored in page.iter().map(|stored| parse(stored)) {
            match check.shape.likeness(&stored) {
                Likeness::Same => return Ok(None),
                Likeness::Different if other_fields.is_none() => {
                    other_fields = Some(fields_of(&stored)).filter(|fields| !check.former_fields.contains(fields));
                }
                Likeness::Different | Likeness::Unknown => {}
            }
        }
        after.id = match page.last() {
            _ if number == 0 => String::new(),
            Some(last) if page.len() == PAGE_IDS => last.clone(),
            _ => break,
        };
    }
    Ok(other_fields)
}

/// Unlike serde_json's own value, this keeps the order of fields.
fn parse(id: &str) -> Value {
    serde_json::from_str(id).unwrap_or(Value::Null)
}

fn allowed(client: &Client) -> MutexGuard<'_, BTreeMap<&'static str, BTreeSet<IdShape>>> {
    client.shared().context.services.allowed_ids.lock().expect("no panic under this lock")
}
