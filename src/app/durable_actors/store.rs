//! The interface to the application's database.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;

use crate::provider::BoxError;

/// Names the state of one actor. Both parts are compared byte by byte.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StateId {
    /// The [name](super::Durable::NAME) of its type.
    pub actor: &'static str,
    /// Its id as JSON, of at most 512 bytes.
    pub id: String,
}

/// What a [`Store`] has for one actor.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stored {
    /// 0 if the state was never saved or deleted.
    pub version: u64,
    /// `None` if the state was never saved, or has been deleted.
    pub state: Option<Bytes>,
}

/// Why a write to a [`Store`] has not succeeded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SaveError {
    /// The store has another version. Nothing was written.
    #[error("another instance has changed the state")]
    Conflict,
    /// The write was not sent, or was rejected. It will never take effect.
    #[error("the store has failed: {0}")]
    NotApplied(BoxError),
    /// The write may have taken effect, or may still do so. Use this if in doubt, and for any failure of a write that you have retried.
    #[error("the store has not confirmed the save: {0}")]
    Unknown(BoxError),
}

/// A database with compare-and-swap. Check your own with [`store_suite`](crate::testing::store_suite).
///
/// Each operation must be atomic, and see all writes that have returned, so do not read from a replica or a cache. A version is
/// never used twice for one id, so a deletion keeps the row and its version. Futures are dropped after a quarter of the request timeout.
///
/// After a failure, a host checks the store: it saves the id `"datad-gossip/check"`, which is never stored, and expects version 2^62.
/// That must be a [conflict](SaveError::Conflict) if writes work, and another error if they do not, as on a read-only server.
#[async_trait]
pub trait Store: Send + Sync + 'static {
    /// Returns the state and its version.
    ///
    /// # Errors
    /// The database cannot be read.
    async fn load(&self, id: &StateId) -> Result<Stored, BoxError>;

    /// Durably writes `state` if the version is `expected`, and returns the new version.
    ///
    /// # Errors
    /// See [`SaveError`].
    async fn save(&self, id: &StateId, expected: u64, state: Bytes) -> Result<u64, SaveError>;

    /// Durably removes the state if the version is `expected`, and returns the new version.
    ///
    /// # Errors
    /// See [`SaveError`].
    async fn delete(&self, id: &StateId, expected: u64) -> Result<u64, SaveError>;

    /// Returns only the version. Implement this to confirm reads without a transfer of the state.
    ///
    /// # Errors
    /// The database cannot be read.
    async fn version(&self, id: &StateId) -> Result<u64, BoxError> {
        Ok(self.load(id).await?.version)
    }

    /// Returns a text that is equal for two stores exactly if they hold the same states, or `None` if that is unknown. A node whose
    /// store differs from that of the running hosts does not host. Nodes ask again now and then, and exchange only a hash.
    ///
    /// # Errors
    /// The database cannot be read.
    async fn identity(&self) -> Result<Option<String>, BoxError> {
        Ok(None)
    }
}

#[async_trait]
impl<S: Store + ?Sized> Store for Arc<S> {
    async fn load(&self, id: &StateId) -> Result<Stored, BoxError> {
        (**self).load(id).await
    }

    async fn save(&self, id: &StateId, expected: u64, state: Bytes) -> Result<u64, SaveError> {
        (**self).save(id, expected, state).await
    }

    async fn delete(&self, id: &StateId, expected: u64) -> Result<u64, SaveError> {
        (**self).delete(id, expected).await
    }

    async fn version(&self, id: &StateId) -> Result<u64, BoxError> {
        (**self).version(id).await
    }

    async fn identity(&self) -> Result<Option<String>, BoxError> {
        (**self).identity().await
    }
}
