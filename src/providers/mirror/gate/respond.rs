//! Refuses downloads and filters indexes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use headers::{Age, ContentLength, ETag, HeaderMapExt, IfNoneMatch};
use http::{HeaderValue, Method, Response, StatusCode, header};
use quick_cache::sync::Cache;

use super::{
    listings::{Index, Listings},
    policy::{Name, Policy},
};
use crate::{
    key::Key,
    provider::{
        Block, MountError, content,
        deny::{DenyList, Rule, split_version},
        empty,
        expiry::Lifetime,
        full,
        header_names::DOCUMENT,
    },
    providers::mirror::{
        config::{MirrorConfig, MirrorError, MirrorKind},
        document::Stored,
        engine::Engine,
        exchange::{ALWAYS_VALIDATE, Exchange, Reply},
        gzip::RenderedFor,
        preset::file_name,
        releases::{IndexFormat, Refusal, Refused, Release, normalize_rule, npm},
        resource::with_header,
        site::base_name,
    },
    route_error::RouteError,
};

const MATURE_ENTRIES: usize = 100_000;

/// The deny rules and the minimum age of one mirror.
pub(in crate::providers::mirror) struct Gate {
    engine: Arc<Engine>,
    min_age: Option<Duration>,
    exempt: DenyList,
    /// The artifacts that are known to be old enough, so that a hit needs no index.
    mature: Cache<Key, ()>,
    listings: Listings,
}

impl Gate {
    pub(in crate::providers::mirror) fn new(engine: Arc<Engine>, config: &MirrorConfig) -> Result<Self, MirrorError> {
        let min_age = Some(config.min_age).filter(|age| !age.is_zero());
        let mut exempt = DenyList::default();
        for pattern in config.exemptions()?.iter() {
            exempt.set(pattern, Some(&Arc::default()));
        }
        Ok(Self { engine, min_age, exempt, mature: Cache::new(MATURE_ENTRIES), listings: Listings::new() })
    }

    pub(in crate::providers::mirror) fn name<'k>(&self, key: &'k Key) -> Name<'k> {
        let Engine { site, preset, kind, .. } = &*self.engine;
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
    pub(in crate::providers::mirror) fn denial<'r>(&self, rules: &'r DenyList, key: &Key) -> Option<&'r Rule> {
        let file = Block::parse(key).map(|block| block.version.file);
        let name = self.name(file.as_ref().unwrap_or(key));
        // Shared content is reached only through its names.
        name.rule(&rules.concerning(name.owner))
            .filter(|_| content::id(key).is_none() && self.engine.preset.handshake() != Some(name.package))
    }

    /// Accepts the path of a URL as well as a key.
    pub(in crate::providers::mirror) fn normalize_rule(&self, pattern: &Key) -> Result<Key, String> {
        let Engine { site, preset, kind, .. } = &*self.engine;
        let typed = pattern.as_str().strip_prefix(&site.prefix).unwrap_or_default();
        let path = match preset
            .resolve(typed)
            .filter(|path| path != typed && (split_version(typed).is_none() || path.contains("/@")))
        {
            Some(path) => path,
            None if matches!(kind, MirrorKind::Conda | MirrorKind::Apt) && file_name(typed).contains('@') => {
                return Err(format!("{kind} mirrors take a pattern for files, such as {}*/NAME?VERSION*", site.prefix));
            }
            None if *kind == MirrorKind::Maven && typed.contains(':') => {
                return Err(format!("write coordinates as a path, such as {}org/example/demo@1.0", site.prefix));
            }
            None => normalize_rule(kind.versions(), typed)?,
        };
        site.key(&path).map_err(|error| error.to_string())
    }

    /// Returns whether an artifact can be served without a look at its index.
    pub(in crate::providers::mirror) fn is_clear(&self, rules: &DenyList, key: &Key) -> bool {
        self.policy(rules, key)
            .is_none_or(|policy| policy.name.rule(&policy.denied).is_none() && !self.needs_index(&policy, key))
    }

    fn needs_index(&self, policy: &Policy<'_>, key: &Key) -> bool {
        policy.min_age.is_some() && self.mature.get(key).is_none()
            || !policy.denied.is_empty() && self.is_alias(policy.name)
    }

    /// Returns whether an npm tarball has a name that does not state its version.
    fn is_alias(&self, name: Name<'_>) -> bool {
        let is_stated = |version: &str| {
            version.parse::<semver::Version>().is_ok() && npm::tarball(name.package, version) == name.file
        };
        self.engine.kind == MirrorKind::Npm
            && name.file.ends_with(".tgz")
            && !name.version().is_some_and(|version| is_stated(&version))
    }

    /// Returns what applies to the package of `key`, if anything does.
    fn policy<'a>(&'a self, rules: &'a DenyList, key: &'a Key) -> Option<Policy<'a>> {
        let name = (self.min_age.is_some() || !rules.is_empty()).then(|| self.name(key))?;
        let denied = rules.concerning(name.owner);
        let exempt = self.exempt.concerning(name.owner);
        let min_age = self.min_age.filter(|_| name.rule(&exempt).is_none());
        (min_age.is_some() || !denied.is_empty()).then_some(Policy { name, denied, exempt, min_age })
    }

    /// Responds to a read.
    pub(in crate::providers::mirror) async fn respond(&self, exchange: &Exchange<'_>) -> Reply {
        let rules = exchange.cluster.deny_rules();
        let preset = self.engine.preset;
        let key = exchange.key;
        if let Some(policy) = self.policy(&rules, key).filter(|_| preset.package(exchange.path).is_some())
            && let Some(format) = policy.name.versions.and_then(|versions| versions.index())
        {
            exchange.cluster.check_denied(key)?;
            let name = policy.name;
            let is_npm = self.engine.kind == MirrorKind::Npm;
            let is_artifact = !self.engine.is_mutable(key);
            let is_redirected = self.engine.kind == MirrorKind::Pypi
                && name.file.is_empty()
                && !exchange.request.uri.path().ends_with('/');
            let is_tag = is_npm
                && !is_artifact
                && name.version().is_none()
                && (name.file == npm::DIST_TAGS || !name.file.starts_with('@'));
            if is_tag || format.is_index(name.package, name.file) && !is_redirected {
                return Box::pin(self.serve_index(exchange, &policy, format)).await;
            }
            if (is_artifact || name.version().is_some()) && self.needs_index(&policy, key) {
                Box::pin(self.check_release(exchange, &policy, format)).await?;
            }
        }
        exchange.respond_as(preset, key).await
    }

    async fn serve_index(
        &self,
        exchange: &Exchange<'_>,
        policy: &Policy<'_>,
        format: &'static dyn IndexFormat,
    ) -> Reply {
        let name = policy.name;
        let is_npm = self.engine.kind == MirrorKind::Npm;
        let dated = dated_index(policy.name, format)?;
        let tag = Some(name.file).filter(|file| is_npm && !file.is_empty());
        // npm's abbreviated metadata has no times, and all clients accept the full form.
        let key = if is_npm && policy.min_age.is_some() || tag.is_some() { &dated } else { exchange.key };
        let open = |key: &Key| Index::open(exchange, key.clone(), name.package, format, exchange.policy.lifetime(key));
        let mut index = open(key).await?;
        let mut releases = self.listings.releases(&mut index).await?;
        if policy.min_age.is_some() && *key != dated && releases.iter().any(|release| release.published.is_none()) {
            let others = self.listings.releases(&mut open(&dated).await?).await?;
            let times = BTreeMap::from_iter(others.iter().map(|other| (file_name(&other.file), other.published)));
            releases = releases
                .iter()
                .map(|it| Release {
                    published: it.published.or_else(|| *times.get(file_name(&it.file))?),
                    ..it.clone()
                })
                .collect();
        }
        let now = exchange.site.now();
        let refused = Refused::from_iter(
            releases.iter().filter_map(|it| policy.judge(it, now).map(|refusal| (it.file.clone(), refusal))),
        );
        if !releases.is_empty() && releases.iter().all(|it| refused.get(&it.file) == Some(&Refusal::Undated)) {
            return Err(refuse(exchange, policy, Refusal::Undated));
        }
        let mut content = self.listings.filtered(&mut index, refused).await?;
        if let Some(tag) = tag {
            content = npm::by_tag(&content, tag).ok_or_else(|| exchange.not_found())?.into();
        }
        let mut head = index.head;
        for name in [DOCUMENT, header::ACCEPT_RANGES, header::LAST_MODIFIED] {
            head.headers.remove(name);
        }
        head.headers.typed_insert(ContentLength(content.len() as u64));
        head.headers.append(header::VARY, HeaderValue::from_static("x-forwarded-host, x-forwarded-proto"));
        head.extensions.insert(RenderedFor(exchange.mirror_url()?));
        let condition = exchange.request.headers.typed_get::<IfNoneMatch>().zip(head.headers.typed_get::<ETag>());
        if condition.is_some_and(|(held, tag)| !held.precondition_passes(&tag)) {
            head.status = StatusCode::NOT_MODIFIED;
            head.headers.remove(header::CONTENT_LENGTH);
        }
        let has_body = head.status == StatusCode::OK && exchange.request.method == Method::GET;
        Ok(Response::from_parts(head, if has_body { full(content) } else { empty() }))
    }

    /// Checks an artifact, or the metadata of one version, against the index.
    async fn check_release(
        &self,
        exchange: &Exchange<'_>,
        policy: &Policy<'_>,
        format: &'static dyn IndexFormat,
    ) -> Result<(), MountError> {
        let mut found = self.find_release(exchange, policy.name, format, Lifetime::Forever).await;
        if matches!(found, Ok(None | Some(Release { published: None, .. }))) {
            found = self.find_release(exchange, policy.name, format, ALWAYS_VALIDATE).await;
        }
        let refusal = match found {
            Ok(Some(release)) => policy.judge(&release, exchange.site.now()),
            // The index may have been evicted or removed, but a copy is never older than its release.
            _ if !self.is_alias(policy.name) && age_of_copy(exchange).await >= policy.min_age => None,
            unlisted => unlisted.map(|_| policy.min_age.map(|_| Refusal::Undated))?,
        };
        refusal.map_or(Ok(()), |refusal| Err(refuse(exchange, policy, refusal)))?;
        self.mature.insert(exchange.key.clone(), ());
        Ok(())
    }

    async fn find_release(
        &self,
        exchange: &Exchange<'_>,
        name: Name<'_>,
        format: &'static dyn IndexFormat,
        lifetime: Lifetime,
    ) -> Result<Option<Release>, MountError> {
        let key = dated_index(name, format)?;
        let file = match name.version() {
            _ if self.is_alias(name) => {
                conventional_name(exchange, &key, name.file, lifetime).await?.unwrap_or_default()
            }
            Some(version) if self.engine.kind == MirrorKind::Npm => {
                npm::tarball(name.package, version.trim_start_matches('v'))
            }
            _ => name.file.trim_end_matches(".metadata").to_owned(),
        };
        let releases =
            self.listings.releases(&mut Index::open(exchange, key, name.package, format, lifetime).await?).await?;
        let has_no_hash = file.starts_with(['@', '_']);
        Ok(releases
            .iter()
            .find(|it| it.file == file || has_no_hash && file_name(&it.file) == file_name(&file))
            .cloned())
    }
}

fn dated_index(name: Name<'_>, format: &dyn IndexFormat) -> Result<Key, MountError> {
    Ok(Key::new(
        format
            .dated_variant()
            .map_or_else(|| name.owner.to_owned(), |variant| with_header(name.owner, &header::ACCEPT, variant)),
    )?)
}

/// Returns the first name in `index` for the URL that `alias` links to.
async fn conventional_name(
    exchange: &Exchange<'_>,
    index: &Key,
    alias: &str,
    lifetime: Lifetime,
) -> Result<Option<String>, MountError> {
    let stored = Box::pin(exchange.whole(index, lifetime)).await?.into_body();
    let mut names = BTreeMap::new();
    let select = |name: &str, _: &str, url: &str| {
        let first = names.entry(url.to_owned()).or_insert_with(|| name.to_owned());
        (name == alias).then(|| first.clone())
    };
    async { Stored::open(stored).await?.find_map(select).await }.await.map_err(|error| exchange.failure(error))
}

async fn age_of_copy(exchange: &Exchange<'_>) -> Option<Duration> {
    exchange.cluster.is_held(exchange.key).then_some(())?;
    let response = exchange.route_stored(exchange.key, Lifetime::Forever, &Method::HEAD, &[]).await.ok()?;
    response.headers().typed_get::<Age>().map(Into::into)
}

fn refuse(exchange: &Exchange<'_>, policy: &Policy<'_>, refusal: Refusal) -> MountError {
    RouteError::Denied { key: exchange.key.clone(), reason: policy.explain(refusal) }.into()
}
