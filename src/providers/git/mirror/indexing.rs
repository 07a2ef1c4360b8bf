//! Indexes that make a mirror quick to read, written by git: where each object is in which pack, what each
//! commit leads to (a bitmap), and the graph of commits.
//!
//! With them, a clone copies packs instead of walking through all trees. To write them takes about as long as one
//! clone without them. So git does it after an update, when the clients that waited have been served, or a minute later,
//! for one mirror at a time, and only when much has arrived since the last time: over many updates, each byte that
//! arrives costs the same. It goes on during updates that only add packs.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, SystemTime},
};

use tokio::{sync::Semaphore, time::Instant};
use tokio_util::task::AbortOnDropHandle;

use super::{
    packs::{files, packs},
    readers::Readers,
};
use crate::{
    durable::Durable,
    provider::UpdateError,
    providers::{
        git::process::{program::Program, progress::has_room},
        key_store::KeyStore,
    },
    util::ttl_map::TtlMap,
};

/// The packs of smaller mirrors are read as quickly without.
const BYTES_MIN: u64 = 1 << 20;
/// Indexes are written anew when this part of all packed bytes has arrived since.
const NEW_SHARE: u64 = 8;
/// The index of all packs; its bitmap has a name that begins with this, too.
const OF_PACKS: &str = "multi-pack-index";
/// How often to look whether clients still read the mirror, and for how long to wait for that.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
const LOOKS: u32 = 60;
/// Pause after a failure: the next attempt would cost as much.
const FAILURE_PAUSE: Duration = Duration::from_secs(24 * 60 * 60);
/// Mirrors whose failure is remembered.
const FAILURES_MAX: usize = 4_096;

/// The mirrors that are being indexed, or wait for it.
#[derive(Debug)]
pub(crate) struct Indexing {
    program: Program,
    store: Arc<KeyStore>,
    readers: Readers,
    turn: Arc<Semaphore>,
    tasks: Mutex<BTreeMap<PathBuf, AbortOnDropHandle<()>>>,
    /// The mirrors that could not be indexed, and when.
    failed: Arc<Mutex<TtlMap<PathBuf, (), Instant>>>,
}

impl Indexing {
    pub(crate) fn new(program: &Program, store: &Arc<KeyStore>, readers: &Readers) -> Self {
        let (program, store, readers) = (program.clone(), store.clone(), readers.clone());
        Self {
            program,
            store,
            readers,
            turn: Arc::new(Semaphore::new(1)),
            tasks: Mutex::default(),
            failed: Arc::new(Mutex::new(TtlMap::new(FAILURES_MAX))),
        }
    }

    /// Indexes the mirror in `slot` soon, if that is due and not under way. Without indexes it is read more slowly.
    pub(crate) fn begin(&self, slot: PathBuf) {
        let failed = lock(&self.failed).get(&slot, Instant::now()).is_some();
        if failed || self.is_under_way(&slot) {
            return;
        }
        let (program, store, readers) = (self.program.clone(), self.store.clone(), self.readers.clone());
        let (turn, failed, folder) = (self.turn.clone(), self.failed.clone(), slot.clone());
        let task = tokio::spawn(async move {
            for _ in 0..LOOKS {
                tokio::time::sleep(LOOK_INTERVAL).await;
                if readers.alone(&folder, || ()).is_some() {
                    break;
                }
            }
            let _turn = turn.acquire().await;
            match index(&program, &store, &folder).await {
                Ok(()) => _ = lock(&failed).remove(&folder),
                Err(error) => {
                    tracing::debug!(folder = %folder.display(), %error, "a mirror is not indexed");
                    lock(&failed).insert(folder, (), Instant::now(), FAILURE_PAUSE);
                }
            }
        });
        let mut tasks = lock(&self.tasks);
        tasks.retain(|_, task| !task.is_finished());
        tasks.insert(slot, AbortOnDropHandle::new(task));
    }

    /// Ends what is under way for the mirror in `slot`. Call this before packs or the mirror are removed or replaced.
    pub(crate) fn stop(&self, slot: &Path) {
        lock(&self.tasks).remove(slot);
    }

    /// Whether git may be writing indexes of the mirror in `slot`.
    pub(crate) fn is_under_way(&self, slot: &Path) -> bool {
        lock(&self.tasks).get(slot).is_some_and(|task| !task.is_finished())
    }
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().expect("no panic under this lock")
}

/// Whether a file with this name in the folder of packs may be an index that git still writes.
pub(crate) fn is_unfinished_index(name: &str) -> bool {
    [OF_PACKS, "tmp_bitmap", "tmp_rev"].iter().any(|begin| name.starts_with(begin))
}

async fn index(program: &Program, store: &KeyStore, folder: &Path) -> Result<(), UpdateError> {
    let looked = folder.to_owned();
    let Some(largest) = store.durable.run(move |durable| due(durable, &looked)).await? else { return Ok(()) };
    if !has_room(store.capacity().await?) {
        return Err(UpdateError::NoRoom("there is little space on the disk".to_owned()));
    }
    let (path, preferred) = (folder.to_string_lossy(), format!("--preferred-pack={largest}.pack"));
    let jobs: [&[&str]; 2] =
        [&["commit-graph", "write", "--reachable"], &["multi-pack-index", "write", "--bitmap", &preferred]];
    for job in jobs {
        let outcome = program.run(program.command([&["--git-dir", &path], job].concat(), None)).await?;
        if !outcome.success {
            return Err(UpdateError::Failed(outcome.stderr.trim().to_owned()));
        }
    }
    Ok(())
}

/// The largest pack of a mirror that is due to be indexed.
fn due(durable: &Durable, folder: &Path) -> io::Result<Option<String>> {
    let indexed = match durable.system().about(&folder.join("objects/pack").join(OF_PACKS)) {
        Ok(index) => index.modified,
        Err(error) if error.kind() == io::ErrorKind::NotFound => SystemTime::UNIX_EPOCH,
        Err(error) => return Err(error),
    };
    let packs = packs(durable, folder)?;
    let all: u64 = packs.values().map(|pack| pack.bytes).sum();
    let new: u64 = packs.values().filter(|pack| pack.made > indexed).map(|pack| pack.bytes).sum();
    let is_due = all >= BYTES_MIN && new >= all / NEW_SHARE;
    Ok(packs.into_iter().filter(|_| is_due).max_by_key(|(_, pack)| pack.bytes).map(|(name, _)| name))
}

/// Moves the indexes of a mirror to `away`, because packs or commits are about to go. Blocks.
pub(crate) fn take_out_indexes(durable: &Durable, folder: &Path, away: &Path) -> io::Result<()> {
    let of_packs = |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(OF_PACKS));
    // The index goes first, because git finds the bitmap by it.
    let mut going: Vec<PathBuf> = files(durable, &folder.join("objects/pack"))?.into_iter().filter(of_packs).collect();
    going.sort();
    let graph = folder.join("objects/info/commit-graph");
    if durable.exists(&graph)? {
        going.push(graph);
    }
    for path in going {
        durable.system().rename(&path, &away.join(path.file_name().unwrap_or_default()))?;
    }
    Ok(())
}
