//! Probes origins. The last copy of a key may be evicted only if its origin still has the key.

use std::{panic::AssertUnwindSafe, time::Duration};

use futures::FutureExt;

use crate::{
    config::LastCopies,
    key::Key,
    provider::UpdateError,
    runtime::{Context, disk::DiskState, lookup::Lookup, origins::Origins},
};

const PROBE_TIMEOUT: Duration = Duration::from_secs(20);

/// Asks the origin whether it has `key`. Returns `None` if the provider cannot tell.
pub(crate) async fn probe(context: &Context, origins: &Origins, key: &Key) -> Result<Option<bool>, UpdateError> {
    let Some(provider) = &context.provider else { return Ok(None) };
    let probe = AssertUnwindSafe(async { provider.is_at_origin(key).await }).catch_unwind();
    let result = match tokio::time::timeout(PROBE_TIMEOUT, probe).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err(UpdateError::Failed("the provider panicked in is_at_origin".into())),
        Err(_) => Err(UpdateError::Unavailable(format!("timed out after {PROBE_TIMEOUT:?}"))),
    };
    if matches!(result, Ok(Some(true)) | Err(_)) {
        let origin = origins.name_of(key);
        origins.backoff().record_response(context.uptime(), &origin, key, result.as_ref().err());
    }
    result
}

/// Like [`probe`], and excludes a key that the origin does not confirm from eviction for a while.
pub(crate) async fn confirm_at_origin(
    context: &Context,
    origins: &Origins,
    key: &Key,
) -> Result<Option<bool>, UpdateError> {
    let (origin, result) = (origins.name_of(key), probe(context, origins, key).await);
    origins.backoff().record_probe(context.uptime(), &origin, key, &result);
    if let Err(denied @ UpdateError::Denied(_)) = &result {
        origins.record(key, Some(denied));
    }
    result
}

/// Returns whether the last copy of `key` may be removed now. While the removal was queued, other copies may have been
/// lost or the key pinned. If the origin's confirmation has expired, it is probed again.
pub(crate) async fn may_evict(
    context: &Context,
    lookup: &Lookup,
    disk: &DiskState,
    origins: &Origins,
    key: &Key,
) -> bool {
    let is_expendable = || context.config.last_copies != LastCopies::Keep && lookup.policy.pinned(key).is_none();
    let Some(until) = disk.confirmed().get(key).filter(|_| is_expendable()) else { return false };
    if context.uptime() < until || context.config.last_copies == LastCopies::Drop {
        return true;
    }
    origins.may_probe(key)
        && matches!(confirm_at_origin(context, origins, key).await, Ok(Some(true)))
        && is_expendable()
}
