//! Serves a name from [content that is stored once](crate::provider::content).
//!
//! The link comes first, so a client learns nothing about a digest that its repository lacks. If a name cannot use shared
//! content, it gets a copy under its own key, as in release 0.3.0.

use headers::{ContentLength, HeaderMapExt, LastModified};
use http::{HeaderMap, HeaderValue, Method, Response, header};

use super::outage::driver::{Equal, Outcome};
use super::{
    exchange::{Exchange, Reply, select},
    heads,
    preset::Preset,
    rules::Lifetime,
    site::{Site, base_name, short_hash},
};
use crate::provider::Setting;
use crate::{
    key::Key,
    provider::{
        Body, MayRead, MountError, VALIDATION,
        content::{self, Supplier},
        expiry, is_resumption,
    },
    providers::parts::{Validators, head_of},
    route_error::RouteError,
};

/// A response extension: the link is that of another name.
#[derive(Clone)]
struct Borrowed;

impl Site {
    /// Returns whether `name` should be served from shared content.
    ///
    /// A name keeps a copy of its own if it has one, as after a pin or an update of that name before its first download. It also
    /// gets one if a prefix within the mirror sets its replicas or origin limits.
    pub(super) fn shares(&self, name: &Key) -> bool {
        let is_plain = !self.prefix.is_empty() && base_name(name) == name.as_str();
        is_plain
            && self.cluster().is_some_and(|cluster| {
                let is_enabled = || !cluster.has(Setting::OwnLimits(name));
                !cluster.is_held_or_fetching(name) && (cluster.link_of(name).is_some() || is_enabled())
            })
    }
}

impl Exchange<'_> {
    /// Serves the requested key, whose content has a digest.
    pub(super) async fn serve_shared(&self, preset: &dyn Preset) -> Reply {
        let named = || content::link(self.key, &preset.content_id(self.path, &HeaderMap::new()).unwrap_or_default());
        let Some(known) = self.cluster.link_of(self.key).or_else(named).filter(|_| self.site.shares(self.key)) else {
            return self.serve_immutable(self.key).await;
        };
        let own = Box::pin(self.text(&known, Lifetime::Forever));
        let described = self.with_fallback(own, &mut Equal(Box::pin(self.borrow_link(preset)))).await?;
        let is_own = described.extensions().get::<Borrowed>().is_none();
        let mut headers = heads::decode(described.body());
        self.check_moved(self.key, &headers)?;
        let link = preset.content_id(self.path, &headers).and_then(|id| content::link(self.key, &id));
        let Some((shared, link)) = link.as_ref().and_then(content::target).zip(link) else {
            return self.serve_immutable(self.key).await;
        };
        if is_own && link != known {
            self.cluster.store(&link, described.body().clone().into()).await;
        }
        let mut response = match self.request.method {
            Method::HEAD => self.head(&shared, &headers, described),
            _ => Box::pin(self.serve_content(preset, &shared)).await?,
        };
        headers.remove(header::CONTENT_LENGTH);
        if !response.status().is_client_error() {
            response.headers_mut().extend(headers);
        }
        Ok(response)
    }

    fn head(&self, shared: &Key, headers: &HeaderMap, link: Response<String>) -> Response<Body> {
        let etag = HeaderMap::from_iter([(header::ETAG, etag_of(content::id(shared).unwrap_or_default()))]).typed_get();
        let size = headers.typed_get::<ContentLength>();
        let modified = headers.typed_get::<LastModified>().map(Into::into);
        let known =
            Validators { size: size.map_or(0, |size| size.0), etag: etag.expect("a quoted digest is a tag"), modified };
        let (mut response, _) = head_of(self.request, known);
        if size.is_none() {
            response.headers_mut().remove(header::CONTENT_LENGTH);
        }
        response.headers_mut().extend(select(link.headers(), &[header::AGE, VALIDATION]));
        response.headers_mut().insert(header::CACHE_CONTROL, expiry::IMMUTABLE);
        *response.extensions_mut() = link.into_parts().0.extensions;
        response
    }

    async fn serve_content(&self, preset: &dyn Preset, shared: &Key) -> Reply {
        let repository = preset.family(self.path);
        let mut request = self.request.clone();
        request.extensions.insert(supplier_of(repository));
        let is_foreign = |link: &Key| preset.family(self.site.resource(link).path) != repository;
        let may_be_foreign = || !self.cluster.is_held(shared) && self.cluster.links(shared).iter().any(is_foreign);
        let is_distrusted = || async { may_be_foreign() && self.site.was_corrupt(shared).await };
        // A range of a running download is not verified.
        let is_part = request.headers.get(header::RANGE).is_some_and(|range| !range.as_bytes().ends_with(b"-"));
        if !(is_part && may_be_foreign() || is_distrusted().await) {
            match (Exchange { request: &request, ..self.clone() }).serve(shared).await {
                Ok(response) => return Ok(response),
                Err(MountError::Route(RouteError::NotFound { .. } | RouteError::Forbidden { .. })) => {}
                Err(error) => is_distrusted().await.then_some(()).ok_or(error)?,
            }
        }
        if is_resumption(&request.headers) && self.site.was_corrupt(shared).await {
            request.headers.remove(header::RANGE);
        }
        request.extensions.remove::<Supplier>();
        Exchange { request: &request, ..self.clone() }.serve(self.key).await
    }

    /// Reads the link of another name that the client may read, if this repository lists the same content.
    async fn borrow_link(&self, preset: &dyn Preset) -> Option<Outcome<String>> {
        let shared = content::target(&content::link(self.key, &preset.listed_id(self.site, self.path).await?)?)?;
        let may_read = |link: &Key| {
            let package = self.site.key(preset.family(self.site.resource(link).path));
            self.request
                .extensions
                .get()
                .is_none_or(|MayRead(may_read)| package.is_ok_and(|package| may_read(&package)))
        };
        let link = self.cluster.links(&shared).into_iter().find(|link| self.cluster.is_held(link) && may_read(link))?;
        let mut borrowed = self.text(&link, Lifetime::Forever).await.ok()?;
        borrowed.extensions_mut().insert(Borrowed);
        Some(Ok(borrowed))
    }
}

pub(super) fn etag_of(id: &str) -> HeaderValue {
    let digest = id.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != ':').next().unwrap_or_default();
    format!("\"{digest}\"").parse().expect("these characters are valid")
}

pub(super) fn supplier_of(repository: &str) -> Supplier {
    Supplier(format!("\"{}\"", short_hash(repository)))
}
