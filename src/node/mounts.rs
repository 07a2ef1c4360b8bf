//! Gives mirrors access to their node.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response};
use tracing::warn;

use crate::{
    client::Client,
    core::{
        membership::{Capability, OriginProblemKind},
        refresh::Verdict,
    },
    key::{Key, NodeName},
    operations::{answers, blocks, key_sets, pull, survey::survey},
    provider::{Answer, Body, Cluster, UpdateError, deny::DenyList},
    request::{blocks::report_corrupt, derived, route},
    route_error::{Attempt, AttemptError, RouteError},
    runtime::{Shared, denials::check_denied, nested::without_slot, ports::registry::Which},
};

/// A client waits for the survey, and this many probes usually decide it.
const SURVEY_CONCURRENCY: usize = 17;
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

    fn deny_rules(&self) -> Arc<DenyList> {
        self.shared.upgrade().map(|shared| shared.lookup.policy.denied.load_full()).unwrap_or_default()
    }

    fn check_denied(&self, key: &Key) -> Result<(), RouteError> {
        self.shared.upgrade().map_or(Ok(()), |shared| check_denied(&shared.context, &shared.lookup, key))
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
        shared.context.require_online()?;
        let delay = shared.routing.origins.reserve(key, shared.context.config.request_patience);
        tokio::time::sleep(delay.ok_or_else(|| later(RETRY_AFTER))?).await;
        Ok(())
    }

    fn validation_timeout(&self) -> Duration {
        self.shared.upgrade().map(|shared| shared.context.config.validation_wait()).unwrap_or_default()
    }

    fn supports_revisions(&self) -> bool {
        self.shared.upgrade().is_some_and(|shared| shared.lookup.view.load().all_support(Capability::REVISIONS))
    }

    fn is_peers_origin(&self, fingerprint: &str) -> bool {
        let Some(shared) = self.shared.upgrade() else { return false };
        shared.gossip.settings.snapshot().iter().any(|difference| difference.there.contains(fingerprint))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        if let Some(shared) = self.shared.upgrade() {
            shared.context.spawn(task);
        }
    }

    fn share(&self, key: &Key, answer: Option<Answer>) {
        if let Some(shared) = self.shared.upgrade() {
            answers::share(&shared, key, answer.as_ref());
        }
    }

    async fn recall(&self, key: &Key) -> Option<Answer> {
        answers::recall(&*self.shared.upgrade()?, key).await
    }

    async fn mutable_children(&self, key: &Key) -> Vec<Key> {
        let Some(shared) = self.shared.upgrade() else { return Vec::new() };
        key_sets::mutable_children(&shared.as_ref().into(), key).await
    }

    async fn has_vanished(&self, missing: &Key) -> bool {
        let Some(shared) = self.shared.upgrade() else { return true };
        let parts = shared.as_ref().into();
        let activity = shared.as_ref().into();
        survey(&parts, &activity, missing, SURVEY_CONCURRENCY).await == Some(Verdict::Vanished)
    }

    async fn held_keys(&self, prefix: &str) -> Vec<Key> {
        let Some(shared) = self.shared.upgrade() else { return Vec::new() };
        key_sets::find(&shared.as_ref().into(), Which::All, prefix, usize::MAX, |key| self.is_held(key))
            .await
            .unwrap_or_default()
    }

    async fn is_complete(&self, key: &Key) -> bool {
        let Some(shared) = self.shared.upgrade() else { return false };
        blocks::is_complete(&shared, key).await
    }

    async fn store(&self, key: &Key, content: Bytes) -> bool {
        let Some(shared) = self.shared.upgrade() else { return false };
        derived::store(&shared, key, content).await
    }

    fn supports_content(&self) -> bool {
        self.shared.upgrade().is_some_and(|shared| shared.lookup.view.load().all_support(Capability::CONTENT))
    }

    fn has_own_settings(&self, key: &Key) -> bool {
        let Some(shared) = self.shared.upgrade() else { return false };
        let present = shared.context.present.borrow();
        let mut prefixes = present.upstreams.keys().chain(shared.context.config.prefix_replicas.keys());
        prefixes.any(|prefix| prefix.trim_end_matches('/').contains('/') && key.as_str().starts_with(prefix))
    }

    fn link_of(&self, name: &Key) -> Option<Key> {
        self.shared.upgrade()?.lookup.index.link_of(name).filter(|link| self.is_held(link))
    }

    fn links_to(&self, content: &Key) -> Vec<Key> {
        self.shared.upgrade().map(|shared| shared.lookup.index.links_to(content)).unwrap_or_default()
    }

    async fn sync(&self) {
        if let Some(shared) = self.shared.upgrade() {
            pull::sync(&shared).await;
        }
    }

    fn report_corrupt(&self, key: &Key) {
        if let Some(shared) = self.shared.upgrade() {
            report_corrupt(&shared, key);
        }
    }

    fn note_deleted(&self, key: &Key) {
        if let Some(shared) = self.shared.upgrade() {
            shared.routing.origins.record_deleted(key);
        }
    }

    async fn replace(&self, key: &Key) {
        let Some(shared) = self.shared.upgrade() else { return };
        if self.is_pinned(key) {
            let origins = &shared.routing.origins;
            let reason = "its index names another digest, but it is pinned";
            let origin = origins.name_of(key);
            origins.failing().insert(shared.context.uptime(), &origin, key, OriginProblemKind::Conflict, reason);
            return warn!(%key, "the origin has replaced a pinned artifact; keeping the old content");
        }
        let error = without_slot(Box::pin(Client::new(shared).update(key))).await.err().map(tracing::field::display);
        warn!(%key, error, "the origin has replaced an artifact under its name");
    }
}
