//! Decides on the entry node whether a request may cause a fetch.

use std::time::Duration;

use super::escape::has_escapes;
use crate::{
    key::Key,
    provider::{Cluster, FetchQuota, MountError, UpdateError},
};

const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Checks that `key` is held, or else that all members have its mirror and that the client is within its quota.
pub(super) fn admit(
    cluster: &dyn Cluster,
    mirror: &str,
    key: &Key,
    quota: Option<&FetchQuota>,
) -> Result<(), MountError> {
    // A member without this mirror would take the key for a path at another origin.
    let needs_mirror = !mirror.is_empty() || has_escapes(key.as_str());
    if (quota.is_none() && !needs_mirror) || cluster.is_held_or_fetching(key) {
        return Ok(());
    }
    if needs_mirror && let Some(member) = cluster.member_without_mirror(mirror) {
        let reason = format!("{member} does not have this mirror yet; upgrade or reconfigure it");
        return Err(UpdateError::Later { reason, after: RETRY_AFTER }.at(cluster.node().clone(), key.clone()).into());
    }
    quota.map_or(Ok(()), |FetchQuota(charge)| charge().map_err(MountError::Quota))
}
