//! A bounded pool of long-lived `git cat-file` processes.
//!
//! A process belongs to one mirror, and is borrowed for one exchange that never waits for a client. If the exchange fails
//! or is cancelled, the process is killed, so an idle one has no unread output. git finds new packs by itself.

use std::{
    collections::VecDeque,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    sync::Semaphore,
    time::{Instant, sleep_until, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    program::{Program, configure, tail},
    stderr::is_shortage,
    tools::{Input, Output, Process, Running},
};
use crate::{provider::ServeError, providers::git::protocol::object::ObjectInfo};

/// The largest object that is read into memory.
pub(crate) const OBJECT_BYTES_MAX: u64 = 16 << 20;
/// An exchange reads no further object once it has this much content.
const EXCHANGE_BYTES_MAX: u64 = 2 << 20;
/// Processes are replaced after this time, because they keep deleted packs on disk.
const LIFETIME: Duration = Duration::from_secs(60);
/// Limits an exchange, including its time in the queue.
const TIMEOUT: Duration = Duration::from_secs(15);
/// 1/N of the processes work at once, so that one busy mirror does not evict those of all others.
const BUSY_SHARE: usize = 4;

/// What a process reports. `--batch-command` does both, but requires git 2.36.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Info,
    Content,
}

/// An object that git found.
#[derive(Debug, Clone)]
pub(crate) struct Object {
    pub(crate) info: ObjectInfo,
    /// `None` with [`Mode::Info`], and beyond [`OBJECT_BYTES_MAX`].
    pub(crate) content: Option<Bytes>,
}

/// The processes of all mirrors.
pub(crate) struct CatFilePool {
    program: Program,
    permits: Semaphore,
    idle_max: usize,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// Least recently used first.
    idle: VecDeque<CatFile>,
    /// Counts invalidations. A process that was busy during one is not reused.
    generation: u64,
}

impl CatFilePool {
    pub(crate) fn new(program: Program, processes_max: usize) -> Self {
        let busy_max = (processes_max / BUSY_SHARE).max(1);
        // One mirror needs a process for each mode.
        let idle_max = processes_max.saturating_sub(busy_max).max(2);
        Self { program, permits: Semaphore::new(busy_max), idle_max, state: Arc::default() }
    }

    /// Looks up full or abbreviated ids. A missing or ambiguous one yields `None`. Cancel safe.
    ///
    /// With [`Mode::Content`], the result ends early after large objects, but has at least one.
    ///
    /// # Errors
    /// The pool is overloaded, or git cannot read the mirror.
    pub(crate) async fn query(
        &self,
        key_dir: &Path,
        mode: Mode,
        ids: &[String],
    ) -> Result<Vec<Option<Object>>, ServeError> {
        let query = async {
            let _permit = self.permits.acquire().await;
            let generation = lock(&self.state).generation;
            // An idle process may have been killed, so only the failure of a new one counts.
            if let Some(mut process) = self.take(key_dir, mode)
                && let Ok(objects) = process.exchange(ids).await
            {
                self.put_back(process, generation);
                return Ok(objects);
            }
            let mut process = self.start(key_dir, mode).map_err(ServeError::shortage)?;
            match process.exchange(ids).await {
                Ok(objects) => {
                    self.put_back(process, generation);
                    Ok(objects)
                }
                Err(error) => Err(process.into_error(error).await),
            }
        };
        timeout(TIMEOUT, query).await.map_err(|_| ServeError::shortage("git cat-file timed out"))?
    }

    /// Stops the processes of a mirror.
    pub(crate) fn invalidate(&self, key_dir: &Path) {
        let mut state = lock(&self.state);
        state.generation += 1;
        state.idle.retain(|process| process.key_dir != key_dir);
    }

    fn take(&self, key_dir: &Path, mode: Mode) -> Option<CatFile> {
        let idle = &mut lock(&self.state).idle;
        idle.remove(idle.iter().rposition(|process| process.mode == mode && process.key_dir == key_dir)?)
    }

    fn put_back(&self, process: CatFile, generation: u64) {
        let mut state = lock(&self.state);
        if state.generation == generation && !process.has_unread_output && Instant::now() < process.expires {
            state.idle.push_back(process);
        }
        if state.idle.len() > self.idle_max {
            state.idle.pop_front();
        }
    }

    fn start(&self, key_dir: &Path, mode: Mode) -> io::Result<CatFile> {
        let option = match mode {
            Mode::Info => "--batch-check",
            Mode::Content => "--batch",
        };
        let mut run = self.program.command(["cat-file", option], None);
        run.set("GIT_DIR", key_dir).set("GIT_NO_REPLACE_OBJECTS", "1").has_input = true;
        configure(&mut run, vec![("core.deltaBaseCacheLimit".to_owned(), "16m".into())]);
        let Running { process, stdin, stdout, stderr } = self.program.start(&run)?;
        let state = Arc::downgrade(&self.state);
        let expires = Instant::now() + LIFETIME;
        let expire = async move {
            sleep_until(expires).await;
            if let Some(state) = state.upgrade() {
                lock(&state).idle.retain(|process| process.expires > expires);
            }
        };
        Ok(CatFile {
            key_dir: key_dir.to_owned(),
            mode,
            expires,
            has_unread_output: false,
            process,
            stdin: stdin.expect("`run` asks for it"),
            stdout: BufReader::new(stdout),
            stderr: AbortOnDropHandle::new(tokio::spawn(tail(stderr))),
            _expiry: AbortOnDropHandle::new(tokio::spawn(expire)),
        })
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().expect("no panic under this lock")
}

/// One process. Dropping it kills git.
struct CatFile {
    key_dir: PathBuf,
    mode: Mode,
    expires: Instant,
    has_unread_output: bool,
    process: Box<dyn Process>,
    stdin: Input,
    stdout: BufReader<Output>,
    stderr: AbortOnDropHandle<String>,
    _expiry: AbortOnDropHandle<()>,
}

impl CatFile {
    /// Writes and reads concurrently, because both pipes can fill up.
    async fn exchange(&mut self, ids: &[String]) -> io::Result<Vec<Option<Object>>> {
        let input: String = ids.iter().flat_map(|id| [id, "\n"]).collect();
        let read = async {
            let mut objects = Vec::with_capacity(ids.len());
            let mut bytes = 0;
            while objects.len() < ids.len() && bytes < EXCHANGE_BYTES_MAX {
                let object = read_object(&mut self.stdout, self.mode).await?;
                if let Some(Object { info, .. }) = &object
                    && self.mode == Mode::Content
                {
                    bytes += info.size;
                }
                objects.push(object);
            }
            self.has_unread_output = objects.len() < ids.len() || bytes > OBJECT_BYTES_MAX;
            Ok(objects)
        };
        tokio::select! {
            biased;
            Err(error) = self.stdin.write_all(input.as_bytes()) => Err(error),
            objects = read => objects,
        }
    }

    async fn into_error(self, error: io::Error) -> ServeError {
        drop(self.process);
        let stderr = self.stderr.await.unwrap_or_default();
        let reason = format!("git cat-file failed: {error}: {}", stderr.trim());
        if is_shortage(&stderr) { ServeError::shortage(reason) } else { ServeError::Suspect(reason) }
    }
}

async fn read_object(stdout: &mut BufReader<Output>, mode: Mode) -> io::Result<Option<Object>> {
    let mut line = Vec::new();
    stdout.read_until(b'\n', &mut line).await?;
    if line.ends_with(b" missing\n") || line.ends_with(b" ambiguous\n") {
        return Ok(None);
    }
    let info = line.strip_suffix(b"\n").and_then(ObjectInfo::parse).ok_or(io::ErrorKind::InvalidData)?;
    if mode == Mode::Info || info.size > OBJECT_BYTES_MAX {
        return Ok(Some(Object { info, content: None }));
    }
    // git writes the final newline only if the object was intact.
    let mut content = vec![0; info.size as usize + 1];
    stdout.read_exact(&mut content).await?;
    content.pop();
    Ok(Some(Object { info, content: Some(content.into()) }))
}
