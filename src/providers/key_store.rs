//! The on-disk layout of providers: one directory per key, either complete or absent.
//!
//! ```text
//! ROOT/held/3f/3fa4...   a key directory, named by the key's SHA-256; its file `datad-key` records the key
//! ROOT/tmp/...           staging area; emptied at startup
//! ROOT/trash/...         being deleted; emptied at startup
//! ```
//!
//! A key directory is written and synced in a staging area, then published by one `rename`, so neither a crash nor a
//! reader sees half of it. With hashed names, a key never becomes a path, `a` and `a/b` do not conflict, and entries
//! spread over many directories.
//!
//! The subfolder `held` marks a directory as a store. Without it, files in the other folders belong to another program, and are never deleted.

use std::{
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, UNIX_EPOCH},
};

use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use sha2::{Digest, Sha256};

use crate::{
    fs::{Durable, Space},
    key::{KEY_BYTES_MAX, Key},
    provider::{Capacity, ProviderError},
};

/// The file that records which key a directory holds.
pub(crate) const KEY_FILE: &str = "datad-key";

/// The folders that are emptied at startup. `journal` is that of the files provider.
const SWEPT: [&str; 3] = ["tmp", "trash", "journal"];

/// When listing keys: the directories per blocking task, and the number of concurrent tasks.
const DIRS_PER_TASK: usize = 64;
const READERS: usize = 4;

/// The number of attempts to delete a directory while a killed program may still write to it.
const REMOVE_ATTEMPTS: u32 = 50;
/// How long to wait between two of those attempts.
const REMOVE_BACKOFF: Duration = Duration::from_millis(20);

/// The directory of one provider. At most one process may use it at a time.
#[derive(Debug)]
pub(crate) struct KeyStore {
    root: PathBuf,
    /// Writes to the directory, and syncs the files that other programs write.
    pub(crate) durable: Durable,
    /// Makes temporary names unique to this process, because orphans of a killed one may still write to theirs.
    run: String,
    next_id: AtomicU64,
}

impl KeyStore {
    #[cfg(test)]
    pub(crate) fn open(root: &Path) -> io::Result<Self> {
        Self::open_on(root, Durable::default())
    }

    /// Opens or creates the directory, and deletes what a crash left behind. Blocks.
    ///
    /// # Errors
    /// The directory is not a store, and has files that a store would delete. Nothing has changed then.
    #[expect(clippy::disallowed_methods, reason = "staging directories need names that differ between runs")]
    pub(crate) fn open_on(root: &Path, durable: Durable) -> io::Result<Self> {
        if !durable.exists(&root.join("held"))? {
            check_unused(&durable, root)?;
        }
        // Create `held` first, so that a crash cannot leave a store's files without this marker.
        durable.create_folder(&root.join("held"))?;
        for name in ["tmp", "trash"] {
            let dir = root.join(name);
            remove_tree(&durable, &dir)?;
            durable.create_folder(&dir)?;
        }
        let root = durable.system().resolve(root)?;
        let durable = durable.below(&root);
        Ok(Self { root, durable, run: hex::encode(rand::random::<[u8; 8]>()), next_id: AtomicU64::new(0) })
    }

    /// Returns the absolute path of the directory, without symbolic links.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Returns a name that is unique to this instance.
    pub(crate) fn run_id(&self) -> &str {
        &self.run
    }

    /// Returns whether the store has never held a key. Blocks.
    pub(crate) fn is_new(&self) -> io::Result<bool> {
        Ok(folders(&self.durable, &self.root.join("held"))?.is_empty())
    }

    /// Returns the directory of `key`, whether or not it exists.
    pub(crate) fn key_dir(&self, key: &Key) -> PathBuf {
        let mut name = [0; 64];
        hex::encode_to_slice(Sha256::digest(key.as_str()), &mut name).expect("two digits for each byte");
        let mut path = PathBuf::with_capacity(self.root.as_os_str().len() + 2 * name.len());
        path.push(&self.root);
        path.extend([&b"held"[..], &name[..2], &name].map(OsStr::from_bytes));
        path
    }

    /// Returns whether the directory of `key` exists and has the file `marker`.
    pub(crate) async fn holds(&self, key: &Key, marker: &str) -> io::Result<bool> {
        let path = self.key_dir(key).join(marker);
        self.durable.run(move |durable| durable.exists(&path)).await
    }

    /// Records the time of an update for [`KeyStore::touched_ms`]. Best effort.
    pub(crate) async fn touch(&self, key: &Key) {
        let path = self.key_dir(key).join(KEY_FILE);
        if let Err(error) = self.durable.run(move |durable| durable.system().touch(&path)).await {
            tracing::debug!(%key, %error, "cannot record when the key was updated");
        }
    }

    /// Returns when `key` was last updated, in milliseconds since the Unix epoch.
    pub(crate) async fn touched_ms(&self, key: &Key) -> Option<u64> {
        let path = self.key_dir(key).join(KEY_FILE);
        let about = self.durable.run(move |durable| durable.system().about(&path)).await.ok()?;
        u64::try_from(about.modified.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()
    }

    /// Rewrites the key file if it is damaged.
    pub(crate) async fn repair_name(&self, key: &Key) -> io::Result<()> {
        let path = self.key_dir(key).join(KEY_FILE);
        let name = key.clone();
        let repaired = self.durable.run(move |durable| {
            if durable.read(&path)? != name.as_str().as_bytes() {
                tracing::warn!(key = %name, "repairing a damaged key file");
                durable.replace(&path, name.as_str().as_bytes())?;
            }
            Ok(())
        });
        repaired.await
    }

    /// Returns the total size of the files of `key`.
    pub(crate) async fn bytes(&self, key: &Key) -> io::Result<u64> {
        let key_dir = self.key_dir(key);
        self.durable.run(move |durable| tree_bytes(durable, &key_dir)).await
    }

    /// Returns the directory for temporary files, which is emptied at startup.
    pub(crate) fn staging_area(&self) -> PathBuf {
        self.root.join("tmp")
    }

    /// Creates an empty staging directory.
    pub(crate) fn staging(&self) -> io::Result<StagingDir> {
        let path = self.unused("tmp");
        self.durable.system().create_folder(&path)?;
        Ok(StagingDir { path, durable: self.durable.clone() })
    }

    /// Atomically and durably makes `staging` the directory of `key`. Blocks.
    pub(crate) fn publish(&self, key: &Key, staging: StagingDir) -> io::Result<()> {
        self.durable.write_new(&staging.path().join(KEY_FILE), key.as_str().as_bytes())?;
        self.durable.sync_tree(staging.path())?;
        let key_dir = self.key_dir(key);
        let shard = key_dir.parent().expect("a key directory is two levels below the root");
        let files = self.durable.system();
        files.create_folder(shard)?;
        match files.rename(staging.path(), &key_dir) {
            Ok(()) => {}
            // Swap with the existing directory, which is then deleted as `staging`.
            Err(_) if files.about(&key_dir).is_ok() => files.exchange(staging.path(), &key_dir)?,
            Err(error) => return Err(error),
        }
        self.durable.sync(shard)?;
        self.durable.sync(&self.root.join("held"))
    }

    /// Deletes `key` atomically, and returns once its space is free.
    pub(crate) async fn remove(&self, key: &Key) -> io::Result<()> {
        let key_dir = self.key_dir(key);
        let trash = self.unused("trash");
        let removed = self.durable.run(move |durable| {
            durable.system().create_folder(trash.parent().expect("it is in the trash folder"))?;
            match durable.system().rename(&key_dir, &trash) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                other => other?,
            }
            durable.sync(key_dir.parent().expect("a key directory is two levels below the root"))?;
            remove_tree(durable, &trash)
        });
        removed.await
    }

    /// Returns the disk usage, excluding space reserved for root. Recreates folders that were deleted under the node.
    pub(crate) async fn capacity(&self) -> io::Result<Capacity> {
        let root = self.root.clone();
        let measured = self.durable.run(move |durable| {
            for folder in ["held", "tmp", "trash"].map(|name| root.join(name)) {
                if !durable.exists(&folder)? {
                    durable.create_folder(&folder)?;
                }
            }
            Ok(scarcest(durable.system().space(&root)?))
        });
        measured.await
    }

    /// Streams the folders over which the keys are spread.
    pub(crate) fn shards(&self) -> BoxStream<'_, io::Result<PathBuf>> {
        let held = self.root.join("held");
        let listed = self.durable.run(move |durable| folders(durable, &held));
        stream::once(listed).map_ok(|shards| stream::iter(shards).map(Ok)).try_flatten().boxed()
    }

    /// Writes and syncs a small file in the staging area, and deletes it.
    pub(crate) async fn probe(&self) -> io::Result<()> {
        let dir = self.unused("tmp");
        let probed = self.durable.run(move |durable| {
            durable.create_folder(&dir)?;
            let written = durable.replace(&dir.join("probe"), b"probe");
            written.and(remove_tree(durable, &dir))
        });
        probed.await
    }

    /// Streams the keys whose directory contains the file `marker`.
    pub(crate) fn keys(&self, marker: &'static str) -> BoxStream<'_, Result<Key, ProviderError>> {
        let key_dirs = self.shards().and_then(|shard| self.durable.run(move |durable| folders(durable, &shard)));
        let parts = key_dirs.map_ok(|key_dirs| {
            let parts: Vec<Vec<PathBuf>> = key_dirs.chunks(DIRS_PER_TASK).map(<[PathBuf]>::to_vec).collect();
            stream::iter(parts.into_iter().map(Ok))
        });
        let read = move |part: Vec<PathBuf>| {
            let keys = move |durable: &Durable| {
                Ok(part.iter().filter_map(|key_dir| key_in(durable, key_dir, marker)).collect())
            };
            self.durable.run::<Vec<_>>(keys)
        };
        let keys = parts.try_flatten().map_ok(read).try_buffered(READERS);
        // An unreadable directory yields an error and the stream continues.
        keys.map(|part| match part {
            Ok(part) => stream::iter(part).left_stream(),
            Err(error) => stream::once(std::future::ready(Err(error.into()))).right_stream(),
        })
        .flatten()
        .boxed()
    }

    /// Returns a new path in the folder `place`.
    pub(crate) fn unused(&self, place: &str) -> PathBuf {
        let number = self.next_id.fetch_add(1, Ordering::Relaxed);
        self.root.join(place).join(format!("{}-{number}", self.run))
    }
}

/// Fails if a directory that is about to become a store has foreign files that a store would delete as leftovers. Blocks.
fn check_unused(durable: &Durable, root: &Path) -> io::Result<()> {
    for folder in SWEPT.map(|name| root.join(name)) {
        let entries = if durable.exists(&folder)? { durable.system().list(&folder)? } else { Vec::new() };
        if entries.iter().any(|entry| !is_own_name(entry.name.as_ref())) {
            return Err(io::Error::other(format!(
                "{} has files that a node would delete, and no folder `held` beside it shows that they are a node's; \
                 choose an empty data folder, or move those files",
                folder.display()
            )));
        }
    }
    Ok(())
}

/// Recognizes the names of temporary files and journal segments. They remain if `held` is deleted while a node runs.
fn is_own_name(name: &OsStr) -> bool {
    let is_hex = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let parts = name.to_str().and_then(|name| name.split_once('-'));
    parts.is_some_and(|(first, second)| first.len() == 16 && is_hex(first) && is_hex(second))
}

/// Returns the disk usage at `path`, excluding space reserved for root.
pub(crate) async fn capacity_of(durable: &Durable, path: &Path) -> io::Result<Capacity> {
    let path = path.to_owned();
    // A network file system may block.
    durable.run(move |durable| Ok(bytes_of(durable.system().space(&path)?))).await
}

fn bytes_of(space: Space) -> Capacity {
    Capacity { used: space.bytes_used, total: space.bytes_used.saturating_add(space.bytes_free) }
}

/// Returns the usage in bytes, scaled up to the inode usage if that is higher. Some file systems report no inodes.
fn scarcest(space: Space) -> Capacity {
    let bytes = bytes_of(space);
    let files = Capacity { used: space.files_used, total: space.files_used.saturating_add(space.files_free) };
    if files.total == 0 || files.share() <= bytes.share() {
        return bytes;
    }
    Capacity { used: ((files.share() * bytes.total as f64) as u64).min(bytes.total), total: bytes.total }
}

/// Lists the subdirectories of `dir`. Blocks.
fn folders(durable: &Durable, dir: &Path) -> io::Result<Vec<PathBuf>> {
    let listed = durable.system().list(dir)?.into_iter();
    Ok(listed.filter(|entry| entry.is_folder).map(|entry| dir.join(entry.name)).collect())
}

/// Returns the key of a key directory, or `None` if the key directory is not complete, or has disappeared. Blocks.
fn key_in(durable: &Durable, key_dir: &Path, marker: &str) -> Option<Result<Key, ProviderError>> {
    if !durable.exists(&key_dir.join(marker)).ok()? {
        return None;
    }
    let read = durable.read(&key_dir.join(KEY_FILE));
    let text = match read.and_then(|bytes| String::from_utf8(bytes).map_err(io::Error::other)) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Err(error) => return Some(Err(error.into())),
    };
    let shown: String = text.chars().take(KEY_BYTES_MAX).collect();
    Some(Key::new(text).map_err(|error| ProviderError::new(format!("{shown:?} in {}: {error}", key_dir.display()))))
}

/// A directory that is deleted on drop, unless it has been published.
#[derive(Debug)]
pub(crate) struct StagingDir {
    path: PathBuf,
    durable: Durable,
}

impl StagingDir {
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for StagingDir {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.path);
        let durable = self.durable.clone();
        // The task starts immediately and runs detached.
        drop(self.durable.system().run(Box::new(move || {
            if let Err(error) = remove_tree(&durable, &path) {
                tracing::warn!(path = %path.display(), %error, "cannot delete a staging directory; retrying at the next start");
            }
        })));
    }
}

/// Deletes a directory tree, if it exists. Retries while a process still writes to it. Blocks.
#[expect(clippy::disallowed_methods, reason = "runs on a thread that may block")]
pub(crate) fn remove_tree(durable: &Durable, path: &Path) -> io::Result<()> {
    let mut attempts = 1;
    loop {
        match durable.system().remove_folder(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty && attempts < REMOVE_ATTEMPTS => {
                std::thread::sleep(REMOVE_BACKOFF);
            }
            outcome => return outcome,
        }
        attempts += 1;
    }
}

/// Returns the total size of a directory tree. Blocks.
pub(crate) fn tree_bytes(durable: &Durable, dir: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in durable.system().list(dir)? {
        let below = dir.join(entry.name);
        // Files that are deleted concurrently count as empty.
        bytes += if entry.is_folder {
            tree_bytes(durable, &below).unwrap_or(0)
        } else {
            durable.system().about(&below).map_or(0, |about| about.length)
        };
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs};

    use futures::TryStreamExt;

    use super::*;
    use crate::{
        fs::testing::SmallDisk,
        providers::testing::{eventually, key},
    };

    fn built(store: &KeyStore, text: &str) -> StagingDir {
        let staging = store.staging().unwrap();
        fs::write(staging.path().join("data"), text).unwrap();
        staging
    }

    #[tokio::test]
    async fn a_key_and_a_key_below_it_are_both_held_and_found() {
        let dir = tempfile::tempdir().unwrap();
        let store = KeyStore::open(dir.path()).unwrap();
        for name in ["a", "a/b", "with space/ünïcode"] {
            store.publish(&key(name), built(&store, name)).unwrap();
        }
        let found: BTreeSet<Key> = store.keys(KEY_FILE).try_collect().await.unwrap();
        assert_eq!(found, ["a", "a/b", "with space/ünïcode"].map(key).into());
        store.remove(&key("a")).await.unwrap();
        assert!(!store.holds(&key("a"), KEY_FILE).await.unwrap());
        assert!(store.holds(&key("a/b"), KEY_FILE).await.unwrap());
        assert_eq!(fs::read_dir(dir.path().join("trash")).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn publishing_again_replaces_the_slot() {
        let dir = tempfile::tempdir().unwrap();
        let store = KeyStore::open(dir.path()).unwrap();
        store.publish(&key("a"), built(&store, "old")).unwrap();
        store.publish(&key("a"), built(&store, "new")).unwrap();
        assert_eq!(fs::read_to_string(store.key_dir(&key("a")).join("data")).unwrap(), "new");
        eventually("the old slot is deleted", || fs::read_dir(dir.path().join("tmp")).unwrap().count() == 0).await;
    }

    #[tokio::test]
    async fn the_next_start_sweeps_what_a_crash_left_and_keeps_what_was_held() {
        let dir = tempfile::tempdir().unwrap();
        let store = KeyStore::open(dir.path()).unwrap();
        store.publish(&key("a"), built(&store, "kept")).unwrap();
        std::mem::forget(built(&store, "half"));
        drop(store);
        let store = KeyStore::open(dir.path()).unwrap();
        assert_eq!(fs::read_dir(dir.path().join("tmp")).unwrap().count(), 0);
        assert!(store.holds(&key("a"), KEY_FILE).await.unwrap());
    }

    #[test]
    fn a_folder_with_foreign_files_is_refused_and_left_alone() {
        for name in SWEPT {
            let dir = tempfile::tempdir().unwrap();
            let file = dir.path().join(name).join("notes");
            fs::create_dir(dir.path().join(name)).unwrap();
            fs::write(&file, "mine").unwrap();
            let error = KeyStore::open(dir.path()).unwrap_err().to_string();
            assert!(error.contains(&dir.path().join(name).display().to_string()), "{error}");
            assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
            fs::remove_file(&file).unwrap();
            KeyStore::open(dir.path()).unwrap();
        }
    }

    #[test]
    fn a_store_that_has_lost_its_keys_opens_despite_its_leftovers() {
        let dir = tempfile::tempdir().unwrap();
        std::mem::forget(built(&KeyStore::open(dir.path()).unwrap(), "half"));
        fs::remove_dir(dir.path().join("held")).unwrap();
        KeyStore::open(dir.path()).unwrap();
    }

    #[tokio::test]
    async fn a_disk_without_free_files_is_full_however_many_bytes_are_free() {
        let Some(disk) = SmallDisk::mount_for_files(4 << 10, 100) else { return };
        let store = KeyStore::open(&disk.path().join("shelf")).unwrap();
        assert!(store.capacity().await.unwrap().share() < 0.5);
        let ends = (0..).find(|number| fs::write(disk.path().join(number.to_string()), "").is_err()).unwrap();
        assert!(ends < 100);
        assert!(store.capacity().await.unwrap().share() > 0.99);
        fs::remove_file(disk.path().join("0")).unwrap();
        assert!(store.capacity().await.unwrap().share() < 1.0);
    }

    #[tokio::test]
    async fn a_slot_without_its_marker_is_skipped_and_a_corrupt_name_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let store = KeyStore::open(dir.path()).unwrap();
        store.publish(&key("a"), built(&store, "x")).unwrap();
        fs::remove_file(store.key_dir(&key("a")).join("data")).unwrap();
        assert_eq!(store.keys("data").count().await, 0);
        fs::write(store.key_dir(&key("a")).join(KEY_FILE), "../x").unwrap();
        let found: Vec<_> = store.keys(KEY_FILE).collect().await;
        assert!(matches!(&found[..], [Err(_)]), "{found:?}");
    }
}
