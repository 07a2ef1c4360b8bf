//! Lets the provider convert its stored data, once no member runs an earlier release.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use crate::{core::membership::Capability, runtime::Shared};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_BACKOFF: Duration = Duration::from_secs(60);

/// Runs until the conversion has succeeded.
pub(crate) async fn upgrade_storage(shared: Arc<Shared>) {
    let Some(provider) = &shared.context.provider else { return };
    while !is_due(&shared) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    while let Err(error) = provider.upgrade_storage().await {
        tracing::warn!(%error, "cannot convert all stored data; retrying in {RETRY_BACKOFF:?}");
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
}

/// A node that has just started may not know the older members yet, so it must have joined and its view must have settled.
fn is_due(shared: &Shared) -> bool {
    shared.disk.scanned.load(Ordering::Acquire)
        && *shared.lifecycle.joined().borrow()
        && shared.context.uptime() >= shared.lookup.settled_at()
        && shared.lookup.view.load().all_support(Capability::RECORDS)
}
