//! Deletes unreachable objects after a grace period.
//!
//! ```text
//!   a refresh drops a reference --> the mirror is marked
//!   a day later                 --> unreachable objects go into a cruft pack, with the present time
//!   two weeks after that        --> a new cruft pack is made without them, and the old packs go
//! ```
//!
//! git dates an unreachable object by its pack, which may be years old, so packs are touched before their unreachable
//! objects are split off. Repacking runs while clients read. The old packs are removed only when the mirror has no
//! readers, because git fails if an object disappears under it. Before git 2.37, nothing is pruned.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use super::{
    indexing::move_indexes,
    packs::{Pack, files, packs},
    store::{Mirrors, path_text},
};
use crate::{
    durable::{Durable, OpenAs},
    key::Key,
    provider::{Capacity, UpdateContext, UpdateError},
    providers::git::{
        process::progress::has_free_space,
        protocol::references::{Edits, References},
    },
};

/// A marker file. Its modification time is when objects may first have become unreachable.
const MARK: &str = "datad-dropped";
/// A marked mirror is repacked after 1/N of the grace period: one day by default.
const REPACK_DELAY_SHARE: u32 = 14;
/// How many times, and how often, to poll for a moment without readers.
const POLLS_MAX: u32 = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A change to more references marks the mirror without a look at their history.
const COMPARED_MAX: usize = 1_000;

impl Mirrors {
    /// Marks the mirror if `edits` delete or rewind references.
    pub(super) async fn schedule_prune(&self, key: &Key, ours: &References, edits: &Edits) -> io::Result<()> {
        let old = Vec::from_iter(edits.keys().filter_map(|name| ours.get(name)).map(|tip| tip.id));
        let key_dir = self.store.key_dir(key);
        let mark = self.store.key_dir(key).join(MARK);
        if old.is_empty() || self.store.durable.run(move |durable| durable.exists(&mark)).await? {
            return Ok(());
        }
        let mut input = String::from_iter(old.iter().map(|id| format!("{id}\n")));
        let kept = ours.head_id().filter(|_| ours.default_branch().is_some_and(|branch| !edits.contains_key(branch)));
        input.extend(
            edits.values().flatten().map(|tip| tip.id).chain(kept).take(COMPARED_MAX).map(|id| format!("^{id}\n")),
        );
        let list =
            self.program.command(["--git-dir", &path_text(&key_dir)?, "rev-list", "--objects", "-1", "--stdin"], None);
        if old.len() <= COMPARED_MAX
            && self
                .program
                .run_with_input(list, input.into())
                .await
                .is_ok_and(|lost| lost.success && lost.stdout.is_empty())
        {
            return Ok(());
        }
        self.store.durable.run(move |durable| Self::mark(durable, &key_dir)).await
    }

    fn mark(durable: &Durable, key_dir: &Path) -> io::Result<()> {
        durable.system().open(&key_dir.join(MARK), OpenAs::Log).map(drop)
    }

    /// Prunes the mirror if that is due. A failure is logged and does not fail the update.
    pub(crate) async fn prune(&self, key: &Key, context: &UpdateContext) {
        let key_dir = self.store.key_dir(key);
        let kept = self.unreachable_kept;
        match self.store.durable.run(move |durable| is_due(durable, &key_dir, kept)).await {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => return tracing::warn!(%key, %error, "cannot check whether pruning is due"),
        }
        if let Err(error) = self.repack(key, context).await {
            tracing::warn!(%key, %error, "cannot prune unreachable objects; will retry");
        }
    }

    async fn repack(&self, key: &Key, context: &UpdateContext) -> Result<(), UpdateError> {
        let key_dir = self.store.key_dir(key);
        let path = &path_text(&key_dir)?;
        let activity = self.activities.of(key);
        let _repacking = activity.repacking.lock().await;
        // A pack whose references are still to come would look unreachable.
        let Ok(exclusive) = activity.objects.try_write() else { return Ok(()) };
        // Postpone the next attempt, even if this one fails.
        let marked = key_dir.clone();
        let before = self.store.durable.run(move |durable| {
            Self::mark(durable, &marked)?;
            durable.system().touch(&marked.join(MARK))?;
            touched_packs(durable, &marked)
        });
        let before = before.await?;
        drop(exclusive);
        let Capacity { used, total } = self.store.capacity().await?;
        let bytes: u64 = before.values().map(|pack| pack.bytes).sum();
        if !has_free_space(Capacity { used: used + bytes, total }) {
            return Err(UpdateError::NoRoom("not enough disk space to repack the mirror".into()));
        }
        self.indexing.stop(&key_dir);
        let expiry = format!("--cruft-expiration={}.seconds.ago", self.unreachable_kept.as_secs());
        let args = ["--git-dir", path, "repack", "-a", "--quiet", "--cruft", &expiry];
        let outcome = self.monitored(self.program.run(self.program.command(args, None)), &key_dir, context).await?;
        if !outcome.success {
            return Err(UpdateError::Failed(outcome.stderr.trim().to_owned()));
        }
        let dir = key_dir.clone();
        let after = self.store.durable.run(move |durable| packs(durable, &dir)).await?;
        // A new pack may have replaced an old one with the same name.
        let (old, new): (Vec<_>, Vec<_>) =
            after.into_iter().partition(|(name, pack)| before.get(name).is_some_and(|old| old.made == pack.made));
        // Keep the old packs unless git has written a pack of the reachable objects.
        let is_whole = |(_, pack): &(String, Pack)| !pack.is_cruft;
        let old = if new.iter().any(is_whole) { old } else { Vec::new() };
        self.retire(&key_dir, old.into_iter().map(|(name, _)| name).collect()).await?;
        self.invalidate(key);
        self.make_bundle(&key_dir).await
    }

    /// Removes packs from a mirror once it has no readers.
    async fn retire(&self, key_dir: &Path, names: Vec<String>) -> Result<(), UpdateError> {
        for _ in 0..POLLS_MAX {
            let readers = self.readers.clone();
            let store = Arc::clone(&self.store);
            let key_dir = key_dir.to_owned();
            let names = names.clone();
            let retired = self.store.durable.run(move |durable| {
                let staging = store.staging()?;
                // Only rename while readers are locked out, because deleting large files is slow. Indexes move first,
                // because git finds packs through them.
                let moved = readers.if_idle(&key_dir, || {
                    move_indexes(durable, &key_dir, staging.path())?;
                    move_packs(durable, &key_dir.join("objects/pack"), &names, staging.path())
                });
                let moved = moved.transpose()?;
                if moved.is_some() {
                    durable.sync(&key_dir.join("objects/pack"))?;
                    durable.system().remove_file(&key_dir.join(MARK))?;
                }
                Ok(moved.is_some())
            });
            if retired.await? {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(UpdateError::Unavailable("the mirror always has readers".into()))
    }
}

fn is_due(durable: &Durable, key_dir: &Path, kept: Duration) -> io::Result<bool> {
    let delay = kept / REPACK_DELAY_SHARE;
    let now = durable.system().now();
    let older = |path: &Path, age: Duration| match durable.system().about(path) {
        // A future time comes from a wrong clock, and must not postpone pruning.
        Ok(file) => Ok(now.duration_since(file.modified).unwrap_or(Duration::MAX) >= age),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    };
    if durable.exists(&key_dir.join(MARK))? {
        return older(&key_dir.join(MARK), delay);
    }
    for file in files(durable, &key_dir.join("objects/pack"))? {
        if file.extension().is_some_and(|end| end == "mtimes") && older(&file, kept + delay)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Touches all packs except cruft packs, and lists the packs.
fn touched_packs(durable: &Durable, key_dir: &Path) -> io::Result<BTreeMap<String, Pack>> {
    let folder = key_dir.join("objects/pack");
    for (name, _) in packs(durable, key_dir)?.into_iter().filter(|(_, pack)| !pack.is_cruft) {
        durable.system().touch(&folder.join(format!("{name}.pack")))?;
    }
    packs(durable, key_dir)
}

/// Moves all files of the packs `names` from `folder` to `target`.
fn move_packs(durable: &Durable, folder: &Path, names: &[String], target: &Path) -> io::Result<()> {
    let of = |file: &Path| {
        file.file_stem().and_then(|name| name.to_str()).is_some_and(|name| names.iter().any(|n| n == name))
    };
    let mut going: Vec<PathBuf> = files(durable, folder)?.into_iter().filter(|file| of(file)).collect();
    going.sort_by_key(|file| file.extension().is_none_or(|end| end != "idx"));
    for file in going {
        if let Some(name) = file.file_name() {
            durable.system().rename(&file, &target.join(name))?;
        }
    }
    Ok(())
}
