//! What all kinds do with a client's request: refuse writes, choose the variant and complete the headers.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header, request::Parts};
use http_body_util::{BodyExt, Limited};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{
    config::MirrorKind,
    download_watch::DownloadWatch,
    engine::{Engine, UNMIRRORED},
    exchange::{Exchange, Reply, copy_freshness},
    gate::Gate,
    gzip::{self, Compressor},
    outage::generations,
    site::{TOO_LONG, base_name},
};
use crate::{
    key::Key,
    provider::{
        Answer, Body, CacheOutcome, Cluster, Frontend, KeyFacts, MountError, REVOKED, ServedBy, VALIDATION,
        deny::{DenyList, RefusalReason, Rule, Spellings},
        expiry::Lifetime,
        header_names::{AGE_MS, EARLIER},
        tier::{FailureCause, LongQuery},
    },
    providers::parts::plain,
    route_error::RouteError,
    util::header::header_value,
};

/// Clones share their state.
#[derive(Clone)]
pub(super) struct MirrorFrontend {
    pub(super) engine: Arc<Engine>,
    gate: Arc<Gate>,
    compressor: Arc<Compressor>,
}

impl MirrorFrontend {
    pub(super) fn new(engine: Arc<Engine>, gate: Gate) -> Self {
        Self { engine, gate: gate.into(), compressor: Arc::default() }
    }

    pub(super) async fn read(
        &self,
        key: &Key,
        request: &mut Parts,
        body: &[u8],
        watch: Option<&DownloadWatch>,
    ) -> Reply {
        let engine = &*self.engine;
        let site = &self.engine.site;
        let cluster = site.cluster().expect("a node attaches its mirrors before it accepts requests");
        let (key, mut varies_by) = engine.variant(key, &request.headers)?;
        let path = site.resource(&key).path;
        let is_text = engine.is_mutable(&key) && engine.preset.is_text(path);
        varies_by.extend(is_text.then_some(header::ACCEPT_ENCODING));
        let is_gzip = is_text && request.method == Method::GET && gzip::is_accepted(&request.headers);
        let has_compressed = is_gzip && gzip::restore_tags(&mut request.headers);
        let exchange = Exchange {
            site,
            policy: engine,
            cluster,
            request,
            body,
            key: &key,
            path,
            began: Instant::now(),
            stale: &OnceLock::new(),
            silence: &CancellationToken::new(),
            absent_from: &OnceLock::new(),
            watch,
        };
        let mut response = match exchange.unless_stale(self.gate.respond(&exchange).await) {
            Err(MountError::Route(error)) => Box::pin(self.translate(&exchange, error)).await?,
            Ok(response) if is_gzip => {
                let compressed = Box::pin(self.compressor.apply(&key, has_compressed, response)).await;
                compressed.map_err(|error| exchange.failure(error))?
            }
            reply => reply?,
        };
        // A fallback for a missing index says nothing about an artifact that was served all the same.
        if let Some(cause) =
            exchange.stale.get().filter(|_| engine.is_mutable(&key) || response.status().is_client_error())
        {
            response.headers_mut().insert(VALIDATION, cause.clone());
            response
                .extensions_mut()
                .get_or_insert(ServedBy { node: exchange.cluster.node().clone(), outcome: CacheOutcome::Stale });
        }
        let headers = response.headers_mut();
        headers.remove(EARLIER);
        for name in varies_by {
            headers.append(header::VARY, name.into());
        }
        // Not all clients resolve a relative link to the next page.
        if let Some(rest) = headers.get(header::LINK).and_then(|link| link.to_str().ok()?.strip_prefix("<?")) {
            let link = format!("<{}{}?{rest}", exchange.cluster_url()?, request.uri.path());
            headers.insert(header::LINK, header_value(&link).map_err(|error| exchange.failure(error))?);
        }
        Ok(response)
    }

    fn refuse_write(&self) -> Response<Body> {
        let message = match self.engine.kind {
            MirrorKind::Files => "only GET and HEAD are allowed here".to_owned(),
            _ => format!("this mirror is read-only; publish to {}", self.engine.site.origin()),
        };
        let mut response = self.error(StatusCode::METHOD_NOT_ALLOWED, &message);
        response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
        response
    }

    fn error(&self, status: StatusCode, message: &str) -> Response<Body> {
        self.engine.preset.error(UNMIRRORED, status, message).unwrap_or_else(|| plain(status, format!("{message}\n")))
    }

    /// Gives an error the origin's status and reason, or else the ecosystem's format, if it has one.
    async fn translate(&self, exchange: &Exchange<'_>, error: RouteError) -> Reply {
        let answer = match &error {
            RouteError::NotFound { key } => exchange.site.recall(key).await.filter(Answer::is_absence),
            RouteError::Forbidden { key, .. } => {
                exchange.site.recall(key).await.filter(|it| it.status >= 400 && !it.is_absence())
            }
            _ => None,
        };
        let status = answer.as_ref().and_then(|answer| answer.status.try_into().ok()).unwrap_or(error.status());
        let reason = answer.map(|answer| answer.reason).filter(|reason| !reason.is_empty());
        let response = reason.map(|reason| self.engine.preset.repeat(status, &reason));
        let mut response =
            match response.or_else(|| self.engine.preset.error(exchange.path, status, &error.to_string())) {
                Some(response) => response,
                None if status == error.status() && exchange.stale.get().is_none() => return Err(error.into()),
                None => plain(status, format!("{error}\n")),
            };
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        // A lower tier learns the commit of a branch from this error, so it needs the age and the lifetime of the branch.
        if matches!(error, RouteError::NotFound { .. })
            && let Some(pointer) = exchange.absent_from.get()
            && pointer.contains_key(AGE_MS)
        {
            copy_freshness(pointer, response.headers_mut());
        }
        if matches!(error, RouteError::Denied { .. } | RouteError::Offline { .. }) {
            response.extensions_mut().insert(RefusalReason(error.to_string()));
        }
        if matches!(error, RouteError::Revoked { .. }) {
            response.headers_mut().insert(VALIDATION, HeaderValue::from_static(REVOKED));
        }
        response.extensions_mut().insert(FailureCause::of(&error));
        if let RouteError::Failed { retry_after, .. } = error {
            response.headers_mut().insert(header::RETRY_AFTER, retry_after.as_secs().max(1).into());
        }
        Ok(response)
    }
}

#[async_trait]
impl Frontend for MirrorFrontend {
    fn name(&self) -> &str {
        self.engine.site.name()
    }

    fn kind(&self) -> &'static str {
        self.engine.kind.as_str()
    }

    fn attach(&self, cluster: Arc<dyn Cluster>) {
        self.engine.site.cluster.store(Some(Arc::new(cluster)));
    }

    fn is_handshake(&self, key: &Key) -> bool {
        let path = self.engine.site.resource(key).path;
        path == UNMIRRORED || self.engine.preset.handshake() == Some(path)
    }

    fn is_derived(&self, key: &Key) -> bool {
        generations::is_history(key)
    }

    fn is_mutable(&self, key: &Key) -> bool {
        self.engine.is_mutable(key)
    }

    fn family<'k>(&self, key: &'k Key) -> &'k str {
        self.engine.family(key)
    }

    fn describe<'k>(&self, key: &'k Key) -> KeyFacts<'k> {
        let name = self.engine.name(key);
        let (package, version) = match name.aliases() {
            Some((mut packages, version)) => (packages.swap_remove(0).into(), Some(version.into())),
            None => (name.owner.into(), name.version()),
        };
        let is_metadata = name.versions.is_some_and(|versions| version.is_none() || versions.is_metadata(name.file));
        KeyFacts { owner: name.owner, package, version, is_metadata }
    }

    fn denial<'r>(&self, rules: &'r DenyList, key: &Key) -> Option<&'r Rule> {
        self.engine.denial(rules, key)
    }

    fn normalize_rule(&self, pattern: &Key) -> Result<Spellings, String> {
        self.gate.normalize_rule(pattern)
    }

    fn recall(&self, key: &Key) -> Option<Answer> {
        self.engine.site.recall_here(key)
    }

    fn remember(&self, key: &Key, answer: Option<Answer>) {
        self.engine.site.remember_here(key, answer);
    }

    fn note_corrupt(&self, key: &Key) {
        self.engine.site.note_corrupt(key);
    }

    async fn was_corrupt(&self, key: &Key) -> bool {
        self.engine.site.was_corrupt(key).await
    }

    fn verbatim_lifetime(&self, key: &Key) -> Option<Lifetime> {
        self.engine.verbatim_lifetime(key, self.engine.site.resource(key).path)
    }

    fn is_unrestricted(&self, rules: &DenyList, key: &Key) -> bool {
        self.gate.is_clear(rules, key)
    }

    async fn respond(&self, key: &Key, request: Request<Body>) -> Reply {
        let (mut request, body) = request.into_parts();
        let path = self.engine.site.resource(key).path;
        let body = match request.method {
            Method::GET | Method::HEAD if path == UNMIRRORED => {
                return Ok(
                    self.error(StatusCode::NOT_FOUND, &format!("{} mirrors do not serve this path", self.kind()))
                );
            }
            Method::GET | Method::HEAD => Bytes::new(),
            Method::POST if self.engine.preset.reads_by_post(path) => read_body(body).await?,
            _ => return Ok(self.refuse_write()),
        };
        if let Some(query) = request.uri.query().filter(|_| key.as_str().ends_with(TOO_LONG)) {
            request.extensions.insert(LongQuery(self.engine.forwarded_query(base_name(key), query)));
        }
        if request.method == Method::GET && self.engine.kind != MirrorKind::Files && self.engine.is_mutable(key) {
            return self.read_index(key, request).await;
        }
        self.read(key, &mut request, &body, None).await
    }
}

async fn read_body(body: Body) -> Result<Bytes, RouteError> {
    const BYTES_MAX: usize = 8 << 20;
    let unreadable = |error| RouteError::Request(format!("cannot read its body of at most 8 MiB: {error}"));
    Ok(Limited::new(body, BYTES_MAX).collect().await.map_err(unreadable)?.to_bytes())
}
