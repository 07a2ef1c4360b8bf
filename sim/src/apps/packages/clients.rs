//! What npm and a container runtime request.

use bytes::Bytes;
use datad_gossip::{Client, provider::empty};
use http::{Request, header};
use http_body_util::BodyExt;
use serde_json::Value;
use tower::ServiceExt;

use super::origin::artifact;
use crate::env::Env;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Package {
    Npm(&'static str),
    Image(&'static str),
}

impl Package {
    pub(super) fn name(self) -> &'static str {
        let (Self::Npm(name) | Self::Image(name)) = self;
        name
    }

    /// Reads the index or the tag. Returns the chosen version, and the path of its artifact.
    pub(super) async fn resolve(self, client: &Client, env: &Env) -> Result<(u32, String), String> {
        Ok(self.choose(&self.index(client, env).await?).expect("an index names a version"))
    }

    async fn index(self, client: &Client, env: &Env) -> Result<Value, String> {
        let (path, accept) = match self {
            Self::Npm(name) if env.chance(0.5) => (format!("/npm/{name}"), "application/vnd.npm.install-v1+json"),
            Self::Npm(name) => (format!("/npm/{name}"), "application/json"),
            Self::Image(name) => (format!("/v2/{name}/manifests/latest"), "*/*"),
        };
        Ok(serde_json::from_slice(&get(client, &path, accept).await?).expect("an index is JSON"))
    }

    fn choose(self, index: &Value) -> Option<(u32, String)> {
        match self {
            Self::Npm(_) => {
                let latest = index["dist-tags"]["latest"].as_str()?;
                let url = index["versions"][latest]["dist"]["tarball"].as_str()?;
                Some((latest.strip_prefix("1.0.")?.parse().ok()?, url.strip_prefix("http://cache")?.to_owned()))
            }
            Self::Image(name) => Some((
                index["version"].as_u64()? as u32,
                format!("/v2/{name}/blobs/{}", index["layers"][0]["digest"].as_str()?),
            )),
        }
    }

    /// Returns the installed version.
    pub(super) async fn install(self, client: &Client, env: &Env) -> Result<u32, String> {
        let (version, path) = self.resolve(client, env).await?;
        assert_eq!(get(client, &path, "*/*").await?, artifact(self.name(), version));
        Ok(version)
    }
}

async fn get(client: &Client, path: &str, accept: &str) -> Result<Bytes, String> {
    let request = Request::get(path).header(header::HOST, "cache").header(header::ACCEPT, accept).body(empty());
    let response =
        client.transport().oneshot(request.expect("it is valid")).await.map_err(|error| error.to_string())?;
    let status = response.status();
    let body = response.collect().await.map_err(|error| error.to_string())?.to_bytes();
    if status.is_success() { Ok(body) } else { Err(format!("{path}: {status} {}", String::from_utf8_lossy(&body))) }
}
