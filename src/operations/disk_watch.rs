//! Measures the free space on this node's disk.

use std::{panic::AssertUnwindSafe, time::Duration};

use futures::FutureExt;
use tracing::warn;

use crate::runtime::{Context, disk::DiskState, mailbox::Mailbox, ports::membership::Request};

/// How long a provider may take to report the free space.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(10);

/// Measures the free space, and announces it if the node becomes or stops being crowded or full. `refused` means that an update
/// has just run out of space. Cancel safe.
pub(crate) async fn measure(context: &Context, disk: &DiskState, membership: &Mailbox<Request>, refused: bool) {
    let Some(provider) = &context.provider else { return };
    let asked = AssertUnwindSafe(provider.capacity()).catch_unwind();
    let seen = match tokio::time::timeout(MEASURE_TIMEOUT, asked).await {
        Ok(Ok(Ok(seen))) => seen,
        Ok(Ok(Err(error))) => return warn!(%error, "the provider cannot report the free space"),
        Ok(Err(_)) => return warn!("the provider panicked while reporting the free space"),
        Err(_) => return warn!("the provider timed out reporting the free space"),
    };
    if disk.observe(disk.space.limited(seen), refused) {
        membership.load_changed();
    }
}
