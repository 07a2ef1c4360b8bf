//! Runs the real git provider on simulated disks, with a simulated git program.
//!
//! ```text
//!   node --> provider of mirrors --> program.rs, in place of git --> repository.rs, on the machine's disk
//!                  ^                    |--> the upstream
//!                  '-- wire.rs <--------'    or another node, through the provider
//! ```
//!
//! A repository has one branch, and each value of the upstream is a commit.

mod program;
mod repository;
mod wire;

use std::{collections::BTreeSet, io, path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use datad_gossip::{
    key::Key,
    provider::Provider,
    providers::{Git, GitConfig},
};
use http::{Request, StatusCode};

use self::{
    program::StandIn,
    repository::{PACKS, Repository, branch_of, packed},
    wire::Content,
};
use super::{
    Data, changed,
    upstream::{Upstream, id_of, named},
};
use crate::{
    machine::disk::SimDisk,
    model::{Answer, Clock, Left},
    script::{Damage, FaultKind},
};

/// The directory of mirrors on each disk.
const FOLDER: &str = "/git";
/// The file that marks a mirror as complete.
const KEY_FILE: &str = "datad-key";
/// The pack cache is small, so that most responses are spooled to disk.
const CACHE_BYTES: u64 = 128 << 10;
/// Short enough that pruning happens within a run.
const UNREACHABLE_KEPT: Duration = Duration::from_secs(28);

/// The mirrors of all machines.
pub struct Mirrors {
    upstream: Upstream,
    disks: Vec<SimDisk>,
    /// A provider on a separate disk, used only to compute paths.
    layout: Git,
    /// Corrupted mirrors by machine. An ordinary update does not repair them.
    rotten: BTreeSet<(usize, Key)>,
}

fn open(disk: &SimDisk, upstream: &Upstream) -> io::Result<Git> {
    let mut config = GitConfig::new("https://{key}.git", FOLDER);
    // The hosts exist nowhere else.
    config.private_origins = true;
    config.unreachable_kept = UNREACHABLE_KEPT;
    config.cache_bytes = CACHE_BYTES;
    let git = StandIn::new(upstream.clone(), disk);
    Git::open_on(config, disk.files(), Arc::new(git)).map_err(io::Error::other)
}

impl Mirrors {
    /// Machines without mirrors.
    ///
    /// # Panics
    /// The provider cannot be set up on a healthy disk.
    #[must_use]
    pub fn new(upstream: Upstream, disks: Vec<SimDisk>, clock: Clock) -> Self {
        let layout = open(&SimDisk::new(0, clock), &upstream).expect("the disk is healthy");
        Self { upstream, disks, layout, rotten: BTreeSet::new() }
    }

    /// Puts a mirror of the current value on a machine's disk, as if it had always been there. A disk
    /// that is full or fails stays as it is.
    pub fn place(&self, machine: usize, key: &Key) {
        let Some(value) = self.upstream.value(key) else { return };
        let (path, repository) = self.mirror(machine, key);
        let id = id_of(&value);
        let placed = || {
            repository.create()?;
            repository.receive(0, &packed(&[(id.clone(), value)]))?;
            repository.received(0, "pack-placed")?;
            repository.index("pack-placed", None)?;
            repository.write(branch_of(&id), format!("{id}\n").as_bytes())?;
            repository.point_head(branch_of(&id))?;
            repository.write(path.join(KEY_FILE), key.as_str().as_bytes())?;
            repository.sync()
        };
        if placed().is_err() {
            self.lose(machine, key);
        }
    }

    fn lose(&self, machine: usize, key: &Key) {
        // The mirror may not exist.
        let _ = self.disks[machine].files().remove_folder(&self.layout.path_of(key));
    }

    /// Damages the packs of a mirror.
    fn rot(&self, machine: usize, key: &Key) {
        let files = self.disks[machine].files();
        let folder = self.layout.path_of(key).join(PACKS);
        let packs = files.list(&folder).unwrap_or_default().into_iter().map(|entry| folder.join(entry.name));
        for path in packs.filter(|path| path.extension().is_some_and(|end| end == "pack")) {
            self.disks[machine].rot(&path);
        }
    }

    fn mirror(&self, machine: usize, key: &Key) -> (PathBuf, Repository) {
        let path = self.layout.path_of(key);
        (path.clone(), Repository::at(&self.disks[machine].files(), path))
    }
}

impl Data for Mirrors {
    fn keys(&self) -> Vec<Key> {
        self.upstream.keys()
    }

    fn provider(&mut self, machine: usize) -> io::Result<Arc<dyn Provider>> {
        Ok(Arc::new(open(&self.disks[machine], &self.upstream)?))
    }

    fn holds(&self, machine: usize, key: &Key) -> bool {
        let (_, mirror) = self.mirror(machine, key);
        let is_complete = || Ok::<_, io::Error>(mirror.value(&mirror.head()?.unwrap_or_default())?.is_some());
        self.finds(machine, key) && is_complete().unwrap_or(false)
    }

    fn finds(&self, machine: usize, key: &Key) -> bool {
        self.disks[machine].files().about(&self.layout.path_of(key).join(KEY_FILE)).is_ok()
    }

    fn may_be_damaged(&self, machine: usize, key: &Key) -> bool {
        self.rotten.contains(&(machine, key.clone()))
    }

    /// Older clients ask for references only; others fetch, and may get an answer that begins before the
    /// mirror exists.
    fn request(&self, key: &Key, over_http: bool) -> Request<Bytes> {
        if over_http { wire::fetch(&format!("/{key}"), wire::NEWEST) } else { wire::references(key) }
    }

    fn scoped_request(&self, key: &Key) -> Option<Request<Bytes>> {
        Some(wire::branches(key))
    }

    fn is_named_by_paths(&self) -> bool {
        false
    }

    fn read(&self, key: &Key, answer: Answer) -> Answer {
        let Answer::Body(StatusCode::OK, body) = answer else { return answer };
        match wire::content(&body) {
            Some(Content::Value(value)) => Answer::Body(StatusCode::OK, value),
            Some(Content::Id(id)) => {
                Answer::Body(StatusCode::OK, self.upstream.find(key, |value| id_of(value) == id).unwrap_or(body))
            }
            Some(Content::Failure(reason)) if reason.starts_with("there is no key") => {
                Answer::Problem(StatusCode::NOT_FOUND, reason)
            }
            Some(Content::Failure(reason)) => Answer::BrokenOff(reason),
            None if wire::is_listing(&body) => Answer::BrokenOff("HEAD does not resolve to a commit".into()),
            None => Answer::Body(StatusCode::OK, body),
        }
    }

    fn was_published(&self, key: &Key, bytes: &Bytes) -> bool {
        self.upstream.was_published(key, bytes)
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
        let id = self.mirror(machine, key).1.head().ok()??;
        self.upstream.version_of(key, &self.upstream.find(key, |value| id_of(value) == id)?)
    }

    fn may_hang(&self, _key: &Key, within: Duration) -> bool {
        // All repositories are on one host, and those that hang may take its share of the updaters.
        self.upstream.keys().iter().any(|key| self.upstream.hung(key, within))
    }

    fn size(&self, key: &Key) -> u64 {
        self.upstream.value(key).map_or(0, |bytes| bytes.len() as u64)
    }

    /// The simulated disks handle crashes themselves.
    fn crash(&mut self, _machine: usize, _left: Left) {}

    fn fault(&mut self, kind: &FaultKind, begins: bool) -> bool {
        match (kind, changed(kind, self.disks.len())) {
            (FaultKind::Vanish { keys, .. }, Some(machine)) => {
                for key in named(keys).iter() {
                    self.lose(machine, key);
                }
            }
            (FaultKind::Rot { keys, how: Damage::Flipped, .. }, Some(machine)) => {
                for key in named(keys) {
                    self.rot(machine, &key);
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
