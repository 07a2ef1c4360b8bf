//! Gets a version back from the origin when its only copy is damaged. Without this, the repair would spread an older copy.

use std::{sync::Arc, time::Duration};

use tracing::{debug, warn};

use super::fetch_missing::{Renewed, renew};
use crate::{
    key::Key,
    provider::{AtLeast, DataVersion},
    runtime::Shared,
};

/// The initial backoff, during which other holders withdraw copies that failed at the same time.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The node gives up when the exponential backoff exceeds this.
const PAUSE_MAX: Duration = Duration::from_secs(3_600);

/// Makes sure that a holder of `key` has the version `lost`, or a newer one. The other holders then copy it by themselves.
///
/// The origin is asked only if no holder has that version. A forgotten key is not fetched again.
pub(super) async fn refetch_lost_version(shared: Arc<Shared>, key: Key, lost: DataVersion) {
    let wanted = AtLeast::Version(lost);
    let mut pause = PAUSE_MIN;
    while pause <= PAUSE_MAX {
        tokio::time::sleep(pause).await;
        pause *= 2;
        let holders = shared.lookup.holders_by_preference(&key);
        let is_being_repaired = || shared.disk.integrity.is_damaged(&key) || shared.lookup.own_claim(&key).is_some();
        match renew(&shared, &key, &wanted, holders, shared.context.config.request_timeout).await {
            Ok(Renewed::NotHeld) if is_being_repaired() => {}
            Ok(_) => return,
            Err(error) => debug!(%key, %error, "the version of a damaged copy is not back yet"),
        }
    }
    warn!(%key, version = %lost, "the version of a damaged copy may be lost; update the key to get it back");
}
