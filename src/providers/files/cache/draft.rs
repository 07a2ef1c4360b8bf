//! The blobs of a running update. The first small one stays in memory, so most updates need no staging directory.

use std::{
    io,
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use tokio::sync::OnceCell;

use super::{directory::CONTENTS, record::CONTENT_BYTES_MAX};
use crate::{
    fs::FileReader,
    key::Key,
    provider::UpdateError,
    providers::{
        key_store::{KeyStore, StagingDir},
        parts::{Entry, Expected, Written, write},
    },
};

/// Verified blobs that are not committed yet. Dropping the draft deletes them.
pub(crate) struct Draft {
    /// The first finished download, which clients can read until the commit ends.
    pub(crate) download: OnceLock<(Key, Entry)>,
    /// Whether it comes from the origin.
    pub(crate) is_download: bool,
    store: Arc<KeyStore>,
    /// A hash and its content.
    buffered: OnceLock<(String, Bytes)>,
    staging: OnceCell<StagingDir>,
    writes: AtomicU64,
}

impl Draft {
    pub(crate) fn new(store: &Arc<KeyStore>) -> Self {
        let (download, buffered, staging, writes) = Default::default();
        Self { download, is_download: false, store: store.clone(), buffered, staging, writes }
    }

    /// Returns a blob if it is in memory.
    pub(crate) fn buffered(&self, sha256: &str) -> Option<Bytes> {
        self.buffered.get().filter(|(hash, _)| hash == sha256).map(|(_, content)| content.clone())
    }

    /// Returns whether the draft already has this blob.
    pub(crate) async fn has(&self, sha256: &str) -> bool {
        self.buffered(sha256).is_some() || matches!(self.open(sha256).await, Ok(Some(_)))
    }

    /// Opens a blob if it is in the staging directory.
    pub(super) async fn open(&self, sha256: &str) -> io::Result<Option<FileReader>> {
        let Some(path) = self.staging.get().map(|staging| blob_path(staging, sha256)) else { return Ok(None) };
        self.store.durable.lookup(move |reads| reads.open(&path)).await
    }

    /// Receives and verifies a blob. `incoming` is told the progress.
    ///
    /// # Errors
    /// The stream is interrupted, its size or hash is wrong, or the disk fails.
    pub(crate) async fn write<S>(
        &self,
        mut bytes: S,
        expected: Expected<'_>,
        incoming: Option<&Entry>,
    ) -> Result<Written, UpdateError>
    where
        S: Stream<Item = Result<Bytes, UpdateError>> + Unpin,
    {
        let number = self.writes.fetch_add(1, Ordering::Relaxed);
        let size = expected.size;
        let mut buffer = Vec::new();
        while number == 0 && size.unwrap_or(0).max(buffer.len() as u64) <= CONTENT_BYTES_MAX {
            let Some(chunk) = bytes.try_next().await? else {
                let written = Written::of(&buffer).verify(expected)?;
                self.buffered.get_or_init(|| (written.sha256.clone(), buffer.into()));
                if let Some(incoming) = incoming {
                    incoming.verified();
                }
                return Ok(written);
            };
            buffer.reserve((size.unwrap_or(0) as usize).saturating_sub(buffer.len()));
            buffer.extend_from_slice(&chunk);
            if let Some(incoming) = incoming.filter(|_| size.is_none_or(|size| buffer.len() as u64 <= size)) {
                incoming.buffered(&chunk);
            }
        }
        let staging = self.staging().await?;
        let part = staging.path().join(format!("part-{number}"));
        let bytes = stream::iter([Ok(buffer.into())]).chain(bytes);
        Box::pin(write(&self.store.durable, part, |sha256| blob_path(staging, sha256), bytes, expected, incoming)).await
    }

    /// Writes a blob to the staging directory.
    pub(super) async fn stage(&self, sha256: &str, content: Bytes) -> io::Result<()> {
        let path = blob_path(self.staging().await?, sha256);
        self.store.durable.run(move |durable| durable.write_new(&path, &content)).await
    }

    /// Returns a staging directory with all blobs.
    pub(super) async fn into_staging(self) -> io::Result<StagingDir> {
        self.staging().await?;
        if let Some((sha256, content)) = self.buffered.get()
            && self.open(sha256).await?.is_none()
        {
            self.stage(sha256, content.clone()).await?;
        }
        Ok(self.staging.into_inner().expect("it was just created"))
    }

    async fn staging(&self) -> io::Result<&StagingDir> {
        let store = self.store.clone();
        let create = self.store.durable.run(move |durable| {
            let staging = store.staging()?;
            durable.system().create_folder(&staging.path().join(CONTENTS))?;
            Ok(staging)
        });
        self.staging.get_or_try_init(|| create).await
    }
}

fn blob_path(staging: &StagingDir, sha256: &str) -> PathBuf {
    staging.path().join(CONTENTS).join(sha256)
}
