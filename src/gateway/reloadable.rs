//! What the operator keeps in files, and may change while the gateway serves.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use arc_swap::ArcSwap;
use tracing::{info, warn};

/// How often the files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long they have to be as they are before they are read.
const SETTLE_DELAY: Duration = Duration::from_millis(200);

/// What was last read from some files.
pub(crate) struct Reloadable<T> {
    files: Vec<PathBuf>,
    /// When each file had been changed before it was read for the first time.
    changed: Vec<Option<SystemTime>>,
    read: Box<dyn Fn() -> io::Result<T> + Send + Sync>,
    pub(crate) current: ArcSwap<T>,
}

impl<T> fmt::Debug for Reloadable<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watched").field("files", &self.files).finish_non_exhaustive()
    }
}

impl<T> Reloadable<T> {
    pub(crate) fn new(
        files: impl IntoIterator<Item = PathBuf>,
        read: impl Fn() -> io::Result<T> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let files: Vec<PathBuf> = files.into_iter().collect();
        let (changed, current) = (modified(&files), ArcSwap::from_pointee(read()?));
        Ok(Self { files, changed, read: Box::new(read), current })
    }

    /// Reads the files again whenever one of them changes, for as long as it is polled. Files that cannot be used
    /// change nothing, and are logged.
    pub(crate) async fn follow(&self) {
        let mut seen = self.changed.clone();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let now = modified(&self.files);
            if now == seen {
                continue;
            }
            // A half of a file may be valid, and mean something else.
            tokio::time::sleep(SETTLE_DELAY).await;
            if modified(&self.files) != now {
                continue;
            }
            match (self.read)() {
                Ok(value) => {
                    self.current.store(value.into());
                    info!(files = ?self.files, "these files were read again");
                }
                Err(error) => warn!(%error, "the new content cannot be used; what was there before still holds"),
            }
            seen = now;
        }
    }
}

fn modified(files: &[PathBuf]) -> Vec<Option<SystemTime>> {
    files.iter().map(|file| file.metadata().and_then(|about| about.modified()).ok()).collect()
}

/// An error about a file.
pub(crate) fn file_error(file: &Path, reason: impl fmt::Display) -> io::Error {
    io::Error::other(format!("{}: {reason}", file.display()))
}
