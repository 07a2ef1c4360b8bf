//! Tags and branches: mutable names for an immutable target.
//!
//! A pointer is stored with its earlier targets. While the origin fails, clients get the best of them by [`Holdings`].
//!
//! A fresh pointer does not show that the origin still works. So while its current target is not the best one, a response from the
//! cache also validates the pointer, and tries one download: the last that has failed, or a missing part of an image.

use std::{convert::Infallible, time::Duration};

use http::{HeaderValue, Method, Response, header};
use tokio::time::Instant;

use super::{
    exchange::{ALWAYS_VALIDATE, Exchange, Reply, copy_freshness},
    fetch::Fetched,
    holdings::Holdings,
    outage::{UNAVAILABLE, is_failure},
    preset::Preset,
    rules::Lifetime,
    site::Site,
};
use crate::{
    key::Key,
    provider::{Body, FRESH, MountError, ServedBy, VALIDATION, expiry, header_names::EARLIER},
    route_error::RouteError,
};

/// Beyond this many earlier targets, only the best and the latest are kept.
const EARLIER_MAX: usize = 4;
/// A choice among targets is reused for this multiple of the time that it took, which bounds its share of a node's time.
const REUSE_FACTOR: u32 = 20;
const FAILURE_TTL: Duration = Duration::from_secs(60);

/// Adds the earlier targets to a fetched pointer. They are also in its validator, which is all that the next fetch gets.
pub(super) async fn record_targets(
    preset: &dyn Preset,
    site: &Site,
    path: &str,
    held: Option<HeaderValue>,
    target: String,
    pointer: &mut Fetched,
) {
    let mut targets = match held.as_ref().and_then(|tag| tag.to_str().ok()?.strip_prefix("W/")) {
        Some(list) => list.trim_matches('"').split(',').map(str::to_owned).collect(),
        None => preset.former_targets(site, path).await,
    };
    targets.retain(|earlier| *earlier != target);
    if targets.len() > EARLIER_MAX {
        let kept = [best(preset, site, path, &targets.join(",")).await, targets[targets.len() - 1].clone()];
        targets.retain(|earlier| kept.contains(earlier));
    }
    if !targets.is_empty() {
        pointer.store(EARLIER.as_str(), targets.join(","));
    }
    targets.push(target);
    let tag = HeaderValue::try_from(format!("W/\"{}\"", targets.join(",")));
    pointer.response.headers_mut().extend(tag.map(|tag| (header::ETAG, tag)));
}

async fn best(preset: &dyn Preset, site: &Site, path: &str, targets: &str) -> String {
    let mut best = ("", Holdings::default());
    for target in targets.split(',') {
        let holdings = preset.holdings(site, path, target, &best.1).await;
        if holdings.displaces(&best.1) {
            best = (target, holdings);
        }
    }
    best.0.to_owned()
}

impl Exchange<'_> {
    /// Responds as if the client had requested `key`.
    pub(super) async fn respond_as(&self, preset: &dyn Preset, key: &Key) -> Reply {
        self.cluster.check_denied(key)?;
        let path = self.site.resource(key).path;
        let reply = preset.respond(&Exchange { key, path, ..self.clone() }).await;
        if is_failure(&reply) && preset.lifetime(path) == Lifetime::Forever {
            self.site.failures.insert(preset.family(path).to_owned(), (key.clone(), Instant::now()));
        }
        reply
    }

    /// Serves the path that `path_of` derives from a target of `pointer`, which was read from `key`.
    pub(super) async fn serve_target(
        &self,
        preset: &dyn Preset,
        key: &Key,
        pointer: &Response<String>,
        path_of: &(dyn Fn(&str) -> String + Sync),
    ) -> Reply {
        let with_freshness = |mut response: Response<Body>| {
            copy_freshness(pointer.headers(), response.headers_mut());
            response
        };
        let serve = |target: String| async move {
            self.respond_as(preset, &self.site.key(&path_of(&target))?).await.map(with_freshness)
        };
        let current = pointer.body();
        let stale = staleness(pointer);
        if let Some(cause) = &stale {
            let _ = self.stale.set(cause.clone());
        }
        let Some(earlier) = pointer.headers().get(EARLIER).and_then(|list| list.to_str().ok()) else {
            return serve(current.clone()).await;
        };
        let targets = &format!("{earlier},{current}");
        let other = |in_outage| async move {
            Some(self.fallback(preset, key, targets, in_outage).await).filter(|best| best != current)
        };
        let from_earlier = |cause: Option<HeaderValue>| async move {
            let cause = match cause {
                Some(cause) => cause,
                None => {
                    let missing = preset.missing_part(self.site, self.path, current, &other(false).await?).await;
                    self.probe_origin(preset, key, missing).await?
                }
            };
            let mut reply =
                Some(serve(other(true).await?).await).filter(|reply| !is_failure(reply) && !is_denied(reply))?;
            let _ = self.stale.set(cause);
            if let Ok(response) = &mut reply {
                expiry::set_max_age(response.headers_mut(), Duration::ZERO);
            }
            Some(reply)
        };
        if stale.is_some() {
            // What only the current target has is better than an error.
            return match Box::pin(from_earlier(stale)).await {
                Some(reply) => reply,
                None => serve(current.clone()).await,
            };
        }
        let from_current = async {
            let reply = serve(current.clone()).await;
            let served_by = reply.as_ref().ok().and_then(|response| response.extensions().get::<ServedBy>());
            // A registry may limit GET but not HEAD, and containerd does not ask for the tag again.
            let is_head_of_tag = self.request.method == Method::HEAD && self.key == key;
            if served_by.is_some_and(|by| by.outcome.is_from_origin()) && !is_head_of_tag || is_denied(&reply) {
                return reply;
            }
            Box::pin(from_earlier(is_failure(&reply).then_some(UNAVAILABLE))).await.unwrap_or(reply)
        };
        self.or_in_outage(Box::pin(from_current), Box::pin(from_earlier(None))).await
    }

    /// Returns the best of `targets`.
    async fn fallback(&self, preset: &dyn Preset, key: &Key, targets: &str, in_outage: bool) -> String {
        let choices = &self.site.fallbacks;
        let id = (key.clone(), targets.to_owned(), in_outage);
        let began = Instant::now();
        choices.remove_if(&id, |(_, expiry)| *expiry <= began);
        let choose = async {
            let target = best(preset, self.site, self.site.resource(key).path, targets).await;
            Ok::<_, Infallible>((target, began + began.elapsed() * REUSE_FACTOR))
        };
        let Ok((target, _)) = choices.get_or_insert_async(&id, choose).await;
        target
    }

    /// Returns why the origin cannot supply the rest of the current target of `pointer`, if so.
    async fn probe_origin(&self, preset: &dyn Preset, pointer: &Key, missing: Option<String>) -> Option<HeaderValue> {
        if let Some(cause) = staleness(&self.text(pointer, ALWAYS_VALIDATE).await.ok()?) {
            return Some(cause);
        }
        let package = preset.family(self.path);
        let failed = self.site.failures.get(package).filter(|(_, at)| at.elapsed() < FAILURE_TTL);
        let key = failed.map(|(key, _)| key).or_else(|| self.site.key(&missing?).ok())?;
        let mut request = self.request.clone();
        request.method = Method::GET;
        let retry = Exchange { request: &request, key: &key, path: self.site.resource(&key).path, ..self.clone() };
        if is_failure(&preset.respond(&retry).await) {
            return Some(UNAVAILABLE);
        }
        self.site.failures.remove(package);
        None
    }
}

fn is_denied(reply: &Reply) -> bool {
    matches!(reply, Err(MountError::Route(RouteError::Denied { .. })))
}

fn staleness(pointer: &Response<String>) -> Option<HeaderValue> {
    pointer.headers().get(VALIDATION).filter(|state| *state != FRESH).cloned()
}
