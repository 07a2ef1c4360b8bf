//! Decides on the entry node whether a request may cause a fetch.

use std::time::Duration;

use super::escape::has_escapes;
use crate::{
    key::Key,
    provider::{Cluster, FetchQuota, MountError, UpdateError},
    route_error::{Attempt, AttemptError, RouteError},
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
    if needs_mirror && let Some(member) = cluster.member_without(mirror) {
        let reason = format!("{member} does not have this mirror yet; upgrade or reconfigure it");
        return Err(local_error(cluster, key.clone(), UpdateError::Later { reason, after: RETRY_AFTER }));
    }
    quota.map_or(Ok(()), |FetchQuota(charge)| charge().map_err(MountError::Quota))
}

/// Reports an error of the entry node like one of a holder.
pub(super) fn local_error(cluster: &dyn Cluster, key: Key, error: UpdateError) -> MountError {
    let kind = error.kind();
    let (error, retry_after) = match error {
        UpdateError::NotFound => return RouteError::NotFound { key }.into(),
        UpdateError::Forbidden(reason) => return RouteError::Forbidden { key, reason }.into(),
        UpdateError::Later { reason, after } => (AttemptError::Later { reason, after }, after),
        error => (AttemptError::FetchFailed(error.to_string()), RETRY_AFTER),
    };
    RouteError::Failed { key, attempts: vec![Attempt { node: cluster.node().clone(), error, kind }], retry_after }
        .into()
}
