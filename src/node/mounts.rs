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
    core::{catalog::OriginAnswer, membership::OriginProblemKind, router::Wait},
    key::{Key, NodeName},
    operations::{answers, blocks, key_sets, pull, survey::has_vanished},
    provider::{
        Answer, Body, Cluster, OriginState, OriginVerdict, Presence, Report, RunningDownload, Setting, UpdateError,
        content, deny::DenyList,
    },
    request::{blocks::report_corrupt, derived, download_state, origin_verdict, route},
    route_error::{Attempt, AttemptError, RouteError},
    runtime::{Shared, nested::without_slot, origin_watch, ports::registry::Which},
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

    fn deny_rules(&self) -> Arc<DenyList> {
        self.shared.upgrade().map(|shared| shared.lookup.policy.denied.load_full()).unwrap_or_default()
    }

    fn has(&self, setting: Setting<'_>) -> bool {
        let Some(shared) = self.shared.upgrade() else { return false };
        match setting {
            Setting::Pin(key) => shared.lookup.policy.pinned(key).is_some(),
            Setting::OwnLimits(key) => {
                let present = shared.context.present.borrow();
                let mut prefixes = present.origin_limits.keys().chain(shared.context.config.prefix_replicas.keys());
                prefixes.any(|prefix| prefix.trim_end_matches('/').contains('/') && key.as_str().starts_with(prefix))
            }
            Setting::OtherOrigin(fingerprint) => {
                shared.gossip.settings.snapshot().iter().any(|difference| difference.there.contains(fingerprint))
            }
        }
    }

    fn member_without_mirror(&self, name: &str) -> Option<NodeName> {
        let view = self.shared.upgrade()?.lookup.view.snapshot();
        let mut owners = view.alive().filter(|member| member.is_eligible());
        owners.find(|member| !member.serves.has_mirror(name)).map(|member| member.name.clone())
    }

    fn presence(&self, key: &Key) -> Presence {
        let Some(shared) = self.shared.upgrade() else { return Presence::Missing };
        if !shared.lookup.ready_holders(key).is_empty() {
            Presence::Held
        } else if Client::new(shared).is_held_or_fetching(key) {
            Presence::Fetching
        } else {
            Presence::Missing
        }
    }

    fn links(&self, key: &Key) -> Vec<Key> {
        let Some(shared) = self.shared.upgrade() else { return Vec::new() };
        let index = &shared.lookup.index;
        if content::id(key).is_some() { index.links_to(key) } else { Vec::from_iter(index.link_of(key)) }
    }

    fn origin_state(&self, key: &Key) -> OriginState {
        let Some(shared) = self.shared.upgrade() else { return OriginState::default() };
        let now = shared.context.uptime();
        let origins = &shared.routing.origins;
        let origin = origins.name_of(key);
        let is_offline = shared.context.is_offline;
        let is_failing = is_offline || origins.has_fetch_failed(key) || origins.health().is_failing(now, &origin);
        let validation_timeout = shared.context.config.validation_wait();
        let has_timeout = shared.context.long_wait == Wait::Brief;
        OriginState { is_failing, is_offline, validation_timeout, wait: origins.brief_wait(key), has_timeout }
    }

    async fn until_fetch_fails(&self, key: &Key) {
        if let Some(shared) = self.shared.upgrade() {
            origin_verdict::until_fetch_fails(&shared, key).await;
        }
    }

    async fn until_relay_fails(&self, witness: &Key) {
        if let Some(shared) = self.shared.upgrade() {
            origin_watch::until_relay_fails(&shared.routing, witness).await;
        }
    }

    async fn download(&self, key: &Key) -> Option<RunningDownload> {
        download_state::find(&*self.shared.upgrade()?, key).await
    }

    async fn origin_verdict(&self, key: &Key) -> OriginVerdict {
        let Some(shared) = self.shared.upgrade() else { return OriginVerdict::Unknown };
        origin_verdict::of_check(&shared, key).await
    }

    fn report(&self, key: &Key, report: Report) {
        let Some(shared) = self.shared.upgrade() else { return };
        let routing = &shared.routing;
        let origin = routing.origins.name_of(key);
        match report {
            Report::Answered(answer) => answers::share(&shared, key, answer.as_ref()),
            // A HEAD request ends with its client, so only a probe can tell how it would have ended.
            Report::TimedOut => {
                if routing.origins.admit_probe(key) {
                    origin_watch::start_probe(routing, key.clone());
                }
            }
            Report::FellBack(kind) => routing.fallbacks.record(shared.context.uptime(), origin, key, kind),
            Report::Corrupt => report_corrupt(&shared, key),
            Report::Vanished => drop(routing.origins.removals.add(key, OriginAnswer::Vanished)),
            Report::Superseded => {
                let client = Client::new(shared.clone());
                let key = key.clone();
                shared.context.spawn(async move {
                    if let Err(error) = client.forget(&key).await {
                        warn!(%key, %error, "cannot drop a copy that its origin has replaced by a no-store response");
                    }
                });
            }
        }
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
        let delay = shared.routing.origins.reserve(key, shared.context.config.request_timeout);
        tokio::time::sleep(delay.ok_or_else(|| later(RETRY_AFTER))?).await;
        Ok(())
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        if let Some(shared) = self.shared.upgrade() {
            shared.context.spawn(task);
        }
    }

    async fn recall(&self, key: &Key) -> Option<Answer> {
        answers::recall(&*self.shared.upgrade()?, key).await
    }

    async fn has_vanished(&self, missing: &Key) -> bool {
        let Some(shared) = self.shared.upgrade() else { return true };
        has_vanished(&shared, missing).await
    }

    async fn held_keys(&self, prefix: &str) -> Vec<Key> {
        let Some(shared) = self.shared.upgrade() else { return Vec::new() };
        key_sets::find(&shared.as_ref().into(), Which::All, prefix, usize::MAX, |key| {
            self.presence(key) == Presence::Held
        })
        .await
        .unwrap_or_default()
    }

    async fn is_complete(&self, key: &Key) -> bool {
        let Some(shared) = self.shared.upgrade() else { return false };
        blocks::is_complete(&shared, key).await
    }

    async fn store(&self, key: &Key, content: Bytes) -> bool {
        let Some(shared) = self.shared.upgrade() else { return false };
        without_slot(derived::store(&shared, key, content)).await
    }

    async fn sync(&self) {
        if let Some(shared) = self.shared.upgrade() {
            pull::sync(&shared).await;
        }
    }

    async fn replace(&self, key: &Key) {
        let Some(shared) = self.shared.upgrade() else { return };
        if self.has(Setting::Pin(key)) {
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
