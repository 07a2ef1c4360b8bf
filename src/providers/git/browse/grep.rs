//! `grep/REV?q=`: a text search, streamed as JSON lines. The last line says whether the result is complete.
//!
//! A task reads git's output, so that the time limit also applies while a client is not reading.

use std::{collections::VecDeque, io, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt, stream};
use http::Response;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, BufReader},
    sync::mpsc,
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;

use super::{
    command::{CHUNK_BYTES, Command, Job, TIMEOUT, timed_out},
    error::{BrowseError, Result},
    query::Query,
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
    util::body::guarded,
};

const CONTEXT_LINES_MAX: usize = 20;
/// Longer lines are truncated.
const LINE_BYTES_MAX: usize = 2_000;
/// The records that are buffered for a slow client.
const BUFFERED_RECORDS: usize = 64;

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
    let (job, stdout) = repo.start(options.command(commit)).await?;
    let (records, mut receiver) = mpsc::channel(BUFFERED_RECORDS);
    let search = Search { repo: repo.clone(), commit, options, records, matches: 0, bytes: 0 };
    let task = AbortOnDropHandle::new(tokio::spawn(search.run(job, stdout)));
    // Until the first record is sent, an error can still set the status or fail over.
    let first = receiver.recv().await.transpose()?;
    let records = streamed(stream::iter(first.map(Ok)).chain(ReceiverStream::new(receiver)));
    Ok(typed(Response::new(guarded(records, task)), "application/x-ndjson"))
}

struct Search {
    repo: Arc<Repo>,
    commit: ObjectId,
    options: Options,
    records: mpsc::Sender<Result<Bytes>>,
    /// The matches and bytes that were sent.
    matches: usize,
    bytes: usize,
}

impl Search {
    async fn run(mut self, job: Job, stdout: BufReader<Output>) {
        let truncated = match timeout(TIMEOUT, self.send_page(job, stdout)).await {
            // The status has been sent, so only the last record can report it.
            Ok(Err(BrowseError::Limit(_))) if self.matches > 0 => Ok(Some(Truncation::Memory)),
            Ok(has_more) => has_more.map(|has_more| has_more.then_some(Truncation::Limit)),
            Err(_) if self.matches == 0 => Err(timed_out()),
            Err(_) => Ok(Some(Truncation::Timeout)),
        };
        let Self { repo, commit, options, records, matches, .. } = self;
        let end = truncated.map(|truncated| {
            // Another page would run out of memory at the same file.
            let next = truncated
                .filter(|reason| *reason != Truncation::Memory)
                .map(|_| repo.link(&format!("grep/{commit}"), &[("skip", (options.skip + matches).to_string())]));
            json_line(&GrepRecord::End { commit: commit.to_string(), matches, truncated, next })
        });
        let _ = records.send(end).await;
    }

    /// Sends the matches of this page with their context. Returns whether more follow.
    async fn send_page(&mut self, job: Job, mut stdout: BufReader<Output>) -> Result<bool> {
        let Options { context, mut skip, limit, .. } = self.options;
        let is_near =
            |(path, at): &(FilePath, usize), line: &GrepLine| *path == line.path && at.abs_diff(line.line) <= context;
        // Context waits here until it is known to belong to a match on this page.
        let mut before = VecDeque::new();
        let mut last_match = None;
        while let Some(line) = read_line(&mut stdout).await? {
            match line.column {
                None if last_match.as_ref().is_some_and(|last| is_near(last, &line)) => {
                    self.send(GrepRecord::Context(line)).await
                }
                None => {
                    before.push_back(line);
                    before.drain(..before.len().saturating_sub(context));
                }
                Some(_) if skip > 0 => skip -= 1,
                Some(_) if self.matches == limit || self.bytes >= PAGE_BYTES_MAX => return Ok(true),
                Some(_) => {
                    let position = last_match.insert((line.path.clone(), line.line));
                    before.retain(|earlier| is_near(position, earlier));
                    while let Some(earlier) = before.pop_front() {
                        self.send(GrepRecord::Context(earlier)).await;
                    }
                    self.send(GrepRecord::Match(line)).await;
                    self.matches += 1;
                }
            }
        }
        match job.finish().await {
            // The C library's matcher overflows its stack on some patterns, and would do so at every holder.
            Err(BrowseError::Crashed(_)) if self.options.is_regex => {
                Err(BrowseError::Limit("git crashed on this regular expression; use a simpler one".to_owned()))
            }
            result => result.map(|()| false),
        }
    }

    async fn send(&mut self, record: GrepRecord) {
        let line = json_line(&record);
        self.bytes += line.len();
        // If the client has left, this task is being aborted.
        let _ = self.records.send(Ok(line)).await;
    }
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
