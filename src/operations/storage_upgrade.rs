//! Lets the provider convert its stored data, once the node knows what it holds.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use crate::runtime::Shared;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_BACKOFF: Duration = Duration::from_secs(60);

/// Runs until the conversion has succeeded.
pub(crate) async fn upgrade_storage(shared: Arc<Shared>) {
    let Some(provider) = &shared.context.provider else { return };
    while !shared.disk.scanned.load(Ordering::Acquire) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    while let Err(error) = provider.upgrade_storage().await {
        tracing::warn!(%error, "cannot convert all stored data; retrying in {RETRY_BACKOFF:?}");
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
}
