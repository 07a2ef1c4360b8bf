//! The parts of the running shop that can fail: its payment API, one node's way to the database, and a counter in memory.

use std::{sync::Arc, time::Duration};

use anyhow::ensure;
use bytes::Bytes;
use datad_gossip::{
    actor,
    durable_actors::{MessageId, MessageStore, SaveError, SqliteStore, StateId, Store, Stored},
    provider::{BoxError, async_trait},
};
use tokio::sync::watch;

use super::shop::PaymentApi;

pub(crate) const HUNG_CARD: u64 = 11;
pub(crate) const BUSY_CARD: u64 = 12;
pub(crate) const INVALID_CARD: u64 = 13;

pub(crate) const FAULTS: [(&str, &str); 7] = [
    ("hang", "the payment API does not answer for one card"),
    ("database", "node-2 loses its database"),
    ("poison", "a charge that always fails"),
    ("overload", "300 charges of one card, at one a second"),
    ("catalog", "the loader of a cache fails"),
    ("crash", "an actor in memory panics, and loses its state"),
    ("repair", "ends the faults, except for the poison"),
];

#[derive(Default)]
pub(crate) struct Faults {
    pub(crate) is_api_hung: watch::Sender<bool>,
    pub(crate) is_database_down: watch::Sender<bool>,
    pub(crate) is_card_slow: watch::Sender<bool>,
    pub(crate) is_catalog_down: watch::Sender<bool>,
}

impl Faults {
    pub(crate) fn repair(&self) {
        for fault in [&self.is_api_hung, &self.is_database_down, &self.is_card_slow, &self.is_catalog_down] {
            fault.send_replace(false);
        }
    }
}

pub(crate) struct Payments(pub(crate) Arc<Faults>);

#[async_trait]
impl PaymentApi for Payments {
    async fn charge(&self, _: MessageId, account: u64, _: u64) -> anyhow::Result<bool> {
        ensure!(account != INVALID_CARD, "the payment API returns 400: <b>invalid card</b>");
        if account == HUNG_CARD {
            self.0.is_api_hung.subscribe().wait_for(|is_hung| !is_hung).await?;
        }
        if account == BUSY_CARD && *self.0.is_card_slow.borrow() {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Ok(true)
    }
}

/// One node's way to the database.
#[derive(Clone)]
pub(crate) struct Connection {
    pub(crate) store: SqliteStore,
    /// Set at the node that can lose it.
    pub(crate) faults: Option<Arc<Faults>>,
}

impl Connection {
    fn open(&self) -> Result<&SqliteStore, BoxError> {
        let is_down = self.faults.as_ref().is_some_and(|faults| *faults.is_database_down.borrow());
        if is_down { Err("connection refused".into()) } else { Ok(&self.store) }
    }
}

#[async_trait]
impl Store for Connection {
    async fn load(&self, id: &StateId) -> Result<Stored, BoxError> {
        self.open()?.load(id).await
    }

    async fn save(&self, id: &StateId, expected: u64, state: Bytes) -> Result<u64, SaveError> {
        self.open().map_err(SaveError::NotApplied)?.save(id, expected, state).await
    }

    async fn delete(&self, id: &StateId, expected: u64) -> Result<u64, SaveError> {
        self.open().map_err(SaveError::NotApplied)?.delete(id, expected).await
    }

    async fn identity(&self) -> Result<Option<String>, BoxError> {
        self.open()?.identity().await
    }

    fn messages(&self) -> Option<&dyn MessageStore> {
        self.store.messages()
    }
}

/// Counts the visits of a page, in memory.
#[derive(Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Visits(u64);

#[actor(name = "shop-visits", id = str)]
impl Visits {
    pub(crate) async fn count(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }

    pub(crate) async fn crash(&self) {
        panic!("the counter has a bug");
    }
}
