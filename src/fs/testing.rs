//! Test disks: a small tmpfs, and a file system with fault injection.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::SystemTime,
};

use futures::future::BoxFuture;

use super::{
    os::Os,
    system::{About, FileSystem, Listed, OpenAs, OpenFile, Space, Work},
};

/// A private tmpfs mount.
#[derive(Debug)]
pub(crate) struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    /// Mounts a file system of `kib` KiB. Prints a notice and returns `None` if mounting is not permitted.
    ///
    /// # Panics
    /// Mounting is permitted and fails.
    pub(crate) fn mount(kib: u64) -> Option<Self> {
        Self::mount_with(&format!("size={kib}k"))
    }

    /// Mounts a file system of `kib` KiB with `files` inodes, including the root.
    pub(crate) fn mount_for_files(kib: u64, files: u64) -> Option<Self> {
        Self::mount_with(&format!("size={kib}k,nr_inodes={files}"))
    }

    fn mount_with(options: &str) -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(dir.path()).output().unwrap();
        if mounted.status.success() {
            return Some(Self(dir));
        }
        let stderr = String::from_utf8_lossy(&mounted.stderr).to_lowercase();
        let forbidden = ["permission denied", "superuser", "not permitted"].iter().any(|why| stderr.contains(why));
        assert!(forbidden, "cannot mount a small disk: {stderr}");
        eprintln!("SKIPPED: a small disk needs permission to mount: {stderr}");
        None
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    /// Uses up all the space but `kib` KiB.
    pub(crate) fn fill_up_to(&self, kib: u64) {
        let found = rustix::fs::statvfs(self.path()).unwrap();
        let bytes = (found.f_bavail * found.f_frsize).saturating_sub(kib << 10);
        fs::write(self.path().join("ballast"), vec![0; usize::try_from(bytes).unwrap()]).unwrap();
    }

    /// Frees what [`Self::fill_up_to`] used.
    pub(crate) fn make_room(&self) {
        fs::remove_file(self.path().join("ballast")).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount even if files are still open.
        let _ = Command::new("umount").arg("--lazy").arg(self.path()).status();
    }
}

/// An injectable fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Every write fails.
    Write,
    /// One write is partial, and later ones fail.
    WriteHalf,
    /// Writes report success but lose data.
    WriteCut,
    /// Writes succeed, a few bytes at a time.
    WriteShort,
    /// Every sync fails.
    Sync,
    /// Every rename fails.
    Rename,
}

/// The machine's file system, which works until a test makes it fail.
#[derive(Debug)]
pub(crate) struct Faulty(Arc<State>);

#[derive(Debug)]
struct State {
    fault: Fault,
    failing: AtomicBool,
    began_to_write: AtomicBool,
    failed_opens: AtomicUsize,
}

impl Faulty {
    pub(crate) fn new(fault: Fault) -> Self {
        Self(Arc::new(State {
            fault,
            failing: AtomicBool::new(false),
            began_to_write: AtomicBool::new(false),
            failed_opens: AtomicUsize::new(0),
        }))
    }

    pub(crate) fn failed_opens(&self) -> usize {
        self.0.failed_opens.load(Ordering::SeqCst)
    }

    /// Enables the fault.
    pub(crate) fn begin(&self) {
        self.0.began_to_write.store(false, Ordering::SeqCst);
        self.0.failing.store(true, Ordering::SeqCst);
    }

    /// Disables the fault.
    pub(crate) fn end(&self) {
        self.0.failing.store(false, Ordering::SeqCst);
    }
}

impl State {
    fn fails(&self, fault: Fault) -> bool {
        self.fault == fault && self.failing.load(Ordering::SeqCst)
    }
}

impl FileSystem for Faulty {
    fn run(&self, work: Work) -> BoxFuture<'static, ()> {
        Os.run(work)
    }

    fn open(&self, path: &Path, how: OpenAs) -> io::Result<Arc<dyn OpenFile>> {
        let file = Os.open(path, how);
        self.0.failed_opens.fetch_add(file.is_err().into(), Ordering::SeqCst);
        Ok(Arc::new(FaultyFile { file: file?, state: self.0.clone() }))
    }

    fn about(&self, path: &Path) -> io::Result<About> {
        Os.about(path)
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<Listed>> {
        Os.list(folder)
    }

    fn create_folder(&self, path: &Path) -> io::Result<()> {
        Os.create_folder(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        if self.0.fails(Fault::Rename) { Err(io::Error::other("the medium failed")) } else { Os.rename(from, to) }
    }

    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        Os.exchange(one, other)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        Os.remove_file(path)
    }

    fn remove_folder(&self, path: &Path) -> io::Result<()> {
        Os.remove_folder(path)
    }

    fn touch(&self, path: &Path) -> io::Result<()> {
        Os.touch(path)
    }

    fn now(&self) -> SystemTime {
        Os.now()
    }

    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        Os.resolve(path)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        Os.space(path)
    }
}

#[derive(Debug)]
struct FaultyFile {
    file: Arc<dyn OpenFile>,
    state: Arc<State>,
}

impl OpenFile for FaultyFile {
    fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        let file = &self.file;
        let fails = |fault| self.state.fails(fault);
        let again = || self.state.began_to_write.swap(true, Ordering::SeqCst);
        if fails(Fault::Write) || (fails(Fault::WriteHalf) && again()) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if fails(Fault::WriteHalf) {
            return file.write(&bytes[..bytes.len().div_ceil(2)]);
        }
        if fails(Fault::WriteCut) {
            return file.write(&bytes[..bytes.len() / 2]).map(|_| bytes.len());
        }
        let length = if fails(Fault::WriteShort) { bytes.len().min(3) } else { bytes.len() };
        file.write(&bytes[..length])
    }

    fn read(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read(at, buffer)
    }

    fn sync(&self) -> io::Result<()> {
        if self.state.fails(Fault::Sync) { Err(io::Error::other("the medium failed")) } else { self.file.sync() }
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.file.truncate(length)
    }

    fn length(&self) -> io::Result<u64> {
        self.file.length()
    }
}
