//! Probes this node's disk and its origins after failures, until they work again. A healthy node probes nothing.
//!
//! A failed update does not prove that the disk is broken: the key or the origin may be at fault, and clients could
//! otherwise take a node out of service. Only failed test writes mark the node as degraded.

use std::{io, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::FutureExt;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::{
    core::updater::truncate,
    provider::UpdateError,
    request::suspicion,
    runtime::{Context, Shared, origin_watch::start_probe},
};

/// The record that a test write replaces.
const RECORD: &str = "probe";
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
/// Consecutive test writes that must agree before the node changes its state, and the pause between them.
const WRITES: u32 = 3;
const WRITE_PAUSE: Duration = Duration::from_millis(200);
/// The minimum time between two series of test writes.
const DISK_INTERVAL: Duration = Duration::from_secs(2);
const ORIGIN_INTERVAL: Duration = Duration::from_secs(10);

/// Runs until the node stops.
pub(crate) async fn self_check(shared: Arc<Shared>) {
    tokio::join!(watch_disk(&shared), watch_origins(&shared), suspicion::spread(&shared));
}

async fn watch_disk(shared: &Shared) {
    loop {
        let is_degraded = shared.disk.degraded().is_some();
        if !is_degraded {
            shared.disk.suspected.notified().await;
        }
        for attempt in 1..=WRITES {
            let failure = write_failure(&shared.context).await;
            if failure.is_some() == is_degraded {
                break;
            } else if attempt == WRITES {
                announce(shared, failure);
            }
            sleep(WRITE_PAUSE).await;
        }
        sleep(DISK_INTERVAL).await;
    }
}

fn announce(shared: &Shared, failure: Option<String>) {
    match &failure {
        Some(reason) => warn!(%reason, "this node is degraded; it takes no new keys until its disk works again"),
        None => info!("the disk works again; this node is no longer degraded"),
    }
    shared.disk.set_degraded(failure);
    shared.ports.membership.load_changed();
}

/// Makes a test write, and describes its failure. A lack of space or of file descriptors is not a broken disk.
async fn write_failure(context: &Context) -> Option<String> {
    let write = async {
        if let Some(provider) = &context.provider {
            provider.probe_storage().await?;
        }
        if let Some(disk) = context.world.disk() {
            disk.replace(RECORD, Bytes::from_static(RECORD.as_bytes())).await?;
        }
        io::Result::Ok(())
    };
    let cause = match timeout(WRITE_TIMEOUT, AssertUnwindSafe(write).catch_unwind()).await {
        Ok(Ok(written)) => match written.err()?.into() {
            UpdateError::Failed(cause) => cause,
            _ => return None,
        },
        Ok(Err(_)) => "the provider panicked".to_owned(),
        Err(_) => format!("timed out after {WRITE_TIMEOUT:?}"),
    };
    Some(truncate(&format!("cannot write to the data directory: {cause}")))
}

async fn watch_origins(shared: &Shared) {
    let Shared { context, routing, .. } = shared;
    let failing = || routing.origins.health().problems(context.uptime(), &context.name, |_| false);
    loop {
        // Requests notice the end of a short outage by themselves.
        let before = failing();
        sleep(ORIGIN_INTERVAL).await;
        let mut lasting = failing();
        lasting.retain(|problem| before.iter().any(|earlier| earlier.origin == problem.origin));
        for problem in lasting {
            start_probe(routing, problem.example);
        }
    }
}
