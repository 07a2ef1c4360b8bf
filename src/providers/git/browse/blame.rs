//! `blame/REV/PATH`: the commit that last changed each line.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use http::Response;

use super::{
    command::Command,
    error::{BrowseError, Result},
    query::{NUMBER_MAX, Query, encode},
    repo::{Location, Repo},
    response::{date, file_path, json, text},
};
use crate::{
    provider::{
        Body,
        repository::{Blame, BlameLine, Signature},
    },
    providers::git::protocol::object::{number, split_once},
    util::plural::counted,
};

/// Lines count from 1, and `end` is included.
pub(super) struct Options {
    start: usize,
    end: usize,
    limit: usize,
}

impl Options {
    pub(super) fn parse(query: &mut Query<'_>) -> Result<Self> {
        let start = query.number("start", 1..=NUMBER_MAX)?.unwrap_or(1);
        Ok(Self {
            start,
            end: query.number("end", start..=NUMBER_MAX)?.unwrap_or(NUMBER_MAX),
            limit: query.limit(1_000)?,
        })
    }
}

pub(super) async fn respond(repo: &Arc<Repo>, at: Location, options: Options) -> Result<Response<Body>> {
    let route = format!("blame/{}/{}", at.commit, encode(&at.path));
    repo.share_page(&route, page(repo.clone(), route.clone(), at, options)).await
}

async fn page(repo: Arc<Repo>, route: String, at: Location, options: Options) -> Result<Response<Bytes>> {
    let blob = repo.file(&at).await?;
    let count = repo.content(blob.id).await?.split_inclusive(|byte| *byte == b'\n').count();
    let start = options.start;
    let end = options.end.min(count);
    if start > count.max(1) {
        return Err(BrowseError::Invalid(format!(
            "`start` is {start}, but the file has {}",
            counted(count, "line", "lines")
        )));
    }
    let last = end.min(start + options.limit - 1);
    let command = Command::new(["blame", "--line-porcelain", "--no-textconv", &format!("-L{start},{last}")], at.commit);
    let output = if count == 0 { Bytes::new() } else { repo.output(command.paths(&[at.path])).await? };
    let lines = parse(&output).ok_or_else(|| BrowseError::suspect("cannot parse the output of git blame"))?;
    let next = (last < end).then(|| repo.link(&route, &[("start", (last + 1).to_string())]));
    let blame = Blame { commit: at.commit.to_string(), lines, next };
    Ok(json(&blame, blame.next.as_deref()))
}

/// Parses records of `COMMIT ORIGINAL_LINE LINE`, then `NAME VALUE` lines, and then the content after a tab.
fn parse(output: &[u8]) -> Option<Vec<BlameLine>> {
    let mut input = output.split(|byte| *byte == b'\n');
    let mut lines = Vec::new();
    while let Some(first) = input.next().filter(|line| !line.is_empty()) {
        let mut first = first.split(|byte| *byte == b' ');
        let mut fields = BTreeMap::new();
        let content = loop {
            match input.next()? {
                [b'\t', content @ ..] => break content,
                line => fields.extend(split_once(line, b' ')),
            }
        };
        let field = |name: &str| fields.get(name.as_bytes()).copied().unwrap_or_default();
        lines.push(BlameLine {
            commit: text(first.next()?),
            original_line: number(first.next()?)?,
            line: number(first.next()?)?,
            text: text(content),
            author: Signature {
                name: text(field("author")),
                email: text(field("author-mail")).trim_matches(['<', '>']).to_owned(),
                date: date(field("author-time"), field("author-tz")),
            },
            summary: text(field("summary")),
            path: file_path(&unquote(field("filename"))?),
        });
    }
    Some(lines)
}

/// Reverses git's C-style quoting of a path.
fn unquote(path: &[u8]) -> Option<Vec<u8>> {
    let [b'"', quoted @ .., b'"'] = path else { return Some(path.to_vec()) };
    let mut input = quoted.iter().copied();
    let mut path = Vec::new();
    while let Some(byte) = input.next() {
        path.push(match byte {
            b'\\' => match input.next()? {
                high @ b'0'..=b'3' => ((high & 3) << 6) | ((input.next()? & 7) << 3) | (input.next()? & 7),
                letter => {
                    b"abtnvfr".iter().zip(7..).find(|(known, _)| **known == letter).map_or(letter, |(_, code)| code)
                }
            },
            byte => byte,
        });
    }
    Some(path)
}
