//! Asks the origin again for a repository or a commit that it has just lacked. A job often starts a moment before the push that it needs.
//!
//! The absence stays cached, so the fetch or the search that has found it is not repeated. A recheck is one small request. Each key has
//! one round of them a second, and a request waits for the first round that starts after its arrival.

use std::{sync::Arc, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use tokio::time::{sleep, timeout};

use super::{origin_gate::admit, scoped_update};
use crate::{
    core::updater::{Ensured, Query, Source},
    key::Key,
    provider::{Scope, UpdateError, UpdateReason, origin_gate::Cost},
    runtime::{Shared, validations::KeyPart},
};

/// Returns whether the absences of `key` and of its parts are checked again.
pub(super) fn is_rechecked(shared: &Shared, key: &Key) -> bool {
    let Shared { context, routing, .. } = shared;
    let scoped = context.provider.as_ref().and_then(|provider| provider.scoped(key));
    if !context.rechecks_absences || context.is_offline || !scoped.is_some_and(|scoped| scoped.rechecks_absence(key)) {
        return false;
    }
    let is_blocked = routing.origins.backoff().blocked_until(context.uptime(), key, Query::Recheck).is_some();
    !is_blocked && !routing.origins.has_failed(&(key.clone(), Scope::all()))
}

/// Drops the cached absence of `key` if the origin has it by now. Cancel safe.
pub(super) async fn recheck_key(shared: &Arc<Shared>, key: &Key) {
    let now = shared.context.uptime();
    let is_absent = shared.routing.origins.backoff().cached_reply(now, key, Source::Origin, UpdateReason::Request)
        == Some(&Ensured::NotFound);
    if is_absent {
        recheck(shared, key, None, probe(shared, key).boxed()).await;
    }
}

/// Fetches `part` if the origin has it by now. Cancel safe.
pub(super) async fn recheck_part(shared: &Arc<Shared>, key: &Key, part: &str) {
    let fetch = async { scoped_update::run(shared, key, KeyPart::Named(part.to_owned())).await.map(drop) };
    recheck(shared, key, Some(part.to_owned()), fetch.boxed()).await;
}

/// Runs `check` in the next round of `key`, once for all requests that want the same.
async fn recheck(shared: &Shared, key: &Key, part: Option<String>, check: BoxFuture<'_, Result<(), UpdateError>>) {
    if !is_rechecked(shared, key) {
        return;
    }
    let Shared { context, routing, .. } = shared;
    let due = next_round(shared, key).await;
    let run = async {
        if let Err(UpdateError::Denied(_) | UpdateError::Forbidden(_)) = check.await {
            routing.origins.backoff().suspend(
                context.uptime(),
                key,
                Query::Recheck,
                context.config.not_found_ttl_or_default(),
            );
        }
    };
    routing.validations.rechecks.join_running(&(key.clone(), part, due), run).await;
}

/// Waits until the next recheck of the missing `key` is due, and returns that time as an uptime.
pub(super) async fn next_round(shared: &Shared, key: &Key) -> Duration {
    let now = shared.context.uptime();
    let due = shared.routing.origins.backoff().schedule_recheck(now, key);
    sleep(due - now).await;
    due
}

async fn probe(shared: &Shared, key: &Key) -> Result<(), UpdateError> {
    let Shared { context, routing, .. } = shared;
    let Some(scoped) = context.provider.as_ref().and_then(|provider| provider.scoped(key)) else { return Ok(()) };
    admit(shared, key, Cost::Check).await?;
    let call = routing.tiers.origin_call(key, Some(Duration::ZERO)).run(scoped.probe_absent(key));
    // By then the absence has expired, and the request causes an ordinary fetch.
    let Ok((result, _)) = timeout(context.config.not_found_ttl_or_default(), call).await else { return Ok(()) };
    routing.origins.record(key, result.as_ref().err());
    result?;
    routing.origins.backoff().reset(key);
    Ok(())
}
