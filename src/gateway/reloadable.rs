//! A value that is read from files, and reloaded when they change.

use std::{
    fmt, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Mutex,
    time::Duration,
};

use arc_swap::ArcSwap;
use tracing::{info, warn};

/// How often the files are checked for changes.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long they must stay unchanged before they are read: a half-written file may be valid and mean something else.
const SETTLE_DELAY: Duration = Duration::from_millis(200);

/// The last valid content of some files.
pub(crate) struct Reloadable<T> {
    files: Vec<PathBuf>,
    /// The state of the files just before the first read.
    initial: Vec<Option<Fingerprint>>,
    /// Locked during a reload, so that older content never replaces newer content.
    read: Mutex<Reader<T>>,
    pub(crate) current: ArcSwap<T>,
}

type Reader<T> = Box<dyn Fn() -> io::Result<T> + Send>;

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
    pub(crate) fn new(files: Vec<PathBuf>, read: impl Fn() -> io::Result<T> + Send + 'static) -> io::Result<Self> {
        let initial = fingerprints(&files);
        let current = ArcSwap::from_pointee(read()?);
        Ok(Self { files, initial, read: Mutex::new(Box::new(read)), current })
    }

    /// Reads the files now. After an error, the previous value stays.
    pub(crate) fn reload(&self) -> io::Result<()> {
        let read = self.read.lock().expect("no panic under this lock");
        self.current.store(read()?.into());
        Ok(())
    }

    /// Reloads the files whenever one changes. Never returns.
    pub(crate) async fn follow(&self) {
        let mut seen = self.initial.clone();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let now = fingerprints(&self.files);
            if now == seen {
                continue;
            }
            tokio::time::sleep(SETTLE_DELAY).await;
            if fingerprints(&self.files) != now {
                continue;
            }
            match self.reload() {
                Ok(()) => info!(files = ?self.files, "reloaded changed files"),
                Err(error) => warn!(%error, "a changed file cannot be used; keeping its previous content"),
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
