//! The database as the store of durable actors.

use async_trait::async_trait;
use bytes::Bytes;
use datad_gossip::{
    durable_actors::{self, SaveError, StateId, Stored},
    provider::BoxError,
};

use super::{connection::StoreError, store::Store};

#[async_trait]
impl durable_actors::Store for Store {
    async fn load(&self, id: &StateId) -> Result<Stored, BoxError> {
        let row = self.row(&row_name(id)).await?;
        Ok(Stored { version: row.version, state: row.value })
    }

    async fn save(&self, id: &StateId, expected: u64, state: Bytes) -> Result<u64, SaveError> {
        self.put_if(&row_name(id), expected, &state).await.map_err(classify)
    }

    async fn delete(&self, id: &StateId, expected: u64) -> Result<u64, SaveError> {
        self.delete_if(&row_name(id), expected).await.map_err(classify)
    }

    async fn identity(&self) -> Result<Option<String>, BoxError> {
        Ok(Some("the simulated database".to_owned()))
    }
}

fn row_name(id: &StateId) -> String {
    format!("durable/{}/{}", id.actor, id.id)
}

fn classify(error: StoreError) -> SaveError {
    match error {
        StoreError::Conflict => SaveError::Conflict,
        StoreError::Refused => SaveError::NotApplied(error.into()),
        StoreError::ConnectionLost => SaveError::Unknown(error.into()),
    }
}
