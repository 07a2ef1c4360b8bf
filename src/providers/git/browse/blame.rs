//! `blame/REV/PATH`: the commit that last changed each line.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use http::Response;

use super::{
    command::{Command, Job, OUTPUT_BYTES_MAX},
    error::{BrowseError, Result},
    pages::{Item, Items, List, Page, Plan},
    query::{NUMBER_MAX, Query, encode},
    repo::{Location, Repo},
    response::{date, file_path, json_page, text, to_json},
};
use crate::{
    provider::{
        Body,
        repository::{Blame, BlameLine, FilePath, Signature},
    },
    providers::git::protocol::object::{number, split_once},
    util::plural::counted,
};

/// The number of lines that one run of git blames for the pages after the first.
const RUN_LINES_MAX: usize = 100_000;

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
    let Options { start, end, limit } = options;
    let commit = at.commit.to_string();
    let lines = start - 1..end.min(start - 1 + limit);
    let file = BlamedFile { at, page_end: lines.end, end };
    let mut page = Page::new(repo, Arc::new(file), lines, limit);
    let mut lines = Vec::new();
    page.join_into(&mut lines).await?;
    let next = page.following().filter(|index| *index < end);
    let next = next.map(|index| repo.link(&route, &[("start", (index + 1).to_string())]));
    let outline = Blame { commit, lines: Vec::new(), next };
    repo.send_page(&route, json_page(&outline, &lines, outline.next.as_deref())).await
}

/// The lines of a file, which count from 0 here.
struct BlamedFile {
    at: Location,
    /// Where the requested page ends, and where the last one will.
    page_end: usize,
    end: usize,
}

#[async_trait]
impl List for BlamedFile {
    fn name(&self) -> String {
        format!("blame {} {}", self.at.commit, encode(&self.at.path))
    }

    fn page_bytes_max(&self) -> usize {
        OUTPUT_BYTES_MAX as usize
    }

    /// git walks the history once for any number of lines, but stops earlier for a few. So the first page has a
    /// [run](super::pages) of its own, and all others share one.
    fn plan(&self, page: Range<usize>, is_sequel: bool) -> Plan {
        Plan::at_once(if is_sequel { page.start..self.end.min(page.start + RUN_LINES_MAX) } else { page })
    }

    async fn start(&self, repo: &Arc<Repo>, plan: &Plan) -> Result<Box<dyn Items>> {
        let blob = repo.file(&self.at).await?;
        let content = repo.content(blob.id).await?;
        let is_unterminated = content.last().is_some_and(|byte| *byte != b'\n');
        let count = memchr::memchr_iter(b'\n', &content).count() + usize::from(is_unterminated);
        let first = plan.items.start;
        if first >= count.max(1) {
            let lines = counted(count, "line", "lines");
            return Err(BrowseError::Invalid(format!("`start` is {}, but the file has {lines}", first + 1)));
        }
        let end = plan.items.end.min(count);
        let hunks = match self.blame(repo, first..end).await {
            Err(BrowseError::Limit(_) | BrowseError::TimedOut(_)) if self.page_end < end => {
                self.blame(repo, first..self.page_end).await?
            }
            hunks => hunks?,
        };
        let offset = memchr::memchr_iter(b'\n', &content).take(first).last().map_or(0, |at| at + 1);
        Ok(Box::new(BlameOutput { hunks, rest: content.slice(offset..), line: first + 1 }))
    }
}

impl BlamedFile {
    async fn blame(&self, repo: &Repo, lines: Range<usize>) -> Result<Hunks> {
        if lines.is_empty() {
            return Ok(Hunks::new());
        }
        let range = format!("-L{},{}", lines.start + 1, lines.end);
        let command = Command::new(["blame", "--incremental", "--no-textconv", &range], self.at.commit);
        let output = repo.output(command.paths(std::slice::from_ref(&self.at.path))).await?;
        let is_whole = |hunks: &Hunks| hunks.values().map(|hunk| hunk.lines).sum::<usize>() == lines.len();
        parse(&output).filter(is_whole).ok_or_else(|| BrowseError::suspect("cannot parse the output of git blame"))
    }
}

/// Hunks by their first line, from 1.
type Hunks = BTreeMap<usize, Hunk>;

/// Consecutive lines that one commit has changed last.
struct Hunk {
    commit: Arc<BlamedCommit>,
    path: FilePath,
    original_line: usize,
    lines: usize,
}

struct BlamedCommit {
    id: String,
    author: Signature,
    summary: String,
}

struct BlameOutput {
    hunks: Hunks,
    /// The file from `line` on.
    rest: Bytes,
    line: usize,
}

#[async_trait]
impl Items for BlameOutput {
    async fn next(&mut self, _wanted: usize) -> Result<Option<Item>> {
        let line = self.line;
        let found = self.hunks.range(..=line).next_back().filter(|(first, hunk)| line < **first + hunk.lines);
        let Some((first, hunk)) = found else { return Ok(None) };
        let length = memchr::memchr(b'\n', &self.rest).map_or(self.rest.len(), |at| at + 1);
        let content = self.rest.split_to(length);
        let json = to_json(&BlameLine {
            line,
            text: text(content.strip_suffix(b"\n").unwrap_or(&content)),
            commit: hunk.commit.id.clone(),
            author: hunk.commit.author.clone(),
            summary: hunk.commit.summary.clone(),
            path: hunk.path.clone(),
            original_line: hunk.original_line + line - first,
        });
        self.line += 1;
        Ok(Some(Item { json, extra: Vec::new(), is_last: self.rest.is_empty() }))
    }

    fn job(&mut self) -> Option<&mut Job> {
        None
    }
}

/// Parses records of `COMMIT ORIGINAL_LINE LINE LINES`, and then `NAME VALUE` lines up to `filename`. Only the first record of a
/// commit describes it.
fn parse(output: &[u8]) -> Option<Hunks> {
    let mut input = output.split(|byte| *byte == b'\n');
    let mut commits = BTreeMap::new();
    let mut hunks = Hunks::new();
    while let Some(first) = input.next().filter(|line| !line.is_empty()) {
        let mut first = first.split(|byte| *byte == b' ');
        let mut fields = BTreeMap::new();
        let path = loop {
            match split_once(input.next()?, b' ') {
                Some((b"filename", path)) => break file_path(&unquote(path)?),
                field => fields.extend(field),
            }
        };
        let id = first.next()?;
        let commit = commits.entry(id).or_insert_with(|| Arc::new(describe(id, &fields))).clone();
        let original_line = number(first.next()?)?;
        let line = number(first.next()?)?;
        hunks.insert(line, Hunk { commit, path, original_line, lines: number(first.next()?)? });
    }
    Some(hunks)
}

fn describe(id: &[u8], fields: &BTreeMap<&[u8], &[u8]>) -> BlamedCommit {
    let field = |name: &str| fields.get(name.as_bytes()).copied().unwrap_or_default();
    let author = Signature {
        name: text(field("author")),
        email: text(field("author-mail")).trim_matches(['<', '>']).to_owned(),
        date: date(field("author-time"), field("author-tz")),
    };
    BlamedCommit { id: text(id), author, summary: text(field("summary")) }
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
