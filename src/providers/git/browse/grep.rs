//! `grep/REV?q=`: a text search, streamed as JSON lines. The last line says whether the result is complete.
//!
//! An item is a match with its context. Lines that an earlier match has already shown are its `extra`, which a page shows only
//! for its first match.
//!
//! git loads each file whole, even a binary one that it then skips. So one large file can exceed its memory limit, unless `path`
//! leaves it out.

use std::{collections::VecDeque, io, ops::Range, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::Response;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};

use super::{
    command::{CHUNK_BYTES, Command, Job},
    error::{BrowseError, Result},
    pages::{Item, Items, List, Page, Plan},
    query::{Query, encode},
    repo::{Repo, streamed},
    response::{PAGE_BYTES_MAX, file_path, json_line, text, typed},
};
use crate::{
    provider::{
        Body,
        repository::{FilePath, GrepLine, GrepRecord, Truncation},
    },
    providers::git::{
        process::tools::Output,
        protocol::object::{ObjectId, number, split_once},
    },
};

const CONTEXT_LINES_MAX: usize = 20;
/// Longer lines are truncated.
const LINE_BYTES_MAX: usize = 2_000;

pub(super) struct Options {
    pattern: Vec<u8>,
    is_regex: bool,
    ignore_case: bool,
    paths: Vec<Vec<u8>>,
    context: usize,
    skip: usize,
    limit: usize,
}

impl Options {
    pub(super) fn parse(query: &mut Query<'_>) -> Result<Self> {
        let pattern = query.bytes("q")?.filter(|pattern| !pattern.is_empty() && !pattern.contains(&b'\n'));
        Ok(Self {
            pattern: pattern
                .ok_or_else(|| BrowseError::Invalid("`q` must be one line of text to search for".to_owned()))?,
            is_regex: query.flag("regex")?.unwrap_or(false),
            ignore_case: query.flag("ignore_case")?.unwrap_or(false),
            paths: query.paths()?,
            context: query.number("context", 0..=CONTEXT_LINES_MAX)?.unwrap_or(0),
            skip: query.skip()?,
            limit: query.limit(1_000)?,
        })
    }

    fn command(&self, commit: ObjectId) -> Command {
        let syntax = if self.is_regex { "--extended-regexp" } else { "--fixed-strings" };
        let case = if self.ignore_case { "--ignore-case" } else { "--no-ignore-case" };
        let context = format!("--context={}", self.context);
        let options = [
            "grep",
            "-z",
            "-n",
            "--column",
            "-I",
            "--no-textconv",
            "--color=always",
            "--threads=1",
            syntax,
            case,
            &context,
            "-e",
        ];
        let mut command = Command::new(options.map(str::as_bytes).into_iter().chain([&self.pattern[..]]), commit);
        command.is_utf8 = (self.is_regex || self.ignore_case) && str::from_utf8(&self.pattern).is_ok();
        command.patterns(&self.paths)
    }
}

pub(super) async fn respond(repo: &Arc<Repo>, commit: ObjectId, options: Options) -> Result<Response<Body>> {
    let Options { skip, limit, .. } = options;
    let page = Page::new(repo, Arc::new(Search { commit, options }), skip..skip + limit, limit);
    let mut records = Records { repo: repo.clone(), commit, page, has_ended: false };
    // Until the first record is sent, an error can still set the status or fail over.
    let first = records.next().await?;
    let rest =
        stream::try_unfold(
            records,
            |mut records| async move { Ok(records.next().await?.map(|lines| (lines, records))) },
        );
    Ok(typed(Response::new(streamed(stream::iter(first.map(Ok)).chain(rest))), "application/x-ndjson"))
}

/// The body of a response.
struct Records {
    repo: Arc<Repo>,
    commit: ObjectId,
    page: Page,
    has_ended: bool,
}

impl Records {
    async fn next(&mut self) -> Result<Option<Bytes>> {
        if self.has_ended {
            return Ok(None);
        }
        let mut lines = Vec::new();
        let mut is_first = self.page.count() == 0;
        let mut append = |item: Item<&[u8]>| {
            if std::mem::take(&mut is_first) {
                lines.extend_from_slice(item.extra);
            }
            lines.extend_from_slice(item.json);
        };
        let result = self.page.read(&mut append).await;
        let matches = self.page.count();
        let truncated = match result {
            Ok(()) if !self.page.is_read() => return Ok(Some(lines.into())),
            Ok(()) => self.page.following().map(|_| Truncation::Limit),
            // The HTTP status has been sent, so only the last record can report these errors.
            Err(BrowseError::TimedOut(_)) if matches > 0 => Some(Truncation::Timeout),
            Err(BrowseError::Limit(_)) if matches > 0 => Some(Truncation::Memory),
            Err(error) => return Err(error),
        };
        // Another page would run out of memory at the same file.
        let next = self.page.following().filter(|_| truncated != Some(Truncation::Memory));
        let next = next.map(|skip| self.repo.link(&format!("grep/{}", self.commit), &[("skip", skip.to_string())]));
        put(&mut lines, &GrepRecord::End { commit: self.commit.to_string(), matches, truncated, next });
        self.has_ended = true;
        Ok(Some(lines.into()))
    }
}

struct Search {
    commit: ObjectId,
    options: Options,
}

#[async_trait]
impl List for Search {
    fn name(&self) -> String {
        let Options { pattern, is_regex, ignore_case, paths, context, skip: _, limit: _ } = &self.options;
        let paths = encode(&paths.join(&0));
        format!("grep {} {} {is_regex} {ignore_case} {context} {paths}", self.commit, encode(pattern))
    }

    fn page_bytes_max(&self) -> usize {
        PAGE_BYTES_MAX
    }

    fn plan(&self, page: Range<usize>, is_sequel: bool) -> Plan {
        Plan::search(page, PAGE_BYTES_MAX, is_sequel)
    }

    async fn start(&self, repo: &Arc<Repo>, plan: &Plan) -> Result<Box<dyn Items>> {
        let (job, stdout) = repo.start(self.options.command(self.commit)).await?;
        let grouper = Grouper { context: self.options.context, skip: plan.items.start, ..Grouper::default() };
        Ok(Box::new(SearchOutput { job, stdout, is_regex: self.options.is_regex, grouper, failure: None }))
    }
}

struct SearchOutput {
    job: Job,
    stdout: BufReader<Output>,
    is_regex: bool,
    grouper: Grouper,
    /// What follows the item that was returned last.
    failure: Option<BrowseError>,
}

#[async_trait]
impl Items for SearchOutput {
    async fn next(&mut self, _wanted: usize) -> Result<Option<Item>> {
        if let Some(error) = &self.failure {
            return Err(error.clone());
        }
        while let Some(line) = read_line(&mut self.stdout).await? {
            if let Some(item) = self.grouper.push(line) {
                return Ok(Some(item));
            }
        }
        let last = self.grouper.open.take();
        let error = match self.job.finish().await {
            Ok(()) => return Ok(last.map(|item| Item { is_last: true, ..item })),
            // The C library's matcher overflows its stack on some patterns, and would do so at every holder.
            Err(BrowseError::Crashed(_)) if self.is_regex => {
                BrowseError::Limit("git crashed on this regular expression; use a simpler one".to_owned())
            }
            Err(error) => error,
        };
        if last.is_none() {
            return Err(error);
        }
        self.failure = Some(error);
        Ok(last)
    }

    fn job(&mut self) -> Option<&mut Job> {
        Some(&mut self.job)
    }
}

/// Groups git's lines into items.
#[derive(Default)]
struct Grouper {
    context: usize,
    /// The number of matches before the first item.
    skip: usize,
    /// The latest lines of context, each with whether an item already includes it.
    recent: VecDeque<(GrepLine, bool)>,
    /// The path and line of the latest match.
    latest: Option<(FilePath, usize)>,
    /// The item of that match, unless it is skipped.
    open: Option<Item>,
}

impl Grouper {
    /// Returns the previous item if `line` starts another.
    fn push(&mut self, line: GrepLine) -> Option<Item> {
        if line.column.is_none() {
            self.push_context(line);
            return None;
        }
        self.latest = Some((line.path.clone(), line.line));
        let mut item = Item::<Vec<u8>>::default();
        for index in 0..self.recent.len() {
            if self.is_near_latest(&self.recent[index].0) {
                let (earlier, is_shown) = &mut self.recent[index];
                let lines = if *is_shown { &mut item.extra } else { &mut item.json };
                *is_shown = true;
                if self.skip == 0 {
                    put(lines, &GrepRecord::Context(earlier.clone()));
                }
            }
        }
        if self.skip > 0 {
            self.skip -= 1;
            return None;
        }
        put(&mut item.json, &GrepRecord::Match(line));
        self.open.replace(item)
    }

    fn push_context(&mut self, line: GrepLine) {
        let is_shown = self.is_near_latest(&line);
        if is_shown && let Some(item) = &mut self.open {
            put(&mut item.json, &GrepRecord::Context(line.clone()));
        }
        self.recent.push_back((line, is_shown));
        if self.recent.len() > self.context {
            self.recent.pop_front();
        }
    }

    fn is_near_latest(&self, line: &GrepLine) -> bool {
        self.latest.as_ref().is_some_and(|(path, at)| *path == line.path && at.abs_diff(line.line) <= self.context)
    }
}

fn put(lines: &mut Vec<u8>, record: &GrepRecord) {
    lines.extend_from_slice(&json_line(record));
}

/// Reads `COMMIT:PATH\0LINE\0COLUMN\0TEXT\n`. A separator line may precede the commit. Context has no column, and
/// is bold, so that its text cannot be taken for one.
async fn read_line(stdout: &mut BufReader<Output>) -> Result<Option<GrepLine>> {
    let Some(name) = read_field(stdout, 0).await? else { return Ok(None) };
    let Some(rest) = read_field(stdout, b'\n').await? else { return Ok(None) };
    parse_line(&name, &rest).map(Some).ok_or_else(|| BrowseError::suspect("cannot parse the output of git grep"))
}

fn parse_line(name: &[u8], rest: &[u8]) -> Option<GrepLine> {
    let (_, path) = split_once(name, b':')?;
    let (line, rest) = split_once(rest, 0)?;
    let matched = split_once(rest, 0).and_then(|(column, content)| Some((number(column)?, content)));
    let context = rest.strip_prefix(b"\x1b[1m").unwrap_or(rest);
    let content = matched.map_or(context.strip_suffix(b"\x1b[m").unwrap_or(context), |(_, content)| content);
    Some(GrepLine {
        path: file_path(path),
        line: number(line)?,
        column: matched.map(|(column, _)| column),
        text: text(&content[..content.len().min(LINE_BYTES_MAX)]),
        text_truncated: content.len() > LINE_BYTES_MAX,
    })
}

/// Reads through the next `terminator`, and returns at most the first chunk before it. Returns `None` at the end.
async fn read_field(stdout: &mut BufReader<Output>, terminator: u8) -> io::Result<Option<Vec<u8>>> {
    let mut field = Vec::new();
    while (&mut *stdout).take(CHUNK_BYTES as u64).read_until(terminator, &mut field).await? > 0 {
        let is_complete = field.pop_if(|byte| *byte == terminator).is_some();
        field.truncate(CHUNK_BYTES);
        if is_complete {
            return Ok(Some(field));
        }
    }
    Ok(None)
}
