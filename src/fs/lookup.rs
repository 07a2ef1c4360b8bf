//! Reads that skip the blocking pool if the kernel has everything in its caches.
//!
//! A round trip to the pool costs more than reading a small file. So a lookup first runs on the calling thread, with system
//! calls that fail instead of waiting for the disk, and is repeated on the pool only if one does.
//!
//! **Reads first try the calling thread**, with system calls that fail rather than wait for the disk. That replaces a
//! cache of open files, which would use descriptors and hide deleted data.

use std::{io, ops::Range, path::Path};

use super::{files::Durable, reader::FileReader, system::OpenAs};

/// The read operations of a lookup.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reads<'a> {
    durable: &'a Durable,
    may_block: bool,
}

impl Durable {
    /// Runs `lookup`, possibly twice. It must pass on the errors of [`Reads`].
    pub(crate) async fn lookup<T: Send + 'static>(
        &self,
        lookup: impl Fn(Reads<'_>) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        if self.is_local {
            tokio::task::coop::consume_budget().await;
            match lookup(Reads { durable: self, may_block: false }) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return result,
            }
        }
        self.run(move |durable| lookup(durable.reads())).await
    }

    /// Returns whether a lookup completes at once if the kernel has its data cached.
    pub(crate) fn reads_inline(&self) -> bool {
        self.is_local
    }

    /// Returns the operations for a thread that may block.
    pub(crate) fn reads(&self) -> Reads<'_> {
        Reads { durable: self, may_block: true }
    }
}

impl Reads<'_> {
    /// Opens a file or folder, or returns `None` if it does not exist.
    pub(crate) fn open(self, path: &Path) -> io::Result<Option<FileReader>> {
        let system = self.durable.system();
        let opened = if self.may_block { system.open(path, OpenAs::Present) } else { system.open_cached(path) };
        match opened {
            Ok(file) => Ok(Some(FileReader { durable: self.durable.clone(), offset: 0, length: file.length()?, file })),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Reads all of `range`, or fails if the file is too short.
    pub(crate) fn read(self, reader: &FileReader, range: Range<u64>) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; usize::try_from(range.end - range.start).map_err(io::Error::other)?];
        let mut filled = 0;
        while filled < bytes.len() {
            let at = reader.offset + range.start + filled as u64;
            let rest = &mut bytes[filled..];
            let read = if self.may_block { reader.file.read(at, rest) } else { reader.file.read_cached(at, rest) };
            match read {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(bytes)
    }
}
