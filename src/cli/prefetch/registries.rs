//! Chooses the mirror for a registry in a lock file.
//!
//! Only an exact match counts. A guess could send the name of a private package to a public origin.

use std::str::FromStr;

use cargo_lock::SourceId;
use datad_gossip::{api::Mirror, providers::mirror::MirrorConfig};
use url::Url;

use super::{
    fetcher::Fetcher,
    lock_file::{Ecosystem, Locked},
};

/// One value of `--mirror`.
#[derive(Clone)]
pub(super) struct Mapping {
    pub(super) mirror: String,
    /// `None` stands for the entries that name no registry.
    registry: Option<Url>,
}

impl FromStr for Mapping {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if !text.contains(['=', '/']) {
            return Ok(Self { mirror: text.to_owned(), registry: None });
        }
        let mapping =
            |(mirror, url): (&str, &str)| Some(Self { mirror: mirror.to_owned(), registry: Some(parse_url(url)?) });
        let reversed = || text.rsplit_once('=').and_then(|(url, mirror)| mapping((mirror, url)));
        text.split_once('=')
            .and_then(mapping)
            .or_else(reversed)
            .ok_or("expected MIRROR or MIRROR=URL, such as npm=https://registry.example")
    }
}

/// Returns the mirror for a package, or why there is none.
pub(super) fn mirror_for<'f>(
    fetcher: &'f Fetcher,
    mappings: &[Mapping],
    package: &Locked,
) -> Result<&'f Mirror, String> {
    if package.is_unresolved() {
        return default_mirror(fetcher, mappings);
    }
    let registry = package.registry.as_deref().and_then(parse_url).ok_or("it names no registry")?;
    mirror_of_registry(fetcher, mappings, package.ecosystem, &registry)
}

/// Returns the one npm mirror that is named alone, or with its own registry.
fn default_mirror<'f>(fetcher: &'f Fetcher, mappings: &[Mapping]) -> Result<&'f Mirror, String> {
    let is_default = |mapping: &Mapping| {
        mapping.registry.as_ref().is_none_or(|url| {
            mirror_of_registry(fetcher, &[], Ecosystem::Npm, url).is_ok_and(|own| own.name == mapping.mirror)
        })
    };
    let is_named =
        |mirror: &&Mirror| mirror.kind == "npm" && mappings.iter().any(|it| it.mirror == mirror.name && is_default(it));
    match Vec::from_iter(fetcher.mirrors.iter().filter(is_named))[..] {
        [mirror] => Ok(mirror),
        _ => Err("it has no `resolved`, and may be private; name the one mirror for such entries, as in --mirror npm"
            .to_owned()),
    }
}

fn mirror_of_registry<'f>(
    fetcher: &'f Fetcher,
    mappings: &[Mapping],
    ecosystem: Ecosystem,
    registry: &Url,
) -> Result<&'f Mirror, String> {
    let kind = ecosystem.kind();
    let mut root = registry.clone();
    let path = registry.path().trim_end_matches('/');
    root.set_path(path.strip_suffix("/simple").filter(|_| ecosystem == Ecosystem::Pypi).unwrap_or(path));
    let names = [registry, &root].map(MirrorConfig::describe_origin);
    let is_it = |url: &Url| {
        names.contains(&MirrorConfig::describe_origin(url)) || is_cargos_default(url) && is_cargos_default(registry)
    };
    let mapped = mappings.iter().find(|mapping| mapping.registry.as_ref().is_some_and(is_it));
    let serves = |mirror: &Mirror| {
        let origin = mirror.origin.clone().unwrap_or_default();
        let host =
            origin.split(' ').next().and_then(parse_url).filter(|host| MirrorConfig::describe_origin(host) == origin);
        let public = mirror
            .public_url
            .as_ref()
            .and_then(|url| parse_url(&format!("{}/{}", url.trim_end_matches('/'), mirror.name)));
        names.contains(&origin)
            || host.iter().chain(&public).any(is_it)
            || fetcher.is_member(&root) && root.path()[1..] == mirror.name
    };
    let mut mirrors = fetcher.mirrors.iter().filter(|mirror| mirror.kind == kind);
    let found = mirrors.find(|mirror| mapped.map_or_else(|| serves(mirror), |mapping| mapping.mirror == mirror.name));
    found.ok_or_else(|| {
        // The path may hold a token.
        let host = registry.origin().ascii_serialization();
        format!("no {kind} mirror serves its registry on {host}; pass --mirror MIRROR=URL with the registry's full URL")
    })
}

fn parse_url(text: &str) -> Option<Url> {
    let url = Url::parse(text.trim_start_matches("sparse+").trim_start_matches("registry+")).ok();
    url.filter(|url| matches!(url.scheme(), "http" | "https"))
}

/// Lock files name cargo's default registry by its git index, and mirrors by its sparse one.
fn is_cargos_default(url: &Url) -> bool {
    ["registry", "sparse"]
        .iter()
        .any(|kind| SourceId::from_url(&format!("{kind}+{url}")).is_ok_and(|id| id.is_default_registry()))
}
