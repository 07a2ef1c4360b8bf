//! Fetches what clients were served before a copy had it, so that the same requests work in a later outage.
//!
//! ```text
//!   a listing, a relay   --> saved --> due --> no holder? the leader fetches the key --> its scopes --> its parts
//!   or a fetch by id                    ^------- backoff <-- any failure           done <-- what is unlisted <--'
//! ```
//!
//! An attempt waits for its update as a client would, so that update never counts as abandoned. It also waits for evictions, which a
//! relayed client does not. It ends early if the key is forgotten, evicted or denied, is too large, or is gone at the origin.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::{StreamExt, future::OptionFuture, stream::FuturesUnordered};
use rand::RngExt;
use tokio::time::{Instant, sleep};
use tracing::{debug, info};

use super::{
    fetch_missing::{Renewed, renew},
    fetch_on_miss::{Wanted, ensure},
    revalidate::revalidate,
    scoped_update,
    served_early::last_forget,
};
use crate::{
    core::{
        registry::HolderState,
        router::{Awaits, StaleReason, Validated, Wait},
        updater::{Attempted, Due, Ensured, FETCH_MAX, PendingFetch},
    },
    key::Key,
    provider::{AtLeast, Scope},
    route_error::FailureKind,
    runtime::{
        Shared,
        denials::check_denied,
        ports::updater::Interest,
        validations::{KeyPart, ValidationTerms},
    },
};

/// Concurrent attempts. Most of them wait for a slot of the updater, which has limits of its own.
const ATTEMPTS_MAX: usize = 256;
/// How often an attempt checks whether it is still wanted, and a starting node whether it knows its keys.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// `Err` ends an attempt.
type Step = Result<(), Attempted>;

/// Runs the attempts for as long as the node runs.
pub(crate) async fn run(shared: Arc<Shared>) {
    if shared.context.provider.is_none() || shared.context.is_offline {
        return;
    }
    let saved = &shared.routing.pending_fetches;
    saved.load().await;
    if saved.table().len() > 0 {
        until_holders_are_known(&shared).await;
    }
    let mut rng = None;
    let mut attempts = FuturesUnordered::new();
    loop {
        let now = shared.context.uptime();
        let started = saved.table().start(now, ATTEMPTS_MAX - attempts.len());
        for due in started {
            // Drawn late, so that a node without repositories uses no randomness for this.
            let jitter = rng.get_or_insert_with(|| shared.context.rng()).random();
            attempts.push(Box::pin(attempt(&shared, due, jitter)));
        }
        let next = saved.table().next_due().filter(|_| attempts.len() < ATTEMPTS_MAX);
        tokio::select! {
            biased;
            Some(()) = attempts.next() => {}
            () = saved.changed.notified() => {}
            Some(()) = OptionFuture::from(next.map(|due| sleep(due.saturating_sub(now)))) => {}
        }
    }
}

/// Otherwise a key that is only not claimed yet would count as evicted.
async fn until_holders_are_known(shared: &Shared) {
    while !shared.disk.scanned.load(Ordering::Acquire) || shared.context.uptime() < shared.lookup.settled_at() {
        sleep(CHECK_INTERVAL).await;
    }
}

async fn attempt(shared: &Arc<Shared>, due: Due, jitter: f64) {
    let key = &due.key;
    let attempted = tokio::select! {
        biased;
        () = until_unwanted(shared, key, &due.fetch) => Attempted::Obsolete,
        step = Box::pin(fetch(shared, &due)) => step.err().unwrap_or(Attempted::Fetched),
    };
    match &attempted {
        // A stop interrupts updates, and answers for them.
        _ if !shared.context.is_running() => return,
        Attempted::Failed(error) if !due.is_retry => info!(%key, error, "a pending fetch has failed; will retry"),
        attempted => debug!(%key, ?attempted, "a pending fetch was attempted"),
    }
    let saved = &shared.routing.pending_fetches;
    saved.table().finish(shared.context.uptime(), key, attempted, jitter);
    saved.save(key).await;
}

/// Completes when the operator has forgotten or denied `key`.
async fn until_unwanted(shared: &Shared, key: &Key, fetch: &PendingFetch) {
    while check_denied(&shared.context, &shared.lookup, key).is_ok() && last_forget(shared, key).await <= fetch.forget {
        sleep(CHECK_INTERVAL).await;
    }
}

async fn fetch(shared: &Arc<Shared>, Due { key, fetch, is_retry }: &Due) -> Step {
    if !fetch.had_copy {
        fetch_key(shared, key).await?;
        shared.routing.pending_fetches.table().note_copy(key);
        shared.routing.pending_fetches.save(key).await;
        if last_forget(shared, key).await > fetch.forget {
            return Err(Attempted::Obsolete);
        }
    } else if shared.lookup.holders(key).iter().all(|(_, state)| *state == HolderState::Failed) {
        return Err(Attempted::Obsolete);
    }
    // After a failure, other nodes may do better.
    let is_local = !is_retry
        && shared.lookup.own_claim(key).is_some_and(HolderState::is_there)
        && scoped_update::provider(shared, key).is_some();
    let mut outcome = Ok(());
    for scope in &fetch.scopes {
        let step = if is_local {
            update_here(shared, key, KeyPart::Scope(scope.clone())).await
        } else {
            update_at_holder(shared, key, scope).await
        };
        // A broken reference must not hold up the others.
        outcome = outcome.and(step);
    }
    let parts = Vec::from_iter(fetch.parts.iter().cloned());
    let step = if is_local {
        fetch_parts_here(shared, key, parts).await
    } else {
        fetch_parts_at_holder(shared, key, parts).await
    };
    outcome = outcome.and(step);
    // Last, because no client has read it.
    if let Some(scope) = &fetch.unlisted {
        outcome = outcome.and(update_at_holder(shared, key, scope).await);
    }
    outcome
}

async fn fetch_key(shared: &Arc<Shared>, key: &Key) -> Step {
    let deadline = Instant::now() + FETCH_MAX;
    let wanted = Wanted { deadline, interest: Interest::BACKGROUND, ..Wanted::for_request(key, 0) };
    match ensure(shared, &wanted).await {
        // Each further attempt would download it again. While all nodes are full, none downloads anything.
        Ok(Ensured::Failed { kind: FailureKind::NoRoom, .. }) => Err(Attempted::Obsolete),
        Ok(ensured) => judge(&ensured),
        Err(rejection) => Err(Attempted::Failed(rejection.to_string())),
    }
}

/// Applies the listing that the client got, which needs no further check.
async fn update_here(shared: &Arc<Shared>, key: &Key, part: KeyPart) -> Step {
    let Err(error) = scoped_update::run(shared, key, part).await else { return Ok(()) };
    match scoped_update::reply(shared, error) {
        Ensured::NotFound => Err(Attempted::Obsolete),
        // The next attempt evicts other keys if space is lacking.
        failure => Err(Attempted::Failed(failure.error_text().unwrap_or_default())),
    }
}

async fn update_at_holder(shared: &Arc<Shared>, key: &Key, scope: &Scope) -> Step {
    let terms =
        ValidationTerms { scope: scope.clone(), max_age: Duration::ZERO, wait: Wait::Verdict, awaits: Awaits::Copy };
    match revalidate(shared, key, &terms, &[]).await.map(|(_, validated)| validated) {
        Some(Validated::Fresh { .. } | Validated::FreshAt { .. }) => Ok(()),
        Some(Validated::Stale(StaleReason::Deleted)) => Err(Attempted::Obsolete),
        Some(Validated::Stale(reason)) => Err(Attempted::Failed(reason.to_string())),
        Some(Validated::UpdateFailed(failure)) => judge(&failure),
        Some(Validated::Listed { .. }) | None => Err(Attempted::Failed("no holder has finished its update".to_owned())),
    }
}

/// Parts that the origin refuses are left out.
async fn fetch_parts_here(shared: &Arc<Shared>, key: &Key, parts: Vec<String>) -> Step {
    let Some(scoped) = scoped_update::provider(shared, key).filter(|_| !parts.is_empty()) else { return Ok(()) };
    let fetch = async |parts| match scoped_update::run(shared, key, KeyPart::Wants(parts)).await {
        Ok(_) => Ok(()),
        Err(error) => judge(&scoped_update::reply(shared, error)),
    };
    fetch(parts.clone()).await?;
    if parts.len() > 1 {
        // One refused part fails the whole request.
        for part in scoped.lacking(key, &parts).await {
            fetch(vec![part]).await?;
        }
    }
    Ok(())
}

async fn fetch_parts_at_holder(shared: &Arc<Shared>, key: &Key, parts: Vec<String>) -> Step {
    for part in parts {
        let holders = shared.lookup.holders_by_preference(key);
        match renew(shared, key, &AtLeast::Part(part), holders, FETCH_MAX).await {
            Ok(Renewed::At(_) | Renewed::Lacking) => {}
            Ok(Renewed::NotHeld) => return Err(Attempted::Failed("no holder is reachable".to_owned())),
            Err(error) => return Err(Attempted::Failed(error.to_string())),
        }
    }
    Ok(())
}

fn judge(ensured: &Ensured) -> Step {
    match ensured {
        Ensured::Ready(_) => Ok(()),
        Ensured::NotFound | Ensured::Forbidden(..) => Err(Attempted::Obsolete),
        failure => Err(Attempted::Failed(failure.error_text().unwrap_or_else(|| "it has not finished".to_owned()))),
    }
}
