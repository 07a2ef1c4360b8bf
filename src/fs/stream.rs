//! Streaming writes to a new file.
//!
//! Writes are buffered, so a small file is created, written, synced and renamed in one call to the blocking pool.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    files::{Durable, finish, write_all},
    reader::FileReader,
    system::{OpenAs, OpenFile},
};

/// The write buffer size.
const BUFFER_BYTES: usize = 256 << 10;

/// A file that is being written. If dropped before [`FileStream::finish`], it leaves part of a file
/// behind.
#[derive(Debug)]
pub(crate) struct FileStream {
    durable: Durable,
    path: PathBuf,
    file: Option<Arc<dyn OpenFile>>,
    buffer: Vec<u8>,
    length: u64,
}

impl Durable {
    /// Starts a streaming write to `path`.
    pub(crate) fn stream(&self, path: PathBuf) -> FileStream {
        FileStream { durable: self.clone(), path, file: None, buffer: Vec::new(), length: 0 }
    }
}

impl Durable {
    /// Creates an anonymous temporary file, and returns a writer and a reader. `path` is unlinked immediately.
    ///
    /// # Errors
    /// It cannot be created.
    pub(crate) async fn unnamed(&self, path: PathBuf) -> io::Result<(FileStream, FileReader)> {
        let named = path.clone();
        // One blocking call, so that cancellation cannot leave the file behind.
        let opened = self.run(move |durable| {
            let system = durable.system();
            let written = system.open(&named, OpenAs::Empty)?;
            let read = system.open(&named, OpenAs::Present);
            system.remove_file(&named)?;
            Ok((written, read?))
        });
        let (written, read) = opened.await?;
        let stream = FileStream { file: Some(written), ..self.stream(path) };
        Ok((stream, FileReader { durable: self.clone(), file: read, offset: 0, length: 0 }))
    }
}

impl FileStream {
    /// Appends `bytes`, without syncing.
    ///
    /// # Errors
    /// This write or an earlier buffered one failed. The file is unusable.
    pub(crate) async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.buffer.extend_from_slice(bytes);
        self.length += bytes.len() as u64;
        if self.buffer.len() < BUFFER_BYTES { Ok(()) } else { self.flush().await }
    }

    /// Returns the number of flushed bytes.
    pub(crate) fn readable(&self) -> u64 {
        self.length - self.buffer.len() as u64
    }

    /// Makes the buffered bytes visible to readers, without syncing.
    ///
    /// # Errors
    /// As [`FileStream::write`].
    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let path = self.path.clone();
        let file = self.file.take();
        let mut part = std::mem::take(&mut self.buffer);
        let written = self.durable.run(move |durable| {
            let file = file.map_or_else(|| durable.system().open(&path, OpenAs::Empty), Ok)?;
            write_all(&*file, &part)?;
            part.clear();
            Ok((file, part))
        });
        let (file, part) = written.await?;
        self.file = Some(file);
        self.buffer = part;
        Ok(())
    }

    /// Syncs the file and renames it to `to`. The caller must sync the folder to make the name durable.
    ///
    /// # Errors
    /// The file was not renamed, and a partial file may remain.
    pub(crate) async fn finish(self, to: &Path) -> io::Result<()> {
        let to = to.to_owned();
        let Self { durable, path, file, buffer, length } = self;
        let written = durable.run(move |durable| {
            let file = file.map_or_else(|| durable.system().open(&path, OpenAs::Empty), Ok)?;
            write_all(&*file, &buffer)?;
            finish(&*file, length)?;
            durable.system().rename(&path, &to)?;
            durable.acknowledge(&durable.counts.files, usize::try_from(length).unwrap_or(usize::MAX));
            Ok(())
        });
        written.await
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::fs::testing::{Fault, Faulty};

    async fn written(durable: &Durable, dir: &Path, parts: usize) -> io::Result<()> {
        let mut stream = durable.stream(dir.join("part"));
        for _ in 0..parts {
            stream.write(&[b'x'; 100_000]).await?;
        }
        stream.finish(&dir.join("whole")).await
    }

    #[tokio::test]
    async fn small_and_large_files_arrive_whole() {
        for parts in [0, 1, 3, 12] {
            let dir = tempfile::tempdir().unwrap();
            let durable = Durable::default();
            written(&durable, dir.path(), parts).await.unwrap();
            assert_eq!(fs::read(dir.path().join("whole")).unwrap(), vec![b'x'; parts * 100_000]);
            assert_eq!((durable.counts().files(), durable.counts().bytes()), (1, parts as u64 * 100_000));
        }
    }

    #[tokio::test]
    async fn a_file_that_cannot_be_written_whole_never_has_its_name() {
        for fault in [Fault::Write, Fault::WriteHalf, Fault::WriteCut, Fault::Sync, Fault::Rename] {
            for parts in [1, 12] {
                let dir = tempfile::tempdir().unwrap();
                let medium = Arc::new(Faulty::new(fault));
                let durable = Durable::on(medium.clone());
                medium.begin();
                written(&durable, dir.path(), parts).await.unwrap_err();
                assert!(!dir.path().join("whole").exists(), "{fault:?}");
                assert_eq!(durable.counts().files(), 0);
            }
        }
    }
}
