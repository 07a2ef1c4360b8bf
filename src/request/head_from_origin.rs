//! HEAD for a key that no node holds: answered from what the origin reports, without a fetch.
//!
//! The node that gets the request asks the origin itself, for a few keys at a time. If the origin
//! denies or refuses a key, or asks to wait, the node does not ask about it again for a while: the
//! request goes on to the leader, which remembers the reason.

use std::{panic::AssertUnwindSafe, time::Duration};

use futures::FutureExt;
use http::{Method, Response, request::Parts};
use tokio::time::Instant;
use tracing::debug;

use crate::{key::Key, provider::Body, runtime::Shared};

/// How long the origin has to answer; the key is fetched if it takes longer.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The answer to a HEAD for a key that no node has, if the origin reports enough and few such
/// requests run. This node asks the origin itself, because a HEAD is not a fetch.
pub(super) async fn preview(shared: &Shared, key: &Key, parts: &Parts, deadline: Instant) -> Option<Response<Body>> {
    let provider = shared.context.provider.as_ref().filter(|_| parts.method == Method::HEAD)?;
    if !shared.routing.origins.may_head(key) {
        return None;
    }
    let _permit = shared.routing.origin_heads.try_acquire().ok()?;
    let asked = AssertUnwindSafe(provider.head_from_origin(key, parts)).catch_unwind();
    match tokio::time::timeout_at(deadline.min(Instant::now() + TIMEOUT), asked).await {
        Ok(Ok(Ok(response))) => response,
        Ok(Ok(Err(error))) => {
            debug!(%key, %error, "the origin does not describe the key");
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
