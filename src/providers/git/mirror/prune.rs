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

use std::{collections::BTreeSet, io, path::Path, time::Duration};

use super::{
    history::revisions,
    indexing::Graph,
    layout::{Layout, move_graph},
    packs::{files, packs},
    repack::{POLL_INTERVAL, POLLS_MAX, Packer, Removal},
    store::Mirrors,
};
use crate::{
    fs::{Durable, OpenAs},
    key::Key,
    provider::UpdateError,
    providers::{
        git::protocol::{
            plan::Plan,
            references::{Edits, References, is_cloned},
        },
        programs::Priority,
    },
};

/// A marker file. Its modification time is when objects may first have become unreachable.
const MARK: &str = "datad-dropped";
/// A marked mirror is repacked after 1/N of the grace period: one day by default.
const REPACK_DELAY_SHARE: u32 = 14;
/// A change to more references marks the mirror without a look at their history.
const COMPARED_MAX: usize = 1_000;

impl Mirrors {
    /// Marks the mirror if `edits` delete or rewind references.
    pub(super) async fn schedule_prune(&self, folder: &Path, ours: &References, edits: &Edits) -> io::Result<()> {
        let old = BTreeSet::from_iter(edits.keys().filter_map(|name| ours.get(name)).map(|tip| tip.id));
        let mark = folder.join(MARK);
        if old.is_empty() || self.store.durable.run(move |durable| durable.exists(&mark)).await? {
            return Ok(());
        }
        let kept = ours.head_id().filter(|_| ours.default_branch().is_some_and(|branch| !edits.contains_key(branch)));
        let new = edits.values().flatten().map(|tip| tip.id).chain(kept).take(COMPARED_MAX).collect();
        if old.len() <= COMPARED_MAX && self.is_reachable(folder, &old, &new, Priority::Normal).await.unwrap_or(false) {
            return Ok(());
        }
        let folder = folder.to_owned();
        self.store.durable.run(move |durable| Self::mark(durable, &folder)).await
    }

    fn mark(durable: &Durable, key_dir: &Path) -> io::Result<()> {
        durable.system().open(&key_dir.join(MARK), OpenAs::Log).map(drop)
    }

    pub(super) async fn is_prune_due(&self, key: &Key) -> io::Result<bool> {
        let key_dir = self.store.key_dir(key);
        let kept = self.unreachable_kept;
        self.store.durable.run(move |durable| is_due(durable, &key_dir, kept)).await
    }

    pub(super) async fn prune(&self, key: &Key) -> Result<(), UpdateError> {
        let key_dir = self.store.key_dir(key);
        let layout = self.layout(key).await?;
        let start = move |durable: &Durable| {
            // Postpone the next attempt, even if this one fails.
            Self::mark(durable, &key_dir)?;
            durable.system().touch(&key_dir.join(MARK))?;
            touch_packs(durable, &key_dir)
        };
        self.store.durable.run(start).await?;
        self.require_space(layout.bytes()).await?;
        let ours = self.references(key).await?;
        let mut packer = self.pack_reachable(key, &layout, &ours).await?;
        packer.pack_cruft(&packer.replaced(layout.packs.keys()), self.unreachable_kept).await?;
        let old = packer.replaced(layout.packs.keys());
        packer.publish().await?;
        if !layout.is_large() || ours.format().is_none() || self.write_graph(key, Graph::All).await.is_err() {
            let key_dir = self.store.key_dir(key);
            let trash = self.store.staging()?;
            self.store.durable.run(move |durable| move_graph(durable, &key_dir, trash.path())).await?;
        }
        self.drop_packs(key, &layout, old, &ours).await
    }

    /// Packs all that `ours` reaches. The base pack, and with it the bitmap, stays if it has lost nothing.
    async fn pack_reachable<'a>(
        &'a self,
        key: &'a Key,
        layout: &Layout,
        ours: &References,
    ) -> Result<Packer<'a>, UpdateError> {
        let cloned = ours.filtered(is_cloned);
        if let Some(base) = &layout.base {
            let tips = base.references().await?.ids();
            let is_reachable =
                self.is_reachable(&self.store.key_dir(key), &tips, &cloned.ids(), Priority::Maintenance).await;
            if is_reachable.unwrap_or(false) && !self.needs_base(key, layout, ours).await.unwrap_or(true) {
                let mut packer = Packer::new(self, key, layout).await?;
                packer.kept.push(base.pack_name.clone());
                packer.pack(&["--revs"], revisions(&ours.ids(), &tips)).await?;
                return Ok(packer);
            }
        }
        let mut packer = Packer::with_base(self, key, layout, &cloned).await?;
        packer.pack(&["--revs"], revisions(&ours.ids(), &cloned.ids())).await?;
        Ok(packer)
    }

    /// Removes the `old` packs at a moment without updates and readers. The others have all that `packed` reaches.
    async fn drop_packs(
        &self,
        key: &Key,
        layout: &Layout,
        mut old: Vec<String>,
        packed: &References,
    ) -> Result<(), UpdateError> {
        let key_dir = self.store.key_dir(key);
        let activity = self.activities.of(key);
        let mut saved = packed.ids();
        for _ in 0..POLLS_MAX {
            tokio::time::sleep(POLL_INTERVAL).await;
            let Some(Ok(_exclusive)) = self.readers.if_idle(&key_dir, || activity.objects.try_write()) else {
                continue;
            };
            // An update may have brought back objects that have expired.
            let ours = self.references(key).await?;
            let tips = ours.ids();
            if !tips.is_subset(&saved) {
                let mut packer = Packer::new(self, key, layout).await?;
                // Updates wait for it.
                packer.priority = Priority::Normal;
                packer.pack(&["--revs"], revisions(&tips, &saved)).await?;
                old = packer.replaced(&old);
                packer.publish().await?;
                saved.extend(tips);
            }
            if self.retire(key, &old, Removal::IfIdle).await? {
                self.invalidate(key);
                let mark = key_dir.join(MARK);
                self.store.durable.run(move |durable| durable.system().remove_file(&mark)).await?;
                return Ok(self.schedule_prune(&key_dir, packed, &Plan::copy(packed, &ours).edits).await?);
            }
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

/// Touches all packs except cruft packs.
fn touch_packs(durable: &Durable, key_dir: &Path) -> io::Result<()> {
    let folder = key_dir.join("objects/pack");
    for (name, _) in packs(durable, key_dir)?.into_iter().filter(|(_, pack)| !pack.is_cruft) {
        durable.system().touch(&folder.join(format!("{name}.pack")))?;
    }
    Ok(())
}
