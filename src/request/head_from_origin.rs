//! HEAD pass-through: responds for a key that no node holds from the origin's metadata, without a fetch.
//!
//! The receiving node contacts the origin itself. If that fails, or a backoff applies, the request takes the ordinary
//! path to the key's leader.

use std::{panic::AssertUnwindSafe, time::Duration};

use futures::FutureExt;
use http::{Method, Response, request::Parts};
use tokio::time::Instant;
use tracing::debug;

use crate::{
    key::Key,
    provider::{
        Body, OriginProbe,
        tier::{LowerTier, OriginCall},
    },
    runtime::Shared,
};

/// After this timeout, the key is fetched instead.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Returns the response to a HEAD request, or `None` if the key has to be fetched first.
pub(super) async fn preview(shared: &Shared, key: &Key, parts: &Parts, deadline: Instant) -> Option<Response<Body>> {
    let provider = shared.context.provider.as_ref().filter(|_| parts.method == Method::HEAD)?;
    if !shared.routing.origins.may_head(key) {
        return None;
    }
    let _permit = shared.routing.origin_heads.try_acquire().ok()?;
    let LowerTier { chain, max_age } = LowerTier::of(parts).cloned().unwrap_or_default();
    let call = OriginCall::new(chain.with(shared.routing.tiers.id), max_age).for_request(parts);
    let asked = AssertUnwindSafe(call.run(provider.head_from_origin(key, parts))).catch_unwind();
    // Only a fetch has a clock that outlives the client.
    let is_probe = parts.extensions.get::<OriginProbe>().is_some();
    let limit = if is_probe { shared.routing.origins.brief_wait(key) } else { TIMEOUT };
    match tokio::time::timeout_at(deadline.min(Instant::now() + limit), asked).await {
        Ok(Ok((Ok(response), upstream))) => response.map(|mut response| {
            upstream.mark(response.headers_mut());
            response
        }),
        Ok(Ok((Err(error), _))) => {
            debug!(%key, %error, "HEAD at the origin failed");
            shared.routing.origins.record_failed_head(key, &error);
            None
        }
        Ok(Err(_)) => {
            tracing::error!(%key, "the provider panicked when it asked the origin about the key");
            None
        }
        Err(_) => None,
    }
}
