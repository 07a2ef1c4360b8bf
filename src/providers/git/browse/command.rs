//! Runs git on the objects of a mirror, within limits.
//!
//! git runs in an empty repository that borrows the mirror's object directory. It therefore sees no references, and with
//! them no replacements, notes or mailmap: its output depends only on the ids that it is given. The attributes of that
//! repository override those in any commit.

use std::{
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    io::{AsyncReadExt, BufReader},
    sync::OnceCell,
    time::timeout,
};
use tokio_util::task::AbortOnDropHandle;

use super::error::{BrowseError, Result};
use crate::{
    fs::Durable,
    provider::{ServeError, heartbeat::Heartbeat},
    providers::{
        git::{
            mirror::{
                readers::{ReadGuard, Readers},
                store::Mirrors,
            },
            process::{
                program::{Program, tail},
                stderr::is_shortage,
                tools::{Output, Process, Running},
            },
            protocol::object::{Format, ObjectId},
        },
        key_store::{KeyStore, StagingDir},
        programs::{FairQueue, Permit, Requester},
    },
};

/// The time limit of a log, diff, blame or search, for each page.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);
/// The limit for output that is read into memory.
pub(super) const OUTPUT_BYTES_MAX: u64 = 16 << 20;
/// The chunk size of streamed responses.
pub(super) const CHUNK_BYTES: usize = 64 << 10;

/// Turns off the conversions that run a program, or whose result depends on the machine or the version of git.
const ATTRIBUTES: &str = "* -filter -export-subst !working-tree-encoding !diff\n";
/// git streams files above the threshold, and treats them as binary. By default, the length of abbreviated ids would
/// depend on how a mirror is packed.
const SETTINGS: &str = "[core]\n\trepositoryFormatVersion = 1\n\tbare = true\n\tbigFileThreshold = 16m\n\
    \tpackedGitWindowSize = 32m\n\tpackedGitLimit = 256m\n\tprotectNTFS = false\n\tabbrev = 7\n[tar]\n\tumask = 002\n\
    [color \"grep\"]\n\tcontext = bold\n\tfilename =\n\tlineNumber =\n\tcolumn =\n\tmatch =\n\tseparator =\n";

/// The arguments of git.
pub(super) struct Command {
    format: Format,
    arguments: Vec<Vec<u8>>,
    /// Whether patterns match characters instead of bytes.
    pub(super) is_utf8: bool,
    /// Turns on `export-subst`, with these tags as `packed-refs`.
    pub(super) tags: Option<Bytes>,
}

impl Command {
    /// Creates the command `git OPTIONS ID`.
    pub(super) fn new<A: AsRef<[u8]>>(options: impl IntoIterator<Item = A>, id: ObjectId) -> Self {
        let options = options.into_iter().map(|option| option.as_ref().to_vec());
        Self {
            format: id.format(),
            is_utf8: false,
            tags: None,
            arguments: options.chain([id.to_string().into_bytes()]).collect(),
        }
    }

    /// Appends paths in which no character is special.
    pub(super) fn paths(mut self, paths: &[Vec<u8>]) -> Self {
        self.arguments.insert(0, "--literal-pathspecs".into());
        self.arguments.push("--".into());
        self.arguments.extend_from_slice(paths);
        self
    }

    /// Appends paths with wildcards. git parses only one magic prefix, so a pattern cannot add its own.
    pub(super) fn patterns(mut self, patterns: &[Vec<u8>]) -> Self {
        self.arguments.push("--".into());
        self.arguments.extend(patterns.iter().map(|pattern| [b":(top)", &pattern[..]].concat()));
        self
    }
}

/// Starts commands. They wait in the same queue as clones and fetches.
pub(super) struct Runner {
    pub(super) queue: FairQueue,
    program: Program,
    readers: Readers,
    store: Arc<KeyStore>,
    /// The empty repositories, by object format.
    git_dirs: [OnceCell<PathBuf>; 2],
}

impl Runner {
    pub(super) fn new(mirrors: &Mirrors, queue: FairQueue) -> Self {
        let program = mirrors.program.clone();
        let readers = mirrors.readers.clone();
        let store = mirrors.store.clone();
        Self { queue, program, readers, store, git_dirs: Default::default() }
    }

    /// Waits for a permit and starts git. Cancel safe.
    pub(super) async fn start(
        &self,
        requester: &Requester,
        heartbeat: Option<&Heartbeat>,
        command: Command,
    ) -> Result<(Job, BufReader<Output>)> {
        let mut run = self.program.command(command.arguments.iter().map(|argument| OsStr::from_bytes(argument)), None);
        run.set("GIT_DIR", self.git_dir(command.format).await?)
            .set("GIT_OBJECT_DIRECTORY", requester.key_dir.join("objects"))
            .set("GIT_SHALLOW_FILE", requester.key_dir.join("shallow"))
            .set("GIT_ATTR_NOSYSTEM", "1");
        let (permit, priority) = self.queue.take(requester.clone()).await?;
        if command.is_utf8 {
            run.set("LC_ALL", "C.UTF-8");
        }
        let scratch = match command.tags {
            Some(tags) => Some(self.git_dir_with(tags, command.format).await?),
            None => None,
        };
        scratch.as_ref().map(|scratch| run.set("GIT_DIR", scratch.path()));

        let reading = self.readers.enter(&requester.key_dir);
        let Running { process, stdout, stderr, .. } = self.program.start_for(&run.at_priority(priority), heartbeat)?;
        let stderr = AbortOnDropHandle::new(tokio::spawn(tail(stderr)));
        let job = Job {
            process: Some(process),
            stderr: Some(stderr),
            permit: Some(permit),
            queue: self.queue.clone(),
            requester: requester.clone(),
            _reading: reading,
            _scratch: scratch,
        };
        Ok((job, BufReader::with_capacity(CHUNK_BYTES, stdout)))
    }

    /// Runs git to completion, and returns its output. Cancel safe.
    pub(super) async fn output(
        &self,
        requester: &Requester,
        heartbeat: Option<&Heartbeat>,
        command: Command,
    ) -> Result<Bytes> {
        let (mut job, stdout) = self.start(requester, heartbeat, command).await?;
        let read = async {
            let mut output = Vec::new();
            if stdout.take(OUTPUT_BYTES_MAX + 1).read_to_end(&mut output).await? as u64 > OUTPUT_BYTES_MAX {
                return Err(exceeded(&format!("the output limit of {} MiB", OUTPUT_BYTES_MAX >> 20)));
            }
            job.finish().await.map(|()| output.into())
        };
        timeout(TIMEOUT, read).await.map_err(|_| timed_out())?
    }

    async fn git_dir_with(&self, tags: Bytes, format: Format) -> io::Result<StagingDir> {
        let scratch = self.store.staging()?;
        let create = move |durable: &Durable| {
            create_git_dir(durable, scratch.path(), format, &ATTRIBUTES.replace(" -export-subst", ""))?;
            durable.replace_soon(&scratch.path().join("packed-refs"), &tags).map(|()| scratch)
        };
        self.store.durable.run(create).await
    }

    async fn git_dir(&self, format: Format) -> io::Result<&PathBuf> {
        let create = || {
            let path = self.store.staging_area().join(format!("browse-{}", format.name()));
            self.store.durable.run(move |durable| create_git_dir(durable, &path, format, ATTRIBUTES).map(|()| path))
        };
        self.git_dirs[format as usize].get_or_try_init(create).await
    }
}

fn create_git_dir(durable: &Durable, path: &Path, format: Format, attributes: &str) -> io::Result<()> {
    ["refs", "info"].iter().try_for_each(|name| durable.create_folder(&path.join(name)))?;
    let config = format!("{SETTINGS}[extensions]\n\tobjectFormat = {}\n", format.name());
    let files = [("HEAD", "ref: refs/heads/main\n"), ("config", &config), ("info/attributes", attributes)];
    files.iter().try_for_each(|(name, content)| durable.replace_soon(&path.join(name), content.as_bytes()))
}

/// A running command. Dropping it kills git, and then releases the permit.
pub(crate) struct Job {
    /// `None` once it has ended.
    process: Option<Box<dyn Process>>,
    /// `None` once it has been checked.
    stderr: Option<AbortOnDropHandle<String>>,
    permit: Option<Permit>,
    queue: FairQueue,
    requester: Requester,
    _reading: ReadGuard,
    _scratch: Option<StagingDir>,
}

impl Job {
    /// Releases the permit until `resume` completes, and then acquires another. Returns `false` if git should be
    /// stopped instead, because `limit` has passed or another program needs the permit.
    pub(super) async fn pause(&mut self, limit: Duration, resume: impl Future<Output = ()>) -> Result<bool> {
        let Some(permit) = self.permit.take() else { return Ok(false) };
        let is_resumed = tokio::select! {
            biased;
            () = resume => true,
            _ = timeout(limit, permit.idle()) => false,
        };
        if is_resumed {
            let (permit, _) = self.queue.take(self.requester.clone()).await?;
            self.permit = Some(permit);
        }
        Ok(is_resumed)
    }

    /// Kills git, and releases the permit.
    pub(super) fn kill(&mut self) {
        self.process = None;
        self.permit = None;
    }

    /// Kills git. Fails if it has reported an error, because its output so far may then be incomplete.
    pub(super) async fn stop(&mut self) -> Result<()> {
        self.kill();
        let Some(stderr) = self.stderr.take() else { return Ok(()) };
        let stderr = timeout(TIMEOUT, stderr).await.map_err(|_| timed_out())?.unwrap_or_default();
        if has_error(&stderr) { Err(BrowseError::suspect(format!("git failed: {}", stderr.trim()))) } else { Ok(()) }
    }

    /// Waits for git to exit, and classifies a failure. Clients never see messages that could name a local path.
    pub(super) async fn finish(&mut self) -> Result<()> {
        let Some((mut process, stderr)) = self.process.take().zip(self.stderr.take()) else { return Ok(()) };
        let status = process.wait().await?;
        let stderr = stderr.await.unwrap_or_default();
        // `grep` and `merge-base` exit with 1 if they find nothing.
        if matches!(status.code(), Some(0 | 1)) && !has_error(&stderr) {
            return Ok(());
        }
        let reason = format!("git failed with {status}: {}", stderr.trim());
        Err(match stderr.trim().strip_prefix("fatal: -e option, ") {
            Some(message) => BrowseError::Invalid(format!("invalid regular expression {message}")),
            None if stderr.is_empty() => BrowseError::Crashed(status),
            None if stderr.to_ascii_lowercase().contains("out of memory") => exceeded("its memory limit"),
            None if stderr.starts_with("error: invalid path") => {
                BrowseError::Limit("the commit contains a path that is unsafe to extract, such as `.git`".to_owned())
            }
            None if is_shortage(&stderr) => ServeError::shortage(reason).into(),
            None => BrowseError::suspect(reason),
        })
    }
}

/// Returns whether git has reported an error. `grep` and `blame` continue after an unreadable object.
fn has_error(stderr: &str) -> bool {
    stderr.lines().any(|line| line.starts_with("error: "))
}

pub(super) fn timed_out() -> BrowseError {
    BrowseError::TimedOut(TIMEOUT)
}

fn exceeded(limit: &str) -> BrowseError {
    BrowseError::Limit(format!("git exceeded {limit}; request fewer paths, lines or commits, or clone the repository"))
}
