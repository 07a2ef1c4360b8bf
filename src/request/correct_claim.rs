//! Corrects this node's claim when the provider reports that the data is missing or damaged.

use std::{sync::Arc, time::Duration};

use tokio::sync::oneshot;
use tracing::warn;

use super::refetch_lost_version::refetch_lost_version;
use crate::{
    core::{
        events::Why,
        registry::{ClaimState, HolderState},
    },
    key::Key,
    net::wire::Rejection,
    runtime::Shared,
};

/// The delay before an unreadable copy is repaired.
const FAILURE_BACKOFF: Duration = Duration::from_secs(1);

/// Corrects the ledger after the provider rejected a request for a claimed key.
///
/// Cancel safe: a copy that is marked as damaged is always claimed as failed, too.
pub(crate) async fn correct_claim(shared: &Arc<Shared>, key: &Key, refusal: &Rejection) {
    if !shared.lookup.own_claim(key).is_some_and(HolderState::is_there) {
        return;
    }
    let Some(provider) = &shared.context.provider else { return };
    match refusal {
        Rejection::NotHeld if provider.has(key).await.unwrap_or(false) => {}
        Rejection::NotHeld => {
            shared.disk.space.removed(key);
            shared.disk.integrity.note_vanished(shared.context.uptime());
            shared.ports.registry.note_release(key.clone(), Why::Missing);
        }
        Rejection::Failed(why) => {
            warn!(%key, %why, "the copy is unreadable; other holders serve it until it is repaired");
            // Spawned, because a request cancelled during the disk write would leave a claim on a copy that is not
            // served.
            let (done, ended) = oneshot::channel();
            shared.context.spawn(give_up(shared.clone(), key.clone(), why.clone(), done));
            let _ = ended.await;
        }
        _ => {}
    }
}

/// Marks the copy of `key` as damaged, claims it as failed, and makes sure that its version is not lost.
async fn give_up(shared: Arc<Shared>, key: Key, why: String, done: oneshot::Sender<()>) {
    let claimed = shared.ports.registry.versions(key.clone(), vec![shared.context.name.clone()]);
    let (is_news, claimed) = tokio::join!(shared.disk.integrity.note_damage(&shared.context, &key), claimed);
    let lost = claimed.unwrap_or_default().copied;
    if is_news && lost.is_known() {
        shared.context.spawn(refetch_lost_version(shared.clone(), key.clone(), lost));
    }
    let pause = u64::try_from(FAILURE_BACKOFF.as_millis()).unwrap_or(u64::MAX);
    let state = ClaimState::failed(&why, shared.context.world.unix_ms().saturating_add(pause));
    shared.ports.balancer.pause(key.clone(), FAILURE_BACKOFF);
    shared.ports.registry.note_claim(key, state, Why::Damaged);
    let _ = done.send(());
}
