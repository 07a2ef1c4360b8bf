//! Finds an artifact's URL and digest in its index, preferably in the cluster's copy.

use std::time::Duration;

use futures::TryStreamExt;
use http::{Method, header};
use http_body::Frame;
use http_body_util::StreamBody;
use url::Url;

use super::{
    document::{Link, Stored},
    fetch::{Fetch, Fetched, Index},
    resource::with_header,
    rules::Lifetime,
    site::request_for,
};
use crate::{
    key::Key,
    provider::{FRESH, UpdateError, VALIDATION, body, tier::OriginCall},
    providers::{files::Filter, origin::client::chunks},
};

/// Covers a holder that dies or evicts the index in between.
const TIMEOUT: Duration = Duration::from_secs(5);

impl Fetch<'_> {
    /// Requests the artifact that `index` lists as `name`. Returns `None` if it is not listed. An upstream tier has it at `at_tier`,
    /// whatever its index says.
    pub(super) async fn artifact(
        &self,
        index: &Index,
        name: &str,
        at_tier: &Url,
    ) -> Result<Option<Fetched>, UpdateError> {
        let unsuccessful = match self.held_link(index, name).await {
            Some(None) => None,
            held => {
                if let Some(fetched) = self.follow_held(held.flatten()).await? {
                    return Ok(Some(fetched));
                }
                match self.origins_link(index, name).await? {
                    Ok(Some(link)) => return self.follow(&link).await.map(Some),
                    Ok(None) => None,
                    Err(unsuccessful) => Some(unsuccessful),
                }
            }
        };
        if self.site.is_tier() == Some(true) { self.unlisted(at_tier).await.map(Some) } else { Ok(unsuccessful) }
    }

    /// Follows a link of the cluster's index. Returns `None` if the origin's index may have a better one.
    async fn follow_held(&self, link: Option<Link>) -> Result<Option<Fetched>, UpdateError> {
        let Some(link) = link else { return Ok(None) };
        match self.follow(&link).await {
            // A signed link may have expired since the index was stored, or lead to the mirror's former origin.
            Ok(fetched) if fetched.is_dead_link() => Ok(None),
            Ok(fetched) if !fetched.response.status().is_server_error() => Ok(Some(fetched)),
            _ if !link.url.starts_with(&format!("{}/", self.site.origin())) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Looks up a link, in the cluster's copy of `index` if possible.
    pub(super) async fn link(&self, index: &Index, name: &str) -> Result<Link, UpdateError> {
        match self.held_link(index, name).await {
            Some(link) => link.ok_or(UpdateError::NotFound),
            None => self.current_link(index, name).await,
        }
    }

    /// Looks up a link in the cluster's copy, which is validated if it lacks the link. Returns `None` if it cannot tell.
    async fn held_link(&self, index: &Index, name: &str) -> Option<Option<Link>> {
        // The artifact may have been replaced.
        if OriginCall::is_refresh() && self.site.cluster()?.is_held(&self.site.key(self.path).ok()?) {
            return None;
        }
        match self.cached_link(index, name).await {
            None => {
                let link = self.read_link(self.copies(index).first()?, name, Lifetime::Fixed(Duration::ZERO)).await?;
                // Whether an unlisted file is absent depends on the kind of origin, which only a request shows.
                (link.is_some() || self.site.is_tier().is_some()).then_some(link)
            }
            link => Some(link),
        }
    }

    /// Looks up a link in copies of any age.
    pub(super) async fn cached_link(&self, index: &Index, name: &str) -> Option<Link> {
        for key in self.copies(index) {
            if let Some(Some(link)) = self.read_link(&key, name, Lifetime::Forever).await {
                return Some(link);
            }
        }
        None
    }

    /// Returns the variants of `index` that are held or being fetched.
    fn copies(&self, index: &Index) -> Vec<Key> {
        let variant = index.variant.map(|(name, _)| with_header(&index.path, &header::ACCEPT, name));
        let keys = variant.iter().chain([&index.path]).filter_map(|resource| self.site.key(resource).ok());
        keys.filter(|key| self.site.cluster().is_some_and(|cluster| cluster.is_held_or_fetching(key))).collect()
    }

    async fn read_link(&self, key: &Key, name: &str, lifetime: Lifetime) -> Option<Option<Link>> {
        let read = async {
            let mut request = request_for(key);
            request.extensions_mut().insert(lifetime);
            let (head, stored) = self.site.cluster()?.request(key, request).await.ok()?.into_parts();
            head.headers.get(VALIDATION).is_none_or(|state| state == FRESH).then_some(())?;
            Stored::open(stored).await.ok()?.find(name).await.ok()
        };
        tokio::time::timeout(TIMEOUT, read).await.ok()?
    }

    /// Looks up a link in the origin's copy of `index`.
    pub(super) async fn current_link(&self, index: &Index, name: &str) -> Result<Link, UpdateError> {
        let link = self.origins_link(index, name).await?.or_else(|fetched| fetched.successful().map(|_| None));
        link?.ok_or(UpdateError::NotFound)
    }

    /// The inner error is the origin's unsuccessful response.
    async fn origins_link(&self, index: &Index, name: &str) -> Result<Result<Option<Link>, Fetched>, UpdateError> {
        let mut fetch = self.unconditional(Method::GET);
        fetch.set(header::ACCEPT, index.variant.map_or(index.accept, |(name, _)| name));
        let mut fetched = Box::pin(fetch.document(index)).await?;
        let Some(Filter(rewrite)) = fetched.response.extensions_mut().remove() else { return Ok(Err(fetched)) };
        let stored = rewrite(chunks(fetched.response.into_body())).map_ok(Frame::data);
        let found = async { Stored::open(body(StreamBody::new(stored))).await?.find(name).await };
        found.await.map(Ok).map_err(|error| UpdateError::Unavailable(error.to_string()))
    }
}
