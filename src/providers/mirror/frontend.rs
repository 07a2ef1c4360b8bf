//! What all kinds do with a client's request: refuse writes, choose the variant, complete the headers and count.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use async_trait::async_trait;
use http::{HeaderValue, Method, Response, StatusCode, header, request::Parts};

use super::{
    config::MirrorKind,
    engine::{Engine, UNMIRRORED},
    exchange::{Exchange, Reply},
};
use crate::{
    key::Key,
    provider::{Body, Cluster, Frontend, MountCounts, MountError},
    providers::parts::plain,
    request::{Found, ServedBy},
    route_error::RouteError,
};

pub(super) struct MirrorFrontend {
    engine: Arc<Engine>,
    requests: AtomicU64,
    misses: AtomicU64,
    errors: AtomicU64,
}

impl MirrorFrontend {
    pub(super) fn new(engine: Arc<Engine>) -> Self {
        Self { engine, requests: 0.into(), misses: 0.into(), errors: 0.into() }
    }

    async fn read(&self, key: &Key, request: &Parts) -> Reply {
        let (engine, site) = (&*self.engine, &self.engine.site);
        let cluster = site.cluster().expect("a node attaches its mirrors before it accepts requests");
        let (key, varies_by) = engine.variant(key, &request.headers)?;
        let exchange = Exchange { site, policy: engine, cluster, request, key: &key, path: site.resource(&key).path };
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
        let Engine { site, kind, preset, .. } = &*self.engine;
        let message = match preset.unsupported(request.uri.path()) {
            _ if *kind == MirrorKind::Files => "only GET and HEAD are allowed here".to_owned(),
            Some(feature) => format!("this mirror does not support {feature}; use {} for that", site.origin()),
            None => format!("this mirror is read-only; publish to {}", site.origin()),
        };
        let mut response = self.error(StatusCode::METHOD_NOT_ALLOWED, &message);
        response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
        response
    }

    fn error(&self, status: StatusCode, message: &str) -> Response<Body> {
        self.engine.preset.error(status, message).unwrap_or_else(|| plain(status, format!("{message}\n")))
    }

    /// Converts an error to the ecosystem's format, if it has one.
    fn translate(&self, error: RouteError) -> Reply {
        let Some(mut response) = self.engine.preset.error(error.status(), &error.to_string()) else {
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

    fn counts(&self) -> MountCounts {
        let [requests, misses, errors] = [&self.requests, &self.misses, &self.errors].map(|count| count.load(Relaxed));
        MountCounts { requests, misses, errors }
    }

    async fn respond(&self, key: &Key, request: Parts) -> Reply {
        self.requests.fetch_add(1, Relaxed);
        if !matches!(request.method, Method::GET | Method::HEAD) {
            return Ok(self.refuse_write(&request));
        }
        if self.engine.site.resource(key).path == UNMIRRORED {
            return Ok(self.error(StatusCode::NOT_FOUND, &format!("{} mirrors do not serve this path", self.kind())));
        }
        match self.read(key, &request).await {
            Ok(response) => {
                if response.extensions().get::<ServedBy>().is_some_and(|served| served.found == Found::Fetched) {
                    self.misses.fetch_add(1, Relaxed);
                }
                Ok(response)
            }
            Err(MountError::Route(error)) => {
                self.errors.fetch_add(error.status().is_server_error().into(), Relaxed);
                self.translate(error)
            }
            Err(error) => Err(error),
        }
    }
}
