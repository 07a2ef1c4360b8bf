//! Fetches [shared content and its links](crate::provider::content).
//!
//! A link is the origin's response to HEAD, stored as text. Content is requested under the name of one of its links. Its digest
//! identifies it, so the origin's `ETag`s are ignored: they may be missing, or differ between storage servers.
//!
//! Until a split file is verified, all its blocks come from one repository, whose tag is in their keys.

use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};

use super::{
    engine::Engine,
    exchange::select,
    fetch::Fetched,
    heads,
    rewrite::invalid,
    sharing::{etag_of, supplier_of},
    site::request_for,
};
use crate::{
    key::Key,
    provider::{Block, UpdateError, content, expiry, full},
    providers::{files::KeptHeaders, origin::error::OriginError},
};

/// How many names are tried, in case the origin has deleted some.
const ATTEMPTS: usize = 3;
const LAYERS_MAX: usize = 256;

impl Engine {
    /// Fetches a link, or with an empty `id` a lookup.
    pub(super) async fn fetch_link(&self, key: &Key, id: &str) -> Result<Fetched, UpdateError> {
        let head = self.fetch(Method::HEAD, key, HeaderMap::new()).await?;
        if !head.response.status().is_success() {
            return Ok(head);
        }
        let described =
            [header::CONTENT_DISPOSITION, header::CONTENT_LENGTH, header::CONTENT_TYPE, header::LAST_MODIFIED];
        let mut headers = select(head.response.headers(), &described);
        headers.extend(head.kept());
        let is_page = headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"text/html"));
        let has_digest = headers.contains_key("x-linked-size")
            || head.header("docker-content-digest").or(head.header("x-repo-commit")).is_some();
        if is_page && !has_digest {
            return Err(invalid(&head.url, "it is an HTML page instead of the file"));
        }
        if !id.is_empty() && self.preset.content_id(self.site.resource(key).path, &headers).as_deref() != Some(id) {
            return Err(UpdateError::NotFound);
        }
        Ok(Fetched { url: head.url, response: Response::new(full(heads::encode(&headers))) })
    }

    /// Fetches shared content, or a range of it.
    pub(super) async fn fetch_content(
        &self,
        method: Method,
        key: &Key,
        id: &str,
        mut headers: HeaderMap,
    ) -> Result<Fetched, UpdateError> {
        let [tag, held, _] =
            [header::IF_MATCH, header::IF_NONE_MATCH, header::IF_RANGE].map(|name| headers.remove(name));
        let method = if held.is_some() { Method::HEAD } else { method };
        let mut refusal = None;
        for link in self.sources(key, tag.as_ref().filter(|tag| **tag != etag_of(id))).await.iter().take(ATTEMPTS) {
            let path = self.site.resource(link).path;
            let mut fetched = self.request(method.clone(), link, headers.clone()).await?;
            let status = fetched.response.status();
            if !status.is_success() {
                match OriginError::from_response(&fetched.url, status, fetched.response.headers()) {
                    OriginError::NotFound | OriginError::Denied(_) => refusal = Some(fetched),
                    _ => return Ok(fetched),
                }
                continue;
            }
            if !headers.contains_key(header::RANGE)
                && self.preset.content_id(path, &fetched.kept()).as_deref() != Some(id)
            {
                return Err(invalid(&fetched.url, "the response names another digest than before, or none"));
            }
            let response = &mut fetched.response;
            // The other headers describe one of its names.
            let common =
                [header::ACCEPT_RANGES, header::CONTENT_ENCODING, header::CONTENT_LENGTH, header::CONTENT_RANGE];
            *response.headers_mut() = select(response.headers(), &common);
            response.headers_mut().extend([
                (header::ETAG, tag.unwrap_or_else(|| etag_of(id))),
                (header::CACHE_CONTROL, expiry::IMMUTABLE),
            ]);
            response
                .extensions_mut()
                .get_or_insert_default::<KeptHeaders>()
                .0
                .retain(|name, _| name == "x-linked-etag");
            response.extensions_mut().insert(supplier_of(self.preset.family(path)));
            if held.is_some() {
                *response.status_mut() = StatusCode::NOT_MODIFIED;
            }
            return Ok(self.filtered(fetched, key, path));
        }
        refusal.ok_or(UpdateError::NotFound)
    }

    /// Returns the links under whose names `key` may be requested. `supplier` is the tag of a block.
    async fn sources(&self, key: &Key, supplier: Option<&HeaderValue>) -> Vec<Key> {
        let Some(cluster) = self.site.cluster() else { return Vec::new() };
        let usable = || {
            let is_verified = Block::checksums_of(key).is_some_and(|checksums| cluster.is_held(&checksums));
            let supplies =
                |link: &Key| is_verified || supplier.is_none_or(|tag| *tag == supplier_of(self.family(link)).0);
            Vec::from_iter(cluster.links(key).into_iter().filter(|link| supplies(link) && self.check(link).is_ok()))
        };
        // The claim of a new link may still be on its way.
        if usable().is_empty() {
            cluster.sync().await;
        }
        usable()
    }

    /// Links the repository of a new manifest to its layers. A client skips the layers that it has from another image, but a pin
    /// or a forget has to know that they are used.
    pub(super) fn link_in_background(&self, used: Vec<(String, String)>) {
        let Some(cluster) = self.site.cluster() else { return };
        for (path, id) in used.into_iter().take(LAYERS_MAX) {
            let name = self.site.key(&path).ok().filter(|name| self.site.shares(name));
            if let Some(link) = name.and_then(|name| content::link(&name, &id)).filter(|link| !cluster.is_held(link)) {
                let sender = cluster.clone();
                cluster.spawn(Box::pin(async move {
                    let _ = sender.request(&link, request_for(&link)).await;
                }));
            }
        }
    }
}
