//! Keeps a large body in an unnamed file, so that it can be read several times without staying in memory.

use std::{io, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream, stream::BoxStream};
use http_body::Frame;
use http_body_util::StreamBody;
use tracing::debug;

use crate::{
    fs::{FileReader, FileStream},
    provider::{Body, body, full},
    providers::key_store::KeyStore,
};

const WRITE_BYTES: usize = 256 << 10;

/// Bytes whose start may be in a file. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Spool {
    file: Option<FileReader>,
    file_bytes: usize,
    tail: Bytes,
}

/// Appends to a spool. If the disk fails or is full, the rest stays in memory.
pub(crate) struct SpoolWriter {
    /// `None` after a failure.
    store: Option<Arc<KeyStore>>,
    /// Up to this size, it uses no file.
    small_bytes: usize,
    file: Option<(FileStream, FileReader)>,
    file_bytes: usize,
    tail: Vec<u8>,
}

impl SpoolWriter {
    pub(crate) fn new(store: Option<Arc<KeyStore>>, small_bytes: usize) -> Self {
        Self { store, small_bytes, file: None, file_bytes: 0, tail: Vec::new() }
    }

    /// Returns whether further bytes can leave memory.
    #[cfg(feature = "git")]
    pub(crate) fn has_disk(&self) -> bool {
        self.store.is_some()
    }

    pub(crate) fn len(&self) -> usize {
        self.file_bytes + self.tail.len()
    }

    pub(crate) async fn write(&mut self, bytes: &[u8]) {
        for piece in bytes.chunks(WRITE_BYTES) {
            self.tail.extend_from_slice(piece);
            if self.len() > self.small_bytes
                && self.tail.len() >= WRITE_BYTES
                && let Err(error) = self.flush().await
            {
                debug!(%error, "cannot spool a body to the disk; keeping it in memory");
                self.store = None;
            }
        }
    }

    async fn flush(&mut self) -> io::Result<()> {
        let Some(store) = &self.store else { return Ok(()) };
        let (stream, _) = match &mut self.file {
            Some(file) => file,
            none => none.insert(store.durable.unnamed(store.unused("tmp")).await?),
        };
        for piece in self.tail.chunks(WRITE_BYTES) {
            stream.write(piece).await?;
        }
        stream.flush().await?;
        self.file_bytes += std::mem::take(&mut self.tail).len();
        Ok(())
    }

    pub(crate) fn finish(self) -> Spool {
        Spool { file: self.file.map(|(_, reader)| reader), file_bytes: self.file_bytes, tail: self.tail.into() }
    }
}

impl Spool {
    #[cfg(feature = "files")]
    pub(crate) fn in_memory(bytes: Vec<u8>) -> Self {
        Self { tail: bytes.into(), ..Self::default() }
    }

    pub(crate) fn len(&self) -> usize {
        self.file_bytes + self.tail.len()
    }

    pub(crate) fn into_chunks(self) -> BoxStream<'static, io::Result<Bytes>> {
        let tail = stream::iter([Ok(self.tail)]);
        match self.file {
            Some(file) => file.bytes(0..self.file_bytes as u64).chain(tail).boxed(),
            None => tail.boxed(),
        }
    }

    pub(crate) fn into_body(self) -> Body {
        if self.file.is_none() {
            full(self.tail)
        } else {
            body(StreamBody::new(self.into_chunks().map_ok(Frame::data)))
        }
    }

    pub(crate) async fn load(self) -> io::Result<Vec<u8>> {
        if self.file.is_none() {
            return Ok(self.tail.into());
        }
        let mut bytes = Vec::with_capacity(self.len());
        let mut chunks = self.into_chunks();
        while let Some(chunk) = chunks.try_next().await? {
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::{
        Durable,
        testing::{Fault, Faulty},
    };

    const SMALL_BYTES: usize = 1 << 20;

    fn writer_in(folder: &tempfile::TempDir, durable: Durable) -> SpoolWriter {
        SpoolWriter::new(Some(Arc::new(KeyStore::open_on(folder.path(), durable).unwrap())), SMALL_BYTES)
    }

    fn content(length: usize) -> Vec<u8> {
        b"0123456".repeat(length / 7)
    }

    #[tokio::test]
    async fn only_a_large_spool_leaves_memory() {
        let folder = tempfile::tempdir().unwrap();
        for (length, is_large) in [(0, false), (SMALL_BYTES, false), (3 * SMALL_BYTES, true)] {
            let mut writer = writer_in(&folder, Durable::default());
            writer.write(&content(length)).await;
            let spool = writer.finish();
            assert_eq!(spool.file.is_some(), is_large);
            assert!(!is_large || spool.tail.len() < WRITE_BYTES);
            assert!(spool.load().await.unwrap() == content(length), "{length}");
        }
    }

    #[tokio::test]
    async fn a_failing_disk_loses_no_byte() {
        for fault in [Fault::Write, Fault::WriteHalf] {
            let folder = tempfile::tempdir().unwrap();
            let disk = Arc::new(Faulty::new(fault));
            let mut writer = writer_in(&folder, Durable::on(disk.clone()));
            let half = content(2 * SMALL_BYTES);
            writer.write(&half).await;
            disk.begin();
            writer.write(&half).await;
            let spool = writer.finish();
            assert!(spool.file_bytes > 0 && spool.tail.len() > SMALL_BYTES, "{fault:?}");
            assert!(spool.load().await.unwrap() == half.repeat(2), "{fault:?}");
        }
    }
}
