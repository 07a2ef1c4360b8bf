//! Combines a preset with the operator's rules: which key a request has, how long it is fresh, and how it is fetched.
//!
//! - **The entry node applies expiry** (`request/entry.rs`). Only a stored response tells its lifetime, so a request
//!   takes the fast path first, and is repeated with a maximum age if the copy has expired.
//! - **Metadata is rewritten when it is fetched**, and stored with its original links. Only the host is inserted for
//!   each response. Links contain no URL or signature, so they are stable, and a client cannot forge one.
//! - **Resolving a link never causes a fetch of another key**, because that would pass no quota or check of the entry
//!   node. Without a cached index, the node reads the origin's directly.
//! - **Mutable names point to immutable keys:** tags to digests, branches to commits, apt's indexes to their hashes. So
//!   content is verified, and headers never disagree with it.

use std::sync::Arc;

use async_trait::async_trait;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderName, Method, Response, StatusCode, header};
use url::Url;

use super::{
    accept,
    config::{MirrorConfig, MirrorError, MirrorKind},
    escape::{self, EMPTY},
    exchange::{Exchange, Policy, Reply},
    fetch::{Fetch, Fetched, Target},
    name::Name,
    outage::{generations, pointers::record_targets},
    preset::Preset,
    presets,
    resource::{with_header, with_query},
    rules::{self, CacheRule, Lifetime},
    site::{Site, TOO_LONG, base_name},
};
use crate::{
    fs::Durable,
    key::{Key, KeyError},
    provider::{
        Block, Body, HEADER, QUERY, Setting, UpdateError, content,
        deny::{DenyList, Rule},
        expiry,
        header_names::{EARLIER, REVISED},
        tier::OriginCall,
    },
    providers::{AllowList, Transport, files::Upstream, origin::client::Redirects},
    route_error::RouteError,
};

/// The path of all requests that the preset does not mirror. It is not canonical, so it is never fetched.
pub(super) const UNMIRRORED: &str = "%21unmirrored";

pub(super) struct Engine {
    pub(super) site: Site,
    pub(super) kind: MirrorKind,
    pub(super) preset: &'static dyn Preset,
    pub(super) allow: AllowList,
}

impl Engine {
    pub(super) fn new(
        config: &MirrorConfig,
        transport: Option<Arc<dyn Transport>>,
        durable: Durable,
    ) -> Result<Self, MirrorError> {
        let http = config.files.client(config.url()?, transport).map_err(MirrorError::Origin)?;
        let kind = config.kind;
        let allow = config.files.allow.clone();
        Ok(Self { site: Site::new(config, http, durable), kind, preset: presets::of(kind), allow })
    }

    /// Returns the key of a URL, before any variant is chosen.
    pub(super) fn key_of(&self, path: &str, query: Option<&str>) -> Result<Key, KeyError> {
        let path = path.strip_prefix('/').unwrap_or(path);
        let is_package = self.kind != MirrorKind::Files;
        let text = escape::from_url(&if is_package { escape::without_filler(path) } else { path.into() })?;
        if text == EMPTY {
            return Err(KeyError::Empty);
        }
        let outside = || KeyError::Refused(format!("the path is not below /{}", self.site.prefix));
        let requested = text.strip_prefix(&self.site.prefix).ok_or_else(outside)?;
        let Some(path) = self.preset.resolve(requested) else { return self.site.key(UNMIRRORED) };
        let Some(query) = query else { return self.site.key(&path) };
        let name = format!("{}{path}", self.site.prefix);
        match Key::new(with_query(name.clone(), &self.forwarded_query(&name, query))) {
            Err(KeyError::TooLong { .. }) if is_package => Key::new(with_query(name, TOO_LONG)),
            key => key,
        }
    }

    /// Returns the parameters that the origin gets. `name` is a key without a query.
    pub(super) fn forwarded_query(&self, name: &str, query: &str) -> String {
        let is_forwarded = |parameter: &str| self.preset.forwards_query(&name[self.site.prefix.len()..], parameter);
        rules::filter_query(&self.site.rules, name, query, is_forwarded)
    }

    pub(super) fn is_mutable(&self, key: &Key) -> bool {
        Block::parse(key).is_none()
            && !generations::is_history(key)
            && self.preset.lifetime(self.site.resource(key).path) != Lifetime::Forever
    }

    pub(super) fn family<'k>(&self, key: &'k Key) -> &'k str {
        self.preset.family(self.site.resource(key).path)
    }

    pub(super) fn name<'k>(&self, key: &'k Key) -> Name<'k> {
        let Self { site, preset, kind, .. } = self;
        let whole = base_name(key);
        let path = whole.strip_prefix(&site.prefix).unwrap_or(whole);
        let package = preset.family(path);
        let (owner, file) = whole.split_at(whole.len() - path.len() + package.len());
        Name {
            whole,
            owner: owner.trim_end_matches('/'),
            package,
            file: file.trim_start_matches('/'),
            versions: kind.versions(),
        }
    }

    /// Returns a rule that denies `key` by its name.
    pub(super) fn denial<'r>(&self, rules: &'r DenyList, key: &Key) -> Option<&'r Rule> {
        let file = Block::parse(key).map(|block| block.version.file);
        let file = file.as_ref().unwrap_or(key);
        let name = self.name(file);
        // Shared content is reached only through its names.
        name.rule(&rules.concerning(name.owner))
            .or_else(|| name.rule_for_alias(rules))
            .or_else(|| Self::denial_of_variant(rules, file))
            .filter(|_| content::id(key).is_none() && self.preset.handshake() != Some(name.package))
    }

    /// Returns a rule that names the query or the headers of `key`.
    pub(super) fn denial_of_variant<'r>(rules: &'r DenyList, key: &Key) -> Option<&'r Rule> {
        if base_name(key) == key.as_str() {
            return None;
        }
        let names_variant = |rule: &&Rule| [QUERY, HEADER].iter().any(|mark| rule.pattern.as_str().contains(mark));
        rules.concerning(key.as_str()).into_iter().filter(names_variant).find(|rule| rule.matches(key.as_str()))
    }

    pub(super) fn keeps_deleted(&self, key: &Key) -> bool {
        let keeps = |key: &Key| {
            [key, &self.owner(key)].into_iter().flat_map(|key| self.rules(key)).any(|rule| rule.keeps_deleted)
        };
        !self.site.rules.is_empty()
            && (keeps(key) || self.site.cluster().is_some_and(|cluster| cluster.links(key).iter().any(keeps)))
    }

    /// Returns the query to send for a key. One that does not fit into the key is known only to its request.
    fn query_of(&self, key: &Key) -> Result<Option<String>, UpdateError> {
        match self.site.resource(key).query() {
            Some(query) if query == TOO_LONG => OriginCall::long_query().map(Some).ok_or(UpdateError::NoStore),
            query => Ok(query),
        }
    }

    /// Adds the forwarded headers to `key`. Also returns the names of all headers that select a variant.
    pub(super) fn variant(&self, key: &Key, headers: &HeaderMap) -> Result<(Key, Vec<HeaderName>), KeyError> {
        let value = |name: &HeaderName| {
            headers
                .get_all(name)
                .iter()
                .map(|value| String::from_utf8_lossy(value.as_bytes()))
                .collect::<Vec<_>>()
                .join(", ")
        };
        let accept = value(&header::ACCEPT);
        let media_type = self.preset.variant(self.site.resource(key).path, &accept).or_else(|| {
            let offers: Vec<_> = self.rules(key).flat_map(|rule| &rule.media_types).map(String::as_str).collect();
            (!offers.is_empty()).then(|| accept::best(&accept, offers).unwrap_or_default().to_owned())
        });
        let forwarded =
            self.rules(key).flat_map(|rule| &rule.forwarded_headers).map(|name| (name.clone(), value(name)));
        let mut variant = key.clone();
        let mut names = Vec::new();
        for (name, value) in media_type.map(|value| (header::ACCEPT, value)).into_iter().chain(forwarded) {
            if !value.is_empty() && !names.contains(&name) {
                variant = Key::new(with_header(variant.as_str(), &name, value))?;
            }
            names.push(name);
        }
        Ok((variant, names))
    }

    /// Returns the key of the package that `key` belongs to, or else `key` without its query and headers.
    pub(super) fn owner(&self, key: &Key) -> Key {
        self.owner_at(key, self.site.resource(key).path)
    }

    /// Like [`owner`](Self::owner), where `path` is that of `key`.
    pub(super) fn owner_at(&self, key: &Key, path: &str) -> Key {
        let length = self.site.prefix.len() + self.preset.package(path).unwrap_or(path).len();
        let owner = key.as_str().get(..length).filter(|owner| owner.len() < key.as_str().len());
        owner.and_then(|owner| Key::new(owner).ok()).unwrap_or_else(|| key.clone())
    }

    /// Returns the lifetime of `key`, which has `path`, if it is served as it is stored.
    pub(super) fn verbatim_lifetime(&self, key: &Key, path: &str) -> Option<Lifetime> {
        let mut rules = rules::matching(&self.site.rules, key.as_str().get(..self.site.prefix.len() + path.len())?);
        let has_variants = rules.any(|rule| !rule.media_types.is_empty() || !rule.forwarded_headers.is_empty());
        let default = self.preset.lifetime(path);
        (!has_variants && self.preset.is_verbatim(path, default)).then(|| self.ruled_lifetime(key, default))
    }

    /// Applies the operator's rules to the preset's lifetime.
    fn ruled_lifetime(&self, key: &Key, default: Lifetime) -> Lifetime {
        if default == Lifetime::Forever || self.site.rules.is_empty() {
            return default;
        }
        rules::lifetime(&self.site.rules, base_name(key))
            .or_else(|| rules::lifetime(&self.site.rules, self.owner(key).as_str()))
            .unwrap_or(default)
    }

    /// Checks that `key` may be fetched.
    pub(super) fn check(&self, key: &Key) -> Result<(), UpdateError> {
        // It is fetched through its links, which are checked.
        if content::id(key).is_some() {
            return Ok(());
        }
        if !self.site.resource(key).is_canonical() {
            return Err(UpdateError::Forbidden("no URL of this mirror has that key".to_owned()));
        }
        if self.preset.handshake() == Some(self.site.resource(key).path) {
            return Ok(());
        }
        self.allow.check(&self.owner(key))
    }

    pub(super) fn rules<'a>(&'a self, key: &'a Key) -> impl Iterator<Item = &'a CacheRule> {
        rules::matching(&self.site.rules, base_name(key))
    }
}

impl Policy for Engine {
    fn is_mutable(&self, key: &Key) -> bool {
        self.is_mutable(key)
    }

    fn owner(&self, key: &Key) -> Key {
        self.owner(key)
    }

    fn check_denied(&self, key: &Key) -> Result<(), RouteError> {
        let rules = self.site.cluster().map(|cluster| cluster.deny_rules()).filter(|rules| !rules.is_empty());
        let reason = rules.and_then(|rules| Some(self.denial(&rules, key)?.explain()));
        reason.map_or(Ok(()), |reason| Err(RouteError::Denied { key: key.clone(), reason }))
    }

    fn respond<'a>(&'a self, exchange: &'a Exchange<'a>) -> BoxFuture<'a, Reply> {
        self.preset.respond(exchange)
    }

    fn hides_removed(&self, key: &Key) -> bool {
        self.kind != MirrorKind::Files && self.is_mutable(key) && !self.keeps_deleted(key)
    }

    fn stand_in(&self, path: &str, is_default: bool, accept: &str) -> Option<&'static str> {
        self.preset.stand_in(path, is_default, accept)
    }

    fn lifetime(&self, key: &Key) -> Lifetime {
        self.ruled_lifetime(key, self.preset.lifetime(self.site.resource(key).path))
    }
}

#[async_trait]
impl Upstream for Engine {
    fn has_plain_files(&self) -> bool {
        self.kind == MirrorKind::Files
    }

    async fn send(&self, method: Method, key: &Key, headers: HeaderMap) -> Result<(Url, Response<Body>), UpdateError> {
        let Fetched { url, response } = match (content::id(key), content::parse_link(key)) {
            (Some(id), _) => Box::pin(self.fetch_content(method, key, id, headers)).await?,
            (_, Some((_, id))) => Box::pin(self.fetch_link(key, id)).await?,
            (None, None) => self.fetch(method, key, headers).await?,
        };
        Ok((url, response))
    }
}

impl Engine {
    /// Sends the request for `key`. The ranges of a split file share a signed URL until it stops working.
    pub(super) async fn request(
        &self,
        method: Method,
        key: &Key,
        mut headers: HeaderMap,
    ) -> Result<Fetched, UpdateError> {
        self.check(key)?;
        let site = &self.site;
        let resource = self.site.resource(key);
        for (name, value) in resource.headers().filter(|(name, _)| name != content::LINK_HEADER) {
            if name != header::ACCEPT && !self.rules(key).any(|rule| rule.forwarded_headers.contains(&name)) {
                return Err(UpdateError::Forbidden(format!("no cache rule forwards the header {name}")));
            }
            headers.insert(name, value);
        }
        // `If-Match` already selects the version.
        if let Lifetime::Fixed(max_age) | Lifetime::AtMost(max_age) = self.lifetime(key)
            && !headers.contains_key(header::IF_MATCH)
        {
            OriginCall::annotate(&mut headers, Some(max_age));
        }
        let path = resource.path;
        let query = self.query_of(key)?;
        let fetch = Fetch { site, path, query, method, headers, scope: None, is_bulk: false };
        // Otherwise the range is the first request for a name, and needs the headers of its redirect.
        let is_known = fetch.headers.contains_key(header::IF_MATCH) || content::parse_link(key).is_some();
        if is_known && fetch.headers.contains_key(header::RANGE) && self.preset.lifetime(path) == Lifetime::Forever {
            return Box::pin(self.request_range(key, Fetch { is_bulk: true, ..fetch })).await;
        }
        self.preset.fetch(fetch).await
    }

    async fn request_range(&self, key: &Key, fetch: Fetch<'_>) -> Result<Fetched, UpdateError> {
        let is_range = |fetched: &Fetched| fetched.response.status() == StatusCode::PARTIAL_CONTENT;
        let urls = &self.site.signed_urls;
        let first = match urls.get_value_or_guard_async(key).await {
            Ok(Some(url)) => match fetch.send(&url).await.ok().filter(is_range) {
                Some(fetched) => return Ok(fetched),
                None => None,
            },
            Ok(None) => None,
            Err(guard) => Some(guard),
        };
        let fetched = self.preset.fetch(fetch).await;
        let url = fetched.as_ref().ok().filter(|it| is_range(it) && it.url.query().is_some()).map(|it| it.url.clone());
        match first {
            Some(guard) => {
                let _ = guard.insert(url);
            }
            None => urls.insert(key.clone(), url),
        }
        fetched
    }

    /// Decodes and checks the download of `path`, which is stored as `key`.
    pub(super) fn filtered(&self, fetched: Fetched, key: &Key, path: &str) -> Fetched {
        // Servers label `.tar.gz` files and layers as encoded, although their digests cover the compressed bytes.
        let is_archive =
            matches!(self.kind, MirrorKind::Files | MirrorKind::Oci | MirrorKind::Cargo) || path.ends_with("gz");
        let may_decode = !is_archive && !path.contains("gz/") && !path.contains("/by-hash/");
        fetched.checking(&self.site, key).decoded(may_decode, self.preset.format(path), &self.site.spooler)
    }

    /// Requests `key`, and prepares the response for storage.
    pub(super) async fn fetch(&self, method: Method, key: &Key, headers: HeaderMap) -> Result<Fetched, UpdateError> {
        let site = &self.site;
        let path = self.site.resource(key).path;
        let is_stored = method == Method::GET && !OriginCall::is_bypass();
        let held = headers.get(header::IF_NONE_MATCH).cloned();
        let mut fetched = self.classify(&method, key, self.request(method.clone(), key, headers).await).await?;
        fetched = self.filtered(fetched, key, path);
        self.record_move(path, &mut fetched);
        if fetched.response.status() == StatusCode::NOT_MODIFIED && site.cluster().is_some() {
            fetched.response.headers_mut().remove(header::AGE);
            fetched.store(REVISED.as_str(), "1".to_owned());
        }
        for name in self.rules(key).flat_map(|rule| &rule.kept_headers) {
            fetched.keep(name.as_str());
        }
        if let Some(Target(target)) = fetched.response.extensions_mut().remove() {
            Box::pin(record_targets(self.preset, site, path, held, target, &mut fetched)).await;
        }
        if is_stored
            && fetched.response.status() == StatusCode::OK
            && let Some(format) = self.preset.hashed_index(path)
            && let Some(history) = Box::pin(generations::retire(site, path, format)).await
        {
            fetched.store(EARLIER.as_str(), history);
        }
        let response = &mut fetched.response;
        let Redirects(redirects) = response.extensions_mut().remove().unwrap_or_default();
        if self.preset.lifetime(path) == Lifetime::Forever {
            response.headers_mut().insert(header::CACHE_CONTROL, expiry::IMMUTABLE);
        } else {
            expiry::record(response.headers_mut(), &redirects, site.now());
        }
        let is_refused = is_stored
            && response.status().is_success()
            && expiry::is_no_store(response.headers())
            && self.lifetime(key) == Lifetime::Origin
            && site.cluster().is_some_and(|cluster| !cluster.has(Setting::Pin(key)));
        if is_refused { Err(UpdateError::NoStore) } else { Ok(fetched) }
    }
}
