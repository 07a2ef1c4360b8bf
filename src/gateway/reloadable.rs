//! A value that is read from files, and reloaded when they change.

use std::{
    fmt, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use arc_swap::ArcSwap;
use tracing::{info, warn};

use crate::runtime::access_files::FileProblems;

/// How often the files are checked for changes.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long they must stay unchanged before they are read: a half-written file may be valid and mean something else.
const SETTLE_DELAY: Duration = Duration::from_millis(200);

/// The usable content of some files.
pub(crate) struct Reloadable<T> {
    files: Vec<PathBuf>,
    /// The state of the files just before the first read.
    initial: Vec<Option<Fingerprint>>,
    /// Locked during a reload, so that older content never replaces newer content.
    read: Mutex<Reader<T>>,
    pub(crate) current: ArcSwap<T>,
    /// What the last read could not use.
    pub(crate) problems: Arc<FileProblems>,
}

/// Reads the files, given the previous value. It skips what is unusable, and adds an error for each such part to the
/// list. Failing instead would keep the previous value, and with it every right that has been removed since.
type Reader<T> = Box<dyn Fn(Option<&T>, &mut Vec<io::Error>) -> io::Result<T> + Send>;

/// Identifies a version of a file. The modification time would not: `cp -p`, `rsync -a` and Nix set it.
#[derive(Clone, PartialEq)]
struct Fingerprint {
    inode: u64,
    bytes: u64,
    ctime: (i64, i64),
}

impl<T> fmt::Debug for Reloadable<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloadable").field("files", &self.files).finish_non_exhaustive()
    }
}

impl<T> Reloadable<T> {
    /// Reads the files for the first time, when any problem is an error.
    pub(crate) fn new(
        files: Vec<PathBuf>,
        read: impl Fn(Option<&T>, &mut Vec<io::Error>) -> io::Result<T> + Send + 'static,
    ) -> io::Result<Self> {
        let initial = fingerprints(&files);
        let mut errors = Vec::new();
        let value = read(None, &mut errors)?;
        if let Some(error) = errors.into_iter().next() {
            return Err(error);
        }
        let current = ArcSwap::from_pointee(value);
        let problems = Arc::new(FileProblems::new(Vec::new()));
        Ok(Self { files, initial, read: Mutex::new(Box::new(read)), current, problems })
    }

    /// Reads the files now, and applies what is usable. Logs each new problem, and returns the first.
    pub(crate) fn reload(&self) -> io::Result<()> {
        let read = self.read.lock().expect("no panic under this lock");
        let mut errors = Vec::new();
        match read(Some(&self.current.load_full()), &mut errors) {
            Ok(value) => self.current.store(value.into()),
            Err(error) => errors.push(error),
        }
        let problems = Vec::from_iter(errors.iter().map(io::Error::to_string));
        let known = self.problems.snapshot();
        for error in problems.iter().filter(|problem| !known.contains(problem)) {
            warn!(%error, "a changed file cannot be used in full; what is unusable grants nothing");
        }
        self.problems.publish(problems.into());
        errors.into_iter().next().map_or(Ok(()), Err)
    }

    /// Reloads the files whenever one changes, and while one is unusable, since a read may fail only once. Never returns.
    pub(crate) async fn follow(&self) {
        let mut seen = self.initial.clone();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let now = fingerprints(&self.files);
            if now == seen && self.problems.load().is_empty() {
                continue;
            }
            tokio::time::sleep(SETTLE_DELAY).await;
            if fingerprints(&self.files) != now {
                continue;
            }
            if self.reload().is_ok() {
                info!(files = ?self.files, "reloaded changed files");
            }
            seen = now;
        }
    }
}

fn fingerprints(files: &[PathBuf]) -> Vec<Option<Fingerprint>> {
    let fingerprint = |file: &PathBuf| {
        let metadata = file.metadata().ok()?;
        Some(Fingerprint {
            inode: metadata.ino(),
            bytes: metadata.len(),
            ctime: (metadata.ctime(), metadata.ctime_nsec()),
        })
    };
    files.iter().map(fingerprint).collect()
}

/// Prefixes an error with the file that it concerns.
pub(crate) fn file_error(file: &Path, reason: impl fmt::Display) -> io::Error {
    io::Error::other(format!("{}: {reason}", file.display()))
}
