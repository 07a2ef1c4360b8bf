//! Explains why a request that accepts no stale copy has failed.

use std::time::Duration;

use http::request::Parts;
use tokio::time::timeout;

use crate::{
    core::router::StaleReason,
    key::{Key, NodeName},
    net::wire::calls::LastConfirmed,
    provider::Scope,
    route_error::{Attempt, AttemptError, RouteError},
    runtime::Shared,
};

const RETRY_AFTER: Duration = Duration::from_secs(5);
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// Builds the error for a copy at `node` whose check has failed for `reason`. `age` is the time since the last successful one.
pub(super) fn error(
    shared: &Shared,
    key: &Key,
    request: &Parts,
    node: &NodeName,
    reason: StaleReason,
    age: Option<Duration>,
) -> RouteError {
    let reason = match shared.context.provider.as_ref().and_then(|provider| provider.scoped(key)) {
        Some(scoped) => scoped.explain_refusal(request, &reason.to_string(), age),
        None => format!("refusing to serve a copy that may be stale: {reason}"),
    };
    let attempts = vec![Attempt::new(node.clone(), AttemptError::Later { reason, after: RETRY_AFTER })];
    RouteError::Failed { key: key.clone(), attempts, retry_after: RETRY_AFTER }
}

/// Asks `node` when the origin last confirmed `scope` of its copy of a repository.
pub(super) async fn age_at(shared: &Shared, key: &Key, scope: Scope, node: &NodeName) -> Option<Duration> {
    let call = LastConfirmed { key: key.clone(), scope };
    let reply = async {
        if *node == shared.context.name {
            return age_here(shared, call).await;
        }
        shared.peers.peer(node).await.ok()?.call(call, QUERY_TIMEOUT).await.ok()?
    };
    timeout(QUERY_TIMEOUT, reply).await.ok()?.map(Duration::from_millis)
}

/// Returns the milliseconds since the last fetch or successful check.
pub(crate) async fn age_here(shared: &Shared, LastConfirmed { key, scope }: LastConfirmed) -> Option<u64> {
    let Shared { context, routing, .. } = shared;
    let version = context.provider.as_ref()?.version(&key).await.ok()??;
    let now = context.uptime();
    let ages = [
        version.age(context.world.unix_ms()),
        routing.validations.age(&key, version, now),
        routing.validations.age_of_scope(&(key.clone(), scope), version, now),
    ];
    ages.into_iter().flatten().min()?.as_millis().try_into().ok()
}
