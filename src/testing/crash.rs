//! Simulates crashes: stops an update at an await point and snapshots its folder.

#[cfg(unix)]
use std::os::unix::fs::{MetadataExt, symlink};
#[cfg(windows)]
use std::os::windows::fs::{MetadataExt, symlink_dir, symlink_file};
use std::{
    collections::BTreeMap,
    env, fs, io,
    path::{Path, PathBuf},
    pin::pin,
    process,
    task::Poll,
};

/// How often to retry a snapshot if the folder changes during the copy.
const ATTEMPTS: usize = 100;

/// Runs `update` until it has yielded `awaits` times, then calls `stopped` and drops it. If it completes earlier,
/// returns how often it yielded.
///
/// # Errors
/// The result of `stopped`.
pub(super) async fn stop_at<T, S>(
    awaits: usize,
    update: impl Future<Output = T>,
    stopped: impl FnOnce() -> S,
) -> Result<(T, usize), S> {
    let mut update = pin!(update);
    let mut stopped = Some(stopped);
    let mut waited = 0;
    std::future::poll_fn(move |context| match update.as_mut().poll(context) {
        Poll::Ready(done) => Poll::Ready(Ok((done, waited))),
        Poll::Pending if waited < awaits => {
            waited += 1;
            Poll::Pending
        }
        Poll::Pending => stopped.take().map_or(Poll::Pending, |stopped| Poll::Ready(Err(stopped()))),
    })
    .await
}

/// A temporary folder, deleted on drop.
pub(super) struct TempFolder(PathBuf);

impl TempFolder {
    pub(super) fn new() -> io::Result<Self> {
        let unused = (0..).map(|number| env::temp_dir().join(format!("datad-gossip-suite-{}-{number}", process::id())));
        for path in unused {
            match fs::create_dir(&path) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                made => return made.map(|()| Self(path)),
            }
        }
        unreachable!("there is always another number")
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Copies the folder as a kill would leave it now. Returns `None` if constant writes prevent a consistent snapshot.
    pub(super) fn crash_snapshot(&self) -> io::Result<Option<Self>> {
        for _ in 0..ATTEMPTS {
            let copy = Self::new()?;
            let before = files(&self.0);
            let copied = copy_into(&self.0, copy.path());
            if before.is_ok() && copied.is_ok() && before.ok() == files(&self.0).ok() {
                return Ok(Some(copy));
            }
        }
        Ok(None)
    }
}

impl Drop for TempFolder {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Detects file changes: the inode, size and timestamps.
#[cfg(unix)]
type Fingerprint = (u64, u64, [i64; 4]);
/// Detects file changes: the size and timestamps.
#[cfg(windows)]
type Fingerprint = [u64; 3];

#[cfg(unix)]
fn fingerprint(about: &fs::Metadata) -> Fingerprint {
    (about.ino(), about.len(), [about.mtime(), about.mtime_nsec(), about.ctime(), about.ctime_nsec()])
}

#[cfg(windows)]
fn fingerprint(about: &fs::Metadata) -> Fingerprint {
    [about.len(), about.creation_time(), about.last_write_time()]
}

fn files(folder: &Path) -> io::Result<BTreeMap<PathBuf, Fingerprint>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let about = entry.metadata()?;
        found.insert(entry.path(), fingerprint(&about));
        if about.is_dir() {
            found.extend(files(&entry.path())?);
        }
    }
    Ok(found)
}

fn copy_into(folder: &Path, copy: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        let from = entry.path();
        let to = copy.join(entry.file_name());
        if kind.is_dir() {
            fs::create_dir(&to)?;
            copy_into(&from, &to)?;
        } else if kind.is_symlink() {
            #[cfg(windows)]
            let symlink = if from.is_dir() { symlink_dir } else { symlink_file };
            symlink(fs::read_link(from)?, to)?;
        } else if kind.is_file() {
            fs::copy(from, to)?;
        }
        // Sockets and pipes end with their process.
    }
    Ok(())
}
