//! What all kinds do with a client's request: refuse writes, choose the variant and complete the headers.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header, request::Parts};
use http_body_util::{BodyExt, Limited};

use super::{
    config::MirrorKind,
    engine::{Engine, UNMIRRORED},
    exchange::{Exchange, Policy, Reply},
};
use crate::{
    key::Key,
    provider::{Body, Cluster, Frontend, MountError, expiry::Lifetime},
    providers::parts::plain,
    route_error::RouteError,
};

pub(super) struct MirrorFrontend {
    pub(super) engine: Arc<Engine>,
}

impl MirrorFrontend {
    async fn read(&self, key: &Key, request: &Parts, body: &[u8]) -> Reply {
        let (engine, site) = (&*self.engine, &self.engine.site);
        let cluster = site.cluster().expect("a node attaches its mirrors before it accepts requests");
        let (key, varies_by) = engine.variant(key, &request.headers)?;
        let exchange =
            Exchange { site, policy: engine, cluster, request, body, key: &key, path: site.resource(&key).path };
        let mut response = engine.preset.respond(&exchange).await?;
        let headers = response.headers_mut();
        for name in varies_by {
            headers.append(header::VARY, name.into());
        }
        // Not all clients resolve a relative link to the next page.
        if let Some(rest) = headers.get(header::LINK).and_then(|link| link.to_str().ok()?.strip_prefix("<?")) {
            let link = format!("<{}{}?{rest}", exchange.cluster_url()?, request.uri.path());
            headers.insert(header::LINK, link.parse().map_err(|error| exchange.failure(error))?);
        }
        Ok(response)
    }

    fn refuse_write(&self, request: &Parts) -> Response<Body> {
        let message = self.unsupported(request).unwrap_or_else(|| match self.engine.kind {
            MirrorKind::Files => "only GET and HEAD are allowed here".to_owned(),
            _ => format!("this mirror is read-only; publish to {}", self.engine.site.origin()),
        });
        let mut response = self.error(StatusCode::METHOD_NOT_ALLOWED, &message);
        response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
        response
    }

    fn refuse_path(&self, request: &Parts) -> Response<Body> {
        let unknown = || format!("{} mirrors do not serve this path", self.kind());
        self.error(StatusCode::NOT_FOUND, &self.unsupported(request).unwrap_or_else(unknown))
    }

    fn unsupported(&self, request: &Parts) -> Option<String> {
        let feature = self.engine.preset.unsupported(request.uri.path())?;
        Some(format!("this mirror does not support {feature}; use {} for that", self.engine.site.origin()))
    }

    fn error(&self, status: StatusCode, message: &str) -> Response<Body> {
        self.engine.preset.error(UNMIRRORED, status, message).unwrap_or_else(|| plain(status, format!("{message}\n")))
    }

    /// Converts an error to the ecosystem's format, if it has one.
    fn translate(&self, path: &str, error: RouteError) -> Reply {
        let Some(mut response) = self.engine.preset.error(path, error.status(), &error.to_string()) else {
            return Err(error.into());
        };
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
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

    fn verbatim_lifetime(&self, key: &Key) -> Option<Lifetime> {
        let engine = &self.engine;
        let has_variants =
            engine.rules(key).any(|rule| !rule.media_types.is_empty() || !rule.forwarded_headers.is_empty());
        (!has_variants && engine.preset.is_verbatim(engine.site.resource(key).path)).then(|| engine.lifetime(key))
    }

    async fn respond(&self, key: &Key, request: Request<Body>) -> Reply {
        let ((request, body), path) = (request.into_parts(), self.engine.site.resource(key).path);
        let body = match request.method {
            Method::GET | Method::HEAD if path == UNMIRRORED => return Ok(self.refuse_path(&request)),
            Method::GET | Method::HEAD => Bytes::new(),
            Method::POST if self.engine.preset.reads_by_post(path) => read_body(body).await?,
            _ => return Ok(self.refuse_write(&request)),
        };
        match self.read(key, &request, &body).await {
            Err(MountError::Route(error)) => self.translate(path, error),
            reply => reply,
        }
    }
}

async fn read_body(body: Body) -> Result<Bytes, RouteError> {
    const BYTES_MAX: usize = 1 << 20;
    let unreadable = |error| RouteError::Request(format!("cannot read its body of at most 1 MiB: {error}"));
    Ok(Limited::new(body, BYTES_MAX).collect().await.map_err(unreadable)?.to_bytes())
}
