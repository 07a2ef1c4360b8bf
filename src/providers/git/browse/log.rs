//! `commit/REV` and `commits/REV`: one commit, and the log.

use std::{collections::VecDeque, ops::Range, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use http::Response;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::{
    command::{Command, Job},
    error::{BrowseError, Result},
    pages::{Item, Items, List, Page, Plan},
    query::{Query, encode},
    repo::{Location, Repo},
    response::{PAGE_BYTES_MAX, date, json, json_page, text, to_json},
};
use crate::{
    provider::repository::{Commit, Commits, Signature},
    providers::git::{
        process::tools::Output,
        protocol::object::{ObjectId, headers, message, split_once},
    },
};

/// The number of commits that are read in one exchange with git.
const BATCH_MAX: usize = 100;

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
    repo: &Arc<Repo>,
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
    let log = Log { commit: at.commit, base, paths, follow };
    let mut page = Page::new(repo, Arc::new(log), skip..skip + limit, limit);
    let mut commits = Vec::new();
    page.join_into(&mut commits).await?;
    let next = page.following().map(|skip| {
        let mut changed = vec![("skip", skip.to_string())];
        changed.extend(base.map(|base| ("base", base.to_string())));
        repo.link(&route, &changed)
    });
    let outline = Commits { commit: at.commit.to_string(), commits: Vec::new(), next };
    Ok(json_page(&outline, &commits, outline.next.as_deref()))
}

struct Log {
    commit: ObjectId,
    base: Option<ObjectId>,
    paths: Vec<Vec<u8>>,
    follow: bool,
}

#[async_trait]
impl List for Log {
    fn name(&self) -> String {
        let Self { commit, base, paths, follow } = self;
        let base = base.map(|base| base.to_string()).unwrap_or_default();
        format!("log {base}..{commit} {follow} {}", encode(&paths.join(&0)))
    }

    fn page_bytes_max(&self) -> usize {
        PAGE_BYTES_MAX
    }

    fn plan(&self, page: Range<usize>, is_sequel: bool) -> Plan {
        Plan::search(page, PAGE_BYTES_MAX, is_sequel)
    }

    async fn start(&self, repo: &Arc<Repo>, plan: &Plan) -> Result<Box<dyn Items>> {
        // git would miss a rename in a commit that it skips.
        let (command, dropped): (&[&str], _) =
            if self.follow { (&["log", "--follow", "--format=%H"], plan.items.start) } else { (&["rev-list"], 0) };
        let mut arguments = Vec::from_iter(command.iter().map(ToString::to_string));
        arguments.push(format!("--skip={}", plan.items.start - dropped));
        if !plan.waits {
            arguments.push(format!("--max-count={}", dropped + plan.items.len() + 1));
        }
        arguments.extend(self.base.map(|base| format!("^{base}")));
        let (job, stdout) = repo.start(Command::new(arguments, self.commit).paths(&self.paths)).await?;
        let repo = repo.clone();
        Ok(Box::new(LogOutput { repo, job, stdout, dropped, ids: VecDeque::new(), commits: VecDeque::new() }))
    }
}

struct LogOutput {
    repo: Arc<Repo>,
    job: Job,
    stdout: BufReader<Output>,
    /// The number of ids that git prints before the first item.
    dropped: usize,
    /// The ids that follow `commits`. There is at least one, unless git has ended.
    ids: VecDeque<ObjectId>,
    commits: VecDeque<Vec<u8>>,
}

#[async_trait]
impl Items for LogOutput {
    async fn next(&mut self, wanted: usize) -> Result<Option<Item>> {
        if self.commits.is_empty() {
            let count = wanted.min(BATCH_MAX);
            self.read_ids(count + 1).await?;
            self.read_commits(count).await?;
        }
        let Some(json) = self.commits.pop_front() else { return Ok(None) };
        Ok(Some(Item { json, extra: Vec::new(), is_last: self.commits.is_empty() && self.ids.is_empty() }))
    }

    fn job(&mut self) -> Option<&mut Job> {
        Some(&mut self.job)
    }
}

impl LogOutput {
    async fn read_ids(&mut self, count: usize) -> Result<()> {
        let mut line = Vec::new();
        while self.ids.len() < count {
            line.clear();
            if self.stdout.read_until(b'\n', &mut line).await? == 0 {
                return self.job.finish().await;
            }
            match line.strip_suffix(b"\n").and_then(ObjectId::parse) {
                Some(_) if self.dropped > 0 => self.dropped -= 1,
                id => self.ids.extend(id),
            }
        }
        Ok(())
    }

    /// Reads up to `count` commits, and fewer if they are large.
    async fn read_commits(&mut self, count: usize) -> Result<()> {
        let ids = Vec::from_iter(self.ids.iter().copied().take(count));
        if ids.is_empty() {
            return Ok(());
        }
        let contents = self.repo.some_contents(&ids).await?;
        for (id, content) in self.ids.drain(..contents.len()).zip(contents) {
            self.commits.push_back(to_json(&parse_commit(id, &content)));
        }
        Ok(())
    }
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
