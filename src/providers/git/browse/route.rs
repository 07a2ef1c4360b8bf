//! Parses and validates the URL of a request. Pure, so any node rejects a bad request before it causes a fetch.

use std::num::NonZeroUsize;

use http::{Method, Response, request::Parts};

use super::{
    archive, blame, diff,
    error::{BrowseError, Result},
    grep, log, pages,
    query::{Query, checked_path, decode},
    raw, refs, tree,
};
use crate::{
    provider::{Body, Scope},
    providers::git::protocol::{
        coverage,
        object::{ObjectId, split_once},
        references::{BRANCHES, References, TAGS},
    },
};

/// A request path, split after the repository. Both parts are still percent-encoded.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BrowsePath<'a> {
    pub(crate) repository: &'a str,
    rest: &'a str,
    is_github_style: bool,
}

/// A valid request.
pub(crate) struct Route {
    /// The revision, followed by the path if the operation takes one. Only the references tell where one ends.
    pub(super) target: Vec<u8>,
    /// The revision to compare with.
    pub(super) base: Option<Vec<u8>>,
    pub(super) operation: Operation,
}

pub(super) enum Operation {
    Refs(refs::Options),
    Read(Read),
}

/// An operation on a commit.
pub(super) enum Read {
    Raw(raw::Options),
    Archive(archive::Options),
    Tree(tree::Options),
    Commit,
    Log(log::Options),
    Diff(diff::Options),
    MergeBase,
    Blame(blame::Options),
    Grep(grep::Options),
}

impl<'a> BrowsePath<'a> {
    /// Splits at the first `-` component, or at one of GitHub's routes after `depth` components. Returns `None` for other paths.
    pub(crate) fn split(path: &'a str, depth: Option<NonZeroUsize>) -> Option<Self> {
        path.match_indices('/').enumerate().find_map(|(components, (at, _))| {
            let repository = &path[..at];
            let rest = &path[at + 1..];
            match rest.split_once('/')? {
                ("-", rest) => Some(Self { repository, rest, is_github_style: false }),
                ("raw" | "archive" | "tarball" | "zipball", _) if depth?.get() == components => {
                    Some(Self { repository, rest, is_github_style: true })
                }
                _ => None,
            }
        })
    }

    /// Returns whether the response can take long to produce, so that it must not be buffered for other clients.
    pub(crate) fn is_streamed(self) -> bool {
        self.is_archive() || self.rest.starts_with("grep/")
    }

    /// Returns whether one holder should serve the request for all nodes, because it has the archive or the earlier pages.
    pub(crate) fn has_affinity(self, query: Option<&str>) -> bool {
        self.is_archive() || query.is_some_and(pages::continues)
    }

    fn is_archive(self) -> bool {
        ["archive/", "tarball/", "zipball/"].iter().any(|route| self.rest.starts_with(route))
    }

    pub(crate) fn route(self, request: &Parts) -> Result<Route> {
        if !matches!(request.method, Method::GET | Method::HEAD) {
            return Err(BrowseError::Method);
        }
        let (name, target) = self.rest.split_once('/').unwrap_or((self.rest, ""));
        let mut query = Query::parse(request.uri.query().unwrap_or_default())?;
        let mut target = decode(target)?;
        let mut base = None;
        let read = match name {
            "refs" if target.is_empty() => {
                let operation = Operation::Refs(refs::Options::parse(&mut query)?);
                return query.finish().map(|()| Route { target, base, operation });
            }
            "raw" => Read::Raw(raw::Options::parse(&mut query)?),
            "archive" | "tarball" | "zipball" => {
                Read::Archive(archive::Options::parse(name, &mut target, &mut query, self.is_github_style)?)
            }
            "tree" => Read::Tree(tree::Options::parse(&mut query)?),
            "commit" => Read::Commit,
            "commits" => {
                base = query.bytes("base")?;
                Read::Log(log::Options::parse(&mut query)?)
            }
            "diff" if split_range(&target).is_err() => Read::Diff(diff::Options::parse(diff::Start::Base, &mut query)?),
            "diff" | "merge-base" => {
                let (left, from, right) = split_range(&target)?;
                base = Some(left.to_vec());
                target = right.to_vec();
                if name == "diff" { Read::Diff(diff::Options::parse(from, &mut query)?) } else { Read::MergeBase }
            }
            "blame" => Read::Blame(blame::Options::parse(&mut query)?),
            "grep" => Read::Grep(grep::Options::parse(&mut query)?),
            _ => return Err(BrowseError::NoRoute),
        };
        // Download tools add parameters of their own.
        if !matches!(read, Read::Raw(_) | Read::Archive(_)) {
            query.finish()?;
        }
        if target.is_empty() || base.as_ref().is_some_and(Vec::is_empty) {
            return Err(BrowseError::Invalid("a revision is missing; HEAD names the default branch".to_owned()));
        }
        Ok(Route { target: checked_path(target)?, base, operation: Operation::Read(read) })
    }
}

impl Route {
    /// Returns whether all revisions are full ids, so that the response never changes.
    pub(crate) fn is_immutable(&self) -> bool {
        !self.reads_tags() && self.revisions().all(|revision| split_id(revision).is_some())
    }

    /// Returns whether the response needs only the files of one commit, and no history.
    pub(crate) fn reads_one_tree(&self) -> bool {
        matches!(self.operation, Operation::Read(Read::Raw(_) | Read::Tree(_) | Read::Archive(_))) && !self.reads_tags()
    }

    pub(crate) fn is_raw(&self) -> bool {
        matches!(self.operation, Operation::Read(Read::Raw(_)))
    }

    /// Returns the commit or tag that a full id or one of `references` names.
    pub(crate) fn tip_in(&self, references: &References) -> Option<ObjectId> {
        let table = refs::RefTable(references.clone());
        let resolve = |target: &[u8]| match split_id(target) {
            Some((id, _)) => Some(id),
            None => Some(references.get(&table.longest_match(target)?.name)?.id),
        };
        resolve(&self.target).or_else(|| resolve(&self.gitea_target()?))
    }

    /// Returns the response if no reference matches, unless the revision may be an abbreviated id.
    pub(crate) fn unknown_revision(&self) -> Option<Response<Body>> {
        let target = self.gitea_target().unwrap_or_else(|| self.target.clone());
        let may_be_id = split_first(&target).0.iter().all(u8::is_ascii_hexdigit);
        BrowseError::unknown(&target).into_response().ok().filter(|_| !may_be_id)
    }

    /// Returns the references that the response depends on.
    pub(crate) fn scope(&self) -> Scope {
        let mut prefixes = Vec::from_iter(self.reads_tags().then(|| TAGS.to_owned()));
        for revision in self.revisions().filter(|revision| split_id(revision).is_none()) {
            let (first, _) = split_first(revision);
            match first.iter().all(u8::is_ascii_hexdigit).then_some(first.len()) {
                Some(0) => return coverage::initial(),
                // Any reference may lead to an abbreviated id. Shorter numbers are more often names.
                Some(7..) => return Scope::all(),
                Some(4..) => prefixes.extend([BRANCHES, TAGS].map(str::to_owned)),
                _ => {}
            }
            prefixes.extend(self.gitea_target().iter().flat_map(|target| refs::candidates(target)));
            prefixes.extend(refs::candidates(revision));
        }
        prefixes.into_iter().collect()
    }

    /// Translates Gitea's `raw/branch/B/PATH`, `raw/tag/T/PATH` and `raw/commit/ID/PATH`.
    pub(super) fn gitea_target(&self) -> Option<Vec<u8>> {
        let (kind, rest) =
            split_once(&self.target, b'/').filter(|_| matches!(self.operation, Operation::Read(Read::Raw(_))))?;
        let prefix = match kind {
            b"branch" => BRANCHES,
            b"tag" => TAGS,
            b"commit" => "",
            _ => return None,
        };
        Some([prefix.as_bytes(), rest].concat())
    }

    fn revisions(&self) -> impl Iterator<Item = &[u8]> {
        [&self.target[..]].into_iter().chain(self.base.as_deref())
    }

    fn reads_tags(&self) -> bool {
        matches!(&self.operation, Operation::Read(Read::Archive(options)) if options.export_subst)
    }
}

impl Read {
    pub(super) fn takes_path(&self) -> bool {
        matches!(self, Self::Raw(_) | Self::Tree(_) | Self::Blame(_) | Self::Log(_) | Self::Archive(_))
    }
}

/// Splits off the first component.
pub(super) fn split_first(target: &[u8]) -> (&[u8], &[u8]) {
    split_once(target, b'/').unwrap_or((target, b""))
}

/// Splits `ID/PATH`. A full id takes precedence over all references, or a branch could change an immutable response.
pub(super) fn split_id(target: &[u8]) -> Option<(ObjectId, &[u8])> {
    let (first, path) = split_first(target);
    Some((ObjectId::parse(first)?, path))
}

/// Splits `A..B` or `A...B`. No reference name contains two dots in a row.
fn split_range(range: &[u8]) -> Result<(&[u8], diff::Start, &[u8])> {
    let at = range.windows(2).position(|pair| pair == b"..");
    let at = at.ok_or_else(|| BrowseError::Invalid("expected two revisions, as in A..B or A...B".to_owned()))?;
    Ok(match &range[at + 2..] {
        [b'.', right @ ..] => (&range[..at], diff::Start::MergeBase, right),
        right => (&range[..at], diff::Start::Base, right),
    })
}
