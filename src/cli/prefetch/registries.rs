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
    registry: Url,
}

impl FromStr for Mapping {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mapping = |(mirror, url): (&str, &str)| Some(Self { mirror: mirror.to_owned(), registry: parse_url(url)? });
        let reversed = || text.rsplit_once('=').and_then(|(url, mirror)| mapping((mirror, url)));
        text.split_once('=')
            .and_then(mapping)
            .or_else(reversed)
            .ok_or("expected MIRROR=URL, such as npm=https://registry.example")
    }
}

/// Returns the mirror for a package, or why there is none.
pub(super) fn mirror_for<'f>(
    fetcher: &'f Fetcher,
    mappings: &[Mapping],
    package: &Locked,
) -> Result<&'f Mirror, String> {
    let kind = package.ecosystem.kind();
    let registry = package.registry.as_deref().and_then(parse_url).ok_or("it names no registry")?;
    let mut root = registry.clone();
    let path = registry.path().trim_end_matches('/');
    root.set_path(path.strip_suffix("/simple").filter(|_| package.ecosystem == Ecosystem::Pypi).unwrap_or(path));
    let names = [&registry, &root].map(MirrorConfig::describe_origin);
    let is_it = |url: &Url| {
        names.contains(&MirrorConfig::describe_origin(url)) || is_cargos_default(url) && is_cargos_default(&registry)
    };
    let mapped = mappings.iter().find(|mapping| is_it(&mapping.registry));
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
