//! How providers keep keys on disk: one directory for each key, either complete or absent.
//!
//! ```text
//! ROOT/held/3f/3fa4...   one slot for a key, named by the key's SHA-256; the file `datad-key` in it has the key
//! ROOT/tmp/...           being made; swept at start
//! ROOT/trash/...         being deleted; swept at start
//! ```
//!
//! A slot appears by one `rename` of a directory that was written and synced to disk before, so a
//! crash at any moment leaves the previous slot or none, and readers never see half of one. Hashed
//! names mean that no key is ever a path, that `a` and `a/b` do not conflict, and that no directory
//! grows without bound.

use std::{
    io,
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
    durable::{Durable, Space},
    key::{KEY_BYTES_MAX, Key},
    provider::{Capacity, ProviderError},
};

/// The file in a slot that has the name of its key.
pub(crate) const KEY_FILE: &str = "datad-key";

/// For a list of all keys: slots that are read together, and how many such parts at a time.
const SLOTS_AT_ONCE: usize = 64;
const READERS: usize = 4;

/// The number of attempts to delete a directory while a killed program may still write to it.
const REMOVE_ATTEMPTS: u32 = 50;
/// How long to wait between two of those attempts.
const REMOVE_PAUSE: Duration = Duration::from_millis(20);

/// The directory of one provider. At most one process may use it at a time.
#[derive(Debug)]
pub(crate) struct KeyStore {
    root: PathBuf,
    /// Writes to the directory, and syncs the files that other programs write.
    pub(crate) durable: Durable,
    /// Part of every temporary name: programs that a killed process left running still write to its
    /// scratches.
    run: String,
    scratches: AtomicU64,
}

impl KeyStore {
    /// Opens or creates the directory and deletes what a crash left behind. Blocks.
    pub(crate) fn open(root: &Path) -> io::Result<Self> {
        Self::open_on(root, Durable::default())
    }

    /// The same, with files that `durable` writes.
    #[expect(
        clippy::disallowed_methods,
        reason = "only for the name of a scratch folder, which has to differ in every run"
    )]
    pub(crate) fn open_on(root: &Path, durable: Durable) -> io::Result<Self> {
        for name in ["tmp", "trash"] {
            let dir = root.join(name);
            remove_tree(&durable, &dir)?;
            durable.create_folder(&dir)?;
        }
        durable.create_folder(&root.join("held"))?;
        let root = durable.system().resolve(root)?;
        Ok(Self { root, durable, run: hex::encode(rand::random::<[u8; 8]>()), scratches: AtomicU64::new(0) })
    }

    /// The absolute path of the directory, without symbolic links.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Where `key` is, or would be.
    pub(crate) fn key_dir(&self, key: &Key) -> PathBuf {
        let name = hex::encode(Sha256::digest(key.as_str()));
        self.root.join("held").join(&name[..2]).join(name)
    }

    /// Whether the slot of `key` exists and has the file `marker`.
    pub(crate) async fn holds(&self, key: &Key, marker: &str) -> io::Result<bool> {
        let path = self.slot(key).join(marker);
        self.durable.run(move |durable| durable.exists(&path)).await
    }

    /// Records that the slot of `key` is up to date now, for [`KeyStore::touched_ms`]. Nothing
    /// depends on it.
    pub(crate) async fn touch(&self, key: &Key) {
        let path = self.slot(key).join(KEY_FILE);
        if let Err(error) = self.durable.run(move |durable| durable.system().touch(&path)).await {
            tracing::debug!(%key, %error, "cannot record when the key was updated");
        }
    }

    /// When the slot of `key` was made or touched last, in milliseconds since the Unix epoch.
    pub(crate) async fn touched_ms(&self, key: &Key) -> Option<u64> {
        let path = self.slot(key).join(KEY_FILE);
        let about = self.durable.run(move |durable| durable.system().about(&path)).await.ok()?;
        u64::try_from(about.modified.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()
    }

    /// Writes the name of `key` into its slot again if it is damaged there.
    pub(crate) async fn repair_name(&self, key: &Key) -> io::Result<()> {
        let (path, name) = (self.slot(key).join(KEY_FILE), key.clone());
        let mended = self.durable.run(move |durable| {
            if durable.read(&path)? != name.as_str().as_bytes() {
                tracing::warn!(key = %name, "its name on disk was damaged");
                durable.replace(&path, name.as_str().as_bytes())?;
            }
            Ok(())
        });
        mended.await
    }

    /// Bytes of the files in the slot of `key`.
    pub(crate) async fn bytes(&self, key: &Key) -> io::Result<u64> {
        let slot = self.slot(key);
        self.durable.run(move |durable| tree_bytes(durable, &slot)).await
    }

    /// The directory for what does not last; it is swept at start.
    pub(crate) fn staging_area(&self) -> PathBuf {
        self.root.join("tmp")
    }

    /// A fresh directory to build something in.
    pub(crate) fn staging(&self) -> io::Result<StagingDir> {
        let path = self.unused("tmp");
        self.durable.system().create_folder(&path)?;
        Ok(StagingDir { path, durable: self.durable.clone() })
    }

    /// Moves `scratch` into the slot of `key`, in one step that replaces an existing slot, and
    /// returns once it is durable. Blocks.
    pub(crate) fn publish(&self, key: &Key, scratch: StagingDir) -> io::Result<()> {
        self.durable.write_new(&scratch.path().join(KEY_FILE), key.as_str().as_bytes())?;
        self.durable.sync_tree(scratch.path())?;
        let slot = self.slot(key);
        let shelf = slot.parent().expect("a slot is two levels below the root");
        let files = self.durable.system();
        files.create_folder(shelf)?;
        match files.rename(scratch.path(), &slot) {
            Ok(()) => {}
            // The slot exists: swap the two, and the old one is deleted with the scratch.
            Err(_) if files.about(&slot).is_ok() => files.exchange(scratch.path(), &slot)?,
            Err(error) => return Err(error),
        }
        self.durable.sync(shelf)?;
        self.durable.sync(&self.root.join("held"))
    }

    /// Deletes the slot of `key`: it is gone for good after the rename, and its bytes are free when
    /// this returns.
    pub(crate) async fn remove(&self, key: &Key) -> io::Result<()> {
        let (slot, trash) = (self.slot(key), self.unused("trash"));
        let removed = self.durable.run(move |durable| {
            match durable.system().rename(&slot, &trash) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                other => other?,
            }
            durable.sync(slot.parent().expect("a slot is two levels below the root"))?;
            remove_tree(durable, &trash)
        });
        removed.await
    }

    /// The free space for users other than root.
    pub(crate) async fn capacity(&self) -> io::Result<Capacity> {
        let root = self.root.clone();
        self.durable.run(move |durable| Ok(scarcest(durable.system().space(&root)?))).await
    }

    /// The keys of all slots that have the file `marker`, found while the stream is read.
    pub(crate) fn keys(&self, marker: &'static str) -> BoxStream<'_, Result<Key, ProviderError>> {
        let folders_in = |dir: PathBuf| self.durable.run(move |durable| folders(durable, &dir));
        let each = |found: Vec<PathBuf>| stream::iter(found.into_iter().map(Ok::<_, io::Error>));
        let shelves = stream::once(folders_in(self.root.join("held"))).map_ok(each).try_flatten();
        let slots = shelves.and_then(folders_in);
        let parts = slots.map_ok(|slots| {
            let parts: Vec<Vec<PathBuf>> = slots.chunks(SLOTS_AT_ONCE).map(<[PathBuf]>::to_vec).collect();
            stream::iter(parts.into_iter().map(Ok))
        });
        let read = move |part: Vec<PathBuf>| {
            let keys =
                move |durable: &Durable| Ok(part.iter().filter_map(|slot| key_in(durable, slot, marker)).collect());
            self.durable.run::<Vec<_>>(keys)
        };
        let keys = parts.try_flatten().map_ok(read).try_buffered(READERS);
        // An unusable slot is an item, not the end of the stream.
        keys.map(|part| match part {
            Ok(part) => stream::iter(part).left_stream(),
            Err(error) => stream::once(std::future::ready(Err(error.into()))).right_stream(),
        })
        .flatten()
        .boxed()
    }

    fn unused(&self, place: &str) -> PathBuf {
        let number = self.scratches.fetch_add(1, Ordering::Relaxed);
        self.root.join(place).join(format!("{}-{number}", self.run))
    }
}

impl KeyStore {
    pub(crate) fn slot(&self, key: &Key) -> PathBuf {
        self.key_dir(key)
    }
    pub(crate) fn scratch(&self) -> io::Result<StagingDir> {
        self.staging()
    }
    pub(crate) fn scratches(&self) -> PathBuf {
        self.staging_area()
    }
    pub(crate) async fn mend_name(&self, key: &Key) -> io::Result<()> {
        self.repair_name(key).await
    }
}

/// The free space where `path` is, for users other than root.
pub(crate) async fn capacity_of(durable: &Durable, path: &Path) -> io::Result<Capacity> {
    let path = path.to_owned();
    // A file system may be slow to answer, for instance on a network.
    durable.run(move |durable| Ok(bytes_of(durable.system().space(&path)?))).await
}

fn bytes_of(space: Space) -> Capacity {
    Capacity { used: space.bytes_used, total: space.bytes_used.saturating_add(space.bytes_free) }
}

/// The capacity of a file system, in bytes. If a larger share of its files than of its bytes is in
/// use, that share of the bytes counts as used. Some file systems do not count their files.
fn scarcest(space: Space) -> Capacity {
    let bytes = bytes_of(space);
    let files = Capacity { used: space.files_used, total: space.files_used.saturating_add(space.files_free) };
    if files.total == 0 || files.share() <= bytes.share() {
        return bytes;
    }
    Capacity { used: ((files.share() * bytes.total as f64) as u64).min(bytes.total), total: bytes.total }
}

/// The folders in a folder. Blocks.
fn folders(durable: &Durable, dir: &Path) -> io::Result<Vec<PathBuf>> {
    let listed = durable.system().list(dir)?.into_iter();
    Ok(listed.filter(|entry| entry.is_folder).map(|entry| dir.join(entry.name)).collect())
}

/// The key of a slot; `None` if the slot is not complete, or has disappeared. Blocks.
fn key_in(durable: &Durable, slot: &Path, marker: &str) -> Option<Result<Key, ProviderError>> {
    if !durable.exists(&slot.join(marker)).ok()? {
        return None;
    }
    let read = durable.read(&slot.join(KEY_FILE));
    let text = match read.and_then(|bytes| String::from_utf8(bytes).map_err(io::Error::other)) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Err(error) => return Some(Err(error.into())),
    };
    let shown: String = text.chars().take(KEY_BYTES_MAX).collect();
    Some(Key::new(text).map_err(|error| ProviderError::new(format!("{shown:?} in {}: {error}", slot.display()))))
}

/// A directory that is deleted with its content when this is dropped, unless it was published
/// before.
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
        let (path, durable) = (std::mem::take(&mut self.path), self.durable.clone());
        // It begins at once; nothing waits for its end.
        drop(self.durable.system().run(Box::new(move || {
            if let Err(error) = remove_tree(&durable, &path) {
                tracing::warn!(path = %path.display(), %error, "left for the sweep at the next start");
            }
        })));
    }
}

/// Deletes a directory and its content, if it exists. Tries again while a program still writes into
/// it. Blocks.
#[expect(clippy::disallowed_methods, reason = "runs on a thread that may block")]
pub(crate) fn remove_tree(durable: &Durable, path: &Path) -> io::Result<()> {
    let mut attempts = 1;
    loop {
        match durable.system().remove_folder(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty && attempts < REMOVE_ATTEMPTS => {
                std::thread::sleep(REMOVE_PAUSE);
            }
            outcome => return outcome,
        }
        attempts += 1;
    }
}

/// Bytes of the files in a directory and below. Blocks.
pub(crate) fn tree_bytes(durable: &Durable, dir: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in durable.system().list(dir)? {
        let below = dir.join(entry.name);
        // What is deleted meanwhile counts as empty.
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
        durable::testing::SmallDisk,
        providers::testing::{eventually, key},
    };

    fn built(shelf: &KeyStore, text: &str) -> StagingDir {
        let scratch = shelf.scratch().unwrap();
        fs::write(scratch.path().join("data"), text).unwrap();
        scratch
    }

    #[tokio::test]
    async fn a_key_and_a_key_below_it_are_both_held_and_found() {
        let dir = tempfile::tempdir().unwrap();
        let shelf = KeyStore::open(dir.path()).unwrap();
        for name in ["a", "a/b", "with space/ünïcode"] {
            shelf.publish(&key(name), built(&shelf, name)).unwrap();
        }
        let found: BTreeSet<Key> = shelf.keys(KEY_FILE).try_collect().await.unwrap();
        assert_eq!(found, ["a", "a/b", "with space/ünïcode"].map(key).into());
        shelf.remove(&key("a")).await.unwrap();
        assert!(!shelf.holds(&key("a"), KEY_FILE).await.unwrap());
        assert!(shelf.holds(&key("a/b"), KEY_FILE).await.unwrap());
        assert_eq!(fs::read_dir(dir.path().join("trash")).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn publishing_again_replaces_the_slot() {
        let dir = tempfile::tempdir().unwrap();
        let shelf = KeyStore::open(dir.path()).unwrap();
        shelf.publish(&key("a"), built(&shelf, "old")).unwrap();
        shelf.publish(&key("a"), built(&shelf, "new")).unwrap();
        assert_eq!(fs::read_to_string(shelf.slot(&key("a")).join("data")).unwrap(), "new");
        eventually("the old slot is deleted", || fs::read_dir(dir.path().join("tmp")).unwrap().count() == 0).await;
    }

    #[tokio::test]
    async fn the_next_start_sweeps_what_a_crash_left_and_keeps_what_was_held() {
        let dir = tempfile::tempdir().unwrap();
        let shelf = KeyStore::open(dir.path()).unwrap();
        shelf.publish(&key("a"), built(&shelf, "kept")).unwrap();
        std::mem::forget(built(&shelf, "half"));
        drop(shelf);
        let shelf = KeyStore::open(dir.path()).unwrap();
        assert_eq!(fs::read_dir(dir.path().join("tmp")).unwrap().count(), 0);
        assert!(shelf.holds(&key("a"), KEY_FILE).await.unwrap());
    }

    #[tokio::test]
    async fn a_disk_without_free_files_is_full_however_many_bytes_are_free() {
        let Some(disk) = SmallDisk::mount_for_files(4 << 10, 100) else { return };
        let shelf = KeyStore::open(&disk.path().join("shelf")).unwrap();
        assert!(shelf.capacity().await.unwrap().share() < 0.5);
        let ends = (0..).find(|number| fs::write(disk.path().join(number.to_string()), "").is_err()).unwrap();
        assert!(ends < 100);
        assert!(shelf.capacity().await.unwrap().share() > 0.99);
        fs::remove_file(disk.path().join("0")).unwrap();
        assert!(shelf.capacity().await.unwrap().share() < 1.0);
    }

    #[tokio::test]
    async fn a_slot_without_its_marker_is_skipped_and_a_corrupt_name_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let shelf = KeyStore::open(dir.path()).unwrap();
        shelf.publish(&key("a"), built(&shelf, "x")).unwrap();
        fs::remove_file(shelf.slot(&key("a")).join("data")).unwrap();
        assert_eq!(shelf.keys("data").count().await, 0);
        fs::write(shelf.slot(&key("a")).join(KEY_FILE), "../x").unwrap();
        let found: Vec<_> = shelf.keys(KEY_FILE).collect().await;
        assert!(matches!(&found[..], [Err(_)]), "{found:?}");
    }
}
