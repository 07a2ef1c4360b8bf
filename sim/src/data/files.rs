//! Runs the real files provider on simulated disks, alone or as the store of a mirror.
//!
//! The disks are inspected with a separate parser, so that a bug in the provider cannot hide itself. Keys that a script
//! places on a disk have the layout of earlier releases, so nodes convert them.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::{Buf, Bytes};
use datad_gossip::{
    internal::world::{FileSystem, OpenAs},
    key::Key,
    provider::Provider,
    providers::Files,
};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::{
    Data, changed,
    mirror::{WebOrigin, version_in_map},
    upstream::{Upstream, named},
};
use crate::{
    machine::disk::SimDisk,
    model::Left,
    script::{Damage, FaultKind},
};

/// The provider's directory on each disk.
pub const FOLDER: &str = "/files";
/// The size of a record before its manifest.
const HEADER_BYTES: usize = 88;
/// The bytes that one checksum covers.
const PIECE_BYTES: usize = 128 << 10;

/// The file caches of all machines.
pub(crate) struct FileCaches {
    upstream: Upstream,
    web: Option<WebOrigin>,
    disks: Vec<SimDisk>,
    /// The machines whose journal has yet to be replayed.
    crashed: BTreeSet<usize>,
    /// Corrupted keys by machine. An ordinary update does not repair them.
    rotten: BTreeSet<(usize, Key)>,
}

/// Durably writes a key as earlier releases did.
///
/// # Errors
/// The disk is full or fails.
pub fn write_directory(files: &dyn FileSystem, key: &Key, value: &[u8]) -> io::Result<()> {
    let sums: Vec<_> = value.chunks(PIECE_BYTES).map(|piece| format!("{:08x}", crc32fast::hash(piece))).collect();
    let object = json!({
        "size": value.len(), "sha256": sha256(value), "sums": sums.concat(),
        "modified": 0, "content_type": "application/octet-stream", "validator": "",
    });
    let manifest = json!({ "format": 1, "key": key, "objects": { "": object } }).to_string();
    let folder = directory_of(key);
    let blob = format!("contents/{}", sha256(value));
    files.create_folder(&folder.join("contents"))?;
    for (name, mut bytes) in
        [(&*blob, value), ("datad-key", key.as_str().as_bytes()), ("manifest.json", manifest.as_bytes())]
    {
        let file = files.open(&folder.join(name), OpenAs::Empty)?;
        while !bytes.is_empty() {
            bytes = &bytes[file.write(bytes)?..];
        }
        folder.join(name).ancestors().try_for_each(|path| files.open(path, OpenAs::Present)?.sync())?;
    }
    Ok(())
}

fn sha256(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

fn directory_of(key: &Key) -> PathBuf {
    let name = sha256(key.as_str().as_bytes());
    [FOLDER, "held", &name[..2], &name].iter().collect()
}

fn record_of(key: &Key) -> PathBuf {
    directory_of(key).with_extension("rec")
}

fn read(files: &dyn FileSystem, path: &Path) -> Option<Bytes> {
    let file = files.open(path, OpenAs::Present).ok()?;
    let mut bytes = vec![0; file.length().ok()? as usize];
    file.read(0, &mut bytes).ok().map(|_| bytes.into())
}

/// Returns the content of a record, if its manifest is intact and names `key`.
fn content_of(record: &Bytes, key: &Key) -> Option<Bytes> {
    let start = HEADER_BYTES + record.get(4..8)?.get_u32() as usize;
    let text = record.get(HEADER_BYTES..start)?;
    let manifest: Value = serde_json::from_slice(text).ok()?;
    let checksum = format!("{:08x}", crc32fast::hash(text.splitn(2, |byte| *byte == b',').last()?));
    let end = record.len().min(start + manifest["objects"][""]["size"].as_u64()? as usize);
    (manifest["key"] == key.as_str() && manifest["sum"] == checksum).then(|| record.slice(start..end))
}

/// Returns the last content of `key` in the journal.
fn logged(files: &dyn FileSystem, key: &Key) -> Option<Bytes> {
    let folder = Path::new(FOLDER).join("journal");
    let mut last = None;
    for segment in files.list(&folder).ok()? {
        let mut frames = read(files, &folder.join(segment.name))?;
        while let (Ok(length), Ok(_checksum)) = (frames.try_get_u32(), frames.try_get_u32())
            && frames.len() >= length as usize
        {
            last = content_of(&frames.split_to(length as usize), key).or(last);
        }
    }
    last
}

fn blob_of(files: &dyn FileSystem, key: &Key) -> Option<PathBuf> {
    let manifest: Value = serde_json::from_slice(&read(files, &directory_of(key).join("manifest.json"))?).ok()?;
    Some(directory_of(key).join("contents").join(manifest["objects"][""]["sha256"].as_str()?))
}

impl FileCaches {
    pub(crate) fn new(upstream: Upstream, web: Option<WebOrigin>, disks: Vec<SimDisk>) -> Self {
        Self { upstream, web, disks, crashed: BTreeSet::new(), rotten: BTreeSet::new() }
    }

    /// Puts the current value of a key on a machine's disk, unless that is full or fails.
    pub(crate) fn place(&self, machine: usize, key: &Key) {
        let Some(value) = self.upstream.value(key) else { return };
        self.lose(machine, key);
        if write_directory(&*self.disks[machine].files(), key, &value).is_err() {
            self.lose(machine, key);
        }
    }

    fn lose(&self, machine: usize, key: &Key) {
        let files = self.disks[machine].files();
        // Neither has to exist.
        let _ = (files.remove_folder(&directory_of(key)), files.remove_file(&record_of(key)));
    }

    /// Returns the stored value, damaged or not.
    fn value(&self, machine: usize, key: &Key) -> Option<Bytes> {
        let files = &*self.disks[machine].files();
        let replayed = if self.crashed.contains(&machine) { logged(files, key) } else { None };
        replayed.or_else(|| match read(files, &record_of(key)) {
            Some(record) => content_of(&record, key),
            None => read(files, &blob_of(files, key)?),
        })
    }
}

impl Data for FileCaches {
    fn keys(&self) -> Vec<Key> {
        self.upstream.keys()
    }

    fn provider(&mut self, machine: usize) -> io::Result<Arc<dyn Provider>> {
        if let Some(web) = &self.web {
            let mirror = web.mirror(FOLDER, memory_bytes(machine), self.disks[machine].files())?;
            self.crashed.remove(&machine);
            return Ok(Arc::new(mirror));
        }
        let upstream = self.upstream.clone();
        let origin = move |key: Key| {
            let upstream = upstream.clone();
            async move { upstream.fetch(&key).await }
        };
        let files = Files::keep_on(origin, FOLDER, self.disks[machine].files()).map_err(io::Error::other)?;
        self.crashed.remove(&machine);
        Ok(Arc::new(files.with_memory_bytes(memory_bytes(machine))))
    }

    fn holds(&self, machine: usize, key: &Key) -> bool {
        self.version_at(machine, key).is_some()
    }

    fn finds(&self, machine: usize, key: &Key) -> bool {
        self.value(machine, key).is_some()
    }

    fn may_be_damaged(&self, machine: usize, key: &Key) -> bool {
        self.rotten.contains(&(machine, key.clone()))
    }

    fn was_published(&self, key: &Key, bytes: &Bytes) -> bool {
        self.upstream.was_published(key, bytes)
    }

    fn was_published_from(&self, key: &Key, first: usize, bytes: &Bytes) -> bool {
        self.upstream.was_published_from(key, first, bytes)
    }

    fn upstream(&self) -> Option<&Upstream> {
        Some(&self.upstream)
    }

    fn version(&self, key: &Key) -> Option<usize> {
        self.upstream.version(key)
    }

    fn version_in(&self, key: &Key, bytes: &Bytes) -> Option<usize> {
        self.upstream.version_of(key, bytes)
    }

    fn version_at(&self, machine: usize, key: &Key) -> Option<usize> {
        let stored = self.value(machine, key)?;
        let split = version_in_map(&stored).and_then(|version| self.upstream.value_of(key, version));
        self.upstream.version_of(key, &split.unwrap_or(stored))
    }

    fn may_hang(&self, _key: &Key, within: Duration) -> bool {
        // All keys have one origin, so those that hang may take all updaters.
        self.upstream.keys().iter().any(|key| self.upstream.hung(key, within))
    }

    fn size(&self, key: &Key) -> u64 {
        self.upstream.value(key).map_or(0, |bytes| bytes.len() as u64)
    }

    fn crash(&mut self, machine: usize, _left: Left) {
        self.crashed.insert(machine);
    }

    fn fault(&mut self, kind: &FaultKind, begins: bool) -> bool {
        match (kind, changed(kind, self.disks.len())) {
            (FaultKind::Vanish { keys, .. }, Some(machine)) => {
                for key in named(keys).iter() {
                    self.lose(machine, key);
                }
            }
            (FaultKind::Rot { keys, how: Damage::Flipped, .. }, Some(machine)) => {
                for key in named(keys) {
                    let disk = &self.disks[machine];
                    for path in blob_of(&*disk.files(), &key).into_iter().chain([record_of(&key)]) {
                        disk.rot(&path);
                    }
                    self.rotten.insert((machine, key));
                }
            }
            (FaultKind::Appear { keys, .. }, Some(machine)) => {
                let lacks = |key: &&Key| !self.finds(machine, key);
                for key in named(keys).iter().filter(lacks) {
                    self.place(machine, key);
                }
            }
            _ => return self.upstream.fault(kind, begins),
        }
        true
    }

    fn may_lack(&self, key: &Key, within: Duration) -> bool {
        self.upstream.lacked(key, within)
    }
}

/// Returns the size of a machine's memory cache. Half of them have none, so that each response depends on the disk.
/// The others must never evict, because a randomly seeded hash picks the victims, and the run would not repeat.
fn memory_bytes(machine: usize) -> u64 {
    if machine.is_multiple_of(2) { 4 << 30 } else { 0 }
}
