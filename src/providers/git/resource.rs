//! What a key of the git provider names: a repository or an LFS object.

use async_trait::async_trait;
use bytes::Bytes;
use http::{Request, Response};

use crate::{
    key::NodeName,
    provider::{
        Body, DataVersion, Description, ProviderError, ScrubThrottle, ServeError, UpdateContext, UpdateError,
        Validation,
    },
};

/// Who sent a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Caller {
    Client,
    /// Another node, which also sees hidden references.
    Peer,
}

/// The operations on one key that depend on its kind. Undocumented methods are those of [`Provider`](crate::provider::Provider).
#[async_trait]
pub(super) trait Resource: Send + Sync {
    /// Updates the local copy from the origin, and returns whether it changed.
    async fn fetch(&self, context: &UpdateContext) -> Result<bool, UpdateError>;

    /// Updates the local copy from a peer, and returns whether it changed.
    async fn copy_from(&self, peer: &NodeName, context: &UpdateContext) -> Result<bool, UpdateError>;

    /// Starts background work after a successful update.
    fn updated(&self) {}

    /// Succeeds if the origin has the key.
    async fn probe_origin(&self) -> Result<(), UpdateError>;

    async fn serve(&self, caller: Caller, request: Request<Body>) -> Result<Response<Body>, ServeError>;

    async fn serve_part(&self, request: Request<Bytes>) -> Result<Option<Response<Body>>, ServeError>;

    async fn has_part(&self, _part: &str) -> Result<bool, ProviderError> {
        Ok(false)
    }

    /// The default suits immutable content.
    async fn validate(&self) -> Result<Validation, UpdateError> {
        Ok(Validation::Unchanged(self.version().await?.unwrap_or_default()))
    }

    async fn version(&self) -> Result<Option<DataVersion>, ProviderError>;

    async fn verify(&self, throttle: &ScrubThrottle) -> Result<(), ServeError>;

    async fn describe(&self) -> Result<Description, ProviderError>;
}
