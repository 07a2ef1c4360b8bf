//! The file system interface, which the simulator and fault injection tests replace.

use std::{
    ffi::OsString,
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use futures::future::BoxFuture;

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
