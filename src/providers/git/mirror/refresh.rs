//! The full update of a mirror, from its origin or a peer, and the maintenance that goes with it.
//!
//! A new mirror is built in a staging directory and published once it is durable. An existing one is updated in place, and
//! cloned again only if it is damaged. A killed git leaves lock files and partial packs behind, which the next update deletes.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use super::{
    indexing::is_unfinished_index,
    packs::{files, files_below},
    store::{Mirrors, path_text},
    sync::{Dating, SyncError},
};
use crate::{
    durable::Durable,
    key::{Key, NodeName},
    provider::{Scope, ScrubThrottle, ServeError, UpdateContext, UpdateError, handover},
    providers::{
        git::{origin::template::Remote, process::progress::monitored, protocol::object::Format},
        key_store::KEY_FILE,
    },
};

/// Each fetch adds a pack. Above this number they are merged, to keep reads fast.
const PACKS_MAX: usize = 24;

impl Mirrors {
    /// Durably makes the mirror of `key` equal to `remote`, which is `peer` or the origin. Returns whether it changed. Dropping
    /// the future kills git.
    ///
    /// # Errors
    /// The existing mirror remains usable.
    pub(crate) async fn update_from(
        &self,
        key: &Key,
        peer: Option<&NodeName>,
        remote: &Remote,
        context: &UpdateContext,
    ) -> Result<bool, UpdateError> {
        let mut changed = self.clone_or_refresh(key, peer, remote, context).await?;
        if peer.is_none() {
            changed |= self.update_hidden_refs(key, remote, context.wanted_parts(), context).await?;
        }
        self.compact(key).await?;
        self.prune(key, context).await;
        Ok(changed)
    }

    async fn clone_or_refresh(
        &self,
        key: &Key,
        peer: Option<&NodeName>,
        remote: &Remote,
        context: &UpdateContext,
    ) -> Result<bool, UpdateError> {
        if !context.is_damaged()
            && self.store.holds(key, KEY_FILE).await?
            && !(context.is_suspect && self.is_damaged(key, context).await)
        {
            match Box::pin(self.refresh(key, peer, remote, context)).await {
                Err(SyncError::Update(UpdateError::NoRoom(reason))) => {
                    self.sweep_if_idle(key).await?;
                    return Err(UpdateError::NoRoom(reason));
                }
                Err(reason @ SyncError::OtherFormat) => tracing::info!(%key, %reason, "cloning the mirror again"),
                Err(SyncError::Update(UpdateError::Failed(reason))) if self.is_damaged(key, context).await => {
                    tracing::info!(%key, %reason, "cloning the mirror again");
                }
                result => return Ok(result?),
            }
        }
        Box::pin(self.create(key, peer, remote, context)).await.map(|()| true)
    }

    async fn refresh(
        &self,
        key: &Key,
        peer: Option<&NodeName>,
        remote: &Remote,
        context: &UpdateContext,
    ) -> Result<bool, SyncError> {
        self.sweep_if_idle(key).await.map_err(UpdateError::from)?;
        // Reading from disk notices damage.
        self.queries.drop_references(key);
        match peer {
            Some(peer) => self.replicate(key, peer, remote, context).await,
            None => {
                self.sync(key, remote, &Scope::all(), handover::take().map(|listing| *listing), Dating::Now, context)
                    .await
            }
        }
    }

    async fn is_damaged(&self, key: &Key, context: &UpdateContext) -> bool {
        let context = context.clone();
        let reading = ScrubThrottle::new(move |_| {
            context.note_work();
            Duration::ZERO
        });
        matches!(self.verify(key, &reading).await, Err(ServeError::Failed(_))) || self.lock(key).await.is_err()
    }

    async fn sweep_if_idle(&self, key: &Key) -> io::Result<()> {
        let activity = self.activities.of(key);
        let Ok(_exclusive) = activity.objects.try_write() else { return Ok(()) };
        self.sweep(self.store.key_dir(key)).await
    }

    /// Creates an empty repository at `path`, unless it exists.
    pub(crate) async fn init(&self, path: &Path, format: Format) -> Result<(), UpdateError> {
        let path = path_text(path)?;
        let format = format!("--object-format={}", format.name());
        let init = ["init", "--quiet", "--bare", "--template=", &format, "--", &path];
        self.program.run(self.program.command(init, None)).await?.checked().map(drop)
    }

    /// Runs `work`, which fetches into `repository`, and reports its progress.
    pub(crate) async fn monitored<T>(
        &self,
        work: impl Future<Output = Result<T, UpdateError>>,
        repository: &Path,
        context: &UpdateContext,
    ) -> Result<T, UpdateError> {
        monitored(Box::pin(work), repository, &self.store, &self.program.tools, context).await
    }

    /// Deletes what git leaves behind in a repository when it is killed.
    pub(crate) async fn sweep(&self, repository: PathBuf) -> io::Result<()> {
        let is_indexing = self.indexing.is_running(&repository);
        self.store.durable.run(move |durable| sweep(durable, &repository, is_indexing)).await
    }

    /// Keeps the number of packs small.
    pub(crate) async fn compact(&self, key: &Key) -> Result<(), UpdateError> {
        let key_dir = self.store.key_dir(key);
        let activity = self.activities.of(key);
        let path = path_text(&key_dir)?;
        let packs = key_dir.join("objects/pack");
        let Ok(_repacking) = activity.repacking.try_lock() else { return Ok(()) };
        if self.store.durable.run(move |durable| count_packs(durable, &packs)).await? <= PACKS_MAX {
            return Ok(());
        }
        let _objects = activity.objects.read().await;
        self.indexing.stop(&key_dir);
        let repack = self.program.command(["--git-dir", &path, "repack", "--quiet", "-d", "-n", "--geometric=2"], None);
        let outcome = activity.clone().turn(Scope::none()).guard(self.program.run(repack)).await?;
        if !outcome.success {
            tracing::warn!(path, stderr = outcome.stderr.trim(), "cannot compact the mirror");
        }
        self.make_bundle(&key_dir).await
    }
}

/// Deletes stale locks and partial packs, but spares index files if indexing is running.
fn sweep(durable: &Durable, key_dir: &Path, is_indexing: bool) -> io::Result<()> {
    let locked = |path: &PathBuf| path.extension().is_some_and(|end| end == "lock");
    let of_graph = if is_indexing { Vec::new() } else { files(durable, &key_dir.join("objects/info"))? };
    let with_locks = [files(durable, key_dir)?, of_graph];
    for path in with_locks.into_iter().flatten().chain(files_below(durable, &key_dir.join("refs"))?).filter(locked) {
        durable.system().remove_file(&path)?;
    }
    for path in files(durable, &key_dir.join("objects/pack"))? {
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        let is_left = name.starts_with("tmp_") || name.starts_with(".tmp-") || name.ends_with(".lock");
        if is_left && !(is_indexing && is_unfinished_index(&name)) {
            durable.system().remove_file(&path)?;
        }
    }
    Ok(())
}

fn count_packs(durable: &Durable, dir: &Path) -> io::Result<usize> {
    Ok(files(durable, dir)?.iter().filter(|path| path.extension().is_some_and(|end| end == "pack")).count())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_sweep_deletes_locks_and_partial_packs_and_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        let leftovers = [
            "packed-refs.lock",
            "refs/heads/a.lock",
            "objects/info/commit-graph.lock",
            "objects/pack/tmp_pack_x",
            "objects/pack/.tmp-1-pack",
        ];
        let kept = ["HEAD", "refs/heads/a", "objects/pack/pack-1.pack"];
        for name in leftovers.iter().chain(&kept) {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        sweep(&Durable::default(), dir.path(), true).unwrap();
        assert!(dir.path().join("objects/info/commit-graph.lock").exists());
        sweep(&Durable::default(), dir.path(), false).unwrap();
        assert!(leftovers.iter().all(|name| !dir.path().join(name).exists()));
        assert!(kept.iter().all(|name| dir.path().join(name).exists()));
    }
}
