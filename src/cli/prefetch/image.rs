//! Fetches the manifests, configs and layers of an image and of its referrers. The node verifies their digests.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use serde_json::Value;

use super::fetcher::header_text;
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
///
/// Returns a note if referrers could not be listed. Registries without that API fail in many ways.
pub(super) async fn fetch(
    fetcher: &Fetcher,
    base: &str,
    reference: &str,
    platforms: &[String],
) -> anyhow::Result<Option<String>> {
    let mut note = None;
    let mut pending = vec![reference.to_owned()];
    let mut seen = BTreeSet::new();
    let mut blobs = BTreeSet::new();
    while let Some(reference) = pending.pop() {
        let response = fetcher.get(&encode(&format!("{base}/manifests/{reference}")), ANY).await?;
        let subject = header_text(&response, "docker-content-digest").to_owned();
        let manifest: Value = response.json().await.context("invalid manifest")?;
        let mut attached = Vec::new();
        let listed = list_referrers(fetcher, base, &subject, &mut attached).await;
        let tagged = find_tags(fetcher, base, &subject, &mut attached).await;
        note = note.or(listed.and(tagged).err().map(|error| format!("signatures may be missing: {error:#}")));
        pending.extend(attached.into_iter().filter(|reference| seen.insert(reference.clone())));
        ensure!(manifest["schemaVersion"] == 2, "only manifests of schema version 2 are supported");
        if let Some(images) = manifest["manifests"].as_array().filter(|images| !images.is_empty()) {
            pending.extend(select(images, platforms)?.into_iter().filter(|digest| seen.insert(digest.clone())));
        }
        let all = manifest["layers"].as_array().into_iter().flatten().chain(manifest.get("config"));
        // Clients download a layer with URLs elsewhere.
        for blob in all.filter(|blob| blob["urls"][0].is_null()) {
            blobs.insert(encode(&format!("{base}/blobs/{}", digest(blob)?)));
        }
    }
    fetcher.warm_all(blobs).await?;
    Ok(note)
}

async fn list_referrers(fetcher: &Fetcher, base: &str, subject: &str, found: &mut Vec<String>) -> anyhow::Result<()> {
    const PAGES_MAX: usize = 100;
    let list = encode(&format!("{base}/referrers/{subject}"));
    let mut page = list.clone();
    for _ in 0..PAGES_MAX {
        let Some(response) = fetcher.get_if_present(&page, ANY).await? else { break };
        let next = header_text(&response, "link").split(['?', '>']).nth(1).map(|query| format!("{list}?{query}"));
        let index: Value = response.json().await?;
        for referrer in index["manifests"].as_array().into_iter().flatten() {
            found.push(digest(referrer)?);
        }
        let Some(next) = next else { break };
        page = next;
    }
    Ok(())
}

/// Looks for the tag that replaces the referrers API, and for those of cosign.
async fn find_tags(fetcher: &Fetcher, base: &str, subject: &str, found: &mut Vec<String>) -> anyhow::Result<()> {
    for ending in ["", ".sig", ".att", ".sbom"] {
        let tag = subject.replace(':', "-") + ending;
        if fetcher.get_if_present(&encode(&format!("{base}/manifests/{tag}")), ANY).await?.is_some() {
            found.push(tag);
        }
    }
    Ok(())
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
