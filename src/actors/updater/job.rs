//! One job: the work for one key that a slot of a lane allows.
//!
//! The order of steps keeps the promise "`Ready` is published only after the data is durable":
//! claim `Fetching`, update, and only when the provider has returned, claim `Ready`. The provider
//! runs in a task of its own, so that its panic is an error like any other, and cancelling the job
//! aborts it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tracing::{Instrument, Span, debug, info, warn};

use super::{
    Parts, blocks,
    capacity::{accepts_keys, announced_bytes_max, no_room, with_eviction, within_limits},
    coordination::{
        has_the_newest, is_missed, is_repaired_elsewhere, let_holders_reconnect, let_others_finish, yield_to_older,
    },
    forgets::{apply_forget, is_forgotten_at, wait_for_removals, without_forgotten},
    interrupted::claim_stored_version,
};
use crate::{
    core::{
        balancer::giver,
        catalog::OriginAnswer,
        events::Why,
        registry::{ClaimState, HolderState, Versions},
        updater::{
            OriginAccess, PendingFetch, Work,
            fetch_plan::{self, Did, Ended, FetchRequest, Others, Seen, Step, Stop},
        },
    },
    key::{Key, NodeName},
    operations::{
        disk_watch::measure,
        peer_client::{NotHeld, PeerClient, ranked_sources},
    },
    provider::{AskedAt, DataVersion, Progress, Provider, Scope, Unstored, UpdateContext, UpdateError, UpdateReason},
    runtime::{
        batched_exports::BatchedExport, counts::Source, denials::check_denied, nested::Enclosing,
        pending_fetches::last_forget, running_updates::stall_timeout,
    },
    util::trace,
};

/// How long a cancelled job may take to end; then it is dropped.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);

/// How a job ended.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The key is on this machine, and the ledger has the claim.
    Held(Option<Updated>),
    /// The key is gone from this machine.
    Removed,
    /// The key to refresh is not held any more.
    GivenUp,
    /// The disk is full, or no peer has a copy, and the key need not be here.
    Declined,
    /// The key could not be fetched.
    Failed(UpdateError),
    /// The job was cancelled.
    Cancelled,
}

/// A job's parameters, with handles to monitor and cancel it.
pub(crate) struct Task {
    pub(crate) key: Key,
    pub(crate) work: Work,
    pub(crate) reason: UpdateReason,
    /// The span of a caller that waits for it, if there is one.
    pub(crate) cause: Span,
    pub(crate) progress: Progress,
    /// Ends the provider's update, and with it the job.
    pub(crate) cancel: CancellationToken,
    pub(crate) not_held: NotHeld,
    pub(crate) enclosing: Enclosing,
    /// Whether a caller waits that cannot read from the origin instead, such as an observer.
    pub(crate) needs_copy: Arc<AtomicBool>,
}

/// An update brought the key up to date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Updated {
    /// Whether it changed anything, if the provider reports that.
    pub(crate) changed: Option<bool>,
}

/// Runs the job. A cancelled job ends soon after, once its update is gone, so that the next job for
/// the key can begin.
pub(super) async fn run(parts: &Parts, task: &Task) -> Outcome {
    let Some(provider) = parts.context.provider.clone() else {
        return Outcome::Failed(UpdateError::Failed("an observer stores no keys".into()));
    };
    let work = async {
        match &task.work {
            Work::Ensure { origin } => ensure(parts, &provider, task, *origin).await,
            Work::Refresh { from } => refresh(parts, &provider, task, from.clone()).await,
            Work::Remove => remove(parts, &provider, &task.key).await,
        }
    };
    let given_up = async {
        task.cancel.cancelled().await;
        tokio::time::sleep(CANCEL_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        outcome = work => match outcome {
            Outcome::Failed(_) | Outcome::Declined if task.cancel.is_cancelled() => Outcome::Cancelled,
            outcome => outcome,
        },
        () = given_up => Outcome::Cancelled,
    }
}

async fn ensure(parts: &Parts, provider: &Arc<dyn Provider>, task: &Task, origin: OriginAccess) -> Outcome {
    let key = &task.key;
    let reason = task.reason;
    if !apply_forget(parts, provider, key).await {
        return Outcome::Failed(UpdateError::Failed("a copy with a pending forget cannot be removed".into()));
    }
    if parts.routing.derived().get(key, parts.context.uptime()).is_some() {
        return store_derived(parts, provider, task).await;
    }
    // It may be here unclaimed: the scan has not reached it, or another process put it here. Not an unreadable copy.
    let unreadable = parts.lookup.own_claim(key) == Some(HolderState::Failed) || parts.disk.integrity.is_damaged(key);
    if !unreadable && provider.has(key).await.unwrap_or(false) {
        return use_own_copy(parts, provider, task, origin).await;
    }
    if reason == UpdateReason::Repair && !parts.disk.integrity.is_damaged(key) && is_repaired_elsewhere(parts, key) {
        return Outcome::Declined;
    }
    if reason != UpdateReason::Request && !parts.disk.watermarks().is_ample() {
        // Many copies for the balancer may wait here, while the disk fills up.
        measure(&parts.context, &parts.disk, &parts.membership, false).await;
    }
    if origin == OriginAccess::Bypass {
        parts.disk.space.forget_oversize(key);
    }
    fetch(parts, provider, task, origin, unreadable).await
}

/// Gets a key that is not here, from peers or from the origin.
async fn fetch(
    parts: &Parts,
    provider: &Arc<dyn Provider>,
    task: &Task,
    origin: OriginAccess,
    unreadable: bool,
) -> Outcome {
    let key = &task.key;
    let reason = task.reason;
    let wish = FetchRequest { from_origin: origin != OriginAccess::PeersOnly, reason };
    let mut did = Did::Nothing;
    let mut failure = None;
    let mut has_waited = false;
    loop {
        did = match fetch_plan::next(wish, did, seen(parts, key, has_waited), || ready_peers(parts, key)) {
            Step::LetLeaderBegin => {
                tokio::time::sleep(parts.context.config.profile.gossip_interval).await;
                has_waited = true;
                Did::LetLeaderBegin
            }
            Step::LetOthersFinish => {
                has_waited |= let_others_finish(parts, key, Others::All).await;
                Did::LetOthersFinish
            }
            Step::Claim => {
                if let Err(error) = claim(parts, key, ClaimState::Fetching, Why::Damaged).await {
                    return Outcome::Failed(error);
                }
                Did::Claimed
            }
            Step::Yield(which) => {
                if failure.is_some() {
                    let_holders_reconnect(parts, key).await;
                }
                yield_to_older(parts, key).await;
                Did::Yielded(which)
            }
            Step::Copy(which, peers) => {
                failure = copy(parts, provider, task, peers.clone()).await.err();
                Did::Copied(which, copy_ended(parts, task, &peers, failure.as_ref()))
            }
            Step::AskOrigin => {
                if let Some(error) = &failure {
                    warn!(%key, %error, "cannot copy from any peer; trying the origin");
                }
                failure = update(parts, provider, task, Vec::new()).await.err();
                Did::AskedOrigin(ended(failure.as_ref()))
            }
            Step::Publish => {
                if reason == UpdateReason::Request {
                    // The clients that wait for it have not used it yet.
                    parts.traffic.last_access.renew(key, parts.context.uptime());
                }
                // A first fetch does not show how often the key changes at its origin.
                let why = if matches!(did, Did::Copied(..)) { Why::Copied(reason) } else { Why::Fetched(reason) };
                let published = publish(parts, provider, key, Some(Updated { changed: None }), why).await;
                if matches!(did, Did::AskedOrigin(_)) && is_partial(&**provider, key).await {
                    parts.updater.note_refresh(key.clone(), Vec::new());
                }
                // Another node got the key meanwhile, and may have had it for long.
                let is_old =
                    matches!((origin, &did, &published), (OriginAccess::Bypass, Did::Copied(..), Outcome::Held(_)));
                return if is_old { refresh(parts, provider, task, Vec::new()).await } else { published };
            }
            Step::Stop(stop) => return stopped(parts, key, unreadable, stop, failure).await,
        };
    }
}

async fn is_partial(provider: &dyn Provider, key: &Key) -> bool {
    let Some(scoped) = provider.scoped(key) else { return false };
    scoped.is_partial(key).await
}

/// Leaves the rest of a partial copy to a pending fetch, which is retried. A failed refresh is not.
async fn complete_later(parts: &Parts, key: &Key) {
    let fetches = &parts.routing.pending_fetches;
    let forget = last_forget(&parts.lookup, &parts.catalog, key).await;
    if fetches.table().has_room(key) {
        fetches.add(key, &PendingFetch::new(Unstored::listing(Scope::all()), true, forget)).await;
    }
}

async fn store_derived(parts: &Parts, provider: &Arc<dyn Provider>, task: &Task) -> Outcome {
    let stored =
        if accepts_keys(parts) { update(parts, provider, task, Vec::new()).await } else { Err(no_room(parts)) };
    parts.routing.derived().remove(&task.key);
    match stored {
        Ok(updated) => publish(parts, provider, &task.key, Some(updated), Why::Fetched(task.reason)).await,
        Err(error) => Outcome::Failed(error),
    }
}

/// Claims the copy on disk, and updates it if it is stale or the caller bypasses the cache.
async fn use_own_copy(parts: &Parts, provider: &Arc<dyn Provider>, task: &Task, origin: OriginAccess) -> Outcome {
    let key = &task.key;
    let published = match parts.lookup.own_claim(key) {
        Some(HolderState::Ready) => {
            claim_stored_version(parts, key).await;
            Outcome::Held(None)
        }
        Some(HolderState::Stale) => renew(parts, provider, task).await,
        _ => publish(parts, provider, key, None, Why::Found).await,
    };
    let is_old = origin == OriginAccess::Bypass && matches!(published, Outcome::Held(_));
    if is_old { refresh(parts, provider, task, Vec::new()).await } else { published }
}

/// Copies the key from one of `peers`. Among many owners, one gives it to this node, so that no node has to send it to
/// all; the others are for the case that this fails.
async fn copy(
    parts: &Parts,
    provider: &Arc<dyn Provider>,
    task: &Task,
    peers: Vec<NodeName>,
) -> Result<Updated, UpdateError> {
    let batch_source = parts.routing.batched_exports.source_of(&task.key, parts.context.uptime());
    if let Some(source) = batch_source.filter(|source| peers.contains(source)) {
        return update_nearby(parts, provider, task, peers, Some(&source)).await;
    }
    let view = parts.lookup.view.snapshot();
    let owners = parts.lookup.live_owners(&view, &task.key);
    let holders = parts.lookup.live_holders(&task.key);
    let giver = giver(&owners, &holders, &parts.context.name).filter(|giver| peers.contains(giver));
    update_nearby(parts, provider, task, peers, giver.filter(|_| task.reason != UpdateReason::Request)).await
}

/// Updates the key from the leading `peers` that are in this zone, or from `giver`. The other peers are only offered if
/// that fails, because a provider may read from all of them at once.
async fn update_nearby(
    parts: &Parts,
    provider: &Arc<dyn Provider>,
    task: &Task,
    peers: Vec<NodeName>,
    giver: Option<&NodeName>,
) -> Result<Updated, UpdateError> {
    let near: Vec<NodeName> = peers.iter().take_while(|peer| parts.lookup.is_near(peer)).cloned().collect();
    let preferred = match giver {
        Some(giver) if near.is_empty() || near.contains(giver) => vec![giver.clone()],
        _ => near,
    };
    if preferred.is_empty() || preferred.len() == peers.len() {
        return update(parts, provider, task, peers).await;
    }
    match update(parts, provider, task, preferred.clone()).await {
        // A holder whose version is unknown counts as ready, but may be as old as this copy.
        Ok(Updated { changed: Some(false) }) if parts.lookup.own_claim(&task.key) == Some(HolderState::Stale) => {
            update(parts, provider, task, peers.into_iter().filter(|peer| !preferred.contains(peer)).collect()).await
        }
        Err(error)
            if !matches!(error, UpdateError::NoRoom(_)) && accepts_keys(parts) && !task.cancel.is_cancelled() =>
        {
            debug!(key = %task.key, ?preferred, %error, "cannot copy from the preferred peer");
            let (last, mut first): (Vec<_>, Vec<_>) = peers.into_iter().partition(|peer| preferred.contains(peer));
            first.extend(last);
            update(parts, provider, task, first).await
        }
        ended => ended,
    }
}

/// Collects the input for the fetch plan.
fn seen(parts: &Parts, key: &Key, has_waited: bool) -> Seen {
    let settled = parts.context.uptime() >= parts.lookup.settled_at();
    Seen {
        accepts: accepts_keys(parts),
        room: parts.disk.watermarks().pressure(),
        in_doubt: has_waited || !settled || parts.lookup.policy.standing(key).forgotten,
        leads: parts.lookup.leader(key).is_none_or(|leader| leader == parts.context.name),
    }
}

/// Classifies the result of an update.
fn ended(error: Option<&UpdateError>) -> Ended {
    match error {
        None => Ended::Well,
        Some(UpdateError::NoRoom(_)) => Ended::NoRoom,
        Some(UpdateError::Unavailable(_)) => Ended::Unavailable,
        Some(_) => Ended::Failed,
    }
}

/// Classifies the result of a copy from `peers`.
fn copy_ended(parts: &Parts, task: &Task, peers: &[NodeName], error: Option<&UpdateError>) -> Ended {
    if error.is_some() && is_forgotten_at(parts, &task.key, peers, &task.not_held) {
        Ended::Forgotten
    } else {
        ended(error)
    }
}

/// Returns the outcome of a job that stops here. `error` is that of its last update, if it failed.
async fn stopped(parts: &Parts, key: &Key, unreadable: bool, stop: Stop, error: Option<UpdateError>) -> Outcome {
    match stop {
        Stop::Declined => Outcome::Declined,
        Stop::NoRoom => Outcome::Failed(no_room(parts)),
        Stop::NowhereReady => nobody_has_it(parts, key, unreadable).await,
        Stop::Forgotten => {
            wait_for_removals(parts, key);
            nobody_has_it(parts, key, unreadable).await
        }
        Stop::Failed => Outcome::Failed(error.unwrap_or_else(|| UpdateError::Failed("no update was made".into()))),
    }
}

/// Handles a key without any copy. That is a failure only if the local copy is unreadable: if all owners claimed a
/// failure after a forget, each would soon consider itself the leader.
async fn nobody_has_it(parts: &Parts, key: &Key, unreadable: bool) -> Outcome {
    if unreadable {
        return Outcome::Failed(UpdateError::Unavailable("no peer holds it any more".into()));
    }
    let _ = parts.registry.release(key.clone(), Why::Missing).await;
    Outcome::Declined
}

/// Copies the newer version that another node has. Requests take the old one if that node cannot be
/// reached.
async fn renew(parts: &Parts, provider: &Arc<dyn Provider>, task: &Task) -> Outcome {
    let peers = ready_peers(parts, &task.key);
    // Without peers, the origin would be asked.
    if peers.is_empty() {
        claim_stored_version(parts, &task.key).await;
        return Outcome::Held(None);
    }
    match refresh(parts, provider, task, peers).await {
        Outcome::Failed(_) if task.reason == UpdateReason::Request => Outcome::Held(None),
        outcome => outcome,
    }
}

async fn refresh(parts: &Parts, provider: &Arc<dyn Provider>, task: &Task, from: Vec<NodeName>) -> Outcome {
    let key = &task.key;
    // The job may have waited for long: a key that was trimmed or forgotten meanwhile does not come
    // back through it.
    let claimed = parts.lookup.own_claim(key);
    if claimed.is_none() || parts.lookup.policy.standing(key).pending {
        return Outcome::GivenUp;
    }
    // There may be no copy, only a fetch that failed.
    if claimed == Some(HolderState::Failed) && !accepts_keys(parts) {
        return stopped(parts, key, false, Stop::NoRoom, None).await;
    }
    if claimed != Some(HolderState::Failed) {
        match has_the_newest(parts, key, &from).await {
            Ok(true) => return Outcome::Held(Some(Updated { changed: Some(false) })),
            Ok(false) => {}
            Err(error) => return Outcome::Failed(error),
        }
    }
    let is_copy = !from.is_empty();
    match update_nearby(parts, provider, task, from, None).await {
        Ok(updated) => {
            let why = if updated.changed == Some(false) { Why::Checked } else { Why::Refreshed };
            publish(parts, provider, key, Some(updated), why).await
        }
        // A forget has overtaken the copy: the peers have dropped the key, and this node is about to.
        Err(_) if is_copy && parts.lookup.policy.standing(key).pending => Outcome::GivenUp,
        // The copy was evicted meanwhile, and this job has blocked the removal of its data.
        Err(_) if parts.lookup.own_claim(key).is_none() && parts.disk.leftovers().get(key).is_some() => {
            Outcome::GivenUp
        }
        Err(error) => {
            claim_stored_version(parts, key).await;
            if !is_copy && is_partial(&**provider, key).await {
                complete_later(parts, key).await;
            }
            Outcome::Failed(error)
        }
    }
}

async fn remove(parts: &Parts, provider: &Arc<dyn Provider>, key: &Key) -> Outcome {
    if parts.lookup.policy.standing(key).pending {
        return if apply_forget(parts, provider, key).await { Outcome::Removed } else { Outcome::Held(None) };
    }
    // With etcd, the withdrawal of the claim may still be pending. If it fails, the claim comes back.
    if parts.lookup.own_claim(key).is_none() && parts.registry.release(key.clone(), Why::Surplus).await.is_err() {
        return Outcome::Declined;
    }
    // The key was claimed again since the removal was planned: a caller wants it after all.
    if parts.lookup.own_claim(key).is_some_and(HolderState::has_it) {
        return Outcome::Held(None);
    }
    if is_missed(parts, key).await && provider.has(key).await.unwrap_or(false) {
        return publish(parts, provider, key, None, Why::Found).await;
    }
    match provider.remove(key).await {
        Ok(()) => {
            parts.disk.note_removal(key).await;
            Outcome::Removed
        }
        Err(error) => {
            warn!(%key, %error, "cannot remove a replica");
            if provider.has(key).await.unwrap_or(false) {
                publish(parts, provider, key, None, Why::Found).await
            } else {
                Outcome::Removed
            }
        }
    }
}

/// Updates the key from `peers`, or from the origin if there are none.
async fn update(
    parts: &Parts,
    provider: &Arc<dyn Provider>,
    task: &Task,
    peers: Vec<NodeName>,
) -> Result<Updated, UpdateError> {
    let attempt = || Box::pin(update_once(parts, provider, task, peers.clone()));
    let is_passed_through = || {
        task.reason == UpdateReason::Request
            && task.work == Work::Ensure { origin: OriginAccess::Cached }
            && !task.needs_copy.load(Ordering::Relaxed)
            && parts.disk.space.can_pass_through(&task.key)
    };
    with_eviction(parts, &task.key, is_passed_through, task.reason, &task.progress, attempt).await
}

async fn update_once(
    parts: &Parts,
    provider: &Arc<dyn Provider>,
    task: &Task,
    peers: Vec<NodeName>,
) -> Result<Updated, UpdateError> {
    let Task { key, reason, progress, cancel, .. } = task;
    if cancel.is_cancelled() {
        return Err(UpdateError::Unavailable("cancelled".into()));
    }
    let peers = without_forgotten(parts, key, peers).await?;
    debug!(%key, ?reason, ?peers, "update started");
    // A copy is as old as what it is copied from.
    let versions = parts.registry.versions(key.clone(), peers.clone()).await;
    let versions = versions.unwrap_or_else(|_| Versions { peers, ..Versions::default() });
    let peers = versions.peers;
    if peers.is_empty() {
        parts.context.require_online()?;
        check_denied(&parts.context, &parts.lookup, key)
            .map_err(|denied| UpdateError::Forbidden(denied.to_string()))?;
    }
    let source = match peers.is_empty() {
        true => Source::origin(&parts.context.present.borrow().origin_limits, key),
        false => Source::Peers(*reason),
    };
    let received = progress.bytes();
    let asked_at = if peers.is_empty() {
        asked_now(parts, provider, key, versions.known).await
    } else {
        versions.copied.asked_at()
    };
    let batched = take_batched(parts, key, versions.copied);
    let client = PeerClient::new(&parts.context, &parts.peers, &parts.routing, *reason, task.not_held.clone(), batched);
    let context = UpdateContext::new(*reason, peers, Arc::new(client));
    let context = context.with_progress(progress.clone()).asked_at(asked_at);
    let context = context.with_damage(parts.disk.integrity.is_damaged(key));
    let context = context.with_wanted_parts(parts.routing.wanted_parts.of(key));
    let parent_holders = provider.parent_of(key).map(|parent| parent_holders(parts, &**provider, &parent));
    let mut context = context.with_parent_holders(parent_holders.unwrap_or_default());
    context.derived = parts.routing.derived().get(key, parts.context.uptime()).cloned();
    context.hides_built_in = !provider.is_built_in(key);
    context.is_suspect = !parts.lookup.own_claim(key).is_some_and(HolderState::has_it);
    context.may_be_partial = (*reason, &task.work)
        == (UpdateReason::Request, &Work::Ensure { origin: OriginAccess::Cached })
        && provider.scoped(key).is_some()
        && parts.lookup.policy.pinned(key).is_none();
    let span = if context.peers().is_empty() { trace::span!("fetch") } else { trace::span!("copy") };
    // Boxed, because each wrapper would double the size of the future.
    let running = Box::pin(blocks::update(parts, provider.clone(), key.clone(), context.clone()));
    let announced_max = announced_bytes_max(parts, key, *reason);
    let running = within_limits(parts.disk.clone(), key.clone(), progress.clone(), announced_max, running);
    let running = AbortOnDropHandle::new(tokio::spawn(task.enclosing.clone().scope(running).instrument(span)));
    let outcome = supervise(running, task, parts.context.config.update_timeout).await;
    let has_failed = outcome.is_err() && !is_forgotten_at(parts, key, context.peers(), &task.not_held);
    parts.routing.running_updates.note_result(key, progress, outcome.is_err());
    record_update(parts, task, &context, &outcome).await;
    let bytes = progress.bytes().saturating_sub(received);
    if context.peers().is_empty() {
        parts.traffic.usage.meter(key).count_fetched(bytes);
    }
    parts.routing.counts.fetched(source, bytes, has_failed);
    outcome.map(|()| Updated { changed: context.changed() })
}

/// Returns the export of `key` that has arrived in a batch. It is older than the job, so it only counts if it has the `claimed`
/// data, and cannot be from before a forget.
fn take_batched(parts: &Parts, key: &Key, claimed: DataVersion) -> Option<BatchedExport> {
    let batched = parts.routing.batched_exports.take(key, parts.context.uptime())?;
    let is_current = batched.export.version.is_same_data(claimed);
    let is_forgotten = parts.lookup.policy.standing(key).forgotten;
    (is_current && !is_forgotten).then_some(batched)
}

/// Records what the outcome of an update says about the origin and the local copy.
async fn record_update(parts: &Parts, task: &Task, context: &UpdateContext, outcome: &Result<(), UpdateError>) {
    let Task { key, reason, cancel, .. } = task;
    let is_answer = match outcome {
        Ok(()) => context.changed() == Some(false),
        Err(error) => matches!(error, UpdateError::NotFound | UpdateError::NoStore),
    };
    // After a successful copy, the key is up to date no matter what the origin told this node.
    match context.peers() {
        [] if context.derived.is_some() => {}
        // Otherwise it would end an outage, and the next request would wait for the origin again.
        [] if is_answer && context.decided_locally.get().is_some() => {}
        // A preempted update says nothing about the origin.
        [] if cancel.is_cancelled() && matches!(outcome, Err(UpdateError::Unavailable(_))) => {}
        [] => {
            let origins = &parts.routing.origins;
            origins.record(key, outcome.as_ref().err());
            let answer = match outcome {
                Ok(()) if context.stored_deletion.get().is_some() => Some(OriginAnswer::Deleted),
                Ok(()) => Some(OriginAnswer::Present),
                Err(UpdateError::NotFound) => Some(OriginAnswer::Missing),
                Err(_) => None,
            };
            if let Some(answer) = answer {
                origins.report(&parts.lookup, key, answer).await;
            }
        }
        _ if outcome.is_ok() => parts.routing.origins.clear_problems(key),
        _ => {}
    }
    match outcome {
        Ok(()) => {
            parts.disk.integrity.note_end(&parts.context, key).await;
            debug!(%key, ?reason, changed = ?context.changed(), "updated");
        }
        Err(error @ (UpdateError::NotFound | UpdateError::NoRoom(_))) => debug!(%key, ?reason, %error, "update failed"),
        Err(error) => info!(%key, ?reason, %error, "update failed"),
    }
}

/// Waits for the provider's update, and aborts it if it is cancelled or makes no progress for `limit`.
async fn supervise(
    mut running: AbortOnDropHandle<Result<(), UpdateError>>,
    task: &Task,
    limit: Duration,
) -> Result<(), UpdateError> {
    let Task { key, progress, cancel, .. } = task;
    let ended = tokio::select! {
        ended = &mut running => Ok(ended),
        () = stall_timeout(progress, limit) => Err(format!("no progress within {limit:?}")),
        () = cancel.cancelled() => Err("cancelled".to_owned()),
    };
    match ended {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(failed)) if failed.is_panic() => {
            tracing::error!(%key, "the provider panicked in an update");
            Err(UpdateError::Failed("the provider panicked".into()))
        }
        Ok(Err(_)) => Err(UpdateError::Unavailable("this node is stopping".into())),
        Err(why) => {
            // The next update of the key may begin at once, and two must not run.
            running.abort();
            let _ = tokio::time::timeout(CANCEL_TIMEOUT, &mut running).await;
            Err(UpdateError::Unavailable(why))
        }
    }
}

/// Returns the timestamp for an origin request that starts now. It is later than `known`, the newest claimed version,
/// and than the version on disk, which an unchanged refresh advances without a new claim.
async fn asked_now(parts: &Parts, provider: &Arc<dyn Provider>, key: &Key, known: DataVersion) -> AskedAt {
    let here = provider.version(key).await.ok().flatten().unwrap_or_default();
    AskedAt::after(parts.context.world.unix_ms(), known).max(AskedAt::after(0, here))
}

/// Returns the peers that answer for `parent`. A repository's leader does so before any node holds it.
fn parent_holders(parts: &Parts, provider: &dyn Provider, parent: &Key) -> Vec<NodeName> {
    let mut peers = ready_peers(parts, parent);
    if peers.is_empty() && provider.scoped(parent).is_some() {
        peers.extend(parts.lookup.leader(parent).filter(|leader| *leader != parts.context.name));
    }
    peers
}

fn ready_peers(parts: &Parts, key: &Key) -> Vec<NodeName> {
    ranked_sources(&parts.context, &parts.lookup, &parts.routing, key)
}

/// Claims the version on disk. A copy that was unclaimed loses its timestamp and counts as older than all others,
/// because other nodes could not order their versions after it.
async fn publish(
    parts: &Parts,
    provider: &Arc<dyn Provider>,
    key: &Key,
    updated: Option<Updated>,
    why: Why,
) -> Outcome {
    let version = provider.version(key).await.unwrap_or_else(|error| {
        warn!(%key, %error, "cannot read the key's version");
        None
    });
    let was_unclaimed =
        why == Why::Found && parts.lookup.own_claim(key).is_none() && parts.disk.scanned.load(Ordering::Acquire);
    let version = version.unwrap_or_default();
    let version = if was_unclaimed { version.without_age() } else { version };
    if parts.disk.space.can_relay(key) {
        parts.routing.pending_fetches.keep_space();
    }
    match claim(parts, key, ClaimState::Ready(version), why).await {
        Ok(()) => Outcome::Held(updated),
        Err(error) => Outcome::Failed(error),
    }
}

async fn claim(parts: &Parts, key: &Key, state: ClaimState, why: Why) -> Result<(), UpdateError> {
    let recorded = parts.registry.claim(key.clone(), state, why).await;
    let recorded = recorded.map_err(|gone| UpdateError::Unavailable(gone.to_string()))?;
    recorded.map_err(|not_recorded| UpdateError::Unavailable(not_recorded.to_string()))
}

#[cfg(test)]
mod tests;
