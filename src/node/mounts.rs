//! Gives mirrors access to their node.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use async_trait::async_trait;
use http::{Request, Response};

use crate::{
    client::Client,
    key::{Key, NodeName},
    provider::{Body, Cluster, UpdateError},
    request::route,
    route_error::{Attempt, AttemptError, RouteError},
    runtime::Shared,
};

const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Attaches the mirrors of the node's provider.
pub(super) fn attach(shared: &Arc<Shared>) {
    let handle = Arc::new(Handle { node: shared.context.name.clone(), shared: Arc::downgrade(shared) });
    for mount in shared.context.provider.iter().flat_map(|provider| provider.mounts()) {
        mount.0.attach(handle.clone());
    }
}

struct Handle {
    node: NodeName,
    /// Weak, because the node owns the provider.
    shared: Weak<Shared>,
}

impl Handle {
    /// Returns the node, unless the origin of `key` has asked it to wait.
    fn unless_rate_limited(&self, key: &Key) -> Result<Arc<Shared>, UpdateError> {
        let shared = self.shared.upgrade().ok_or_else(|| later(RETRY_AFTER))?;
        shared.routing.origins.rate_limit(key).map_or(Ok(shared), |after| Err(later(after)))
    }
}

fn later(after: Duration) -> UpdateError {
    UpdateError::Later { reason: "the origin's rate or concurrency limit is reached".to_owned(), after }
}

#[async_trait]
impl Cluster for Handle {
    fn node(&self) -> &NodeName {
        &self.node
    }

    fn unix_ms(&self) -> u64 {
        self.shared.upgrade().map_or(0, |shared| shared.context.world.unix_ms())
    }

    fn is_held(&self, key: &Key) -> bool {
        self.shared.upgrade().is_some_and(|shared| !shared.lookup.ready_holders(key).is_empty())
    }

    fn is_held_or_fetching(&self, key: &Key) -> bool {
        self.shared.upgrade().is_some_and(|shared| Client::new(shared).is_held_or_fetching(key))
    }

    fn is_pinned(&self, key: &Key) -> bool {
        self.shared.upgrade().is_some_and(|shared| shared.lookup.policy.pinned(key).is_some())
    }

    fn member_without(&self, name: &str) -> Option<NodeName> {
        let view = self.shared.upgrade()?.lookup.view.snapshot();
        let mut owners = view.alive().filter(|member| member.is_eligible());
        owners.find(|member| !member.serves.has_mirror(name)).map(|member| member.name.clone())
    }

    async fn request(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, RouteError> {
        let Some(shared) = self.shared.upgrade() else {
            let error = AttemptError::Refused("the node has stopped".to_owned());
            let attempts = vec![Attempt::new(self.node.clone(), error)];
            return Err(RouteError::Failed { key: key.clone(), attempts, retry_after: RETRY_AFTER });
        };
        route(&shared, key, request).await
    }

    async fn pace(&self, key: &Key) -> Result<(), UpdateError> {
        let shared = self.unless_rate_limited(key)?;
        let delay = shared.routing.origins.reserve(key, shared.context.config.request_patience);
        tokio::time::sleep(delay.ok_or_else(|| later(RETRY_AFTER))?).await;
        Ok(())
    }
}
