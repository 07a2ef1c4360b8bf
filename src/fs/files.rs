//! Crash-safe operations on whole files.

use std::{
    ffi::OsString,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use tokio::sync::oneshot;

use super::{
    os::Os,
    system::{FileSystem, OpenAs, OpenFile},
};

/// Extra buffer space for reading past a file's reported length.
const READ_BEYOND: usize = 1 << 10;

/// From this number of files on, one sync of their file system is cheaper than one for each.
const BULK_SYNC_FILES_MIN: usize = 128;

/// Treats a missing file as success.
pub(crate) fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Runs `work` on the blocking pool. Dropping the future does not cancel it.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

/// A handle for durable file operations. Clones share the file system and the counters. Non-`async` methods block.
#[derive(Debug, Clone)]
pub(crate) struct Durable {
    system: Arc<dyn FileSystem>,
    pub(super) counts: Arc<Counts>,
    /// Whether lookups may start on the calling thread.
    pub(super) is_local: bool,
}

/// Counters of successful writes.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    appends: AtomicU64,
    replacements: AtomicU64,
    pub(super) files: AtomicU64,
    bytes: AtomicU64,
}

#[cfg(test)]
impl Counts {
    /// Returns the number of appends.
    pub(crate) fn appends(&self) -> u64 {
        self.appends.load(Ordering::Relaxed)
    }

    /// Returns the number of replaced files.
    pub(crate) fn replacements(&self) -> u64 {
        self.replacements.load(Ordering::Relaxed)
    }

    /// Returns the number of new files.
    pub(crate) fn files(&self) -> u64 {
        self.files.load(Ordering::Relaxed)
    }

    /// Returns the total bytes written.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

impl Default for Durable {
    fn default() -> Self {
        Self::on(Arc::new(Os))
    }
}

impl Durable {
    /// Creates a handle for the given file system.
    pub(crate) fn on(system: Arc<dyn FileSystem>) -> Self {
        Self { system, counts: Arc::default(), is_local: false }
    }

    /// Declares that the handle is used only below `root`, which makes lookups faster on a local file system.
    pub(crate) fn below(self, root: &Path) -> Self {
        Self { is_local: self.system.is_local(root), ..self }
    }

    #[cfg(test)]
    pub(crate) fn counts(&self) -> &Counts {
        &self.counts
    }

    /// Returns the file system, for operations that need no durability.
    pub(crate) fn system(&self) -> &dyn FileSystem {
        &*self.system
    }

    /// Runs blocking `work`. Dropping the future does not cancel it.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let durable = self.clone();
        let (done, outcome) = oneshot::channel();
        self.system
            .run(Box::new(move || {
                let _ = done.send(work(&durable));
            }))
            .await;
        outcome.await.map_err(|_| io::Error::other("a file operation panicked"))?
    }

    /// Reads a whole file.
    pub(crate) fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let file = self.system.open(path, OpenAs::Present)?;
        let mut bytes = Vec::new();
        let mut length = 0;
        loop {
            if length == bytes.len() {
                let known = usize::try_from(file.length()?).map_err(io::Error::other)?;
                bytes.resize(known.max(length) + READ_BEYOND, 0);
            }
            match file.read(length as u64, &mut bytes[length..]) {
                Ok(0) => break,
                Ok(read) => length += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        bytes.truncate(length);
        Ok(bytes)
    }

    /// Atomically creates or replaces a file.
    ///
    /// # Errors
    /// After an error or a crash, the file has either its old or its complete new content.
    pub(crate) fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let temporary = with_suffix(path, ".new");
        let written = self.write(&temporary, bytes).and_then(|()| self.verify(&temporary, bytes));
        if let Err(error) = written.and_then(|()| self.system.rename(&temporary, path)) {
            // Free the space, since the disk may be full.
            let _ = self.system.remove_file(&temporary);
            return Err(error);
        }
        self.sync(parent(path))?;
        self.acknowledge(&self.counts.replacements, bytes.len());
        Ok(())
    }

    /// Like [`Self::replace`], but without syncing: after a crash, the file may be old or corrupt.
    ///
    /// # Errors
    /// As [`Self::replace`].
    pub(crate) fn replace_soon(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let temporary = with_suffix(path, ".new");
        write_all(&*self.system.open(&temporary, OpenAs::Empty)?, bytes)?;
        self.system.rename(&temporary, path)
    }

    /// Appends to a file, creating it if necessary.
    ///
    /// # Errors
    /// The previous content is intact, but part of `bytes` may follow it. Replace the file before appending again.
    pub(crate) fn append(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let is_new = !self.exists(path)?;
        let file = self.system.open(path, OpenAs::Log)?;
        let length = file.length()?;
        let written = write_all(&*file, bytes);
        if let Err(error) = written.and_then(|()| finish(&*file, length + bytes.len() as u64)) {
            // Best effort: the caller must handle a torn write anyway.
            let _ = file.truncate(length).and_then(|()| file.sync());
            return Err(error);
        }
        if is_new {
            self.sync(parent(path))?;
        }
        self.acknowledge(&self.counts.appends, bytes.len());
        Ok(())
    }

    /// Like [`Self::append`], but without syncing.
    ///
    /// # Errors
    /// Part of `bytes` may have been written.
    pub(crate) fn append_unsynced(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let file = self.system.open(path, OpenAs::Log)?;
        let length = file.length()? + bytes.len() as u64;
        write_all(&*file, bytes)?;
        check_length(&*file, length)
    }

    /// Writes a file that has no readers yet. Its name is durable once its folder is synced.
    ///
    /// # Errors
    /// A partial file may remain.
    pub(crate) fn write_new(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.write(path, bytes)?;
        self.acknowledge(&self.counts.files, bytes.len());
        Ok(())
    }

    /// Renames a file durably.
    ///
    /// # Errors
    /// The rename may or may not have happened.
    pub(crate) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.system.rename(from, to)?;
        self.sync(parent(to))
    }

    /// Durably creates a folder and any missing parents.
    ///
    /// # Errors
    /// A file is in the way, or the disk is full. Some parents may have been created.
    pub(crate) fn create_folder(&self, path: &Path) -> io::Result<()> {
        use io::ErrorKind as K;
        self.system.create_folder(path)?;
        // Sync existing folders too: an earlier process may have died before doing so.
        for folder in path.ancestors().filter(|folder| folder.file_name().is_some()) {
            match self.sync(parent(folder)) {
                // This process cannot have created anything in such a folder.
                Err(error) if matches!(error.kind(), K::PermissionDenied | K::ReadOnlyFilesystem | K::InvalidInput) => {
                }
                synced => synced?,
            }
        }
        Ok(())
    }

    /// Syncs a file or folder, for example one that a subprocess wrote.
    ///
    /// # Errors
    /// The state on disk is unknown.
    pub(crate) fn sync(&self, path: &Path) -> io::Result<()> {
        self.system.open(path, OpenAs::Present)?.sync()
    }

    /// Syncs those of `paths` that exist. All must be on the file system of `root`.
    ///
    /// # Errors
    /// As [`Self::sync`].
    pub(crate) fn sync_many(&self, root: &Path, paths: &[&Path]) -> io::Result<()> {
        if self.is_local && paths.len() >= BULK_SYNC_FILES_MIN {
            match self.system.sync_file_system(root) {
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {}
                synced => return ignore_missing(synced),
            }
        }
        paths.iter().try_for_each(|path| ignore_missing(self.sync(path)))
    }

    /// Syncs a folder recursively.
    ///
    /// # Errors
    /// As [`Self::sync`].
    pub(crate) fn sync_tree(&self, path: &Path) -> io::Result<()> {
        for entry in self.system.list(path)? {
            let below = path.join(entry.name);
            if entry.is_folder { self.sync_tree(&below)? } else { self.sync(&below)? }
        }
        self.sync(path)
    }

    /// Returns whether `path` exists.
    pub(crate) fn exists(&self, path: &Path) -> io::Result<bool> {
        match self.system.about(path) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let file = self.system.open(path, OpenAs::Empty)?;
        write_all(&*file, bytes)?;
        finish(&*file, bytes.len() as u64)
    }

    fn verify(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let found = self.read(path)?;
        if found.len() != bytes.len() {
            return Err(length_mismatch(found.len() as u64, bytes.len() as u64));
        }
        if found == bytes { Ok(()) } else { Err(io::Error::other("the data read back differs from the data written")) }
    }

    pub(super) fn acknowledge(&self, what: &AtomicU64, bytes: usize) {
        what.fetch_add(1, Ordering::Relaxed);
        self.counts.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// Syncs a file and checks its length.
pub(super) fn finish(file: &dyn OpenFile, length: u64) -> io::Result<()> {
    file.sync()?;
    check_length(file, length)
}

fn check_length(file: &dyn OpenFile, length: u64) -> io::Result<()> {
    let found = file.length()?;
    if found == length { Ok(()) } else { Err(length_mismatch(found, length)) }
}

pub(super) fn write_all(file: &dyn OpenFile, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match file.write(bytes) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => bytes = &bytes[written..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Appends a suffix to the file name.
fn with_suffix(path: &Path, end: &str) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(end);
    name.into()
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn length_mismatch(found: u64, wanted: u64) -> io::Error {
    io::Error::new(io::ErrorKind::WriteZero, format!("the file has {found} bytes instead of {wanted}"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::fs::testing::{Fault, Faulty, SmallDisk};

    /// Returns a temporary folder and a file system with an injectable fault.
    fn failing(fault: Fault) -> (tempfile::TempDir, Arc<Faulty>, Durable) {
        let medium = Arc::new(Faulty::new(fault));
        (tempfile::tempdir().unwrap(), medium.clone(), Durable::on(medium))
    }

    #[test]
    fn a_replacement_that_fails_in_any_way_leaves_the_good_file_and_nothing_beside_it() {
        let large = vec![b'x'; 100];
        for fault in [Fault::Write, Fault::WriteHalf, Fault::WriteCut, Fault::Sync, Fault::Rename] {
            let (dir, medium, durable) = failing(fault);
            let path = dir.path().join("record");
            durable.replace(&path, b"good").unwrap();
            medium.begin();
            durable.replace(&path, &large).unwrap_err();
            assert_eq!(fs::read(&path).unwrap(), b"good", "{fault:?}");
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "{fault:?}");
            medium.end();
            durable.replace(&path, &large).unwrap();
            assert_eq!(fs::read(&path).unwrap(), large, "{fault:?}");
            assert_eq!(durable.counts().replacements(), 2);
        }
    }

    #[test]
    fn an_append_that_fails_is_not_acknowledged_and_leaves_what_was_there() {
        for fault in [Fault::Write, Fault::WriteHalf, Fault::WriteCut, Fault::Sync] {
            let (dir, medium, durable) = failing(fault);
            let path = dir.path().join("log");
            durable.append(&path, b"good").unwrap();
            medium.begin();
            durable.append(&path, b" bad").unwrap_err();
            medium.end();
            assert_eq!(fs::read(&path).unwrap(), b"good", "{fault:?}");
            durable.append(&path, b" again").unwrap();
            assert_eq!(fs::read(&path).unwrap(), b"good again", "{fault:?}");
            assert_eq!((durable.counts().appends(), durable.counts().bytes()), (2, 10));
        }
    }

    #[test]
    fn a_folder_is_made_with_those_above_it_once_their_names_are_durable() {
        let (dir, medium, durable) = failing(Fault::Sync);
        let path = dir.path().join("a/b");
        medium.begin();
        durable.create_folder(&path).unwrap_err();
        durable.create_folder(&path).unwrap_err();
        medium.end();
        durable.create_folder(&path).unwrap();
        assert!(path.is_dir());
    }

    #[test]
    fn a_medium_that_writes_in_small_pieces_gets_it_all() {
        let (dir, medium, durable) = failing(Fault::WriteShort);
        medium.begin();
        durable.append(&dir.path().join("log"), b"piece by piece").unwrap();
        durable.replace(&dir.path().join("record"), b"piece by piece").unwrap();
        for name in ["log", "record"] {
            assert_eq!(fs::read(dir.path().join(name)).unwrap(), b"piece by piece");
        }
    }

    #[test]
    fn a_full_disk_keeps_what_was_acknowledged_and_is_written_again_when_it_has_space() {
        let Some(disk) = SmallDisk::mount(256) else { return };
        let durable = Durable::default();
        let log = disk.path().join("log");
        let record = disk.path().join("record");
        durable.replace(&record, &[b'r'; 50_000]).unwrap();
        let line = [b'l'; 1_000];
        let refused = (0..1_000).map(|_| durable.append(&log, &line)).filter(Result::is_err).count();
        assert!(refused > 0, "the disk is full");
        let length = || usize::try_from(fs::metadata(&log).unwrap().len()).unwrap();
        assert_eq!(length(), line.len() * usize::try_from(durable.counts().appends()).unwrap());
        assert_eq!(durable.replace(&record, &[b'n'; 60_000]).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(fs::read(&record).unwrap(), [b'r'; 50_000]);

        fs::remove_file(&log).unwrap();
        durable.append(&log, &line).unwrap();
        durable.replace(&record, &[b'n'; 60_000]).unwrap();
        assert_eq!((length(), fs::read(&record).unwrap().len()), (line.len(), 60_000));
    }
}
