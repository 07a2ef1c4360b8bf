//! HEAD pass-through: responds for a key that no node holds from the origin's metadata, without a fetch.
//!
//! The receiving node contacts the origin itself. If that fails, or a backoff applies, the request takes the ordinary
//! path to the key's leader. The request ends with its client, so the leader times a probe in its place if it stays unanswered.

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures::FutureExt;
use http::{Method, Response, request::Parts};
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::suspicion;
use crate::{
    core::router::SUSPECT_AFTER,
    key::Key,
    provider::{
        Body, OriginProbe,
        tier::{LowerTier, OriginCall},
    },
    runtime::{Shared, origin_watch::raise_suspicion},
};

/// After this timeout, the key is fetched instead.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the response to a HEAD request, or `None` if the key has to be fetched first.
pub(super) async fn preview(
    shared: &Arc<Shared>,
    key: &Key,
    parts: &Parts,
    deadline: Instant,
) -> Option<Response<Body>> {
    let provider = shared.context.provider.as_ref().filter(|_| parts.method == Method::HEAD)?;
    if !shared.routing.origins.may_head(key) {
        return None;
    }
    let permit = Arc::new(shared.routing.origin_heads.clone().try_acquire_owned().ok()?);
    let answered = CancellationToken::new();
    // Only a mirror has earlier answers to fall back on.
    if provider.mount_of(key).is_some() {
        shared.context.spawn(suspect_unless(answered.clone(), shared.clone(), key.clone(), permit.clone()));
    }
    let LowerTier { chain, max_age, .. } = LowerTier::of(parts).cloned().unwrap_or_default();
    let call = OriginCall::new(chain.with(shared.routing.tiers.id), max_age).for_request(parts);
    let asked = AssertUnwindSafe(call.run(provider.head_from_origin(key, parts))).catch_unwind();
    // A probe needs the verdict of a fetch.
    let is_probe = parts.extensions.get::<OriginProbe>().is_some();
    let limit = if is_probe { shared.routing.origins.brief_wait(key) } else { TIMEOUT };
    let result = tokio::time::timeout_at(deadline.min(Instant::now() + limit), asked).await.ok()?;
    answered.cancel();
    match result {
        Ok((Ok(response), upstream)) => response.map(|mut response| {
            upstream.mark(response.headers_mut());
            response
        }),
        Ok((Err(error), _)) => {
            debug!(%key, %error, "HEAD at the origin failed");
            shared.routing.origins.record_failed_head(key, &error);
            None
        }
        Err(_) => {
            tracing::error!(%key, "the provider panicked when it asked the origin about the key");
            None
        }
    }
}

async fn suspect_unless(
    answered: CancellationToken,
    shared: Arc<Shared>,
    key: Key,
    _permit: Arc<OwnedSemaphorePermit>,
) {
    if timeout(SUSPECT_AFTER, answered.cancelled()).await.is_err() {
        suspicion::tell_leader(&shared, &key);
        raise_suspicion(&shared.routing, &key);
    }
}
