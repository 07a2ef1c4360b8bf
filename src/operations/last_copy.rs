//! Whether the only copy of a key may go: its origin has to confirm that it has the key.

use std::{panic::AssertUnwindSafe, time::Duration};

use futures::FutureExt;

use crate::{
    config::LastCopies,
    key::Key,
    provider::UpdateError,
    runtime::{Context, disk::DiskState, lookup::Lookup},
};

/// How long an origin may take to answer whether it has a key.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// Asks the origin whether it has `key`, and remembers doubts about it. `None` if the provider cannot ask.
pub(crate) async fn ask_origin(
    context: &Context,
    disk: &DiskState,
    origin: &str,
    key: &Key,
) -> Result<Option<bool>, UpdateError> {
    let Some(provider) = &context.provider else { return Ok(None) };
    let asked = AssertUnwindSafe(async { provider.is_at_origin(key).await }).catch_unwind();
    let answer = match tokio::time::timeout(ANSWER_TIMEOUT, asked).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(_)) => Err(UpdateError::Failed("the provider panicked when it was asked".into())),
        Err(_) => Err(UpdateError::Unavailable(format!("no answer within {ANSWER_TIMEOUT:?}"))),
    };
    disk.doubts().answered(context.uptime(), origin, key, &answer);
    answer
}

/// The origin of the key. `None` if the provider panics instead of naming it.
pub(crate) fn origin_of(context: &Context, key: &Key) -> Option<String> {
    let provider = context.provider.as_ref()?;
    std::panic::catch_unwind(AssertUnwindSafe(|| provider.origin_of(key))).ok()
}

/// Whether the only copy of `key` may be removed now. A removal may wait long for an updater: meanwhile the other copies
/// may be lost, the key may be pinned, and the origin's confirmation may expire. The origin is then asked again.
pub(crate) async fn may_go(context: &Context, lookup: &Lookup, disk: &DiskState, key: &Key) -> bool {
    let is_expendable = || context.config.last_copies == LastCopies::Evict && lookup.policy.pinned(key).is_none();
    let Some(until) = disk.confirmed().get(key).filter(|_| is_expendable()) else { return false };
    if context.uptime() < until {
        return true;
    }
    let origin = origin_of(context, key).filter(|origin| !disk.doubts().is_silent(context.uptime(), origin));
    let Some(origin) = origin else { return false };
    matches!(ask_origin(context, disk, &origin, key).await, Ok(Some(true))) && is_expendable()
}
