//! Chunked file reads.

use std::{io, ops::Range, path::PathBuf, sync::Arc};

use bytes::Bytes;
use futures::{Stream, stream};

use super::{
    files::Durable,
    system::{OpenAs, OpenFile},
};

/// The maximum chunk size.
pub(crate) const PIECE_BYTES: u64 = 128 << 10;

/// An open file. A handle; clones read independently of each other.
#[derive(Debug, Clone)]
pub(crate) struct FileReader {
    pub(super) durable: Durable,
    pub(super) file: Arc<dyn OpenFile>,
    /// Where position 0 is in the file.
    pub(super) offset: u64,
    /// The readable size when the file was opened.
    pub(crate) length: u64,
}

impl Durable {
    /// Opens a file for reading.
    pub(crate) async fn open(&self, path: PathBuf) -> io::Result<FileReader> {
        let opened = self.run(move |durable| {
            let file = durable.system().open(&path, OpenAs::Present)?;
            Ok((file.length()?, file))
        });
        let (length, file) = opened.await?;
        Ok(FileReader { durable: self.clone(), file, offset: 0, length })
    }
}

impl FileReader {
    /// Returns a reader for `length` bytes from `offset` on, or as many of them as exist.
    pub(crate) fn slice(self, offset: u64, length: u64) -> Self {
        Self { offset: self.offset + offset, length: length.min(self.length.saturating_sub(offset)), ..self }
    }

    /// Reads the first chunk of `range`.
    ///
    /// # Errors
    /// An I/O error, or the file is too short.
    pub(crate) async fn read(&self, range: Range<u64>) -> io::Result<Bytes> {
        let file = self.clone();
        let end = range.end.min(range.start + PIECE_BYTES);
        self.durable.lookup(move |reads| reads.read(&file, range.start..end).map(Bytes::from)).await
    }

    /// Streams `range` in chunks. Yields an error if the file is too short.
    pub(crate) fn bytes(self, range: Range<u64>) -> impl Stream<Item = io::Result<Bytes>> + Send {
        stream::try_unfold((self, range), |(file, range)| async move {
            if range.is_empty() {
                return Ok(None);
            }
            let bytes = file.read(range.clone()).await?;
            let rest = range.start + bytes.len() as u64..range.end;
            Ok(Some((bytes, (file, rest))))
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt;

    use super::*;

    #[tokio::test]
    async fn a_part_is_read_whole_and_a_file_that_is_too_short_ends_with_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let durable = Durable::default();
        let path = dir.path().join("file");
        let content: Vec<u8> = (0..300_000u32).map(|number| number as u8).collect();
        durable.write_new(&path, &content).unwrap();
        let file = durable.open(path.clone()).await.unwrap();
        assert_eq!(file.length, 300_000);
        let parts: Vec<Bytes> = file.clone().bytes(7..299_999).try_collect().await.unwrap();
        assert!(parts.len() > 1);
        assert_eq!(parts.concat(), &content[7..299_999]);
        let beyond: io::Result<Vec<Bytes>> = file.bytes(0..300_001).try_collect().await;
        assert_eq!(beyond.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
}
