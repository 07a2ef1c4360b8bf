//! Changes keys on disk. Each change locks only its key, and runs to its end even if the caller is cancelled.

use std::{io, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};

use super::{
    directory::{self, MANIFEST},
    draft::Draft,
    read::Form,
    record,
    state::Cache,
};
use crate::{fs::PIECE_BYTES, providers::files::memory::cache_key};
use crate::{
    key::Key,
    provider::DataVersion,
    providers::{
        files::manifest::{Manifest, Object},
        parts::Written,
        versions::settle_version,
    },
};

/// The number of keys that are converted concurrently: enough to share syncs, without crowding out requests.
const CONVERSION_CONCURRENCY: usize = 8;
/// A larger manifest lists many objects, so the conversion need not parse it.
const SINGLE_MANIFEST_BYTES_MAX: u64 = 64 << 10;

impl Cache {
    /// Atomically and durably replaces the key of `manifest`. Its blobs come from `draft` or from the current copy.
    pub(crate) async fn commit(self: &Arc<Self>, draft: Draft, manifest: Manifest) -> io::Result<()> {
        self.change(&manifest.key.clone(), |cache, _| async move { cache.write(draft, manifest).await }).await
    }

    /// Rewrites the metadata of a key, unless its manifest has changed since `known`.
    pub(crate) async fn amend(self: &Arc<Self>, known: Arc<Manifest>, manifest: Manifest) -> io::Result<()> {
        let amended = self.change(&known.key, |cache, key| {
            let is_known = cache.memory.manifest(&key).is_some_and(|(kept, _)| Arc::ptr_eq(&kept, &known));
            async move { if is_known { cache.write(Draft::new(&cache.store), manifest).await } else { Ok(()) } }
        });
        amended.await
    }

    /// Records a new version of unchanged data.
    pub(crate) async fn renew(self: &Arc<Self>, key: &Key, version: DataVersion) -> io::Result<()> {
        let renewed = self.change(key, |cache, key| async move {
            cache.write_version(&key, version).await?;
            cache.forget(&key);
            Ok(())
        });
        renewed.await
    }

    /// Deletes `key` durably.
    pub(crate) async fn remove(self: &Arc<Self>, key: &Key) -> io::Result<()> {
        let removed = self.change(key, |cache, key| async move {
            // In the other order, a crash could uncover an outdated directory.
            cache.remove_directory(&key).await?;
            cache.journal.remove(&key).await?;
            cache.inventory.remove(&key);
            cache.forget(&key);
            Ok(())
        });
        removed.await
    }

    /// Enables records, and converts each directory that fits into one.
    ///
    /// # Errors
    /// Some keys could not be converted. They are still served.
    pub(crate) async fn convert(self: &Arc<Self>) -> io::Result<()> {
        self.journal.enable().await?;
        // A write that has already chosen the old form must end before the listing starts.
        for key in self.locks.in_use() {
            drop(self.locks.lock(&key).await);
        }
        let keys = self.store.keys(MANIFEST).filter_map(|key| std::future::ready(key.ok()));
        let convert = |key: Key| async move {
            self.change(&key, |cache, key| async move { cache.convert_key(&key).await }).await
        };
        let mut results = keys.map(convert).buffer_unordered(CONVERSION_CONCURRENCY).boxed();
        let mut converted = 0;
        let mut outcome = Ok(());
        while let Some(result) = results.next().await {
            match result {
                Ok(was_converted) => converted += u64::from(was_converted),
                // The scrubber replaces damaged copies.
                Err(error) if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::NotFound) => {}
                Err(error) => outcome = Err(error),
            }
        }
        if converted > 0 {
            tracing::info!(converted, "converted small files to the current storage format");
        }
        outcome
    }

    /// Returns whether there was anything to convert.
    async fn convert_key(&self, key: &Key) -> io::Result<bool> {
        let path = self.store.key_dir(key).join(MANIFEST);
        let file = self.store.durable.lookup(move |reads| reads.open(&path)).await?;
        if file.is_none_or(|file| file.length > SINGLE_MANIFEST_BYTES_MAX) {
            return Ok(false);
        }
        let manifest = self.load(key).await?.filter(|manifest| record::small_object(manifest).is_some());
        let Some(manifest) = manifest else { return Ok(false) };
        self.write(Draft::new(&self.store), manifest).await.map(|()| true)
    }

    /// Runs `change` in a task of its own, with `key` locked.
    async fn change<T, F>(self: &Arc<Self>, key: &Key, change: impl FnOnce(Arc<Self>, Key) -> F) -> io::Result<T>
    where
        T: Send + 'static,
        F: Future<Output = io::Result<T>> + Send + 'static,
    {
        let lock = self.locks.lock(key).await;
        let changed = change(self.clone(), key.clone());
        let cache = self.clone();
        let key = key.clone();
        let task = tokio::spawn(async move {
            let _lock = lock;
            changed.await.inspect_err(|_| cache.forget(&key))
        });
        task.await.map_err(io::Error::other)?
    }

    async fn write(&self, draft: Draft, manifest: Manifest) -> io::Result<()> {
        let manifest = if self.journal.is_enabled() && record::small_object(&manifest).is_some() {
            self.write_record(draft, manifest).await?
        } else {
            Box::pin(self.write_directory(draft, manifest)).await?
        };
        self.memory.replace(&manifest.key.clone(), Some(manifest));
        Ok(())
    }

    async fn write_record(&self, draft: Draft, mut manifest: Manifest) -> io::Result<Manifest> {
        let key = manifest.key.clone();
        let object = manifest.objects.get_mut("").expect("it fits into a record");
        let content = self.small_content(&key, object, &draft).await?;
        let is_download = draft.is_download;
        drop(draft);
        if object.sums.is_empty() {
            object.sums = Written::of(&content).sums;
        }
        let hash = cache_key(object).filter(|_| is_download && object.size <= PIECE_BYTES);
        let is_new = self.inventory.lacks(&key);
        self.inventory.insert(&key);
        self.journal.put(&key, record::encode(&manifest, &content)).await?;
        if let Some(hash) = hash {
            // Its client and its other owners read it next. The copy has no spare capacity.
            self.memory.note(hash, 0, &Bytes::copy_from_slice(&content));
        }
        if !is_new && let Err(error) = self.remove_directory(&key).await {
            tracing::warn!(%key, %error, "cannot delete a replaced copy; retrying at the next start");
        }
        Ok(manifest)
    }

    async fn write_directory(&self, draft: Draft, manifest: Manifest) -> io::Result<Manifest> {
        let key = manifest.key.clone();
        if let Form::Record(file) = self.form_of(&key).await?
            && let Some(old) = self.record(&key, file).await?
            && let Some(reused) = manifest.object_of(&old.manifest.objects[""].sha256)
            && !draft.has(&reused.sha256).await
        {
            draft.stage(&reused.sha256, self.small_content(&key, reused, &draft).await?).await?;
        }
        let store = self.store.clone();
        self.inventory.insert(&key);
        let staging = draft.into_staging().await?;
        let replace = move |_: &_| directory::replace(&store, staging, &manifest).map(|()| manifest);
        let manifest = self.store.durable.run(replace).await?;
        self.journal.remove(&key).await?;
        self.store.touch(&key).await;
        Ok(manifest)
    }

    async fn write_version(&self, key: &Key, version: DataVersion) -> io::Result<()> {
        let Form::Record(file) = self.form_of(key).await? else {
            let key_dir = self.store.key_dir(key);
            self.store.durable.run(move |durable| settle_version(durable, &key_dir, version)).await?;
            self.store.touch(key).await;
            return Ok(());
        };
        let record = self.record(key, file).await?.filter(|record| version.is_of(record.manifest.version()));
        let mut record = record.ok_or_else(|| io::Error::other(format!("{key} changed while it was updated")))?;
        if record.accepts_stamp {
            let path = record::path_of(&self.store, key);
            return self
                .store
                .durable
                .run(move |durable| durable.append_unsynced(&path, &record::stamp(version)))
                .await;
        }
        record.manifest.data = version;
        self.write(Draft::new(&self.store), record.manifest).await
    }

    /// Returns the verified content of a small object, from `draft` or from the current copy.
    async fn small_content(&self, key: &Key, object: &Object, draft: &Draft) -> io::Result<Bytes> {
        if let Some(content) = draft.buffered(&object.sha256) {
            return Ok(content);
        }
        let file = match draft.open(&object.sha256).await? {
            Some(file) => file,
            None => self.open(key, object).await?,
        };
        let content = file.bytes(0..object.size).try_collect::<Vec<_>>().await?.concat();
        if Written::of(&content).sha256 != object.sha256 {
            return Err(io::Error::new(io::ErrorKind::InvalidData, format!("the local copy of {key} is damaged")));
        }
        Ok(content.into())
    }

    async fn remove_directory(&self, key: &Key) -> io::Result<()> {
        let key_dir = self.store.key_dir(key);
        let exists = self.store.durable.lookup(move |reads| Ok(reads.open(&key_dir)?.is_some())).await?;
        if exists { self.store.remove(key).await } else { Ok(()) }
    }
}
