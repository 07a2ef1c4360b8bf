//! Checks and fetches only the references that a request reads.

use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use http::{HeaderValue, Method, Response, StatusCode, request::Parts};

use super::{
    freshness::{is_checked, is_upload_pack},
    mirror::{commit::Dating, maintenance::Cause},
    origin::template::Remote,
    path::{self, GitRequest},
    process::progress::counting_cpu_time,
    protocol::{
        capabilities::Protocol,
        coverage,
        fetch::{Deepening, FetchRequest, checked_scope},
        ls_refs,
        object::ObjectId,
        packets::Command,
    },
    serve::{listed, long_request::all_ids, stale},
    setup::Git,
};
use crate::{
    key::Key,
    provider::{
        Body, DataVersion, EarlyListing, Miss, SECOND_OPINION, Scope, Scoped, ServeError, Spooled, UpdateContext,
        UpdateError, Validation,
    },
    providers::{key_store::KEY_FILE, parts::plain},
};

/// How long a filtered fetch waits for a download into the mirror. Most pushes arrive within this time. The relay would send all
/// commits and trees again, but none of the large files of a push.
const RELAY_DELAY: Duration = Duration::from_secs(1);
/// The most wants that a [`Miss`] names of those that no listing has shown. They are not fetched together, so more would only take memory.
const UNLISTED_PARTS_MAX: usize = 1_000;

#[async_trait]
impl Scoped for Git {
    fn scope_of(&self, request: &Parts, body: &[u8]) -> Scope {
        match self.browser.route(request) {
            Some(Ok(route)) => route.scope(),
            _ if path::classify(&request.method, request.uri.path(), request.uri.query()) == GitRequest::Bundle => {
                coverage::initial()
            }
            _ if request.method != Method::POST => Scope::all(),
            _ => match Command::read(request, body) {
                Some(command) if command.name == "ls-refs" => ls_refs::scope(&command),
                _ => checked_scope(request, body).unwrap_or_else(Scope::all),
            },
        }
    }

    fn spools(&self, request: &Parts) -> bool {
        request.method == Method::POST && is_upload_pack(request)
    }

    async fn spool(&self, request: &mut Parts, body: Body) -> Result<Spooled, ServeError> {
        self.long_requests.receive(request, body).await
    }

    async fn validate_scope(&self, key: &Key, scope: &Scope) -> Result<Validation, UpdateError> {
        self.mirrors.validate(key, scope).await
    }

    async fn update_scope(
        &self,
        key: &Key,
        scope: &Scope,
        context: &UpdateContext,
    ) -> Result<DataVersion, UpdateError> {
        let mirrors = &self.mirrors;
        let dating = self.dating(key);
        let sync = |remote| async move {
            Ok(mirrors.sync(key, &remote, scope, mirrors.findings.latest(key, scope), dating, context).await?)
        };
        self.update_with(key, context, Box::pin(self.origin.run(key, true, sync))).await
    }

    /// With a maximum age, a client that requires a commit relies on the full update to move the branches too.
    fn fetches_parts(&self, key: &Key) -> bool {
        self.mirrors.fetch_by_id && self.freshness.max_age(key).is_zero()
    }

    async fn fetch_part(&self, key: &Key, part: &str, context: &UpdateContext) -> Result<DataVersion, UpdateError> {
        let fetch =
            |remote| async move { self.mirrors.update_hidden_refs(key, &remote, &[part.to_owned()], context).await };
        self.update_with(key, context, Box::pin(self.origin.run(key, true, fetch))).await
    }

    fn is_listing(&self, request: &Parts, body: &[u8]) -> bool {
        self.browser.route(request).is_none() && listed::Listing::read(request, body).is_some()
    }

    fn deepens(&self, request: &Parts, body: &[u8]) -> bool {
        is_upload_pack(request) && FetchRequest::read(request, body).is_some_and(|fetch| fetch.deepening().is_some())
    }

    fn main_names(&self) -> Option<Scope> {
        Some(coverage::initial())
    }

    fn rechecks_absence(&self, key: &Key) -> bool {
        self.freshness.max_age(key).is_zero() && !self.origin.was_denied(key)
    }

    async fn probe_absent(&self, key: &Key) -> Result<(), UpdateError> {
        let probe = |remote: Remote| async move {
            if remote.scheme.is_http() {
                self.origin.capabilities(&remote, Protocol::V2).await.map(drop)
            } else {
                self.mirrors.has_head(key, &remote).await.map(drop)
            }
        };
        self.origin.run(key, false, probe).await
    }

    fn can_relay(&self, key: &Key, request: &Parts) -> bool {
        let is_relayed = match self.browser.route(request) {
            Some(route) => route.is_ok_and(|route| route.reads_one_tree()),
            None => matches!(
                path::classify(&request.method, request.uri.path(), request.uri.query()),
                GitRequest::Advertisement | GitRequest::UploadPack | GitRequest::Batch
            ),
        };
        is_relayed && self.has_http_origin(key)
    }

    async fn early_listing(&self, key: &Key, scope: &Scope) -> EarlyListing {
        self.mirrors.early_listing(key, scope).await
    }

    fn relays_first(&self, key: &Key, request: &Parts, body: &[u8]) -> bool {
        // A full clone reads the first pack of the mirror.
        if FetchRequest::read(request, body).is_some_and(|fetch| !fetch.is_limited()) {
            return false;
        }
        // A small mirror is ready before the snapshot of a directory or an archive would be.
        let is_small = self.browser.route(request).is_none_or(|route| route.is_ok_and(|route| route.is_raw()));
        is_small && self.has_http_origin(key)
    }

    async fn miss(&self, key: &Key, request: &Parts, body: &[u8]) -> Option<Miss> {
        if !is_upload_pack(request) || !self.mirrors.store.holds(key, KEY_FILE).await.ok()? {
            return None;
        }
        let optional = self.unreachable_shallow_commits(key, request, body).await.ok()?;
        let wants = all_ids(request, body, "want").await.ok().filter(|wants| !wants.value.is_empty())?;
        let lacking = self.mirrors.lacking(key, wants.value).await;
        let is_listed = self.mirrors.are_listed(key, &lacking);
        let is_filtered = || FetchRequest::read(request, body).is_some_and(|fetch| fetch.is_filtered());
        let relay_delay = if is_listed && !lacking.is_empty() && is_filtered() && self.has_http_origin(key) {
            RELAY_DELAY.saturating_sub(self.mirrors.download_age(key, &lacking))
        } else {
            Duration::ZERO
        };
        let parts_max = if is_listed { lacking.len() } else { UNLISTED_PARTS_MAX };
        let parts = lacking.iter().take(parts_max).map(ObjectId::to_string).collect();
        Some(Miss { parts, optional, is_listed, relay_delay })
    }

    async fn fetch_wants(
        &self,
        key: &Key,
        wants: &[String],
        context: &UpdateContext,
    ) -> Result<DataVersion, UpdateError> {
        let dating = self.dating(key);
        let fetch = |remote| async move { self.mirrors.fetch_wants(key, &remote, wants, dating, context).await };
        self.update_with(key, context, Box::pin(self.origin.run(key, true, fetch))).await
    }

    async fn lacking(&self, key: &Key, parts: &[String]) -> Vec<String> {
        let ids = parts.iter().filter_map(|part| ObjectId::parse(part.as_bytes())).collect();
        self.mirrors.lacking(key, ids).await.iter().map(ObjectId::to_string).collect()
    }

    async fn is_partial(&self, key: &Key) -> bool {
        self.mirrors.references(key).await.is_ok_and(|references| coverage::is_partial(&references))
    }

    fn hidden_cause(&self, key: &Key) -> Option<String> {
        self.origin.hidden_cause(key).map(str::to_owned)
    }

    fn explain_refusal(&self, request: &Parts, reason: &str, age: Option<Duration>) -> String {
        stale::explain_refusal(request, reason, age)
    }

    fn warn_stale(&self, response: Response<Body>, reason: &str) -> Response<Body> {
        stale::with_warning(response, reason)
    }

    fn skipped(&self, key: &Key) -> Option<String> {
        self.mirrors.findings.describe_skipped(key)
    }
}

impl Git {
    fn dating(&self, key: &Key) -> Dating {
        if self.freshness.max_age(key).is_zero() { Dating::Now } else { Dating::Minimal }
    }

    /// Returns the commits that `--unshallow` deepens if the origin has them, and that a check has not brought into the mirror.
    async fn unreachable_shallow_commits(
        &self,
        key: &Key,
        request: &Parts,
        body: &[u8],
    ) -> Result<Vec<String>, ServeError> {
        let deepening = FetchRequest::read(request, body).and_then(|fetch| fetch.deepening());
        if !is_checked(request) || deepening != Some(Deepening::Complete) {
            return Ok(Vec::new());
        }
        let commits = all_ids(request, body, "shallow").await?;
        Ok(self.mirrors.lacking(key, commits.value).await.iter().map(ObjectId::to_string).collect())
    }

    fn has_http_origin(&self, key: &Key) -> bool {
        self.origin.origins.remote(key).is_ok_and(|remote| remote.scheme.is_http())
    }

    /// Runs `update`, which returns whether the mirror has changed.
    async fn update_with(
        &self,
        key: &Key,
        context: &UpdateContext,
        update: BoxFuture<'_, Result<bool, UpdateError>>,
    ) -> Result<DataVersion, UpdateError> {
        let changed = counting_cpu_time(context, update).await?;
        context.report_changed(changed);
        if changed {
            self.mirrors.store.touch(key).await;
            self.mirrors.schedule_maintenance(key, Cause::Updated);
        }
        Ok(self.mirrors.data_version(key).await?.unwrap_or_default())
    }

    /// Refuses a request for references that a partial mirror has not fetched yet. Another holder may have them.
    pub(super) async fn refuse_uncovered(&self, key: &Key, request: &Parts, body: &[u8]) -> Option<Response<Body>> {
        if coverage::covers(&self.mirrors.references(key).await.ok()?, &self.scope_of(request, body)) {
            return None;
        }
        let text =
            "the mirror has only branches and tags so far, and cannot get the other references from the origin\n";
        let mut response = plain(StatusCode::SERVICE_UNAVAILABLE, text);
        response.headers_mut().insert(SECOND_OPINION, HeaderValue::from_static("?1"));
        Some(response)
    }
}
