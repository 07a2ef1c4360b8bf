//! `commit/REV` and `commits/REV`: one commit, and the log.

use bytes::Bytes;
use http::Response;

use super::{
    command::Command,
    error::{BrowseError, Result},
    query::{Query, encode},
    repo::{Location, Repo},
    response::{PAGE_BYTES_MAX, date, json, text},
};
use crate::{
    provider::repository::{Commit, Commits, Signature},
    providers::git::protocol::object::{ObjectId, headers, message, split_once},
};

pub(super) struct Options {
    paths: Vec<Vec<u8>>,
    follow: bool,
    skip: usize,
    limit: usize,
}

impl Options {
    pub(super) fn parse(query: &mut Query<'_>) -> Result<Self> {
        Ok(Self {
            paths: query.paths()?,
            follow: query.flag("follow")?.unwrap_or(false),
            skip: query.skip()?,
            limit: query.limit(100)?,
        })
    }
}

pub(super) async fn commit(repo: &Repo, id: ObjectId) -> Result<Response<Bytes>> {
    Ok(json(&parse_commit(id, &repo.content(id).await?), None))
}

/// Lists the commits that `at` reaches and `base` does not.
pub(super) async fn page(
    repo: &Repo,
    at: Location,
    base: Option<ObjectId>,
    options: Options,
) -> Result<Response<Bytes>> {
    let Options { mut paths, follow, skip, limit } = options;
    let route = format!("commits/{}/{}", at.commit, encode(&at.path));
    paths.extend(Some(at.path).filter(|path| !path.is_empty()));
    if follow && paths.len() != 1 {
        return Err(BrowseError::Invalid("`follow` needs exactly one path".to_owned()));
    }
    // git would miss a rename in a commit that it skips.
    let (command, dropped): (&[&str], _) =
        if follow { (&["log", "--follow", "--format=%H"], skip) } else { (&["rev-list"], 0) };
    let mut arguments = Vec::from_iter(command.iter().map(ToString::to_string));
    arguments.extend([format!("--skip={}", skip - dropped), format!("--max-count={}", dropped + limit + 1)]);
    arguments.extend(base.map(|base| format!("^{base}")));
    let output = repo.output(Command::new(arguments, at.commit).paths(&paths)).await?;
    let ids: Vec<_> = output.split(|byte| *byte == b'\n').filter_map(ObjectId::parse).skip(dropped).collect();
    let mut commits = Vec::new();
    let mut bytes = 0;
    for info in repo.infos(&ids).await? {
        if commits.len() == limit || bytes >= PAGE_BYTES_MAX as u64 {
            break;
        }
        bytes += info.size;
        commits.push(parse_commit(info.id, &repo.content(info.id).await?));
    }
    let mut changed = vec![("skip", (skip + commits.len()).to_string())];
    changed.extend(base.map(|base| ("base", base.to_string())));
    let next = (commits.len() < ids.len()).then(|| repo.link(&route, &changed));
    let log = Commits { commit: at.commit.to_string(), commits, next };
    Ok(json(&log, log.next.as_deref()))
}

/// Parses a commit. Malformed fields, which old repositories have, come out empty.
fn parse_commit(id: ObjectId, object: &[u8]) -> Commit {
    let is_latin1 =
        |name: &[u8]| matches!(&name.to_ascii_lowercase()[..], b"iso-8859-1" | b"iso8859-1" | b"latin1" | b"latin-1");
    let converted =
        headers(object, "encoding").any(is_latin1).then(|| object.iter().copied().map(char::from).collect::<String>());
    let object = converted.as_ref().map_or(object, String::as_bytes);
    let first = |name| headers(object, name).next().unwrap_or_default();
    Commit {
        id: id.to_string(),
        tree: text(first("tree")),
        parents: headers(object, "parent").map(text).collect(),
        author: parse_signature(first("author")),
        committer: parse_signature(first("committer")),
        message: text(message(object)),
    }
}

/// Parses `NAME <EMAIL> SECONDS ZONE`.
fn parse_signature(line: &[u8]) -> Signature {
    let (name, rest) = split_once(line, b'<').unwrap_or((line, b""));
    let (email, time) = split_once(rest, b'>').unwrap_or((rest, b""));
    let date = split_once(time.trim_ascii(), b' ').and_then(|(seconds, zone)| date(seconds, zone));
    Signature { name: text(name.trim_ascii()), email: text(email), date }
}
