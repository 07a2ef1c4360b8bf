//! The provider of a member that only runs actors or caches.

use async_trait::async_trait;
use futures::stream::{self, BoxStream, StreamExt};
use http::{Request, Response};

use crate::{
    key::Key,
    provider::{Body, Provider, ProviderError, ServeError, UpdateContext, UpdateError},
};

/// Stores nothing. The member announces that, so it does not become the owner of a key.
pub(super) struct NoData;

#[async_trait]
impl Provider for NoData {
    async fn has(&self, _: &Key) -> Result<bool, ProviderError> {
        Ok(false)
    }

    fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
        stream::empty().boxed()
    }

    async fn update(&self, _: &Key, _: UpdateContext) -> Result<(), UpdateError> {
        Err(UpdateError::Failed("this node has no provider".to_owned()))
    }

    async fn remove(&self, _: &Key) -> Result<(), ProviderError> {
        Ok(())
    }

    async fn serve(&self, _: &Key, _: Request<Body>) -> Result<Response<Body>, ServeError> {
        Err(ServeError::NotHeld)
    }
}
