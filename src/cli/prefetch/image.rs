//! Fetches the manifests, configs and layers of an image. The node verifies their digests.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use serde_json::Value;

use super::fetcher::{ANY, Fetcher, encode};

/// Splits `REPOSITORY:TAG`, `REPOSITORY@DIGEST` or the path of a manifest.
pub(super) fn parse(path: &str) -> Option<(&str, &str)> {
    if let Some(url) = path.strip_prefix("v2/") {
        return url.rsplit_once("/manifests/");
    }
    if let Some((repository, key)) = path.split_once("/@") {
        return Some((repository, key.strip_prefix("tags/").or(key.strip_prefix("manifests/"))?));
    }
    let (repository, reference) = path.split_once('@').or(path.split_once(':'))?;
    Some((repository.split(':').next()?, reference))
}

/// Fetches an image below `base`, the path of its repository. Without `platforms`, it fetches all.
pub(super) async fn fetch(fetcher: &Fetcher, base: &str, reference: &str, platforms: &[String]) -> anyhow::Result<()> {
    let mut pending = vec![reference.to_owned()];
    let mut seen = BTreeSet::new();
    let mut blobs = BTreeSet::new();
    while let Some(reference) = pending.pop() {
        let manifest: Value = fetcher
            .get(&encode(&format!("{base}/manifests/{reference}")), ANY)
            .await?
            .json()
            .await
            .context("invalid manifest")?;
        ensure!(manifest["schemaVersion"] == 2, "only manifests of schema version 2 are supported");
        if let Some(images) = manifest["manifests"].as_array() {
            pending.extend(select(images, platforms)?.into_iter().filter(|digest| seen.insert(digest.clone())));
        }
        let all = manifest["layers"].as_array().into_iter().flatten().chain(manifest.get("config"));
        // Clients download a layer with URLs elsewhere.
        for blob in all.filter(|blob| blob["urls"][0].is_null()) {
            blobs.insert(encode(&format!("{base}/blobs/{}", digest(blob)?)));
        }
    }
    fetcher.warm_all(blobs).await
}

/// Returns the digests of the wanted images, and of their attestations.
fn select(images: &[Value], platforms: &[String]) -> anyhow::Result<Vec<String>> {
    let name = |image: &Value| {
        Vec::from_iter(["os", "architecture", "variant"].iter().filter_map(|part| image["platform"][part].as_str()))
            .join("/")
    };
    let is_wanted = |image: &&Value| {
        let is_it = |platform: &String| (name(image) + "/").starts_with(&(platform.replace("arm64/v8", "arm64") + "/"));
        platforms.is_empty() || name(image).is_empty() || platforms.iter().any(is_it)
    };
    let wanted = Vec::from_iter(images.iter().filter(is_wanted));
    ensure!(!wanted.is_empty(), "it has no such platform, only {}", Vec::from_iter(images.iter().map(name)).join(", "));
    let attests =
        |image: &&Value| wanted.iter().any(|it| it["digest"] == image["annotations"]["vnd.docker.reference.digest"]);
    images.iter().filter(attests).chain(wanted.iter().copied()).map(digest).collect()
}

fn digest(descriptor: &Value) -> anyhow::Result<String> {
    let digest = descriptor["digest"].as_str().filter(|digest| digest.contains(':') && !digest.contains('/'));
    Ok(digest.context("a manifest has an invalid digest")?.to_owned())
}
