//! Notices data that has vanished under a running node, and withdraws its claims, so that the balancer restores it.
//!
//! The audit asks the provider about a few claimed keys at a time. If one is missing, it checks them all.
//! It knows nothing about the provider's layout.

use std::{
    panic::AssertUnwindSafe,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use tracing::warn;

use super::pages::page;
use crate::{
    core::registry::HolderState, key::Key, net::wire::Rejection, request::correct_claim::correct_claim, runtime::Shared,
};

const INTERVAL: Duration = Duration::from_secs(5);
/// The least number of keys per sample.
const SAMPLE_KEYS: usize = 128;
/// The most pages per sample, for a node that holds few of the known keys.
const SAMPLE_PAGES_MAX: usize = 256;
const CONCURRENCY: usize = 16;
/// A record that every start writes. If it disappears, so have the others.
const SENTINEL: &str = "incarnation";

/// Audits until the node stops.
pub(crate) async fn audit(shared: Arc<Shared>) {
    let Some(_) = shared.context.provider else { return };
    let mut cursor = None;
    let mut sentinel = None;
    let mut handled = 0;
    let vanished = || shared.disk.integrity.vanished().map_or(0, |(keys, _)| keys);
    loop {
        restore_records(&shared, &mut sentinel).await;
        tokio::time::sleep(INTERVAL).await;
        if !shared.disk.scanned.load(Ordering::Acquire) {
            continue;
        }
        cursor = check(&shared, cursor, SAMPLE_KEYS, SAMPLE_PAGES_MAX).await;
        // Requests find missing keys, too.
        if vanished() > handled {
            check(&shared, None, usize::MAX, usize::MAX).await;
            warn!(keys = vanished() - handled, "keys have vanished from the data folder; withdrew their claims");
            handled = vanished();
        }
    }
}

/// Checks the held keys after `cursor`, until either limit or the last key. Returns the next cursor.
async fn check(shared: &Arc<Shared>, mut cursor: Option<Key>, keys_min: usize, pages_max: usize) -> Option<Key> {
    let mut checked = 0;
    for _ in 0..pages_max {
        let mut page = page(&shared.ports.registry, cursor, shared.context.limits.slice_keys).await.ok()?;
        page.keys.retain(|key| shared.lookup.own_claim(key).is_some_and(HolderState::is_there));
        checked += page.keys.len();
        cursor = page.next;
        stream::iter(page.keys).for_each_concurrent(CONCURRENCY, |key| check_key(shared, key)).await;
        if cursor.is_none() || checked >= keys_min {
            break;
        }
    }
    cursor
}

async fn check_key(shared: &Arc<Shared>, key: Key) {
    let Some(provider) = &shared.context.provider else { return };
    let checked = async {
        // An error does not show that the data is gone.
        if matches!(provider.has(&key).await, Ok(false)) && !shared.routing.running_updates.is_running(&key) {
            correct_claim(shared, &key, &Rejection::NotHeld).await;
        }
    };
    if AssertUnwindSafe(checked).catch_unwind().await.is_err() {
        warn!(%key, "the provider panicked while looking for a key");
    }
}

/// Rewrites the pins and forgets if the node's records have vanished. `sentinel` is the last content of [`SENTINEL`].
async fn restore_records(shared: &Shared, sentinel: &mut Option<Bytes>) {
    let Some(disk) = shared.context.world.disk() else { return };
    match (disk.read(SENTINEL).await, sentinel.clone()) {
        (Ok(Some(bytes)), _) => *sentinel = Some(bytes),
        (Ok(None), Some(bytes)) => {
            warn!("the node's records have vanished from the data folder; writing them again");
            shared.ports.catalog.rewrite();
            // After a failure, the next audit retries.
            let _ = disk.replace(SENTINEL, bytes).await;
        }
        _ => {}
    }
}
