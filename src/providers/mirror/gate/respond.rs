//! Refuses downloads and filters indexes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use headers::{Age, HeaderMapExt};
use http::Method;
use quick_cache::sync::Cache;

use super::{
    listings::{Index, Listings},
    policy::Policy,
    steered::Steered,
    view::{Viewer, dated_index, refuse},
};
use crate::{
    key::Key,
    provider::{
        MountError,
        deny::{DenyList, Spellings, split_version},
        expiry::Lifetime,
    },
    providers::mirror::{
        config::{MirrorConfig, MirrorError, MirrorKind},
        document::Stored,
        engine::Engine,
        exchange::{ALWAYS_VALIDATE, Exchange, Reply},
        name::Name,
        preset::file_name,
        releases::{IndexFormat, Refusal, Release, normalize_rule, npm},
    },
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

    /// Accepts the path of a URL as well as a key.
    pub(in crate::providers::mirror) fn normalize_rule(&self, pattern: &Key) -> Result<Spellings, String> {
        let Engine { site, preset, kind, .. } = &*self.engine;
        let typed = pattern.as_str().strip_prefix(&site.prefix).unwrap_or_default();
        let key = |path: &str| site.key(path).map_err(|error| error.to_string());
        let is_url = |path: &String| {
            path != typed && !typed.contains("==") && (split_version(typed).is_none() || path.contains("/@"))
        };
        if let Some(path) = preset.resolve(typed).filter(is_url) {
            return Ok(vec![key(&path)?]);
        }
        let Some(versions) = kind.versions() else { return Ok(vec![pattern.clone()]) };
        versions.meanings(typed).iter().map(|rule| key(&normalize_rule(Some(versions), rule)?)).collect()
    }

    /// Returns whether an artifact can be served without a look at its index.
    pub(in crate::providers::mirror) fn is_clear(&self, rules: &DenyList, key: &Key) -> bool {
        (rules.is_empty()
            || self.engine.name(key).rule_for_alias(rules).or_else(|| Engine::denial_of_variant(rules, key)).is_none())
            && self
                .policy(rules, key)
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
        let name = (self.min_age.is_some() || !rules.is_empty()).then(|| self.engine.name(key))?;
        let denied = rules.concerning(name.owner);
        let exempt = self.exempt.concerning(name.owner);
        let min_age = self.min_age.filter(|_| name.rule(&exempt).is_none());
        (min_age.is_some() || !denied.is_empty()).then_some(Policy { name, denied, exempt, min_age })
    }

    /// Responds to a read.
    pub(in crate::providers::mirror) async fn respond(&self, exchange: &Exchange<'_>) -> Reply {
        let rules = exchange.cluster.deny_rules();
        let key = exchange.key;
        let name = self.engine.name(key);
        let policy = self.policy(&rules, key);
        let is_in_package = !name.file.is_empty() || self.engine.preset.package(exchange.path).is_some();
        let Some(format) = name.versions.and_then(|versions| versions.index()).filter(|_| is_in_package) else {
            return exchange.respond_as(key).await;
        };
        exchange.policy.check_denied(key)?;
        if self.reads_index(exchange, name, format) {
            return Box::pin(self.serve_index(exchange, policy, format)).await;
        }
        if let Some(policy) = policy
            && (!self.engine.is_mutable(key) || name.version().is_some())
            && self.needs_index(&policy, key)
        {
            Box::pin(self.check_release(exchange, &policy, format)).await?;
        }
        exchange.respond_as(key).await
    }

    /// Returns whether the response is the index of a package, or is computed from it.
    fn reads_index(&self, exchange: &Exchange<'_>, name: Name<'_>, format: &dyn IndexFormat) -> bool {
        let is_redirected =
            self.engine.kind == MirrorKind::Pypi && name.file.is_empty() && !exchange.request.uri.path().ends_with('/');
        let is_derived = self.engine.is_mutable(exchange.key) && format.source_of(name.package, name.file).is_some();
        is_derived || format.is_index(name.package, name.file) && !is_redirected
    }

    async fn serve_index(
        &self,
        exchange: &Exchange<'_>,
        policy: Option<Policy<'_>>,
        format: &'static dyn IndexFormat,
    ) -> Reply {
        let is_filtered = policy.is_some();
        let name = self.engine.name(exchange.key);
        let policy = policy.unwrap_or(Policy { name, denied: Vec::new(), exempt: Vec::new(), min_age: None });
        let viewer = Viewer { exchange, listings: &self.listings, policy: &policy, format };
        let current = if is_filtered {
            viewer.render(viewer.open(None).await?).await?
        } else {
            exchange.respond_as(exchange.key).await?
        };
        if !format.can_steer() || !exchange.may_serve_older() {
            return Ok(current);
        }
        let mut steered = Steered::new(viewer, current.headers());
        exchange.with_fallback(Box::pin(async { Ok(current) }), &mut steered).await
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
