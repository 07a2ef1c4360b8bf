//! An npm registry and a container registry in one. All content follows from a name and a version number.

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use datad_gossip::{
    provider::{Body, UpdateError, empty, full},
    providers::Transport,
};
use http::{Method, Request, Response, StatusCode, header};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::env::Env;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Health {
    #[default]
    Works,
    /// It answers each request after this time.
    Slow(Duration),
    Refuses,
    Fails,
    Limits,
    Hangs,
}

#[derive(Clone, Default)]
pub(super) struct Origin {
    pub(super) health: Health,
    /// When it got that health.
    pub(super) since: Duration,
    /// The newest version of each name, unless that is 0.
    pub(super) published: BTreeMap<String, u32>,
}

impl Origin {
    pub(super) fn of(env: &Env) -> Self {
        env.record(|origin: &mut Self| origin.clone())
    }

    pub(super) fn newest(&self, name: &str) -> u32 {
        self.published.get(name).copied().unwrap_or_default()
    }

    fn content(&self, path: &str) -> Option<String> {
        let versions = |name| 0..=self.newest(name);
        match Vec::from_iter(path.split('/'))[1..] {
            ["v2", name, "manifests", "latest"] => Some(manifest(name, *versions(name).end())),
            ["v2", name, _, wanted] => versions(name)
                .flat_map(|version| [manifest(name, version), artifact(name, version)])
                .find(|content| digest(content) == wanted),
            [name] => {
                let entry = |version| {
                    (format!("1.0.{version}"), json!({ "dist": { "tarball": format!("/{name}/{version}") } }))
                };
                let latest = format!("1.0.{}", versions(name).end());
                let entries = Value::from_iter(versions(name).map(entry));
                Some(json!({ "dist-tags": { "latest": latest }, "versions": entries }).to_string())
            }
            [name, version] => Some(artifact(name, version.parse().ok()?)),
            _ => None,
        }
    }
}

pub(super) fn artifact(name: &str, version: u32) -> String {
    format!("{name} {version}")
}

fn manifest(name: &str, version: u32) -> String {
    json!({ "schemaVersion": 2, "version": version, "layers": [{ "digest": digest(&artifact(name, version)) }] })
        .to_string()
}

fn digest(content: &str) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(content)))
}

#[derive(Debug)]
pub(super) struct Connection(pub(super) Env);

#[async_trait]
impl Transport for Connection {
    async fn send(&self, request: Request<Bytes>) -> Result<Response<Body>, UpdateError> {
        self.0.think(Duration::from_millis(40)).await;
        if let Health::Slow(delay) = Origin::of(&self.0).health {
            tokio::time::sleep(delay).await;
        }
        while Origin::of(&self.0).health == Health::Hangs {
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        let origin = Origin::of(&self.0);
        let response = Response::builder();
        let response = match (origin.health, origin.content(request.uri().path())) {
            (Health::Refuses, _) => return Err(UpdateError::Unavailable("connection refused".to_owned())),
            (Health::Fails, _) => response.status(StatusCode::BAD_GATEWAY).body(empty()),
            (Health::Limits, _) => {
                response.status(StatusCode::TOO_MANY_REQUESTS).header(header::RETRY_AFTER, 2).body(empty())
            }
            (_, None) => response.status(StatusCode::NOT_FOUND).body(empty()),
            (_, Some(content)) => response
                .header(header::ETAG, format!("\"{}\"", digest(&content)))
                .header("docker-content-digest", digest(&content))
                .header(header::CONTENT_LENGTH, content.len())
                .body(if request.method() == Method::HEAD { empty() } else { full(content) }),
        };
        Ok(response.expect("the headers are valid"))
    }
}
