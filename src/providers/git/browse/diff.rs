//! `diff/REV`, `diff/A..B`, `diff/A...B` and `merge-base/A..B`.

use std::sync::Arc;

use bytes::Bytes;
use http::Response;

use super::{
    command::Command,
    error::{BrowseError, Result},
    query::Query,
    repo::Repo,
    response::{TEXT, file_path, json, text, typed},
};
use crate::{
    provider::{
        Body,
        repository::{Diff, FileDiff, MergeBase},
    },
    providers::git::protocol::object::{ObjectId, headers, number, split_once},
};

/// The rename limit is explicit, because its default depends on the version of git.
const DIFF: [&str; 6] = ["diff-tree", "-r", "--find-renames", "-l1000", "--no-ext-diff", "--no-textconv"];
/// Separates the patches of two files. Lines of content cannot match, because they have a prefix.
const NEXT_PATCH: &[u8] = b"\ndiff --git ";
const TYPE_CHANGED: &str = "type-changed";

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
    repo.share_page(&route, compare(repo.clone(), route.clone(), (base, commit), options)).await
}

async fn find_merge_base(repo: &Repo, (base, commit): Pair) -> Result<ObjectId> {
    let output = repo.output(Command::new(["merge-base", &base.to_string()], commit)).await?;
    ObjectId::parse(output.trim_ascii())
        .ok_or_else(|| BrowseError::NoRevision(format!("{base} and {commit} have no common ancestor")))
}

async fn compare(repo: Arc<Repo>, route: String, (base, commit): Pair, options: Options) -> Result<Response<Bytes>> {
    let format: &[&str] = match options.format {
        Format::Patch { binary: false } => &["--patch"],
        Format::Patch { binary: true } => &["--patch", "--binary"],
        Format::Json { patch: false, .. } => &["-z", "--raw", "--numstat"],
        Format::Json { patch: true, .. } => &["-z", "--raw", "--numstat", "--patch"],
    };
    let base = base.to_string();
    let output = repo.output(Command::new([&DIFF, format, &[&base]].concat(), commit).paths(&options.paths)).await?;
    let Format::Json { skip, limit, .. } = options.format else { return Ok(typed(Response::new(output), TEXT)) };
    let files = parse(&output).ok_or_else(|| BrowseError::suspect("cannot parse the output of git diff-tree"))?;
    let next = (files.len() > skip + limit).then(|| repo.link(&route, &[("skip", (skip + limit).to_string())]));
    let diff =
        Diff { base, commit: commit.to_string(), files: files.into_iter().skip(skip).take(limit).collect(), next };
    Ok(json(&diff, diff.next.as_deref()))
}

/// Parses the three sections of the output, each of which lists all files: statuses, line counts, and optional patches.
fn parse(mut output: &[u8]) -> Option<Vec<FileDiff>> {
    let rest = &mut output;
    let mut files = Vec::new();
    while rest.starts_with(b":") {
        let (status, renamed_from) = match take_field(rest)?.rsplit(|byte| *byte == b' ').next()?.first()? {
            b'A' => ("added", None),
            b'D' => ("deleted", None),
            b'R' => ("renamed", Some(file_path(take_field(rest)?))),
            b'T' => (TYPE_CHANGED, None),
            _ => ("modified", None),
        };
        let path = file_path(take_field(rest)?);
        files.push(FileDiff { path, status, renamed_from, additions: None, deletions: None, patch: None });
    }
    for file in &mut files {
        let mut counts = take_field(rest)?.split(|byte| *byte == b'\t').map(number);
        file.additions = counts.next()?;
        file.deletions = counts.next()?;
        if file.renamed_from.is_some() {
            // Both paths follow as separate fields.
            take_field(rest).and(take_field(rest))?;
        }
    }
    if take_field(rest).is_some() {
        for file in &mut files {
            // git shows a change of type as a deletion and an addition.
            let patches = if file.status == TYPE_CHANGED { 2 } else { 1 };
            file.patch = Some((0..patches).map(|_| text(take_patch(rest))).collect());
        }
    }
    Some(files)
}

fn take_field<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let field;
    (field, *rest) = split_once(rest, 0)?;
    Some(field)
}

fn take_patch<'a>(rest: &mut &'a [u8]) -> &'a [u8] {
    let end = rest.windows(NEXT_PATCH.len()).position(|window| window == NEXT_PATCH).map_or(rest.len(), |at| at + 1);
    rest.split_off(..end).unwrap_or_default()
}
