//! The files of a JSON diff, with or without their patches.
//!
//! git first prints the status of all files, then their line counts, and then makes each patch as its output is read.
//! So a [run](super::pages) makes patches only for the requested pages. A run that starts at a later file takes the
//! counts from the list without patches.

use std::{collections::VecDeque, ops::Range, sync::Arc};

use async_trait::async_trait;
use memchr::memmem::Finder;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};

use super::{
    command::{CHUNK_BYTES, Command, Job, OUTPUT_BYTES_MAX},
    error::{BrowseError, Result},
    pages::{Item, Items, List, Page, Plan},
    query::encode,
    repo::Repo,
    response::{file_path, text, to_json},
};
use crate::{
    provider::repository::FileDiff,
    providers::git::{
        process::tools::Output,
        protocol::object::{ObjectId, number},
    },
};

/// The rename limit is explicit, because its default depends on the version of git.
const DIFF: [&str; 6] = ["diff-tree", "-r", "--find-renames", "-l1000", "--no-ext-diff", "--no-textconv"];
/// Separates the patches of two files. Lines of content cannot match, because they have a prefix.
const NEXT_PATCH: &[u8] = b"\ndiff --git ";
const TYPE_CHANGED: &str = "type-changed";
/// How the JSON of a file without a patch ends.
const NO_PATCH: &[u8] = b"null}";
/// Limits the statuses and line counts of all files, which are held in memory: about 250,000 files with paths of 80 bytes.
const LIST_BYTES_MAX: u64 = 64 << 20;
/// Limits the patch of one file. A page ends once it has this size.
const PATCH_BYTES_MAX: usize = OUTPUT_BYTES_MAX as usize;

/// What a diff compares.
#[derive(Clone)]
pub(super) struct Comparison {
    pub(super) base: ObjectId,
    pub(super) commit: ObjectId,
    pub(super) paths: Vec<Vec<u8>>,
}

impl Comparison {
    pub(super) fn command(&self, options: &[&[u8]]) -> Command {
        let base = self.base.to_string();
        let arguments = [&DIFF.map(str::as_bytes), options, &[base.as_bytes()]].concat();
        Command::new(arguments, self.commit).paths(&self.paths)
    }

    fn name(&self) -> String {
        format!("{}..{} {}", self.base, self.commit, encode(&self.paths.join(&0)))
    }
}

/// The files without patches. The `extra` of an item is the number of its patches, as one byte, and its path.
pub(super) struct Changes(pub(super) Comparison);

#[async_trait]
impl List for Changes {
    fn name(&self) -> String {
        format!("changes {}", self.0.name())
    }

    fn page_bytes_max(&self) -> usize {
        usize::MAX
    }

    fn plan(&self, _page: Range<usize>, _is_sequel: bool) -> Plan {
        Plan { items: 0..usize::MAX, bytes_max: usize::MAX, waits: false }
    }

    async fn start(&self, repo: &Arc<Repo>, _plan: &Plan) -> Result<Box<dyn Items>> {
        let (job, stdout) = repo.start(self.0.command(&[b"-z", b"--raw", b"--numstat"])).await?;
        Ok(Box::new(DiffOutput::new(job, stdout, Sections::Counts)))
    }
}

/// The files with their patches.
pub(super) struct Patches(pub(super) Comparison);

#[async_trait]
impl List for Patches {
    fn name(&self) -> String {
        format!("patches {}", self.0.name())
    }

    fn page_bytes_max(&self) -> usize {
        PATCH_BYTES_MAX
    }

    fn plan(&self, page: Range<usize>, _is_sequel: bool) -> Plan {
        Plan { items: page, bytes_max: PATCH_BYTES_MAX, waits: true }
    }

    async fn start(&self, repo: &Arc<Repo>, plan: &Plan) -> Result<Box<dyn Items>> {
        if plan.items.start == 0 {
            let (job, stdout) = repo.start(self.0.command(&[b"-z", b"--raw", b"--numstat", b"--patch"])).await?;
            return Ok(Box::new(DiffOutput::new(job, stdout, Sections::CountsAndPatches)));
        }
        let mut rest = Page::new(repo, Arc::new(Changes(self.0.clone())), plan.items.start..usize::MAX, usize::MAX);
        let mut files = VecDeque::new();
        let mut keep = |Item { json, extra, is_last }: Item<&[u8]>| {
            files.push_back(Item { json: json.to_vec(), extra: extra.to_vec(), is_last });
        };
        while !rest.is_read() {
            rest.read(&mut keep).await?;
        }
        let Some(first) = files.front() else { return Ok(Box::new(NoFiles)) };
        let skip = [b"--skip-to=", &first.extra[1..]].concat();
        let (job, stdout) = repo.start(self.0.command(&[b"-z", b"--raw", b"--patch", &skip])).await?;
        Ok(Box::new(DiffOutput { files, ..DiffOutput::new(job, stdout, Sections::Patches) }))
    }
}

struct NoFiles;

#[async_trait]
impl Items for NoFiles {
    async fn next(&mut self, _wanted: usize) -> Result<Option<Item>> {
        Ok(None)
    }

    fn job(&mut self) -> Option<&mut Job> {
        None
    }
}

/// What git prints after the statuses.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sections {
    Counts,
    CountsAndPatches,
    Patches,
}

struct DiffOutput {
    job: Job,
    stdout: BufReader<Output>,
    sections: Sections,
    is_listed: bool,
    /// The unused part of [`LIST_BYTES_MAX`].
    list_bytes_left: u64,
    /// The remaining files, as items of [`Changes`].
    files: VecDeque<Item>,
    /// Output that was read, of which the part from `consumed` on belongs to the next patches.
    buffer: Vec<u8>,
    consumed: usize,
    separator: Finder<'static>,
}

#[async_trait]
impl Items for DiffOutput {
    async fn next(&mut self, _wanted: usize) -> Result<Option<Item>> {
        if !self.is_listed {
            self.read_list().await?;
            self.is_listed = true;
        }
        let Some(mut file) = self.files.pop_front() else { return Ok(None) };
        file.is_last = self.files.is_empty();
        if self.sections == Sections::Counts {
            return Ok(Some(file));
        }
        let patch = self.read_patches(file.extra[0], &file.extra[1..]).await?;
        file.json.truncate(file.json.len() - NO_PATCH.len());
        serde_json::to_writer(&mut file.json, &patch).expect("a string is valid JSON");
        file.json.push(b'}');
        file.extra.clear();
        Ok(Some(file))
    }

    fn job(&mut self) -> Option<&mut Job> {
        Some(&mut self.job)
    }
}

impl DiffOutput {
    fn new(job: Job, stdout: BufReader<Output>, sections: Sections) -> Self {
        Self {
            job,
            stdout,
            sections,
            is_listed: false,
            list_bytes_left: LIST_BYTES_MAX,
            files: VecDeque::new(),
            buffer: Vec::new(),
            consumed: 0,
            separator: Finder::new(NEXT_PATCH),
        }
    }

    /// Reads everything before the first patch of `files`.
    async fn read_list(&mut self) -> Result<()> {
        let mut statuses = self.read_statuses().await?;
        if self.sections != Sections::Patches {
            for (file, extra) in statuses.drain(..) {
                let json = to_json(&self.read_counts(file).await?);
                self.files.push_back(Item { json, extra, is_last: false });
            }
        }
        if self.sections == Sections::Counts || self.files.is_empty() {
            return self.job.finish().await;
        }
        // An empty field precedes the patches.
        self.read_field().await?;
        if self.sections == Sections::Patches {
            // In a tree that is not sorted, git may skip too few files.
            let surplus = statuses.len().checked_sub(self.files.len()).ok_or_else(unparsable)?;
            for (_, extra) in &statuses[..surplus] {
                self.read_patches(extra[0], &extra[1..]).await?;
            }
        }
        Ok(())
    }

    /// Returns each file, and the `extra` of its item.
    async fn read_statuses(&mut self) -> Result<Vec<(FileDiff, Vec<u8>)>> {
        let mut files = Vec::new();
        while self.stdout.fill_buf().await?.starts_with(b":") {
            let modes = self.read_field().await?;
            let (status, renamed_from) = match modes.rsplit(|byte| *byte == b' ').next().and_then(<[u8]>::first) {
                Some(b'A') => ("added", None),
                Some(b'D') => ("deleted", None),
                Some(b'R') => ("renamed", Some(file_path(&self.read_field().await?))),
                Some(b'T') => (TYPE_CHANGED, None),
                _ => ("modified", None),
            };
            let mut extra = self.read_field().await?;
            let path = file_path(&extra);
            // git shows a change of type as a deletion and an addition.
            extra.insert(0, if status == TYPE_CHANGED { 2 } else { 1 });
            files.push((FileDiff { path, status, renamed_from, additions: None, deletions: None, patch: None }, extra));
        }
        Ok(files)
    }

    async fn read_counts(&mut self, mut file: FileDiff) -> Result<FileDiff> {
        let field = self.read_field().await?;
        let mut counts = field.split(|byte| *byte == b'\t').map(number);
        file.additions = counts.next().ok_or_else(unparsable)?;
        file.deletions = counts.next().ok_or_else(unparsable)?;
        if file.renamed_from.is_some() {
            // Both paths follow as separate fields.
            self.read_field().await?;
            self.read_field().await?;
        }
        Ok(file)
    }

    async fn read_field(&mut self) -> Result<Vec<u8>> {
        let mut field = Vec::new();
        self.list_bytes_left -= (&mut self.stdout).take(self.list_bytes_left).read_until(0, &mut field).await? as u64;
        if field.pop_if(|byte| *byte == 0).is_some() {
            return Ok(field);
        }
        if self.list_bytes_left == 0 {
            let limit = LIST_BYTES_MAX >> 20;
            return Err(BrowseError::Limit(format!(
                "the list of changed files exceeds {limit} MiB; narrow it with `path`"
            )));
        }
        self.job.finish().await?;
        Err(unparsable())
    }

    /// Reads the `count` patches of the file at `path`.
    async fn read_patches(&mut self, count: u8, path: &[u8]) -> Result<String> {
        let mut patches = String::new();
        for _ in 0..count {
            let Some(length) = self.buffer_patch().await?.filter(|length| *length <= PATCH_BYTES_MAX) else {
                return Err(BrowseError::Limit(format!(
                    "the patch of `{}` exceeds {} MiB; add 1 to `skip` to leave it out, or use `patch=false`",
                    text(path),
                    PATCH_BYTES_MAX >> 20
                )));
            };
            patches.push_str(&String::from_utf8_lossy(&self.buffer[self.consumed..][..length]));
            self.consumed += length;
        }
        Ok(patches)
    }

    /// Reads until the buffer has the next patch, and returns its length. Returns `None` if it is too long.
    async fn buffer_patch(&mut self) -> Result<Option<usize>> {
        let mut searched = 0;
        loop {
            let unread = &self.buffer[self.consumed..];
            if let Some(at) = self.separator.find(&unread[searched..]) {
                return Ok(Some(searched + at + 1));
            }
            searched = unread.len().saturating_sub(NEXT_PATCH.len());
            if searched > PATCH_BYTES_MAX {
                return Ok(None);
            }
            self.buffer.drain(..self.consumed);
            self.consumed = 0;
            self.buffer.reserve(CHUNK_BYTES);
            if self.stdout.read_buf(&mut self.buffer).await? == 0 {
                self.job.finish().await?;
                return Ok(Some(self.buffer.len()));
            }
        }
    }
}

fn unparsable() -> BrowseError {
    BrowseError::suspect("cannot parse the output of git diff-tree")
}
