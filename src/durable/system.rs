//! The file system interface, which the simulator and fault injection tests replace.

use std::{
    ffi::OsString,
    fmt,
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use futures::future::BoxFuture;
use rustix::fs::{
    AtFlags, CWD, RenameFlags, StatVfs, Timespec, Timestamps, UTIME_NOW, renameat_with, statvfs, utimensat,
};
use tokio::runtime::Handle;

/// Work that may block.
pub type Work = Box<dyn FnOnce() + Send>;

/// A file system. All methods except [`run`](FileSystem::run) block, and are called only inside it or before the node
/// starts. File content is durable once the file is synced, and a name once its folder is synced.
pub trait FileSystem: fmt::Debug + Send + Sync + 'static {
    /// Starts blocking `work` immediately. The future only waits for it; dropping the future does not cancel it.
    fn run(&self, work: Work) -> BoxFuture<'static, ()>;

    /// Opens a file, or a folder to sync it.
    ///
    /// # Errors
    /// The file does not exist or cannot be created.
    fn open(&self, path: &Path, how: OpenAs) -> io::Result<Arc<dyn OpenFile>>;

    /// Returns the metadata of a file or folder, following symlinks.
    ///
    /// # Errors
    /// The path does not exist.
    fn about(&self, path: &Path) -> io::Result<About>;

    /// Lists the regular files and subfolders of a folder.
    ///
    /// # Errors
    /// The path does not exist or is not a folder.
    fn list(&self, folder: &Path) -> io::Result<Vec<Listed>>;

    /// Creates a folder and any missing parents.
    ///
    /// # Errors
    /// A file is in the way, or the disk is full.
    fn create_folder(&self, path: &Path) -> io::Result<()>;

    /// Renames a file or folder, replacing an existing file.
    ///
    /// # Errors
    /// `from` does not exist, or `to` is a folder. Nothing was changed.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Atomically swaps two files or folders.
    ///
    /// # Errors
    /// One of them does not exist. Nothing was changed.
    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()>;

    /// Deletes a file.
    ///
    /// # Errors
    /// The file does not exist.
    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// Deletes a folder recursively.
    ///
    /// # Errors
    /// The folder does not exist, or was only partly deleted.
    fn remove_folder(&self, path: &Path) -> io::Result<()>;

    /// Sets a file's modification time to now.
    ///
    /// # Errors
    /// The file does not exist.
    fn touch(&self, path: &Path) -> io::Result<()>;

    /// Returns the current time of the clock used for modification times.
    fn now(&self) -> SystemTime;

    /// Returns the absolute path with symlinks resolved.
    ///
    /// # Errors
    /// The path does not exist.
    fn resolve(&self, path: &Path) -> io::Result<PathBuf>;

    /// Returns the usage of the file system that contains `path`.
    ///
    /// # Errors
    /// The path does not exist.
    fn space(&self, path: &Path) -> io::Result<Space>;

    /// Returns whether `path` is on a local file system that supports [`open_cached`](FileSystem::open_cached) and
    /// [`OpenFile::read_cached`]. Those, and [`OpenFile::length`], are then also called outside [`run`](FileSystem::run).
    fn is_local(&self, _path: &Path) -> bool {
        false
    }

    /// Opens a file for reading without waiting for the disk.
    ///
    /// # Errors
    /// `NotFound`, or `WouldBlock` if that is not possible.
    fn open_cached(&self, _path: &Path) -> io::Result<Arc<dyn OpenFile>> {
        Err(io::ErrorKind::WouldBlock.into())
    }

    /// Makes everything on the local file system of `path` durable.
    ///
    /// # Errors
    /// `Unsupported`, or the state on disk is unknown.
    fn sync_file_system(&self, _path: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// How a file is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenAs {
    /// Open an existing file for reading or syncing.
    Present,
    /// Create or truncate the file for writing.
    Empty,
    /// Open the file for appending, creating it if necessary.
    Log,
}

/// An open file or folder. It remains usable after being unlinked.
pub trait OpenFile: fmt::Debug + Send + Sync {
    /// Appends a prefix of `bytes`, and returns its length.
    ///
    /// # Errors
    /// An I/O error, such as a full disk.
    fn write(&self, bytes: &[u8]) -> io::Result<usize>;

    /// Reads into `buffer` at offset `at`, and returns the number of bytes, or 0 at the end of the file.
    ///
    /// # Errors
    /// An I/O error.
    fn read(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize>;

    /// Like [`read`](OpenFile::read), without waiting for the disk.
    ///
    /// # Errors
    /// `WouldBlock` if that is not possible.
    fn read_cached(&self, _at: u64, _buffer: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::WouldBlock.into())
    }

    /// Makes a file's content or a folder's entries durable.
    ///
    /// # Errors
    /// The state on disk is unknown.
    fn sync(&self) -> io::Result<()>;

    /// Truncates the file to `length` bytes.
    ///
    /// # Errors
    /// An I/O error.
    fn truncate(&self, length: u64) -> io::Result<()>;

    /// Returns the size in bytes.
    ///
    /// # Errors
    /// An I/O error.
    fn length(&self) -> io::Result<u64>;
}

/// The metadata of a file or folder. `Metadata` and `About` name the same type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct About {
    /// The size in bytes.
    pub length: u64,
    /// Whether it is a folder.
    pub is_folder: bool,
    /// The modification time.
    pub modified: SystemTime,
}

/// An entry of a folder. `DirEntry` and `Listed` name the same type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// The file name.
    pub name: OsString,
    /// Whether it is a folder.
    pub is_folder: bool,
}

/// The usage of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// Bytes in use.
    pub bytes_used: u64,
    /// Bytes available to unprivileged users.
    pub bytes_free: u64,
    /// Inodes in use, or 0 if the file system does not count them.
    pub files_used: u64,
    /// Free inodes.
    pub files_free: u64,
}

/// The real file system.
#[derive(Debug)]
pub(crate) struct Os;

impl FileSystem for Os {
    fn run(&self, work: Work) -> BoxFuture<'static, ()> {
        match Handle::try_current() {
            Ok(runtime) => {
                let begun = runtime.spawn_blocking(work);
                Box::pin(async move {
                    let _ = begun.await;
                })
            }
            Err(_) => {
                work();
                Box::pin(std::future::ready(()))
            }
        }
    }

    fn open(&self, path: &Path, how: OpenAs) -> io::Result<Arc<dyn OpenFile>> {
        Ok(Arc::new(match how {
            OpenAs::Present => File::open(path)?,
            OpenAs::Empty => File::create(path)?,
            OpenAs::Log => OpenOptions::new().append(true).create(true).open(path)?,
        }))
    }

    fn about(&self, path: &Path) -> io::Result<About> {
        let found = fs::metadata(path)?;
        Ok(About { length: found.len(), is_folder: found.is_dir(), modified: found.modified()? })
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<Listed>> {
        let mut listed = Vec::new();
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            let kind = entry.file_type()?;
            if kind.is_dir() || kind.is_file() {
                listed.push(Listed { name: entry.file_name(), is_folder: kind.is_dir() });
            }
        }
        Ok(listed)
    }

    fn create_folder(&self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        Ok(renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE)?)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_folder(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn touch(&self, path: &Path) -> io::Result<()> {
        let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
        let times = Timestamps { last_access: now, last_modification: now };
        Ok(utimensat(CWD, path, &times, AtFlags::empty())?)
    }

    #[expect(clippy::disallowed_methods, reason = "files are dated by this machine's clock")]
    fn now(&self) -> SystemTime {
        SystemTime::now()
    }

    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        path.canonicalize()
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        let StatVfs { f_blocks, f_bfree, f_bavail, f_frsize, f_files, f_ffree, f_favail, .. } = statvfs(path)?;
        let bytes = |blocks: u64| blocks.saturating_mul(f_frsize);
        Ok(Space {
            bytes_used: bytes(f_blocks.saturating_sub(f_bfree)),
            bytes_free: bytes(f_bavail),
            files_used: f_files.saturating_sub(f_ffree),
            files_free: f_favail,
        })
    }

    /// `open_cached` needs Linux 5.12. That implies a `syncfs` that reports errors, which came with 5.8.
    #[cfg(target_os = "linux")]
    fn is_local(&self, path: &Path) -> bool {
        /// ext4, XFS, Btrfs, F2FS and overlayfs. On a network file system, even a cached path may wait for the server.
        const LOCAL: [u32; 5] = [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010, 0x794c_7630];
        let is_listed = rustix::fs::statfs(path).is_ok_and(|found| LOCAL.contains(&(found.f_type as u32)));
        is_listed && self.open_cached(path).is_ok()
    }

    #[cfg(target_os = "linux")]
    fn open_cached(&self, path: &Path) -> io::Result<Arc<dyn OpenFile>> {
        use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK;
        match openat2(CWD, path, flags, Mode::empty(), ResolveFlags::CACHED) {
            Ok(file) => Ok(Arc::new(File::from(file))),
            Err(rustix::io::Errno::NOENT) => Err(io::ErrorKind::NotFound.into()),
            Err(_) => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    #[cfg(target_os = "linux")]
    fn sync_file_system(&self, path: &Path) -> io::Result<()> {
        let folder = File::open(path)?;
        rustix::fs::syncfs(&folder)?;
        // Flush the device once more: ext4 without a journal writes some metadata after the flush of `syncfs`.
        folder.sync_all()
    }
}

impl OpenFile for File {
    fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        let mut file = self;
        Write::write(&mut file, bytes)
    }

    fn read(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.read_at(buffer, at)
    }

    #[cfg(target_os = "linux")]
    fn read_cached(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let read =
            rustix::io::preadv2(self, &mut [io::IoSliceMut::new(buffer)], at, rustix::io::ReadWriteFlags::NOWAIT);
        // A blocking read reports real errors.
        read.map_err(|_| io::ErrorKind::WouldBlock.into())
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_all()
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.set_len(length)
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }
}
