//! The disk cache: one directory per key, with a manifest and the blobs that it refers to.
//!
//! ```text
//! KEY_DIR/manifest.json          the objects of the key
//! KEY_DIR/contents/<sha256>      their contents
//! ```
//!
//! Blobs are immutable. An update writes and syncs the new ones, replaces the manifest by a rename, and then deletes
//! unreferenced blobs. A reader with the old manifest either has its file open already, or finds it gone and reloads
//! the manifest.

use std::{
    collections::BTreeSet,
    io,
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use futures::Stream;

use super::{
    manifest::{Manifest, Object},
    memory::Memory,
};
use crate::{
    durable::{Durable, FileReader, Listed},
    key::Key,
    provider::{DataVersion, UpdateError},
    providers::{
        key_store::{KeyStore, StagingDir},
        parts::{Entry, Expected, Written, write},
        versions::{announce_version, settle_version, write_version},
    },
};

/// The file whose presence makes a key directory complete.
pub(crate) const MANIFEST: &str = "manifest.json";
const CONTENTS: &str = "contents";

/// The local copies of all keys.
#[derive(Debug)]
pub(crate) struct Cache {
    pub(crate) store: KeyStore,
    pub(super) memory: Arc<Memory>,
    /// Serializes commits, which continue even if their update is cancelled.
    commits: Mutex<()>,
}

impl Cache {
    pub(crate) fn new(store: KeyStore) -> Self {
        Self { store, memory: Arc::default(), commits: Mutex::default() }
    }

    /// Returns the manifest of `key`, or `None` if it is absent or invalid.
    pub(crate) async fn manifest(&self, key: &Key) -> io::Result<Option<Arc<Manifest>>> {
        let changes = self.memory.changes();
        match self.memory.manifest(key) {
            Some((manifest, true)) => return Ok(Some(manifest)),
            Some((manifest, false)) if self.store.holds(key, MANIFEST).await? => {
                self.memory.keep(key, &manifest, changes);
                return Ok(Some(manifest));
            }
            Some(_) => self.forget(key),
            None => {}
        }
        let path = self.store.key_dir(key).join(MANIFEST);
        let bytes = match self.store.durable.run(move |durable| durable.read(&path)).await {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        match Manifest::parse(&bytes, key) {
            Ok(mut manifest) => {
                let version = self.store.version(key, async { Ok(manifest.version()) }).await;
                manifest.data = version.ok().flatten().unwrap_or_default();
                let manifest = Arc::new(manifest);
                self.memory.keep(key, &manifest, changes);
                Ok(Some(manifest))
            }
            Err(reason) => {
                tracing::warn!(%key, %reason, "the local copy cannot be used");
                Ok(None)
            }
        }
    }

    /// Drops the manifest of `key` from memory.
    pub(crate) fn forget(&self, key: &Key) {
        self.memory.replace(key, None);
    }

    /// Opens a blob.
    pub(crate) async fn open(&self, key: &Key, sha256: &str) -> io::Result<FileReader> {
        self.store.durable.open(self.store.key_dir(key).join(CONTENTS).join(sha256)).await
    }

    /// Returns the hashes of the blobs that exist with the right size.
    pub(crate) async fn contents(&self, key: &Key, manifest: &Arc<Manifest>) -> io::Result<BTreeSet<String>> {
        let (dir, manifest) = (self.store.key_dir(key).join(CONTENTS), Arc::clone(manifest));
        let found = self.store.durable.run(move |durable| {
            let about = |sha256: &String| durable.system().about(&dir.join(sha256));
            let whole = |object: &&Object| about(&object.sha256).is_ok_and(|found| found.length == object.size);
            Ok(manifest.objects.values().filter(whole).map(|object| object.sha256.clone()).collect())
        });
        found.await
    }

    /// Begins an update.
    pub(crate) fn draft(&self) -> io::Result<Draft> {
        let staging = self.store.staging()?;
        let durable = self.store.durable.clone();
        durable.system().create_folder(&staging.path().join(CONTENTS))?;
        Ok(Draft { staging, durable, parts: AtomicU64::new(0) })
    }

    /// Atomically and durably replaces the manifest of `key`, adding the blobs of `draft`.
    pub(crate) async fn commit(
        self: &Arc<Self>,
        key: &Key,
        draft: Draft,
        mut manifest: Manifest,
        version: DataVersion,
    ) -> io::Result<()> {
        manifest.data = version;
        let (cache, key) = (Arc::clone(self), key.clone());
        let committed = self.store.durable.run(move |_| {
            let _one_at_a_time = cache.commits.lock().map_err(|_| io::Error::other("an earlier commit panicked"))?;
            cache.replace(&key, draft.staging, &manifest, version)?;
            cache.memory.replace(&key, Some(manifest));
            Ok(())
        });
        committed.await
    }

    /// Rewrites the metadata of `key`, unless its manifest has changed since `known`.
    pub(crate) async fn amend(
        self: &Arc<Self>,
        key: &Key,
        known: &Arc<Manifest>,
        manifest: Manifest,
    ) -> io::Result<()> {
        let (cache, key, known) = (Arc::clone(self), key.clone(), Arc::clone(known));
        let amended = self.store.durable.run(move |durable| {
            let _one_at_a_time = cache.commits.lock().map_err(|_| io::Error::other("an earlier commit panicked"))?;
            let is_known = cache.memory.manifest(&key).is_some_and(|(kept, _)| Arc::ptr_eq(&kept, &known));
            if is_known {
                durable.replace(&cache.store.key_dir(&key).join(MANIFEST), &manifest.to_bytes())?;
                cache.memory.replace(&key, Some(manifest));
            }
            Ok(())
        });
        amended.await
    }

    fn replace(&self, key: &Key, draft: StagingDir, manifest: &Manifest, version: DataVersion) -> io::Result<()> {
        let (key_dir, fresh, durable) = (self.store.key_dir(key), draft.path().join(CONTENTS), &self.store.durable);
        let (files, held) = (durable.system(), key_dir.join(CONTENTS));
        let is_there = |path: PathBuf| files.about(&path).is_ok();
        let named: BTreeSet<&str> = manifest.objects.values().map(|object| object.sha256.as_str()).collect();
        if let Some(lost) = named.iter().find(|name| !is_there(fresh.join(name)) && !is_there(held.join(name))) {
            return Err(io::Error::other(format!("{key} changed while it was updated: {lost} is gone")));
        }
        durable.write_new(&draft.path().join(MANIFEST), &manifest.to_bytes())?;
        if !is_there(key_dir.join(MANIFEST)) {
            write_version(durable, draft.path(), version)?;
            return self.store.publish(key, draft);
        }
        files.create_folder(&held)?;
        for Listed { name, .. } in files.list(&fresh)? {
            files.rename(&fresh.join(&name), &held.join(&name))?;
        }
        durable.sync(&held)?;
        announce_version(durable, &key_dir, version)?;
        durable.rename(&draft.path().join(MANIFEST), &key_dir.join(MANIFEST))?;
        settle_version(durable, &key_dir, version)?;
        for Listed { name, .. } in files.list(&held)? {
            if name.to_str().is_none_or(|name| !named.contains(name)) {
                files.remove_file(&held.join(name))?;
            }
        }
        Ok(())
    }

    /// Deletes `key`.
    pub(crate) async fn remove(&self, key: &Key) -> io::Result<()> {
        self.forget(key);
        let outcome = self.store.remove(key).await;
        self.forget(key);
        outcome
    }
}

/// The blobs of an update in progress. Dropping it deletes them.
#[derive(Debug)]
pub(crate) struct Draft {
    staging: StagingDir,
    durable: Durable,
    parts: AtomicU64,
}

impl Draft {
    /// Returns whether the draft already has this blob.
    pub(crate) fn has(&self, sha256: &str) -> bool {
        self.durable.system().about(&self.content(sha256)).is_ok()
    }

    fn content(&self, sha256: &str) -> PathBuf {
        self.staging.path().join(CONTENTS).join(sha256)
    }

    /// Writes a blob durably, as [`write`] does.
    ///
    /// # Errors
    /// The stream is interrupted, its size or hash is wrong, or the disk fails.
    pub(crate) async fn write<S>(
        &self,
        bytes: S,
        expected: Expected<'_>,
        incoming: Option<&Entry<'_>>,
    ) -> Result<Written, UpdateError>
    where
        S: Stream<Item = Result<Bytes, UpdateError>> + Unpin,
    {
        let part = self.staging.path().join(format!("part-{}", self.parts.fetch_add(1, Ordering::Relaxed)));
        write(&self.durable, part, |sha256| self.content(sha256), bytes, expected, incoming).await
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, fs, path::Path};

    use futures::stream;
    use sha2::{Digest, Sha256};

    use super::*;
    use crate::{
        durable::testing::{Fault, Faulty, SmallDisk},
        providers::testing::{alone, key},
    };

    /// Writes `text` as the only object of `name`.
    async fn put(cache: &Arc<Cache>, name: &str, text: &[u8]) -> Result<(), UpdateError> {
        let draft = cache.draft()?;
        let size = text.len() as u64;
        let parts: Vec<_> = text.chunks(60_000).map(|part| Ok(Bytes::copy_from_slice(part))).collect();
        let Written { sha256, sums, .. } =
            draft.write(stream::iter(parts), Expected { size: Some(size), sha256: None }, None).await?;
        let (content_type, validator) = ("text/plain".to_owned(), String::new());
        let object = Object { size, sha256, modified: 0, content_type, validator, sums, headers: BTreeMap::new() };
        let manifest = Manifest::new(key(name), [(String::new(), object)].into());
        let version = alone().version(manifest.version());
        Ok(cache.commit(&key(name), draft, manifest, version).await?)
    }

    /// What a process that starts now finds for `name`: `None`, or the complete text.
    async fn found(root: &Path, name: &str) -> Option<Vec<u8>> {
        let cache = Cache::new(KeyStore::open(root).unwrap());
        let manifest = cache.manifest(&key(name)).await.unwrap()?;
        let object = &manifest.objects[""];
        let text = fs::read(cache.store.key_dir(&key(name)).join(CONTENTS).join(&object.sha256)).unwrap();
        assert_eq!(hex::encode(Sha256::digest(&text)), object.sha256, "{name} is whole");
        Some(text)
    }

    #[tokio::test]
    async fn a_full_disk_keeps_its_contents_whole_and_accepts_more_when_there_is_space() {
        let Some(disk) = SmallDisk::mount(4 << 10) else { return };
        let root = disk.path().join("files");
        let cache = Arc::new(Cache::new(KeyStore::open(&root).unwrap()));
        put(&cache, "old", b"old").await.unwrap();
        disk.fill_up_to(400);
        for (name, bytes) in [("old", 500_000), ("old", 3_000_000), ("new", 390 << 10), ("new", 3_000_000)] {
            let error = put(&cache, name, &vec![b'x'; bytes]).await;
            if let Err(error) = error {
                assert!(matches!(error, UpdateError::NoRoom(_)), "{error:?}");
            } else {
                assert_eq!((name, found(&root, name).await.map(|text| text.len())), ("new", Some(bytes)));
            }
        }
        assert_eq!(found(&root, "old").await.unwrap(), b"old");
        disk.make_room();
        put(&cache, "old", &vec![b'x'; 500_000]).await.unwrap();
        assert_eq!(found(&root, "old").await.unwrap().len(), 500_000);
    }

    #[tokio::test]
    async fn an_object_that_is_announced_as_too_large_is_not_read() {
        let Some(disk) = SmallDisk::mount(4 << 10) else { return };
        let cache = Arc::new(Cache::new(KeyStore::open(&disk.path().join("files")).unwrap()));
        let untouched = stream::poll_fn(|_| -> std::task::Poll<Option<Result<Bytes, UpdateError>>> {
            panic!("it is read");
        });
        let refused =
            cache.draft().unwrap().write(untouched, Expected { size: Some(10 << 30), sha256: None }, None).await;
        assert!(matches!(refused, Err(UpdateError::NoRoom(_))), "{refused:?}");
    }

    #[tokio::test]
    async fn an_update_that_cannot_be_made_durable_fails_and_leaves_a_whole_key() {
        for fault in [Fault::Write, Fault::WriteHalf, Fault::WriteCut, Fault::Sync, Fault::Rename] {
            let dir = tempfile::tempdir().unwrap();
            let medium = Arc::new(Faulty::new(fault));
            let store = KeyStore::open_on(dir.path(), Durable::on(medium.clone())).unwrap();
            let cache = Arc::new(Cache::new(store));
            put(&cache, "a", b"old").await.unwrap();
            medium.begin();
            put(&cache, "a", &vec![b'x'; 700_000]).await.unwrap_err();
            put(&cache, "b", b"new").await.unwrap_err();
            assert_eq!(found(dir.path(), "a").await.unwrap(), b"old", "{fault:?}");
            assert_eq!(found(dir.path(), "b").await, None, "{fault:?}");
        }
    }
}
