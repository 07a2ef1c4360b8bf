//! An origin whose content and health a test changes.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{Router, body::Body};
use bytes::Bytes;
use http::request::Parts;
use serde_json::json;
use sha1::Digest;
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use super::{config, harness::Cluster, mock::response};

pub(super) const ABBREVIATED: &[(&str, &str)] = &[("accept", "application/vnd.npm.install-v1+json")];
pub(super) const RELOAD: &[(&str, &str)] = &[("cache-control", "no-cache")];

#[derive(Default)]
pub(super) struct State {
    pub(super) files: BTreeMap<String, (u16, Bytes)>,
    /// The status of all responses.
    pub(super) outage: Option<u16>,
    pub(super) delay: Duration,
    /// Each response as `METHOD PATH STATUS`.
    pub(super) log: Vec<String>,
}

pub(super) struct Registry {
    pub(super) url: String,
    pub(super) router: Router,
    state: Arc<Mutex<State>>,
    _server: AbortOnDropHandle<std::io::Result<()>>,
}

impl Registry {
    pub(super) async fn start() -> Self {
        let (listener, state) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::<Mutex<State>>::default());
        let (url, shared) = (format!("http://{}", listener.local_addr().unwrap()), state.clone());
        let router = Router::new().fallback(move |request: Parts| async move {
            let delay = shared.lock().unwrap().delay;
            tokio::time::sleep(delay).await;
            let mut state = shared.lock().unwrap();
            let (status, content) = state.files.get(request.uri.path()).cloned().unwrap_or((404, Bytes::new()));
            let tag = format!("\"{}\"", sha256(&content));
            let is_same = request.headers.get("if-none-match").is_some_and(|held| *held == tag);
            let status = state.outage.unwrap_or(if is_same { 304 } else { status });
            state.log.push(format!("{} {} {status}", request.method, request.uri));
            let manifest = serde_json::from_slice::<serde_json::Value>(&content).unwrap_or_default();
            let mut headers = vec![("etag", &*tag)];
            headers.extend(manifest["mediaType"].as_str().map(|name| ("content-type", name)));
            Ok::<_, Infallible>(response(status, &headers, Body::from(content)))
        });
        Self {
            url,
            state,
            router: router.clone(),
            _server: AbortOnDropHandle::new(tokio::spawn(axum::serve(listener, router).into_future())),
        }
    }

    /// Starts nodes with these mirrors, in which `URL` stands for this origin. Absences expire at once.
    pub(super) async fn cluster(&self, nodes: usize, mirrors: &str, options: &[&str]) -> Cluster {
        let mirrors = mirrors.replace("URL", &self.url);
        Cluster::start(nodes, &config(), &[&["--mirror", &mirrors, "--not-found-ttl", "1ms"], options].concat()).await
    }

    pub(super) fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(super) fn put(&self, path: &str, content: impl Into<Bytes>) {
        self.respond(path, 200, content);
    }

    pub(super) fn respond(&self, path: &str, status: u16, content: impl Into<Bytes>) {
        self.state().files.insert(path.to_owned(), (status, content.into()));
    }

    /// Publishes an npm package with one version.
    pub(super) fn publish(&self, name: &str, version: &str, content: &'static str) {
        let (tarball, shasum) = (format!("/{name}/-/{name}-{version}.tgz"), hex::encode(sha1::Sha1::digest(content)));
        self.put(&tarball, content);
        let versions = json!({ version: { "dist": { "tarball": tarball, "shasum": shasum } } });
        self.put(&format!("/{name}"), json!({ "versions": versions }).to_string());
    }

    pub(super) fn take_log(&self) -> Vec<String> {
        std::mem::take(&mut self.state().log)
    }
}

pub(super) fn sha256(content: impl AsRef<[u8]>) -> String {
    hex::encode(ring::digest::digest(&ring::digest::SHA256, content.as_ref()))
}
