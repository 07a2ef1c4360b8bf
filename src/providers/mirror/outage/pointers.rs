//! Tags and branches: mutable names for an immutable target.
//!
//! A pointer is stored with its earlier targets. Offline or with `fallback=held`, its fallback is the best of them by [`Holdings`].

use async_trait::async_trait;
use http::{HeaderMap, HeaderValue, Method, Response, header};

use super::{
    decide::{Kind, Missing},
    driver::{Better, Fallback, staleness},
};
use crate::{
    key::Key,
    provider::{
        Body, MountError,
        header_names::{EARLIER, MOVED_TO},
    },
    providers::mirror::{
        choices::Question,
        exchange::{ALWAYS_VALIDATE, Exchange, Reply, copy_freshness},
        fetch::Fetched,
        holdings::{EARLIER_MAX, Holdings},
        preset::Preset,
        site::Site,
        stale,
    },
    route_error::RouteError,
    util::header::header_value,
};

/// Adds the earlier targets to a fetched pointer. They are also in its validator, which is all that the next fetch gets.
pub(in crate::providers::mirror) async fn record_targets(
    preset: &dyn Preset,
    site: &Site,
    path: &str,
    held: Option<HeaderValue>,
    target: String,
    pointer: &mut Fetched,
) {
    let mut targets = match held.as_ref().and_then(|tag| tag.to_str().ok()?.strip_prefix("W/")) {
        Some(list) => list.trim_matches('"').split(',').filter(|it| !it.is_empty()).map(str::to_owned).collect(),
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
    if pointer.kept().contains_key(MOVED_TO) {
        // This makes a rename a change.
        targets.push(String::new());
    }
    let tag = header_value(&format!("W/\"{}\"", targets.join(",")));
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

/// The best earlier target of a pointer.
struct EarlierTarget<'a> {
    exchange: &'a Exchange<'a>,
    preset: &'a dyn Preset,
    key: &'a Key,
    pointer: &'a Response<String>,
    path_of: &'a (dyn Fn(&str) -> String + Sync),
}

impl Exchange<'_> {
    /// Serves the path that `path_of` derives from a target of `pointer`, which was read from `key`.
    pub(crate) async fn serve_target(
        &self,
        preset: &dyn Preset,
        key: &Key,
        pointer: &Response<String>,
        path_of: &(dyn Fn(&str) -> String + Sync),
    ) -> Reply {
        if let Some(cause) = staleness(pointer.headers()) {
            if self.refuses_stale() {
                return Err(stale::refusal(&*self.cluster, self.key, &cause));
            }
            let _ = self.stale.set(cause);
        }
        let current = Box::pin(serve_path(self, pointer, path_of(pointer.body())));
        if !self.may_serve_older() {
            return current.await;
        }
        self.with_fallback(current, &mut EarlierTarget { exchange: self, preset, key, pointer, path_of }).await
    }
}

async fn serve_path(exchange: &Exchange<'_>, pointer: &Response<String>, path: String) -> Reply {
    let key = exchange.site.key(&path)?;
    exchange.check_moved(&key, pointer.headers())?;
    let reply = exchange.respond_as(&key).await;
    if matches!(reply, Err(MountError::Route(RouteError::NotFound { .. }))) {
        let _ = exchange.absent_from.set(pointer.headers().clone());
    }
    let mut response = reply?;
    copy_freshness(pointer.headers(), response.headers_mut());
    Ok(response)
}

impl EarlierTarget<'_> {
    /// Returns the best target, unless that is the current one.
    async fn choose(&self, in_outage: bool) -> Option<String> {
        let site = self.exchange.site;
        let current = self.pointer.body();
        let targets = format!("{},{current}", self.pointer.headers().get(EARLIER)?.to_str().ok()?);
        let question = Question { index: self.key.clone(), candidates: targets.clone(), in_outage };
        let chosen = site.targets.get(question, best(self.preset, site, site.resource(self.key).path, &targets)).await;
        (chosen != *current).then_some(chosen)
    }
}

#[async_trait]
impl Fallback<Body> for EarlierTarget<'_> {
    fn kind(&self) -> Kind {
        Kind::Earlier
    }

    fn index(&self) -> Option<&HeaderMap> {
        Some(self.pointer.headers())
    }

    fn index_key(&self) -> Option<&Key> {
        Some(self.key)
    }

    /// A registry may limit GET but not HEAD, and containerd does not ask for the tag again.
    fn is_for_content(&self) -> bool {
        self.exchange.request.method != Method::HEAD || self.exchange.key != self.key
    }

    async fn search(&mut self) -> Option<Better> {
        let Exchange { site, path, .. } = *self.exchange;
        let older = self.choose(staleness(self.pointer.headers()).is_some()).await?;
        // A part that has arrived since its failure cannot test the origin.
        if let Some(failed) = self.exchange.recent_failure(self.key)
            && site.held_size(site.resource(&failed).path).await.is_none()
        {
            return Some(Better { missing: Some((failed, Missing::Wanted)) });
        }
        let part = self.preset.missing_part(site, path, self.pointer.body(), &older).await;
        Some(Better { missing: part.and_then(|part| Some((site.key(&part).ok()?, Missing::Small))) })
    }

    async fn validate(&mut self) -> Option<HeaderValue> {
        staleness(self.exchange.whole(self.key, ALWAYS_VALIDATE).await.ok()?.headers())
    }

    async fn serve(&mut self) -> Option<Reply> {
        let path = (self.path_of)(&self.choose(true).await?);
        let reply = serve_path(self.exchange, self.pointer, path).await;
        (!matches!(reply, Err(MountError::Route(RouteError::Denied { .. })))).then_some(reply)
    }
}
