//! Fetches one commit of a model or dataset, with the listings that clients read.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use serde_json::Value;
use wildmatch::WildMatch;

use super::fetcher::{ANY, Fetcher, encode};

/// Versions of huggingface_hub spell the same query differently.
const LISTINGS: [&str; 2] = ["recursive=true&expand=false", "recursive=True&expand=False"];

/// Splits `REPOSITORY@REVISION`.
pub(super) fn parse(path: &str) -> Option<(&str, &str)> {
    path.split_once('@').filter(|(repository, _)| !repository.ends_with('/') && !repository.contains("/resolve/"))
}

/// Fetches the files that match `include`, or all. Returns the path of the repository's metadata.
pub(super) async fn fetch(
    fetcher: &Fetcher,
    mirror: &str,
    (repository, revision): (&str, &str),
    include: &[String],
) -> anyhow::Result<String> {
    let has_type =
        repository.matches('/').count() > 1 || repository.starts_with("datasets/") || repository.starts_with("spaces/");
    let api = encode(&format!("{mirror}/api/{}{repository}", if has_type { "" } else { "models/" }));
    let metadata: Value =
        fetcher.get(&format!("{api}/revision/{}", encode(revision).replace('/', "%2F")), ANY).await?.json().await?;
    let commit = metadata["sha"].as_str().filter(|sha| hex::decode(sha).is_ok()).context("the hub names no commit")?;
    let siblings = metadata["siblings"].as_array().into_iter().flatten();
    let mut files = BTreeSet::from_iter(siblings.filter_map(|file| Some(file["rfilename"].as_str()?.to_owned())));
    for query in LISTINGS {
        list(fetcher, &format!("{api}/tree/{commit}"), query, &mut files).await?;
    }
    let patterns = Vec::from_iter(
        include.iter().map(|glob| WildMatch::new(&if glob.ends_with('/') { format!("{glob}*") } else { glob.clone() })),
    );
    files.retain(|file| patterns.is_empty() || patterns.iter().any(|pattern| pattern.matches(file)));
    ensure!(
        !files.is_empty(),
        "the commit has no files{}",
        if include.is_empty() { "" } else { " that match --include" }
    );
    ensure!(files.iter().all(|file| file.split('/').all(|part| part != "..")), "the hub lists an invalid file name");
    fetcher
        .warm_all(files.iter().map(|file| encode(&format!("{mirror}/{repository}/resolve/{commit}/{file}"))).collect())
        .await?;
    Ok(api)
}

/// Adds the files of all pages, because the metadata of a large repository is truncated.
async fn list(fetcher: &Fetcher, path: &str, query: &str, files: &mut BTreeSet<String>) -> anyhow::Result<()> {
    let mut next = Some(query.to_owned());
    let mut seen = BTreeSet::new();
    while let Some(query) = next.filter(|query| seen.insert(query.clone())) {
        let page = fetcher.request(&format!("{path}?{query}"), ANY).await?;
        if page.status() == reqwest::StatusCode::NOT_FOUND {
            break;
        }
        next = page
            .headers()
            .get("link")
            .and_then(|link| Some(link.to_str().ok()?.split_once('?')?.1.split_once('>')?.0.to_owned()));
        let entries = fetcher.node.json(page).await?;
        let listed = entries.as_array().into_iter().flatten().filter(|entry| entry["type"] == "file");
        files.extend(listed.filter_map(|entry| Some(entry["path"].as_str()?.to_owned())));
    }
    Ok(())
}
