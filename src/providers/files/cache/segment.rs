//! One file of the journal: a sequence of `length (4) | CRC-32 (4) | record`. All functions block.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use bytes::{Buf, BufMut, Bytes};

use super::record;
use crate::{fs::ignore_missing, providers::key_store::KeyStore};

/// Records by the path of their file.
pub(super) type Records = BTreeMap<PathBuf, Bytes>;

/// Returns the folder of the segments. Their names sort by age.
pub(super) fn folder(store: &KeyStore) -> PathBuf {
    store.root().join("journal")
}

/// Commits `records` with a single sync, and returns the result of each.
///
/// The files are written first, so that a record without space fails alone and is never logged. They get their names last,
/// so that whatever a reader finds is durable.
pub(super) fn commit(store: &KeyStore, segment: &Path, records: &[(PathBuf, Bytes)]) -> Vec<io::Result<()>> {
    let staged: Vec<_> = records.iter().map(|(path, record)| Staged::write(store, path, record)).collect();
    let mut frames = Vec::with_capacity(records.iter().map(|(_, record)| record.len() + 8).sum());
    for ((_, record), _) in records.iter().zip(&staged).filter(|(_, staged)| staged.is_ok()) {
        frames.put_u32(u32::try_from(record.len()).expect("records are small"));
        frames.put_u32(crc32fast::hash(record));
        frames.put_slice(record);
    }
    let logged = with_folder(store, segment, || store.durable.append(segment, &frames));
    let publish = |staged: Staged<'_>| logged.as_ref().map_err(duplicate).and_then(|()| staged.publish());
    staged.into_iter().map(|staged| staged.and_then(publish)).collect()
}

/// Rewrites a record after a failed checkpoint. It is synced, because that may have deleted the segment already.
pub(super) fn restore(store: &KeyStore, path: &Path, record: &[u8]) -> io::Result<()> {
    let staged = Staged::write(store, path, record)?;
    store.durable.sync(&staged.temporary)?;
    staged.publish()
}

/// Syncs the files of `records`, and then deletes the `segments` that protected them, oldest first.
pub(super) fn retire(store: &KeyStore, segments: &[PathBuf], records: &Records) -> io::Result<()> {
    // Each file, its shard, and the folder of the shards.
    let paths: BTreeSet<&Path> = records.keys().flat_map(|path| path.ancestors().take(3)).collect();
    store.durable.sync_many(store.root(), &Vec::from_iter(paths))?;
    for segment in segments {
        ignore_missing(store.durable.system().remove_file(segment))?;
        ignore_missing(store.durable.sync(&folder(store)))?;
    }
    Ok(())
}

/// Restores the records that a crash has lost or torn, and empties the journal. May itself be interrupted.
pub(super) fn recover(store: &KeyStore) -> io::Result<()> {
    let durable = &store.durable;
    let folder = folder(store);
    let mut segments: Vec<_> =
        durable.system().list(&folder)?.into_iter().map(|entry| folder.join(entry.name)).collect();
    segments.sort();
    // A killed process leaves unsynced changes, which a power loss could still undo.
    durable.sync_tree(&folder)?;
    let mut records = Records::new();
    for segment in &segments {
        let mut frames = Bytes::from(durable.read(segment)?);
        while let Some(record) = next_record(&mut frames) {
            let Some(manifest) = record::parse(&record) else { break };
            records.insert(record::path_of(store, &manifest.key), record);
        }
    }
    for (path, record) in &records {
        if !durable.read(path).is_ok_and(|found| found.starts_with(record)) {
            // Free its space first, because the disk may be full.
            ignore_missing(durable.system().remove_file(path))?;
            Staged::write(store, path, record)?.publish()?;
        }
    }
    retire(store, &segments, &records)
}

/// Returns `None` at the end, or at a torn frame.
fn next_record(frames: &mut Bytes) -> Option<Bytes> {
    let length = frames.try_get_u32().ok()? as usize;
    let checksum = frames.try_get_u32().ok()?;
    (crc32fast::hash(frames.get(..length)?) == checksum).then(|| frames.split_to(length))
}

/// Copies an error that several callers receive.
pub(super) fn duplicate(error: &io::Error) -> io::Error {
    error.raw_os_error().map_or_else(|| io::Error::new(error.kind(), error.to_string()), io::Error::from_raw_os_error)
}

/// Runs `write`, and recreates the folder of `path` if it was deleted under the running node.
fn with_folder(store: &KeyStore, path: &Path, write: impl Fn() -> io::Result<()>) -> io::Result<()> {
    match (write(), path.parent()) {
        (Err(error), Some(folder)) if error.kind() == io::ErrorKind::NotFound => {
            store.durable.create_folder(folder).and_then(|()| write())
        }
        (written, _) => written,
    }
}

/// An unsynced file under a temporary name. Dropping it deletes the file.
struct Staged<'a> {
    store: &'a KeyStore,
    temporary: PathBuf,
    target: &'a Path,
    is_published: bool,
}

impl<'a> Staged<'a> {
    fn write(store: &'a KeyStore, target: &'a Path, record: &[u8]) -> io::Result<Self> {
        let staged = Self { store, temporary: store.unused("tmp"), target, is_published: false };
        with_folder(store, &staged.temporary, || store.durable.append_unsynced(&staged.temporary, record))?;
        let shard = target.parent().expect("a record is in a shard");
        if !store.durable.exists(shard)? {
            store.durable.system().create_folder(shard)?;
        }
        Ok(staged)
    }

    fn publish(mut self) -> io::Result<()> {
        self.store.durable.system().rename(&self.temporary, self.target)?;
        self.is_published = true;
        Ok(())
    }
}

impl Drop for Staged<'_> {
    fn drop(&mut self) {
        if !self.is_published {
            // Otherwise the next start deletes it.
            let _ = self.store.durable.system().remove_file(&self.temporary);
        }
    }
}
