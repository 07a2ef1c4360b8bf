//! Finds out from the held keys what a commit consists of, and how much of it the cluster has.

use std::collections::BTreeSet;

use futures::{StreamExt, stream};
use serde_json::Value;

use crate::{
    provider::{content, digest::is_hex},
    providers::{
        escape::escape,
        mirror::{
            holdings::Holdings,
            resource::Resource,
            site::{Site, short_hash},
        },
    },
};

const CONCURRENCY: usize = 16;
/// How many of the pointers that release 0.3.0 kept for each file are read.
const FORMER_POINTERS_MAX: usize = 32;
/// The item that stands for the metadata of a commit. No file has this name.
const METADATA: &str = "/";

/// Returns the id of a file with this tag. SHA-1 has collisions, so a git blob is shared only within its repository.
pub(super) fn content_id(repository: &str, tag: &str) -> Option<String> {
    let hex = tag.trim_start_matches("W/").trim_matches('"').to_ascii_lowercase();
    if is_hex(&hex, 40) { Some(format!("{hex}.{}", short_hash(repository))) } else { is_hex(&hex, 64).then_some(hex) }
}

/// Returns the commit that a repository's metadata names.
pub(super) fn of_metadata(json: &[u8]) -> Option<String> {
    serde_json::from_slice::<Value>(json).ok()?["sha"].as_str().filter(|commit| is_hex(commit, 40)).map(str::to_owned)
}

/// Looks up a file in the held listings of a commit.
pub(super) async fn listed_id(site: &Site, repository: &str, commit: &str, file: &str) -> Option<String> {
    for page in site.held_paths(&format!("{repository}/@tree/{commit}")).await {
        let entries = read_json(site, &page).await;
        if let Some(entry) = entries.as_array().into_iter().flatten().find(|entry| path_in_key(&entry["path"]) == file)
        {
            return content_id(repository, entry["lfs"]["oid"].as_str().or(entry["oid"].as_str())?);
        }
    }
    None
}

/// Returns whether the held metadata of a commit shows that it has no such file or folder.
pub(super) async fn lacks(site: &Site, repository: &str, commit: &str, path: &str) -> bool {
    /// The hub may truncate a longer list.
    const FILES_MAX: usize = 10_000;
    let metadata = read_json(site, &format!("{repository}/@revision/{commit}")).await;
    let folder = path.replace("%2F", "/") + "/";
    let files = metadata["siblings"].as_array().filter(|files| (1..FILES_MAX).contains(&files.len()));
    files.is_some_and(|files| files.iter().all(|file| !(path_in_key(&file["rfilename"]) + "/").starts_with(&folder)))
}

/// Returns the files of a commit that can be downloaded without the origin.
pub(super) async fn holdings(site: &Site, repository: &str, commit: &str, older: &Holdings) -> Holdings {
    let folder = &format!("{repository}/@resolve/{commit}/");
    let files = BTreeSet::from_iter(
        site.held_paths(folder).await.iter().map(|path| Resource::parse(&path[folder.len()..]).path.to_owned()),
    );
    let sizes = stream::iter(files)
        .map(|file| async move { site.held_size(&format!("{folder}{file}")).await.map(|size| (file, size)) });
    let mut holdings = Holdings {
        complete: sizes.buffered(CONCURRENCY).flat_map(stream::iter).collect().await,
        absent: BTreeSet::new(),
    };
    let mut listed = None;
    for path in site.held_paths(&format!("{repository}/@revision/{commit}")).await {
        holdings.complete.insert(METADATA.to_owned(), 1);
        let metadata = read_json(site, &path).await;
        listed = listed.or(metadata["siblings"]
            .as_array()
            .map(|all| BTreeSet::from_iter(all.iter().map(|it| path_in_key(&it["rfilename"])))));
    }
    for file in older.complete.keys() {
        let is_absent = match &listed {
            _ if holdings.complete.contains_key(file) => false,
            Some(listed) => !listed.contains(file),
            None => is_known_absent(site, &format!("{folder}{file}")).await,
        };
        holdings.absent.extend(is_absent.then(|| file.clone()));
    }
    holdings
}

/// Returns the commits that the files and the metadata of a branch name by themselves.
pub(super) async fn former_targets(site: &Site, repository: &str, branch: &str) -> Vec<String> {
    let metadata = site.read_held(&format!("{repository}/@revision/{branch}")).await;
    let mut commits = BTreeSet::from_iter(metadata.and_then(|json| of_metadata(&json)));
    for path in site.held_paths(&format!("{repository}/@resolve/{branch}/")).await.iter().take(FORMER_POINTERS_MAX) {
        commits.extend(site.read_held(path).await.and_then(|commit| String::from_utf8(commit.into()).ok()));
    }
    Vec::from_iter(commits)
}

async fn is_known_absent(site: &Site, path: &str) -> bool {
    let Some(lookup) = site.key(path).ok().and_then(|name| content::link(&name, "")) else { return false };
    site.recall(&lookup).await.is_some_and(|answer| answer.is_absence())
}

async fn read_json(site: &Site, path: &str) -> Value {
    site.read_held(path).await.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

fn path_in_key(path: &Value) -> String {
    Vec::from_iter(path.as_str().unwrap_or_default().split('/').map(escape)).join("/")
}
