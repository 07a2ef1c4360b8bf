//! Merges small packs, and renews the [base pack](super::layout). Neither drops an object, so both are safe beside any update.

use std::{collections::BTreeSet, io, time::Duration};

use super::{
    history::revisions,
    layout::{Index, Layout, move_pack_index},
    packs::{PACKS, move_packs},
    scratch::Scratch,
    store::Mirrors,
};
use crate::{
    fs::Durable,
    key::Key,
    provider::{Capacity, UpdateError},
    providers::{
        git::{
            process::progress::has_free_space,
            protocol::{
                object::Format,
                references::{References, is_cloned},
            },
            serve::bundle::write_record,
        },
        key_store::tree_bytes,
        programs::Priority,
    },
};

/// The base pack is renewed when branches and tags have grown by 1/N of it, which keeps the cost for each new byte constant.
const GROWTH_SHARE: u64 = 8;
const PACK_OBJECTS: [&str; 4] = ["pack-objects", "--quiet", "--non-empty", "--delta-base-offset"];
/// The start of the names of new packs, within the scratch repository.
const TARGET: &str = "objects/pack/pack";
/// How many times, and how often, to poll for a moment without readers.
pub(super) const POLLS_MAX: u32 = 100;
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Writes packs from the objects of a mirror.
pub(super) struct Packer<'a> {
    mirrors: &'a Mirrors,
    key: &'a Key,
    scratch: Scratch,
    pub(super) priority: Priority,
    /// The pack and the header of a new bundle.
    bundle: Option<(String, Vec<u8>)>,
    /// The packs that replace the others.
    pub(super) kept: Vec<String>,
}

impl<'a> Packer<'a> {
    pub(super) async fn new(mirrors: &'a Mirrors, key: &'a Key, layout: &Layout) -> io::Result<Self> {
        let format =
            layout.packs.keys().find_map(|name| Format::of(name.strip_prefix("pack-")?)).unwrap_or(Format::Sha1);
        let scratch = Scratch::new(&mirrors.store, &mirrors.store.key_dir(key), format, &BTreeSet::new()).await?;
        Ok(Self { mirrors, key, scratch, priority: Priority::Maintenance, bundle: None, kept: Vec::new() })
    }

    /// Starts with a new base pack for the references of a clone.
    pub(super) async fn with_base(
        mirrors: &'a Mirrors,
        key: &'a Key,
        layout: &Layout,
        cloned: &References,
    ) -> Result<Self, UpdateError> {
        let write = async |options: &[&str]| {
            let mut packer = Self::new(mirrors, key, layout).await?;
            packer.pack(options, revisions(&cloned.ids(), &BTreeSet::new())).await?;
            packer.bundle = packer.kept.first().cloned().zip(cloned.bundle_header());
            Ok::<_, UpdateError>(packer)
        };
        let reused = write(&["--revs"]).await?;
        if layout.base.is_some() {
            return Ok(reused);
        }
        // git never looks for a delta between two objects of one pack, so a mirror that was copied without deltas would stay so.
        // New deltas may also be worse than the origin's.
        let computed = write(&["--revs", "--no-reuse-delta"]).await?;
        Ok(if computed.bytes().await? < reused.bytes().await? { computed } else { reused })
    }

    /// Runs `git pack-objects`.
    pub(super) async fn pack(&mut self, options: &[&str], input: String) -> Result<(), UpdateError> {
        let program = &self.mirrors.program;

        let run = program.command([&PACK_OBJECTS, options, &[TARGET]].concat(), None).at_priority(self.priority);
        let hashes = program.run_with_input(self.scratch.enter(run), input.into()).await?.local_output()?;
        self.kept.extend(hashes.lines().map(|hash| format!("pack-{hash}")));
        Ok(())
    }

    /// Packs the objects that only the `old` packs have, unless they have been unreachable for `kept`.
    pub(super) async fn pack_cruft(&mut self, old: &[String], kept: Duration) -> Result<(), UpdateError> {
        let program = &self.mirrors.program;
        let expiry = format!("--cruft-expiration={}.seconds.ago", kept.as_secs());

        let run = program.command([&PACK_OBJECTS[..], &["--cruft", &expiry, TARGET]].concat(), None);
        let mut run = self.scratch.enter(run.at_priority(self.priority));
        // git lets all objects of an alternate expire, so the two directories swap their roles.
        run.set("GIT_OBJECT_DIRECTORY", self.mirrors.store.key_dir(self.key).join("objects"));
        run.set("GIT_ALTERNATE_OBJECT_DIRECTORIES", "objects");
        // Its temporary files are then in the mirror, where an update would sweep them.
        let activity = self.mirrors.activities.of(self.key);
        let _objects = activity.objects.read().await;
        let input = pack_list("", &self.kept) + &pack_list("-", old);
        let hashes = program.run_with_input(run, input.into()).await?.local_output()?;
        self.kept.extend(hashes.lines().map(|hash| format!("pack-{hash}")));
        Ok(())
    }

    /// Returns those of `packs` that are replaced. A new pack can have the name of an old one.
    pub(super) fn replaced<'n>(&self, packs: impl IntoIterator<Item = &'n String>) -> Vec<String> {
        packs.into_iter().filter(|name| !self.kept.contains(name)).cloned().collect()
    }

    /// Durably adds the new packs to the mirror.
    pub(super) async fn publish(self) -> Result<(), UpdateError> {
        let Self { mirrors, key, scratch, bundle, .. } = self;
        let folder = mirrors.store.key_dir(key);
        let locked = mirrors.lock(key).await?;
        let publish = move |durable: &Durable| {
            let _locked = locked;
            scratch.publish(durable)?;
            durable.sync(&folder.join(PACKS))?;
            let Some((pack, header)) = bundle else { return Ok(()) };
            write_record(durable, &folder, pack.trim_start_matches("pack-"), &header)
        };
        Ok(mirrors.store.durable.run(publish).await?)
    }

    /// Replaces `packs` with one that has their objects, except for those that are already packed.
    async fn merge(mut self, packs: &[String]) -> Result<(), UpdateError> {
        let Self { mirrors, key, .. } = self;
        let input = pack_list("", &self.replaced(packs)) + &pack_list("^", &self.kept);
        self.pack(&["--stdin-packs"], input).await?;
        let old = self.replaced(packs);
        self.publish().await?;
        for _ in 0..POLLS_MAX {
            if mirrors.retire(key, &old, Removal::IfIdle).await? {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        // A reader finds the objects in their new pack, as it does after `git repack`.
        mirrors.retire(key, &old, Removal::Now).await.map(drop)
    }

    async fn bytes(&self) -> io::Result<u64> {
        let folder = self.scratch.path().to_owned();
        self.mirrors.store.durable.run(move |durable| tree_bytes(durable, &folder)).await
    }
}

fn pack_list(prefix: &str, packs: &[String]) -> String {
    packs.iter().map(|name| format!("{prefix}{name}.pack\n")).collect()
}

/// When packs may be removed.
#[derive(Clone, Copy)]
pub(super) enum Removal {
    /// If the mirror has no readers.
    IfIdle,
    Now,
}

impl Mirrors {
    pub(super) async fn merge(&self, key: &Key, layout: &Layout, packs: &[String]) -> Result<(), UpdateError> {
        self.require_space(packs.iter().map(|name| layout.packs[name].bytes).sum()).await?;
        Packer::new(self, key, layout).await?.merge(packs).await
    }

    /// Returns whether the base pack is missing, has other objects too, or lacks much of a clone.
    pub(super) async fn needs_base(&self, key: &Key, layout: &Layout, ours: &References) -> Result<bool, UpdateError> {
        let tips = ours.filtered(is_cloned).ids();
        let Some(base) = layout.base.as_ref().filter(|_| !tips.is_empty()) else { return Ok(!tips.is_empty()) };
        let new = revisions(&tips, &base.references().await?.ids());
        let grown = self.measure(key, "--disk-usage", new, Priority::Maintenance).await?;
        Ok(grown >= base.size() / GROWTH_SHARE || !self.is_exact(key, base, Priority::Maintenance).await?)
    }

    /// Writes a new base pack, and one pack with all other objects.
    pub(super) async fn repack(&self, key: &Key, layout: &Layout, ours: &References) -> Result<(), UpdateError> {
        self.require_space(layout.bytes()).await?;
        let old = Vec::from_iter(layout.packs.iter().filter(|(_, pack)| !pack.is_cruft).map(|(name, _)| name.clone()));
        Packer::with_base(self, key, layout, &ours.filtered(is_cloned)).await?.merge(&old).await?;
        if layout.base.is_none() {
            // They may be larger than they would be now.
            self.pack_cache.forget(&self.store.key_dir(key));
        }
        Ok(())
    }

    pub(super) async fn require_space(&self, bytes: u64) -> Result<(), UpdateError> {
        let Capacity { used, total } = self.store.capacity().await?;
        if !has_free_space(Capacity { used: used + bytes, total }) {
            return Err(UpdateError::NoRoom("not enough disk space to repack or index the mirror".into()));
        }
        Ok(())
    }

    /// Removes packs, and an index that may name them. Returns whether it did.
    pub(super) async fn retire(&self, key: &Key, packs: &[String], when: Removal) -> Result<bool, UpdateError> {
        let folder = self.store.key_dir(key);
        let layout = self.layout(key).await?;
        let keeps_index =
            layout.index == Index::Base && layout.base.is_some_and(|base| !packs.contains(&base.pack_name));
        let readers = self.readers.clone();
        let packs = packs.to_vec();
        let trash = self.store.staging()?;
        let locked = self.lock(key).await?;
        let retire = move |durable: &Durable| {
            let _locked = locked;
            // Only rename while readers are locked out, because deleting large files is slow.
            let remove = || {
                if !keeps_index {
                    move_pack_index(durable, &folder, trash.path())?;
                }
                move_packs(durable, &folder, &packs, trash.path())
            };
            let removed = match when {
                Removal::IfIdle => readers.if_idle(&folder, remove),
                Removal::Now => Some(remove()),
            };
            let Some(()) = removed.transpose()? else { return Ok(false) };
            durable.sync(&folder.join(PACKS)).map(|()| true)
        };
        Ok(self.store.durable.run(retire).await?)
    }
}
