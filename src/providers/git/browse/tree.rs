//! `tree/REV/PATH`: a directory listing, in the order of `git ls-tree -t`.
//!
//! That is the byte order of paths if directories end with a slash. The cursor is such a path, so a page reads only the
//! trees that it lists and those above its first entry.

use bytes::Bytes;
use http::Response;

use super::{
    error::{BrowseError, Result},
    query::{Query, VALUE_BYTES_MAX, encode},
    repo::{Location, Repo},
    response::{PAGE_BYTES_MAX, file_path, json, text},
};
use crate::{
    provider::repository::{Tree, TreeEntry},
    providers::git::protocol::object::{Entries, Entry, Kind},
};

/// Limits the total size of the trees that one page reads.
const READ_BYTES_MAX: usize = 64 << 20;

pub(super) struct Options {
    recursive: bool,
    after: Vec<u8>,
    limit: usize,
}

impl Options {
    pub(super) fn parse(query: &mut Query<'_>) -> Result<Self> {
        Ok(Self {
            recursive: query.flag("recursive")?.unwrap_or(false),
            after: query.bytes("after")?.unwrap_or_default(),
            limit: query.limit(1_000)?,
        })
    }
}

/// Entries with their paths. The path of a directory ends with a slash.
#[derive(Default)]
struct Listing {
    entries: Vec<(Vec<u8>, Entry)>,
    has_more: bool,
}

/// Lists a directory. Anything else is listed as its own single entry.
pub(super) async fn page(repo: &Repo, at: &Location, options: Options) -> Result<Response<Bytes>> {
    let top = repo.entry(at.commit, &at.path).await?;
    let Listing { entries, has_more } = if top.kind == Kind::Tree {
        let prefix = if at.path.is_empty() { Vec::new() } else { [&at.path[..], b"/"].concat() };
        walk(repo, prefix, repo.entries(top.id).await?, &options).await?
    } else {
        Listing { entries: vec![(at.path.clone(), top)], has_more: false }
    };
    let link = |last: &[u8]| repo.link(&format!("tree/{}/{}", at.commit, encode(&at.path)), &[("after", encode(last))]);
    let next = entries.last().filter(|_| has_more).map(|(last, _)| link(last));
    let blobs: Vec<_> =
        entries.iter().filter(|(_, entry)| entry.kind == Kind::Blob).map(|(_, entry)| entry.id).collect();
    let mut sizes = repo.infos(&blobs).await?.into_iter().map(|info| info.size);
    let entries = entries.iter().map(|(path, entry)| TreeEntry {
        name: text(&entry.name),
        path: file_path(path.strip_suffix(b"/").unwrap_or(path)),
        kind: entry.kind.name(),
        mode: entry.mode,
        size: if entry.kind == Kind::Blob { sizes.next() } else { None },
        id: entry.id.to_string(),
    });
    let tree = Tree { commit: at.commit.to_string(), entries: entries.collect(), next };
    Ok(json(&tree, tree.next.as_deref()))
}

async fn walk(repo: &Repo, prefix: Vec<u8>, top: Entries, options: &Options) -> Result<Listing> {
    let mut stack = vec![(prefix, top)];
    let mut listing = Listing::default();
    let mut listed_bytes = 0;
    let mut read_bytes = 0;
    while let Some((prefix, entries)) = stack.last_mut() {
        let Some(entry) = entries.next() else {
            stack.pop();
            continue;
        };
        if listing.entries.len() == options.limit || listed_bytes >= PAGE_BYTES_MAX {
            listing.has_more = true;
            break;
        }
        let is_tree = entry.kind == Kind::Tree;
        let path = [&prefix[..], &entry.name, if is_tree { b"/" } else { b"" }].concat();
        if path.len() > VALUE_BYTES_MAX || read_bytes > READ_BYTES_MAX {
            return Err(BrowseError::Limit("the directory is too deep or too large to list".to_owned()));
        }
        let is_listed = path > options.after;
        if is_tree && options.recursive && (is_listed || options.after.starts_with(&path)) {
            let children = repo.entries(entry.id).await?;
            read_bytes += children.remaining_bytes();
            stack.push((path.clone(), children));
        }
        if is_listed {
            listed_bytes += path.len();
            listing.entries.push((path, entry));
        }
    }
    Ok(listing)
}
