//! Looks up keys and blobs, whichever form they have.
//!
//! A conversion creates the record before it deletes the directory. So a lookup that misses both tries the record again.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::UNIX_EPOCH,
};

use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};

use super::{
    directory::{self, CONTENTS, MANIFEST},
    record::{self, Record},
    state::Cache,
};
use crate::{
    fs::{Durable, FileReader},
    key::Key,
    provider::{DataVersion, ProviderError},
    providers::files::manifest::{Manifest, Object},
};

/// The number of shards that are scanned concurrently, to keep the disk's queue full.
const SCAN_CONCURRENCY: usize = 8;

/// How a key is stored.
pub(super) enum Form {
    Record(FileReader),
    Directory,
    Absent,
}

impl Cache {
    pub(super) async fn form_of(&self, key: &Key) -> io::Result<Form> {
        if self.inventory.lacks(key) {
            return Ok(Form::Absent);
        }
        let key_dir = self.store.key_dir(key);
        let path = key_dir.with_extension(record::EXTENSION);
        let form = self.store.durable.lookup(move |reads| {
            Ok(match reads.open(&path)? {
                Some(file) => Form::Record(file),
                None if reads.open(&key_dir.join(MANIFEST))?.is_some() => Form::Directory,
                None => reads.open(&path)?.map_or(Form::Absent, Form::Record),
            })
        });
        form.await
    }

    /// Asks the file system whether it has `key`, intact or not.
    pub(crate) async fn exists(&self, key: &Key) -> io::Result<bool> {
        let exists = !matches!(self.form_of(key).await?, Form::Absent);
        if !exists {
            self.forget(key);
        }
        Ok(exists)
    }

    /// Returns the manifest of `key`, or `None` if it is absent or invalid.
    pub(crate) async fn manifest(&self, key: &Key) -> io::Result<Option<Arc<Manifest>>> {
        match self.memory.manifest(key) {
            Some((manifest, true)) => Ok(Some(manifest)),
            _ => Box::pin(self.reload(key)).await,
        }
    }

    async fn reload(&self, key: &Key) -> io::Result<Option<Arc<Manifest>>> {
        let changes = self.memory.changes(key);
        let manifest = match self.memory.manifest(key) {
            Some((manifest, _)) => self.exists(key).await?.then_some(manifest),
            None => self.load(key).await?.map(Arc::new),
        };
        Ok(manifest.inspect(|manifest| self.memory.keep(key, manifest, changes)))
    }

    /// Reads the manifest of `key` from disk.
    pub(super) async fn load(&self, key: &Key) -> io::Result<Option<Manifest>> {
        let mut form = self.form_of(key).await?;
        let mut manifest = None;
        if matches!(form, Form::Directory) {
            manifest = directory::read(&self.store, key).await?;
            form = self.form_of(key).await?;
        }
        match form {
            Form::Record(file) => Ok(self.record(key, file).await?.map(|record| record.manifest)),
            Form::Directory => Ok(manifest),
            Form::Absent => Ok(None),
        }
    }

    pub(super) async fn record(&self, key: &Key, file: FileReader) -> io::Result<Option<Record>> {
        let record = self.store.durable.lookup(move |reads| record::read(reads, &file)).await?;
        let record = record.filter(|record| record.manifest.key == *key);
        if record.is_none() {
            tracing::warn!(%key, reason = "its record is damaged", "unusable local copy");
        }
        Ok(record)
    }

    /// Drops the manifest of `key` from memory.
    pub(crate) fn forget(&self, key: &Key) {
        self.memory.replace(key, None);
    }

    /// Returns the version of `key`, or `None` if it is not held.
    pub(crate) async fn version(&self, key: &Key) -> io::Result<Option<DataVersion>> {
        if let Some((manifest, true)) = self.memory.manifest(key) {
            return Ok(Some(manifest.data));
        }
        // The scan at startup asks for every key, so avoid large manifests and bypass the memory cache.
        match self.form_of(key).await? {
            Form::Record(file) => Ok(self.record(key, file).await?.map(|record| record.manifest.data)),
            Form::Directory => match self.store.settled_version(key).await {
                Some(version) => Ok(Some(version)),
                None => Ok(self.load(key).await?.map(|manifest| manifest.data)),
            },
            Form::Absent => Ok(None),
        }
    }

    /// Returns when `key` was last updated, in milliseconds since the Unix epoch.
    pub(crate) async fn updated_ms(&self, key: &Key) -> Option<u64> {
        let path = record::path_of(&self.store, key);
        match self.store.durable.run(move |durable| durable.system().about(&path)).await {
            Ok(about) => about.modified.duration_since(UNIX_EPOCH).ok()?.as_millis().try_into().ok(),
            Err(_) => self.store.touched_ms(key).await,
        }
    }

    /// Opens the content of `object`. Fails with `NotFound` if an update has replaced it.
    pub(crate) async fn open(&self, key: &Key, object: &Object) -> io::Result<FileReader> {
        let key_dir = self.store.key_dir(key);
        let sha256 = object.sha256.clone();
        let size = object.size;
        let path = key_dir.with_extension(record::EXTENSION);
        let opened = self.store.durable.lookup(move |reads| {
            let in_record = || record::open_content(reads, &path, &sha256, size).transpose();
            let in_directory = || reads.open(&key_dir.join(CONTENTS).join(&sha256)).transpose();
            in_record().or_else(in_directory).or_else(in_record).unwrap_or_else(|| Err(io::ErrorKind::NotFound.into()))
        });
        match opened.await? {
            file if file.length == size => Ok(file),
            _ => Err(io::Error::new(io::ErrorKind::InvalidData, "a cached file has the wrong size")),
        }
    }

    /// Returns the hashes of the blobs that exist with the right size.
    pub(crate) async fn contents(&self, key: &Key, manifest: &Arc<Manifest>) -> io::Result<BTreeSet<String>> {
        if let Some(object) = record::small_object(manifest) {
            return Ok(self.open(key, object).await.iter().map(|_| object.sha256.clone()).collect());
        }
        let dir = self.store.key_dir(key).join(CONTENTS);
        let manifest = Arc::clone(manifest);
        let found = self.store.durable.run(move |durable| {
            let about = |sha256: &String| durable.system().about(&dir.join(sha256));
            let whole = |object: &&Object| about(&object.sha256).is_ok_and(|found| found.length == object.size);
            Ok(manifest.objects.values().filter(whole).map(|object| object.sha256.clone()).collect())
        });
        found.await
    }

    /// Streams all keys. Directories come first, so that a concurrent conversion hides none.
    pub(crate) fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
        let directories = self.store.keys(MANIFEST).try_filter_map(move |key| async move {
            self.inventory.insert(&key);
            Ok(matches!(self.form_of(&key).await?, Form::Directory).then_some(key))
        });
        let scan = move |shard: PathBuf| self.store.durable.run(move |durable| records_in(durable, &shard));
        let shards = self.store.shards().map_ok(scan).try_buffered(SCAN_CONCURRENCY);
        let records = shards.flat_map(|keys| stream::iter(keys.unwrap_or_else(|error| vec![Err(error)])));
        let mut all = directories.chain(records.map_err(ProviderError::from)).boxed();
        let mut has_failed = false;
        let recorded = stream::poll_fn(move |context| {
            let next = std::task::ready!(all.poll_next_unpin(context));
            match &next {
                Some(Ok(key)) => self.inventory.insert(key),
                Some(Err(_)) => has_failed = true,
                None if has_failed => {}
                None => self.inventory.complete(),
            }
            next.into()
        });
        recorded.boxed()
    }
}

/// Reads the key of each record in `shard`. Blocks.
fn records_in(durable: &Durable, shard: &Path) -> io::Result<Vec<io::Result<Key>>> {
    let key_in = |path: PathBuf| -> io::Result<Option<Key>> {
        let Some(file) = durable.reads().open(&path)? else { return Ok(None) };
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, format!("{} is damaged", path.display()));
        Ok(Some(record::read(durable.reads(), &file)?.ok_or_else(damaged)?.manifest.key))
    };
    let paths = durable.system().list(shard)?.into_iter().map(|entry| shard.join(entry.name));
    let records = paths.filter(|path| path.extension().is_some_and(|extension| extension == record::EXTENSION));
    Ok(records.filter_map(|path| key_in(path).transpose()).collect())
}
