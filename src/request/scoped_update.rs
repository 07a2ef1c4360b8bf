//! Updates a part of a held key. This bypasses the updater, whose queue for the key may be busy with a slow full update.

use std::{sync::Arc, time::Duration};

use futures::FutureExt;
use tokio::{sync::oneshot, time::timeout};
use tracing::Instrument;

use super::served_early;
use crate::{
    core::{
        balancer::Need,
        catalog::OriginAnswer,
        events::Why,
        registry::{ClaimState, HolderState},
        updater::OriginAccess,
    },
    key::Key,
    net::wire::Ensured,
    provider::{AskedAt, DataVersion, NoPeers, Progress, Scoped, Unstored, UpdateContext, UpdateError, UpdateReason},
    runtime::{
        Shared, counts::Source, running_updates::stall_timeout, stored_version::claim_if_newer, validations::KeyPart,
    },
};

const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Returns the provider of `key` if it supports scopes.
pub(super) fn provider<'a>(shared: &'a Shared, key: &Key) -> Option<&'a dyn Scoped> {
    shared.context.provider.as_ref()?.scoped(key)
}

/// Returns the result of an update that starts after this call. It continues if the caller leaves, so that a retry succeeds.
pub(super) async fn run(shared: &Arc<Shared>, key: &Key, part: KeyPart) -> Result<DataVersion, UpdateError> {
    let node = shared.clone();
    let subject = (key.clone(), part);
    let (sender, result) = oneshot::channel();
    let task = async move {
        let update = update(&node, &subject.0, &subject.1).boxed();
        let _ = sender.send(node.routing.validations.scoped_updates.join_next(&subject, update).await);
    };
    shared.context.spawn(task.in_current_span());
    result.await.map_err(interrupted)?
}

/// Returns whether an update succeeds within `limit`. After that it is cancelled, to leave the link to a relay. It continues if
/// another update of the key runs, which may wait for the same download.
pub(super) async fn attempt(shared: &Arc<Shared>, key: &Key, part: KeyPart, limit: Duration) -> bool {
    let node = shared.clone();
    let subject = (key.clone(), part);
    let (sender, result) = oneshot::channel();
    let task = async move {
        let attempt = update_or_yield(&node, &subject.0, &subject.1, limit).boxed();
        let _ = sender.send(node.routing.validations.scoped_attempts.join_running(&subject, attempt).await);
    };
    shared.context.spawn(task.in_current_span());
    matches!(timeout(limit, result).await, Ok(Ok(true)))
}

async fn update_or_yield(shared: &Shared, key: &Key, part: &KeyPart, limit: Duration) -> bool {
    let routing = &shared.routing;
    let mut update = update(shared, key, part).boxed();
    if let Ok(result) = timeout(limit, &mut update).await {
        return result.is_ok();
    }
    let is_shared = routing.running_updates.is_running(key)
        || routing.validations.scoped_updates.is_any_running(|(other, _)| other == key);
    if is_shared {
        return update.await.is_ok();
    }
    drop(update);
    claim_if_newer(&shared.context, &shared.lookup, &shared.ports.registry, key).await;
    false
}

/// Waits for the running update of `part`, if there is one.
pub(super) async fn finished(shared: &Arc<Shared>, key: &Key, part: KeyPart) {
    let updates = &shared.routing.validations.scoped_updates;
    let subject = (key.clone(), part);
    if updates.is_running(&subject) {
        let _ = updates.join_running(&subject, update(shared, key, &subject.1).boxed()).await;
    }
}

async fn update(shared: &Shared, key: &Key, part: &KeyPart) -> Result<DataVersion, UpdateError> {
    shared.context.require_online()?;
    let scoped =
        shared.context.provider.as_ref().and_then(|provider| provider.scoped(key)).ok_or(()).map_err(interrupted)?;
    let ports = &shared.ports;
    let routing = &shared.routing;
    let reason = UpdateReason::Request;
    // The result becomes the newest version, so it must include what other holders have fetched.
    if shared.lookup.own_claim(key) == Some(HolderState::Stale) {
        let copied = ports.updater.ensure(key.clone(), OriginAccess::PeersOnly, reason);
        let _ = timeout(shared.context.config.request_timeout / 4, copied).await;
    }
    if let Some(after) = routing.origins.rate_limit(key) {
        return Err(UpdateError::Later { reason: "the origin's rate limit is reached".to_owned(), after });
    }
    let ticket = routing.origins.limits().ticket(key);
    let _permit = match ticket {
        Some(ticket) => Some(ports.updater.acquire(ticket).await.map_err(interrupted)?),
        None => None,
    };
    let known = ports.registry.versions(key.clone(), Vec::new()).await.map_err(interrupted)?.known;
    let progress = Progress::default();
    let context = UpdateContext::new(reason, Vec::new(), Arc::new(NoPeers))
        .with_progress(progress.clone())
        .asked_at(AskedAt::after(shared.context.world.unix_ms(), known))
        .not_before(AskedAt::after(0, known));
    let update = match part {
        KeyPart::Scope(scope) => scoped.update_scope(key, scope, &context),
        KeyPart::Named(name) => scoped.fetch_part(key, name, &context),
        KeyPart::Wants(parts) => scoped.fetch_wants(key, parts, &context),
    };
    let limit = shared.context.config.update_timeout;
    let update = async {
        tokio::select! {
            biased;
            result = update => result,
            () = stall_timeout(&progress, limit) => Err(UpdateError::Unavailable(format!("no progress within {limit:?}"))),
        }
    };
    let (result, upstream) = routing.tiers.origin_call(key, Some(Duration::ZERO)).hedged().run(update).await;
    if context.changed() != Some(false) {
        let source = Source::origin(&shared.context.present.borrow().origin_limits, key);
        routing.counts.fetched(source, context.progress_bytes(), result.is_err());
        shared.traffic.usage.meter(key).count_fetched(context.progress_bytes());
    }
    // Applying an earlier listing says nothing about the origin, which may have failed or deleted the key since.
    let has_asked_origin = result.is_err() || matches!(part, KeyPart::Named(_)) || context.progress_bytes() > 0;
    if has_asked_origin || scoped.skipped(key).is_some() {
        routing.origins.record(key, result.as_ref().err());
    }
    if matches!(result, Err(UpdateError::NotFound)) {
        routing.origins.report(&shared.lookup, key, OriginAnswer::Missing).await;
    }
    let is_held =
        shared.lookup.own_claim(key).is_some_and(HolderState::is_there) && !shared.lookup.policy.standing(key).pending;
    match &result {
        Ok(version) if is_held && context.changed() == Some(true) => {
            let _ = ports.registry.claim(key.clone(), ClaimState::Ready(*version), Why::Refreshed).await;
        }
        // This update, or one that it has joined, may have committed some references.
        _ => claim_if_newer(&shared.context, &shared.lookup, &ports.registry, key).await,
    }
    match &result {
        Ok(_) if context.changed() == Some(true) => {
            shared.disk.space.forget_refusal(key);
            if matches!(part, KeyPart::Named(_)) {
                follow_push(shared, scoped, key).await;
            }
        }
        Ok(_) => {}
        Err(error) => {
            tracing::info!(%key, %error, "update failed");
            if matches!(error, UpdateError::NoRoom(_)) {
                shared.disk.space.refuse(key, Need::Unknown);
            }
        }
    }
    if upstream.stale.is_some() && matches!(part, KeyPart::Scope(_)) {
        // The copy may still lack what an earlier listing has shown.
        return result.and(Err(UpdateError::Unavailable("the upstream tier has only a stale copy".to_owned())));
    }
    result
}

/// Leaves a pending fetch of the names that a part was probably pushed to. Otherwise a key whose clients ask only for parts would have
/// old names in an outage.
async fn follow_push(shared: &Shared, scoped: &dyn Scoped, key: &Key) {
    if let Some(names) = scoped.main_names() {
        served_early::record_if_room(shared, key, Unstored { unlisted: Some(names), ..Unstored::default() }).await;
    }
}

/// Converts an error into the reply for the node that has the request.
pub(super) fn reply(shared: &Shared, error: UpdateError) -> Ensured {
    let after = match error {
        UpdateError::NotFound => return Ensured::NotFound,
        // This node has cancelled the update because it stops, so the next holder has to take over.
        _ if !shared.context.is_running() => return Ensured::Pending,
        UpdateError::Later { after, .. } => after,
        _ => RETRY_AFTER,
    };
    let retry_after_ms = after.as_millis().try_into().unwrap_or(u32::MAX);
    Ensured::Failed { node: shared.context.name.clone(), reason: error.to_string(), retry_after_ms, kind: error.kind() }
}

fn interrupted<E>(_: E) -> UpdateError {
    UpdateError::Unavailable("the update was interrupted".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::fixtures::{any_value, config, nodes};

    #[tokio::test]
    async fn an_update_that_a_stop_has_interrupted_is_left_to_the_next_holder() {
        let [node] = nodes(config(1), [any_value()]).await;
        let shared = node.shared().clone();
        assert!(matches!(reply(&shared, interrupted(())), Ensured::Failed { .. }));
        node.shutdown().await;
        let part = KeyPart::Named("part".to_owned());
        let error = run(&shared, &Key::new("k").unwrap(), part).await.unwrap_err();
        assert_eq!(reply(&shared, error), Ensured::Pending);
    }
}
