//! Calls the local provider, and turns its errors and panics into rejections.

use std::{
    ops::Range,
    panic::AssertUnwindSafe,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::FutureExt;
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use tokio::sync::oneshot;
use tracing::{Instrument, debug, error};

use super::{
    fetch_missing::{has, lacks},
    origin_gate::gate_of,
    replay::all_of,
    served_body::observed,
};
use crate::{
    core::scrub::Why,
    key::Key,
    net::wire::{Ensured, Purpose, Rejection},
    provider::{self, AT_LEAST, AtLeast, Block, Body, Offline, Provider, ServeError, version_in},
    runtime::{Shared, ports::updater::Interest, uses_of},
    util::{body::guarded, trace},
};

/// The most clients that one coalesced request can stand for.
const USES_MAX: usize = 10_000;
/// `Retry-After` for data that may be damaged.
const SUSPECT_PAUSE_MS: u32 = 5_000;
/// The backoff between calls of a provider that does not report when its update becomes readable.
const PART_INTERVAL: Range<Duration> = Duration::from_millis(25)..Duration::from_secs(5);

/// Serves a request from the local provider.
pub(crate) async fn serve_local(
    shared: &Arc<Shared>,
    key: &Key,
    purpose: &Purpose,
    mut request: Request<Body>,
) -> Result<Response<Body>, Rejection> {
    let Some(provider) = &shared.context.provider else { return Err(Rejection::NotHeld) };
    // A forgotten key is served until its removal, to spare clients an error, but must not be copied. Neither must a
    // damaged copy, which may be an intact older version after a lost write.
    let stays_here = || shared.lookup.policy.standing(key).pending || shared.disk.integrity.is_damaged(key);
    if matches!(purpose, Purpose::Export) && stays_here() {
        return Err(Rejection::NotHeld);
    }
    // Blocks are also forgotten because they are corrupt.
    if shared.lookup.policy.standing(key).pending && Block::parse(key).is_some() {
        return Err(Rejection::NotHeld);
    }
    let is_message = matches!(purpose, Purpose::Message { .. });
    if is_message && !shared.context.handlers.needs_data(request.uri().path()) {
        return Ok(handled(shared, key, request).await);
    }
    if !matches!(purpose, Purpose::Export) {
        for _ in 0..uses_of(&mut request).min(USES_MAX) {
            shared.traffic.note_use(key);
        }
    }
    let span = trace::span!("provider", %key);
    trace::pass_on(&span, request.headers_mut());
    let (request, has_body_failed) = watched(request);
    let answer = async {
        match purpose {
            Purpose::Part | Purpose::RelayExport { .. } => Err(ServeError::NotHeld),
            Purpose::Serve | Purpose::Relay { .. } => answer(shared, &**provider, key, request).await,
            Purpose::Export => export(shared, &**provider, key, request).await,
            Purpose::Message { .. } => handle(shared, &**provider, key, request).await,
        }
    };
    match AssertUnwindSafe(answer.instrument(span)).catch_unwind().await {
        Ok(Ok(response)) => Ok(observed(shared, key, response, !matches!(purpose, Purpose::Export))),
        Ok(Err(ServeError::NotHeld)) => Err(Rejection::NotHeld),
        Ok(Err(ServeError::Overloaded { reason, retry_after })) => {
            debug!(%key, %reason, ?retry_after, "refused");
            Err(Rejection::Busy { retry_after_ms: u32::try_from(retry_after.as_millis()).unwrap_or(u32::MAX) })
        }
        Ok(Err(ServeError::Suspect(reason))) => {
            debug!(%key, %reason, "the data may be damaged");
            shared.disk.integrity.suspect(shared.context.uptime(), key, Why::Failed);
            Err(Rejection::Busy { retry_after_ms: SUSPECT_PAUSE_MS })
        }
        // A failed request body is not the provider's fault.
        Ok(Err(failed)) if has_body_failed.load(Ordering::Acquire) => Err(Rejection::Malformed(failed.to_string())),
        Ok(Err(failed)) => Err(Rejection::Failed(failed.to_string())),
        Err(_) => {
            error!(%key, "the provider panicked while serving a request");
            // The request is a likelier cause than the data, which is given up only if it fails verification.
            shared.disk.integrity.suspect(shared.context.uptime(), key, Why::Failed);
            if matches!(purpose, Purpose::Export) {
                return Err(Rejection::Busy { retry_after_ms: SUSPECT_PAUSE_MS });
            }
            let mut response = provider::refusal(StatusCode::INTERNAL_SERVER_ERROR, "the provider panicked".to_owned());
            response.headers_mut().insert(provider::SECOND_OPINION, http::HeaderValue::from_static("?1"));
            Ok(response)
        }
    }
}

/// Serves a client, if the local copy has the version or part that it demands.
async fn answer(
    shared: &Shared,
    provider: &dyn Provider,
    key: &Key,
    mut request: Request<Body>,
) -> Result<Response<Body>, ServeError> {
    if let Ok(Some(wanted)) = AtLeast::demanded(request.headers()) {
        // A client may have heard of a later version than the origin has.
        let is_newest = matches!(wanted, AtLeast::Version(_)) && shared.routing.origins.lacks(key, &wanted);
        if !is_newest && !has(provider, key, &wanted).await.map_err(ServeError::shortage)? {
            return if provider.has(key).await.unwrap_or(true) {
                Ok(lacks(key, &wanted))
            } else {
                Err(ServeError::NotHeld)
            };
        }
        request.headers_mut().remove(AT_LEAST);
    }
    if shared.context.is_offline {
        request.extensions_mut().insert(Offline);
    }
    provider.serve(key, request).await
}

/// Passes a message to its handler if the key is here. A handler's failure says nothing about the data, so it becomes a
/// response.
async fn handle(
    shared: &Shared,
    provider: &dyn Provider,
    key: &Key,
    request: Request<Body>,
) -> Result<Response<Body>, ServeError> {
    if !provider.has(key).await.map_err(ServeError::shortage)? {
        return Err(ServeError::NotHeld);
    }
    Ok(handled(shared, key, request).await)
}

async fn handled(shared: &Shared, key: &Key, request: Request<Body>) -> Response<Body> {
    let (parts, body) = request.into_parts();
    let message = match all_of(body).await {
        Ok(message) => Request::from_parts(parts, message),
        Err(error) => return provider::refusal(StatusCode::BAD_REQUEST, error.to_string()),
    };
    let timeout = shared.context.config.request_timeout;
    let answer = tokio::time::timeout(timeout, shared.context.handlers.answer(key, message)).await;
    let late = |_| provider::refusal(StatusCode::GATEWAY_TIMEOUT, format!("the handler timed out after {timeout:?}"));
    answer.unwrap_or_else(late)
}

/// Serves a peer that copies the key. Data older than the claim is refused: the disk may have silently lost a write.
async fn export(
    shared: &Shared,
    provider: &dyn Provider,
    key: &Key,
    request: Request<Body>,
) -> Result<Response<Body>, ServeError> {
    // Read the claim first, because the data may become newer in between.
    let here = vec![shared.context.name.clone()];
    let claimed = shared.ports.registry.versions(key.clone(), here).await.unwrap_or_default().copied;
    let response = provider.export(key, request).await?;
    match version_in(response.headers()) {
        Some(version) if version.is_older_than(claimed) => {
            Err(ServeError::Suspect(format!("found version {version}, expected {claimed}")))
        }
        _ => Ok(response),
    }
}

/// Serves a request from a running update, waiting until it has enough data or ends. The client counts as a waiter
/// while it reads, so the update is not cancelled.
pub(crate) async fn serve_part(
    shared: &Arc<Shared>,
    key: &Key,
    request: Request<Body>,
) -> Result<Response<Body>, Rejection> {
    let (Some(provider), Some(ended)) = (&shared.context.provider, shared.routing.running_updates.ended(key)) else {
        return Err(Rejection::NotHeld);
    };
    let (parts, body) = request.into_parts();
    let body = all_of(body).await.map_err(|error| Rejection::Malformed(error.to_string()))?;
    let mut readable = shared.routing.running_updates.readable(key).ok_or(Rejection::NotHeld)?;
    let mut request = Request::from_parts(parts, body);
    request.extensions_mut().insert(gate_of(shared, key));
    let mut interval = PART_INTERVAL.start;
    let asked = AssertUnwindSafe(async {
        loop {
            if let Some(served) = provider.serve_part(key, request.clone()).await.transpose() {
                return served;
            }
            let _ = tokio::time::timeout(interval, readable.changed()).await;
            interval = (2 * interval).min(PART_INTERVAL.end);
        }
    });
    let asked = tokio::select! {
        biased;
        () = ended.cancelled() => return Err(Rejection::NotHeld),
        asked = asked.catch_unwind().instrument(trace::span!("provider", %key)) => asked,
    };
    match asked {
        Ok(Ok(response)) => {
            let waiter = (!ended.is_cancelled()).then(|| wait_for(shared, key));
            Ok(response.map(|body| guarded(body, waiter)))
        }
        Ok(Err(error)) => Err(Rejection::Failed(error.to_string())),
        Err(_) => {
            error!(%key, "the provider panicked while serving partial data");
            Err(Rejection::Failed("the provider panicked".into()))
        }
    }
}

/// Joins the callers that wait for the update of `key`, until the returned guard is dropped.
fn wait_for(shared: &Shared, key: &Key) -> oneshot::Receiver<Ensured> {
    shared.ports.updater.join(key.clone(), Interest::bypassing())
}

/// Also returns a flag that is set if the request body fails.
fn watched(request: Request<Body>) -> (Request<Body>, Arc<AtomicBool>) {
    let has_failed = Arc::new(AtomicBool::new(false));
    let flag = has_failed.clone();
    (request.map(|body| provider::body(body.inspect_err(move |_| flag.store(true, Ordering::Release)))), has_failed)
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use bytes::Bytes;
    use futures::{StreamExt, stream, stream::BoxStream};
    use http_body_util::channel::Channel;
    use tokio::sync::watch;
    use tokio_util::sync::{CancellationToken, DropGuard};

    use super::*;
    use crate::{
        config::NodeConfig,
        node::{
            Node,
            fixtures::{config, nodes},
        },
        provider::{BoxError, ProviderError, UpdateContext, UpdateError},
    };

    const TIMEOUT: Duration = Duration::from_secs(20);
    /// Longer than an update without waiting callers may stand still, and than the pause between
    /// two checks of it.
    const LONG: Duration = Duration::from_millis(1_500);

    /// An update that receives nothing until it has to end; an answer from its part begins at once
    /// or never.
    struct Stalled {
        ends: watch::Receiver<bool>,
        dropped: CancellationToken,
    }

    struct Gone(#[expect(dead_code, reason = "cancels as it is dropped")] DropGuard);

    #[async_trait]
    impl provider::Provider for Stalled {
        async fn has(&self, _key: &Key) -> Result<bool, ProviderError> {
            Ok(false)
        }

        fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
            stream::empty().boxed()
        }

        async fn update(&self, _key: &Key, _context: UpdateContext) -> Result<(), UpdateError> {
            let _gone = Gone(self.dropped.clone().drop_guard());
            let _ = self.ends.clone().wait_for(|ends| *ends).await;
            Err(UpdateError::Unavailable("it ended".to_owned()))
        }

        async fn remove(&self, _key: &Key) -> Result<(), ProviderError> {
            Ok(())
        }

        async fn serve(&self, _key: &Key, _request: Request<Body>) -> Result<Response<Body>, ServeError> {
            Err(ServeError::NotHeld)
        }

        async fn serve_part(&self, _key: &Key, request: Request<Bytes>) -> Result<Option<Response<Body>>, ServeError> {
            if request.uri().path() == "/never" {
                std::future::pending::<()>().await;
            }
            let (mut sender, body) = Channel::<Bytes, BoxError>::new(1);
            tokio::spawn(async move {
                let _ = sender.send_data(Bytes::from_static(b"begun")).await;
                std::future::pending::<()>().await;
            });
            Ok(Some(Response::new(provider::body(body))))
        }
    }

    async fn fetching(key: &Key) -> (Node, watch::Sender<bool>, CancellationToken) {
        let (end, ends) = watch::channel(false);
        let dropped = CancellationToken::new();
        let config = NodeConfig { fetch_stall_timeout: Duration::from_millis(100), ..config(1) };
        let [node] = nodes(config, [Stalled { ends, dropped: dropped.clone() }]).await;
        let first = wait_for(node.shared(), key);
        let runs = async {
            while !node.shared().routing.running_updates.is_running(key) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, runs).await.unwrap();
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(50)).await;
            drop(first);
        });
        (node, end, dropped)
    }

    fn get(path: &str) -> Request<Body> {
        Request::get(path).body(provider::empty()).unwrap()
    }

    #[tokio::test]
    async fn a_client_that_reads_from_a_part_keeps_its_update_alive() {
        let key = Key::new("k").unwrap();
        let (node, _end, dropped) = fetching(&key).await;
        let response = serve_part(node.shared(), &key, get("/k")).await.unwrap();
        assert!(tokio::time::timeout(LONG, dropped.cancelled()).await.is_err(), "its origin only paused");
        drop(response);
        tokio::time::timeout(TIMEOUT, dropped.cancelled()).await.unwrap();
    }

    #[tokio::test]
    async fn a_client_that_waits_for_a_part_does_not_outlast_the_update() {
        let key = Key::new("k").unwrap();
        let (node, end, _dropped) = fetching(&key).await;
        let asked = tokio::spawn({
            let shared = node.shared().clone();
            let key = key.clone();
            async move { serve_part(&shared, &key, get("/never")).await.map(drop) }
        });
        end.send_replace(true);
        assert_eq!(tokio::time::timeout(TIMEOUT, asked).await.unwrap().unwrap(), Err(Rejection::NotHeld));
        let unasked = serve_local(node.shared(), &key, &Purpose::Part, get("/k")).await.map(drop);
        assert_eq!(unasked, Err(Rejection::NotHeld));
    }
}
