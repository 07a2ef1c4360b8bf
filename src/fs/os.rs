//! The operating system's implementation of the file system interface.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use futures::future::BoxFuture;
#[cfg(unix)]
use rustix::fs::{
    AtFlags, CWD, RenameFlags, StatVfs, Timespec, Timestamps, UTIME_NOW, renameat_with, statvfs, utimensat,
};
use tokio::runtime::Handle;

use super::system::{About, FileSystem, Listed, OpenAs, OpenFile, Space, Work};
#[cfg(windows)]
use super::windows;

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

    #[cfg(unix)]
    fn open(&self, path: &Path, how: OpenAs) -> io::Result<Arc<dyn OpenFile>> {
        Ok(Arc::new(match how {
            OpenAs::Present => File::open(path)?,
            OpenAs::Empty => File::create(path)?,
            OpenAs::Log => OpenOptions::new().append(true).create(true).open(path)?,
        }))
    }

    #[cfg(windows)]
    fn open(&self, path: &Path, how: OpenAs) -> io::Result<Arc<dyn OpenFile>> {
        windows::open(path, how)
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

    /// Only the providers that need Unix call this.
    #[cfg(windows)]
    fn exchange(&self, _: &Path, _: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    #[cfg(unix)]
    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        Ok(renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE)?)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_folder(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    #[cfg(windows)]
    fn touch(&self, path: &Path) -> io::Result<()> {
        OpenOptions::new().write(true).open(path)?.set_modified(self.now())
    }

    #[cfg(unix)]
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

    /// Only the providers that need Unix call this.
    #[cfg(windows)]
    fn space(&self, _: &Path) -> io::Result<Space> {
        Err(io::ErrorKind::Unsupported.into())
    }

    #[cfg(unix)]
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

    #[cfg(windows)]
    fn read(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        std::os::windows::fs::FileExt::seek_read(self, buffer, at)
    }

    #[cfg(unix)]
    fn read(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        std::os::unix::fs::FileExt::read_at(self, buffer, at)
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
