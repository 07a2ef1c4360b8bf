//! Writes the multi-pack index, reachability bitmap and commit graph of mirrors in the background.
//!
//! These let a clone reuse packs instead of walking all trees, but writing them takes about as long as one such walk.
//! So indexing waits up to a minute for readers to finish, handles one mirror at a time, and runs only after a mirror
//! has grown by a fixed fraction, which keeps the amortized cost per byte constant. It continues during updates that
//! only add packs.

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
        git::process::{program::Program, progress::has_free_space},
        key_store::KeyStore,
    },
    util::ttl_map::TtlMap,
};

/// Smaller mirrors gain nothing from indexes.
const BYTES_MIN: u64 = 1 << 20;
/// Indexes are rewritten when new packs make up 1/N of a mirror.
const NEW_SHARE: u64 = 8;
/// The file name of the multi-pack index, and the prefix of its bitmap's name.
const MULTI_PACK_INDEX: &str = "multi-pack-index";
/// How often, and how many times, to poll for a moment without readers.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLLS_MAX: u32 = 60;
/// The backoff after a failure. It is long because each attempt is expensive.
const FAILURE_BACKOFF: Duration = Duration::from_secs(24 * 60 * 60);
/// Mirrors whose failure is remembered.
const FAILURES_MAX: usize = 4_096;

/// The running and queued indexing jobs.
#[derive(Debug)]
pub(crate) struct Indexing {
    program: Program,
    store: Arc<KeyStore>,
    readers: Readers,
    permit: Arc<Semaphore>,
    tasks: Mutex<BTreeMap<PathBuf, AbortOnDropHandle<()>>>,
    /// The mirrors whose indexing failed recently.
    failed: Arc<Mutex<TtlMap<PathBuf, (), Instant>>>,
}

impl Indexing {
    pub(crate) fn new(program: &Program, store: &Arc<KeyStore>, readers: &Readers) -> Self {
        let program = program.clone();
        let store = store.clone();
        let readers = readers.clone();
        Self {
            program,
            store,
            readers,
            permit: Arc::new(Semaphore::new(1)),
            tasks: Mutex::default(),
            failed: Arc::new(Mutex::new(TtlMap::new(FAILURES_MAX))),
        }
    }

    /// Schedules indexing of a mirror, unless it is already scheduled or failed recently.
    pub(crate) fn begin(&self, key_dir: PathBuf) {
        let failed = lock(&self.failed).get(&key_dir, Instant::now()).is_some();
        if failed || self.is_running(&key_dir) {
            return;
        }
        let program = self.program.clone();
        let store = self.store.clone();
        let readers = self.readers.clone();
        let permit = self.permit.clone();
        let failed = self.failed.clone();
        let folder = key_dir.clone();
        let task = tokio::spawn(async move {
            for _ in 0..POLLS_MAX {
                tokio::time::sleep(POLL_INTERVAL).await;
                if readers.if_idle(&folder, || ()).is_some() {
                    break;
                }
            }
            let _permit = permit.acquire().await;
            match index(&program, &store, &folder).await {
                Ok(()) => {
                    lock(&failed).remove(&folder);
                }
                Err(error) => {
                    tracing::debug!(folder = %folder.display(), %error, "cannot index the mirror");
                    lock(&failed).insert(folder, (), Instant::now(), FAILURE_BACKOFF);
                }
            }
        });
        let mut tasks = lock(&self.tasks);
        tasks.retain(|_, task| !task.is_finished());
        tasks.insert(key_dir, AbortOnDropHandle::new(task));
    }

    /// Cancels indexing of a mirror. Call this before removing or replacing it or its packs.
    pub(crate) fn stop(&self, key_dir: &Path) {
        lock(&self.tasks).remove(key_dir);
    }

    /// Returns whether git may be writing indexes of a mirror.
    pub(crate) fn is_running(&self, key_dir: &Path) -> bool {
        lock(&self.tasks).get(key_dir).is_some_and(|task| !task.is_finished())
    }
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().expect("no panic under this lock")
}

/// Returns whether a file in `objects/pack` may be an index that git is still writing.
pub(crate) fn is_unfinished_index(name: &str) -> bool {
    [MULTI_PACK_INDEX, "tmp_bitmap", "tmp_rev"].iter().any(|begin| name.starts_with(begin))
}

async fn index(program: &Program, store: &KeyStore, folder: &Path) -> Result<(), UpdateError> {
    let dir = folder.to_owned();
    let Some(largest) = store.durable.run(move |durable| due(durable, &dir)).await? else { return Ok(()) };
    if !has_free_space(store.capacity().await?) {
        return Err(UpdateError::NoRoom("the disk is nearly full".to_owned()));
    }
    let path = folder.to_string_lossy();
    let preferred = format!("--preferred-pack={largest}.pack");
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

/// Returns the largest pack of a mirror, if indexing is due.
fn due(durable: &Durable, folder: &Path) -> io::Result<Option<String>> {
    let indexed = match durable.system().about(&folder.join("objects/pack").join(MULTI_PACK_INDEX)) {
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

/// Moves a mirror's indexes to `target`, before packs or commits are removed. Blocks.
pub(crate) fn move_indexes(durable: &Durable, folder: &Path, target: &Path) -> io::Result<()> {
    let of_packs =
        |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(MULTI_PACK_INDEX));
    // Move the index first, because git finds the bitmap through it.
    let mut going: Vec<PathBuf> = files(durable, &folder.join("objects/pack"))?.into_iter().filter(of_packs).collect();
    going.sort();
    let graph = folder.join("objects/info/commit-graph");
    if durable.exists(&graph)? {
        going.push(graph);
    }
    for path in going {
        durable.system().rename(&path, &target.join(path.file_name().unwrap_or_default()))?;
    }
    Ok(())
}
