//! Deleting objects that no reference leads to any more, some time after that was found.
//!
//! ```text
//!   a refresh drops a reference --> the mirror is marked
//!   a day later                 --> unreachable objects go into a cruft pack, with the present time
//!   two weeks after that        --> a new cruft pack is made without them, and the old packs go
//! ```
//!
//! git would date an unreachable object by the pack that it came in, which may be years old when
//! the object becomes unreachable. So packs are touched before their unreachable objects are split
//! off. New packs are made while clients read; the old ones go at a moment when no client reads the
//! mirror, for git fails if an object that it has seen is then in no pack. Needs git 2.37; with an
//! older git everything stays.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use super::{
    indexing::take_out_indexes,
    packs::{Pack, files, packs},
    store::Mirrors,
};
use crate::{
    durable::{Durable, OpenAs},
    key::Key,
    provider::{Capacity, UpdateContext, UpdateError},
    providers::git::process::progress::has_room,
};

/// The file in a mirror that marks since when there may be unreachable objects.
const MARK: &str = "datad-dropped";
/// The mirror is checked after this part of the time for which objects are kept: a day of two
/// weeks.
const LOOK_SHARE: u32 = 14;
/// How often to try for a moment without readers, and how long to wait in between.
const MOMENTS: u32 = 100;
const MOMENT_PAUSE: Duration = Duration::from_millis(100);

impl Mirrors {
    /// Records that references of the mirror were deleted or rewound.
    pub(super) async fn schedule_prune(&self, key: &Key) -> io::Result<()> {
        let slot = self.store.slot(key);
        self.store.durable.run(move |durable| Self::mark(durable, &slot)).await
    }

    fn mark(durable: &Durable, slot: &Path) -> io::Result<()> {
        durable.system().open(&slot.join(MARK), OpenAs::Log).map(drop)
    }

    /// Deletes what has been unreachable for long enough, if the check is due. If this fails, the
    /// update does not fail.
    pub(crate) async fn prune(&self, key: &Key, path: &str, context: &UpdateContext) {
        let (slot, kept) = (self.store.slot(key), self.unreachable_kept);
        match self.store.durable.run(move |durable| is_due(durable, &slot, kept)).await {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => return tracing::warn!(%key, %error, "a mirror cannot be checked"),
        }
        if let Err(error) = self.repack(key, path, context).await {
            tracing::warn!(%key, %error, "unreachable objects of a mirror stay for now");
        }
    }

    async fn repack(&self, key: &Key, path: &str, context: &UpdateContext) -> Result<(), UpdateError> {
        let slot = self.store.slot(key);
        // Whatever the result, the next check is a day away.
        let marked = slot.clone();
        let before = self.store.durable.run(move |durable| {
            Self::mark(durable, &marked)?;
            durable.system().touch(&marked.join(MARK))?;
            touched_packs(durable, &marked)
        });
        let before = before.await?;
        let Capacity { used, total } = self.store.capacity().await?;
        let bytes: u64 = before.values().map(|pack| pack.bytes).sum();
        if !has_room(Capacity { used: used + bytes, total }) {
            return Err(UpdateError::NoRoom("there is no space for a second copy of it while it is repacked".into()));
        }
        self.indexing.stop(&slot);
        let expiry = format!("--cruft-expiration={}.seconds.ago", self.unreachable_kept.as_secs());
        let args = ["--git-dir", path, "repack", "-a", "--quiet", "--cruft", &expiry];
        let outcome = self.watched(self.program.run(self.program.command(args, None)), &slot, context).await?;
        if !outcome.success {
            return Err(UpdateError::Failed(outcome.stderr.trim().to_owned()));
        }
        let looked = slot.clone();
        let after = self.store.durable.run(move |durable| packs(durable, &looked)).await?;
        // A new pack may have the name of an old one, which it then replaced.
        let (old, new): (Vec<_>, Vec<_>) =
            after.into_iter().partition(|(name, pack)| before.get(name).is_some_and(|old| old.made == pack.made));
        // All reachable objects are in one pack now, unless this git works differently.
        let is_whole = |(_, pack): &(String, Pack)| !pack.is_cruft;
        let old = if new.iter().any(is_whole) { old } else { Vec::new() };
        self.retire(&slot, old.into_iter().map(|(name, _)| name).collect()).await?;
        self.invalidate(key);
        self.make_bundle(&slot).await
    }

    /// Removes packs from a mirror once no request reads it.
    async fn retire(&self, slot: &Path, names: Vec<String>) -> Result<(), UpdateError> {
        for _ in 0..MOMENTS {
            let (readers, store) = (self.readers.clone(), Arc::clone(&self.store));
            let (slot, names) = (slot.to_owned(), names.clone());
            let retired = self.store.durable.run(move |durable| {
                let scratch = store.scratch()?;
                // The files are moved first, because deleting large files takes a while. The index
                // goes first, because git finds a pack by it.
                let moved = readers.alone(&slot, || {
                    take_out_indexes(durable, &slot, scratch.path())?;
                    take_out(durable, &slot.join("objects/pack"), &names, scratch.path())
                });
                let moved = moved.transpose()?;
                if moved.is_some() {
                    durable.sync(&slot.join("objects/pack"))?;
                    durable.system().remove_file(&slot.join(MARK))?;
                }
                Ok(moved.is_some())
            });
            if retired.await? {
                return Ok(());
            }
            tokio::time::sleep(MOMENT_PAUSE).await;
        }
        Err(UpdateError::Unavailable("clients read it all the time".into()))
    }
}

fn is_due(durable: &Durable, slot: &Path, kept: Duration) -> io::Result<bool> {
    let (look, now) = (kept / LOOK_SHARE, durable.system().now());
    let older = |path: &Path, age: Duration| match durable.system().about(path) {
        // A time in the future comes from a clock that was wrong, and would be old enough only much later.
        Ok(file) => Ok(now.duration_since(file.modified).unwrap_or(Duration::MAX) >= age),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    };
    if durable.exists(&slot.join(MARK))? {
        return older(&slot.join(MARK), look);
    }
    for file in files(durable, &slot.join("objects/pack"))? {
        if file.extension().is_some_and(|end| end == "mtimes") && older(&file, kept + look)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// As [`packs`], after those that are not cruft got the present time.
fn touched_packs(durable: &Durable, slot: &Path) -> io::Result<BTreeMap<String, Pack>> {
    let folder = slot.join("objects/pack");
    for (name, _) in packs(durable, slot)?.into_iter().filter(|(_, pack)| !pack.is_cruft) {
        durable.system().touch(&folder.join(format!("{name}.pack")))?;
    }
    packs(durable, slot)
}

/// Moves all files of the packs `names` from `folder` to `away`.
fn take_out(durable: &Durable, folder: &Path, names: &[String], away: &Path) -> io::Result<()> {
    let of = |file: &Path| {
        file.file_stem().and_then(|name| name.to_str()).is_some_and(|name| names.iter().any(|n| n == name))
    };
    let mut going: Vec<PathBuf> = files(durable, folder)?.into_iter().filter(|file| of(file)).collect();
    going.sort_by_key(|file| file.extension().is_none_or(|end| end != "idx"));
    for file in going {
        if let Some(name) = file.file_name() {
            durable.system().rename(&file, &away.join(name))?;
        }
    }
    Ok(())
}
