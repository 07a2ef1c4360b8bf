//! Reads the held manifests of a repository, to find out which images are complete.

use futures::future::join_all;
use serde::Deserialize;

use crate::{
    provider::digest::Digest,
    providers::mirror::{holdings::Holdings, site::Site},
};

/// An image manifest or an index.
#[derive(Default, Deserialize)]
pub(super) struct Manifest {
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
    manifests: Option<Vec<Descriptor>>,
}

#[derive(Deserialize)]
struct Descriptor {
    digest: String,
    platform: Option<Platform>,
    /// Clients download such a layer elsewhere.
    urls: Option<Vec<String>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Platform {
    os: String,
    architecture: String,
    variant: String,
}

impl Manifest {
    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }

    /// Returns the digests of the config and the layers.
    pub(super) fn blobs(&self) -> impl Iterator<Item = &str> {
        let own = self
            .config
            .iter()
            .chain(self.layers.iter().flatten())
            .filter(|blob| blob.urls.as_ref().is_none_or(Vec::is_empty));
        own.map(|blob| &*blob.digest).filter(|digest| is_strong(digest))
    }
}

/// Returns whether no two contents can have this digest.
pub(super) fn is_strong(digest: &str) -> bool {
    Digest::parse(digest).is_some_and(|parsed| parsed.hex.len() >= 64 && parsed.to_string() == digest)
}

/// Returns whether a held manifest of `repository` uses this blob.
pub(super) async fn lists(site: &Site, repository: &str, digest: &str) -> bool {
    for path in site.held_paths(&format!("{repository}/@manifests/")).await {
        let manifest = site.read_held(&path).await.and_then(|bytes| Manifest::parse(&bytes));
        if manifest.is_some_and(|manifest| manifest.blobs().any(|blob| blob == digest)) {
            return true;
        }
    }
    false
}

async fn read(site: &Site, repository: &str, digest: &str) -> Option<Manifest> {
    Manifest::parse(&site.read_held(&format!("{repository}/@manifests/{digest}")).await?)
}

/// Returns the platforms and digests of a held index, or the only image of a plain manifest.
async fn images(site: &Site, repository: &str, target: &str) -> Option<Vec<(String, String)>> {
    let named = |image: Descriptor| {
        let Platform { os, architecture, variant } = image.platform.unwrap_or_default();
        // That is an attestation.
        (os != "unknown").then(|| (format!("{os}/{architecture}/{variant}"), image.digest))
    };
    Some(match read(site, repository, target).await?.manifests {
        Some(images) => images.into_iter().filter_map(named).collect(),
        None => vec![(String::new(), target.to_owned())],
    })
}

/// Returns the path of a manifest or a config that is not held, for a platform that `older` has. Layers are too large for a probe.
/// So if the origin limits only the layers, one pull fails before the tag falls back.
pub(super) async fn missing_part(site: &Site, repository: &str, target: &str, older: &str) -> Option<String> {
    let used = holdings(site, repository, older, &Holdings::default()).await?.complete;
    let Some(images) = images(site, repository, target).await else {
        return Some(format!("{repository}/@manifests/{target}"));
    };
    for (_, digest) in images.iter().filter(|(platform, _)| used.contains_key(platform)) {
        let Some(manifest) = read(site, repository, digest).await else {
            return Some(format!("{repository}/@manifests/{digest}"));
        };
        let config = format!("{repository}/@blobs/{}", manifest.blobs().next()?);
        if site.held_size(&config).await.is_none() {
            return Some(config);
        }
    }
    None
}

/// Returns the platforms of an image that can be pulled without the origin.
pub(super) async fn holdings(site: &Site, repository: &str, target: &str, older: &Holdings) -> Option<Holdings> {
    let images = images(site, repository, target).await?;
    let mut holdings = Holdings { absent: older.complete.keys().cloned().collect(), ..Holdings::default() };
    for (platform, digest) in images {
        holdings.absent.remove(&platform);
        let Some(manifest) = read(site, repository, &digest).await else { continue };
        let paths = Vec::from_iter(manifest.blobs().map(|blob| format!("{repository}/@blobs/{blob}")));
        if join_all(paths.iter().map(|path| site.held_size(path))).await.iter().all(Option::is_some) {
            holdings.complete.insert(platform, 1);
        }
    }
    (!holdings.complete.is_empty()).then_some(holdings)
}
