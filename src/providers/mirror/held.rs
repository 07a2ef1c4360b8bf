//! Looks at what the cluster holds of a mirror, without asking the origin.

use bytes::Bytes;
use headers::{ContentLength, HeaderMapExt};
use http::{Method, Response};
use http_body_util::{BodyExt, Limited};

use super::{
    document::Stored,
    format::TEXT_BYTES_MAX,
    site::{Site, request_for},
};
use crate::provider::{Block, content, header_names::DOCUMENT};

impl Site {
    /// Returns the paths of the held keys that start with `prefix`, with their queries and headers.
    pub(super) async fn held_paths(&self, prefix: &str) -> Vec<String> {
        let Some(cluster) = self.cluster() else { return Vec::new() };
        let keys = cluster.held_keys(&[&self.prefix, prefix].concat()).await;
        keys.iter()
            .filter(|key| Block::parse(key).is_none())
            .map(|key| key.as_str()[self.prefix.len()..].to_owned())
            .collect()
    }

    /// Reads a small object of any age, if it is held.
    pub(super) async fn read_held(&self, path: &str) -> Option<Bytes> {
        self.open_held(path).await.map(Response::into_body)
    }

    pub(super) fn holds(&self, path: &str) -> bool {
        self.key(path).is_ok_and(|key| self.cluster().is_some_and(|cluster| cluster.is_held(&key)))
    }

    /// Like [`read_held`](Self::read_held), with the headers.
    pub(super) async fn open_held(&self, path: &str) -> Option<Response<Bytes>> {
        let key = self.key(path).ok()?;
        let cluster = self.cluster().filter(|cluster| cluster.is_held(&key))?;
        let (head, mut body) = cluster.request(&key, request_for(&key)).await.ok()?.into_parts();
        if head.headers.contains_key(DOCUMENT) {
            (_, body) = Stored::open(body).await.ok()?.render(String::new()).await.ok()?;
        }
        Some(Response::from_parts(head, Limited::new(body, TEXT_BYTES_MAX).collect().await.ok()?.to_bytes()))
    }

    /// Returns the size of a file if all of it is held, under its own name or by a link.
    pub(super) async fn held_size(&self, path: &str) -> Option<u64> {
        let name = self.key(path).ok()?;
        let cluster = self.cluster()?;
        let key = if cluster.is_held(&name) { name } else { content::target(&cluster.link_of(&name)?)? };
        cluster.is_complete(&key).await.then_some(())?;
        let mut request = request_for(&key);
        *request.method_mut() = Method::HEAD;
        Some(cluster.request(&key, request).await.ok()?.headers().typed_get::<ContentLength>()?.0)
    }
}
