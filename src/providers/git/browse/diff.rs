//! `diff/REV`, `diff/A..B`, `diff/A...B` and `merge-base/A..B`.

use std::sync::Arc;

use bytes::Bytes;
use http::Response;

use super::{
    changes::{Changes, Comparison, Patches},
    command::Command,
    error::{BrowseError, Result},
    pages::{List, Page},
    query::Query,
    repo::Repo,
    response::{TEXT, json, json_page, typed},
};
use crate::{
    provider::{
        Body,
        repository::{Diff, MergeBase},
    },
    providers::git::protocol::object::{ObjectId, headers},
};

/// The commits `A` and `B`.
type Pair = (ObjectId, ObjectId);

/// What `B` is compared with.
pub(super) enum Start {
    /// `A..B`
    Base,
    /// `A...B`
    MergeBase,
}

pub(super) struct Options {
    start: Start,
    paths: Vec<Vec<u8>>,
    format: Format,
}

enum Format {
    Patch { binary: bool },
    Json { patch: bool, skip: usize, limit: usize },
}

impl Options {
    pub(super) fn parse(start: Start, query: &mut Query<'_>) -> Result<Self> {
        let binary = query.flag("binary")?.unwrap_or(false);
        let patch = query.flag("patch")?.unwrap_or(true);
        let skip = query.skip()?;
        let limit = query.limit(1_000)?;
        let format = match query.bytes("format")?.as_deref() {
            None | Some(b"patch") => Format::Patch { binary },
            Some(b"json") => Format::Json { patch, skip, limit },
            Some(_) => return Err(BrowseError::Invalid("`format` must be patch or json".to_owned())),
        };
        Ok(Self { start, paths: query.paths()?, format })
    }
}

pub(super) async fn merge_base(repo: &Repo, (base, commit): Pair) -> Result<Response<Bytes>> {
    let merge_base = find_merge_base(repo, (base, commit)).await?.to_string();
    Ok(json(&MergeBase { base: base.to_string(), commit: commit.to_string(), merge_base }, None))
}

/// Without a `base`, compares with the first parent or, for a root commit, with the empty tree.
pub(super) async fn respond(
    repo: &Arc<Repo>,
    base: Option<ObjectId>,
    commit: ObjectId,
    options: Options,
) -> Result<Response<Body>> {
    let base = match (base, &options.start) {
        (Some(base), Start::Base) => Some(base),
        (Some(base), Start::MergeBase) => Some(find_merge_base(repo, (base, commit)).await?),
        (None, _) => headers(&repo.content(commit).await?, "parent").next().and_then(ObjectId::parse),
    };
    let route = base.map_or_else(|| format!("diff/{commit}"), |base| format!("diff/{base}..{commit}"));
    let base = base.unwrap_or_else(|| commit.format().empty_tree());
    let comparison = Comparison { base, commit, paths: options.paths };
    let (patch, skip, limit) = match options.format {
        Format::Patch { binary } => {
            return repo.share_page(&route, whole_patch(repo.clone(), comparison, binary)).await;
        }
        Format::Json { patch, skip, limit } => (patch, skip, limit),
    };
    let list: Arc<dyn List> = if patch { Arc::new(Patches(comparison)) } else { Arc::new(Changes(comparison)) };
    let mut page = Page::new(repo, list, skip..skip + limit, limit);
    let mut files = Vec::new();
    match page.join_into(&mut files).await {
        // End the page before the file that has hit the limit. The next page reports the error.
        Err(BrowseError::Limit(_) | BrowseError::TimedOut(_)) if page.count() > 0 => {}
        result => result?,
    }
    let next = page.following().map(|skip| repo.link(&route, &[("skip", skip.to_string())]));
    let outline = Diff { base: base.to_string(), commit: commit.to_string(), files: Vec::new(), next };
    repo.send_page(&route, json_page(&outline, &files, outline.next.as_deref())).await
}

async fn find_merge_base(repo: &Repo, (base, commit): Pair) -> Result<ObjectId> {
    let output = repo.output(Command::new(["merge-base", &base.to_string()], commit)).await?;
    ObjectId::parse(output.trim_ascii())
        .ok_or_else(|| BrowseError::NoRevision(format!("{base} and {commit} have no common ancestor")))
}

async fn whole_patch(repo: Arc<Repo>, comparison: Comparison, binary: bool) -> Result<Response<Bytes>> {
    let format: &[&[u8]] = if binary { &[b"--patch", b"--binary"] } else { &[b"--patch"] };
    Ok(typed(Response::new(repo.output(comparison.command(format)).await?), TEXT))
}
