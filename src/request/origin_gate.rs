//! Applies an origin's limits to the calls that requests make outside of updates.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body::Frame;
use http_body_util::BodyExt;

use crate::{
    key::Key,
    provider::{
        UpdateError,
        origin_gate::{Cost, OriginGate, OriginResult},
    },
    runtime::{Shared, ports::updater::OriginPermit},
    util::body::guarded,
};

const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The gate of one key.
struct Gate {
    shared: Arc<Shared>,
    key: Key,
}

pub(super) fn gate_of(shared: &Arc<Shared>, key: &Key) -> Arc<dyn OriginGate> {
    Arc::new(Gate { shared: shared.clone(), key: key.clone() })
}

/// Waits until a call may start. It runs until the permit is dropped.
pub(super) async fn admit(shared: &Shared, key: &Key, cost: Cost) -> Result<Option<OriginPermit>, UpdateError> {
    let origins = &shared.routing.origins;
    let later = |after| UpdateError::Later { reason: "the origin's rate limit is reached".to_owned(), after };
    if let Some(after) = origins.rate_limit(key) {
        return Err(later(after));
    }
    if cost == Cost::Check {
        let delay = origins.reserve(key, shared.context.config.request_timeout).ok_or_else(|| later(RETRY_AFTER))?;
        tokio::time::sleep(delay).await;
        return Ok(None);
    }
    let Some(ticket) = origins.limits().ticket(key) else { return Ok(None) };
    shared.ports.updater.acquire(ticket).await.map(Some).map_err(|_| later(RETRY_AFTER))
}

#[async_trait::async_trait]
impl OriginGate for Gate {
    async fn pass(&self, cost: Cost, call: BoxFuture<'_, OriginResult>) -> OriginResult {
        let Self { shared, key } = self;
        let relay = match cost {
            Cost::Download => Some(shared.routing.relays.acquire(key).await),
            Cost::Check => None,
        };
        let permit = admit(shared, key, cost).await?;
        let context = shared.routing.tiers.origin_call(key, Some(Duration::ZERO));
        let context = if cost == Cost::Download { context.hedged() } else { context };
        let (result, upstream) = context.run(call).await;
        // The update that follows reports on the origin's health.
        if let Err(error @ UpdateError::Later { .. }) = &result {
            shared.routing.origins.record(key, Some(error));
        }
        if upstream.stale.is_some() {
            return Err(UpdateError::Unavailable("the upstream cluster cannot reach the origin".to_owned()));
        }
        let meter = shared.traffic.usage.meter(key).clone();
        let count = move |frame: &Frame<Bytes>| meter.count_fetched(frame.data_ref().map_or(0, Bytes::len) as u64);
        Ok(result?.map(|body| guarded(body.inspect_frame(count), (permit, relay))))
    }
}
