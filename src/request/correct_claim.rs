//! Correcting this node's own claims when the provider turns out not to have what the node claims.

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

/// How long a key whose data could not be read stays failed before it is repaired.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

/// The provider refused although this node claims the key: corrects the ledger.
///
/// Cancel safe: a copy that counts as damaged is also claimed so.
pub(crate) async fn correct_claim(shared: &Arc<Shared>, key: &Key, refusal: &Rejection) {
    if !shared.lookup.own_claim(key).is_some_and(HolderState::is_there) {
        return;
    }
    let Some(provider) = &shared.context.provider else { return };
    match refusal {
        Rejection::NotHeld if provider.has(key).await.unwrap_or(false) => {}
        Rejection::NotHeld => shared.ports.registry.note_release(key.clone(), Why::Missing),
        Rejection::Failed(why) => {
            warn!(%key, %why, "held but unreadable; others answer until it is repaired");
            // In a task of its own. If the request ended while the disk writes, the node would refuse a copy that it claims.
            let (done, ended) = oneshot::channel();
            shared.context.spawn(give_up(shared.clone(), key.clone(), why.clone(), done));
            let _ = ended.await;
        }
        _ => {}
    }
}

/// Records that the copy of `key` is damaged, and then claims so. Sees to it that the cluster does not lose its version.
async fn give_up(shared: Arc<Shared>, key: Key, why: String, done: oneshot::Sender<()>) {
    let claimed = shared.ports.registry.versions(key.clone(), vec![shared.context.name.clone()]);
    let (is_news, claimed) = tokio::join!(shared.disk.integrity.note_damage(&shared.context, &key), claimed);
    let lost = claimed.unwrap_or_default().copied;
    if is_news && lost.is_known() {
        shared.context.spawn(refetch_lost_version(shared.clone(), key.clone(), lost));
    }
    let pause = u64::try_from(FAILURE_PAUSE.as_millis()).unwrap_or(u64::MAX);
    let state = ClaimState::failed(&why, shared.context.world.unix_ms().saturating_add(pause));
    shared.ports.balancer.pause(key.clone(), FAILURE_PAUSE);
    shared.ports.registry.note_claim(key, state, Why::Damaged);
    let _ = done.send(());
}
