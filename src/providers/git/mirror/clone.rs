//! New mirrors: cloned from an origin or another node, or begun with a bundle of other nodes; and the bundles of these.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    packs::{files_below, packs},
    pending::Advertised,
    refresh::{Head, head_of, path_text, succeed},
    store::Mirrors,
};
use crate::{
    durable::Durable,
    key::Key,
    provider::{UpdateContext, UpdateError},
    providers::{
        git::{
            origin::template::Remote,
            protocol::references::References,
            serve::bundle::{Bundle, HEAD_BYTES_MAX, write_record},
        },
        key_store::StagingDir,
        versions::write_version,
    },
};

impl Mirrors {
    /// Makes the mirror of `key` anew, and replaces the present one if there is one.
    pub(crate) async fn make(&self, key: &Key, remote: &Remote, context: &UpdateContext) -> Result<(), UpdateError> {
        let scratch = match self.copied(key, remote, context).await {
            Ok(Some(scratch)) => scratch,
            Err(UpdateError::NoRoom(reason)) => return Err(UpdateError::NoRoom(reason)),
            without_bundle => {
                if let Err(error) = without_bundle {
                    tracing::debug!(%key, %error, "a copy is made without a bundle");
                }
                self.cloned(key, remote, context).await?
            }
        };
        let path = path_text(scratch.path())?;
        if let Err(error) = self.make_bundle(scratch.path()).await {
            // The mirror is complete without it.
            tracing::debug!(%key, %error, "a mirror has no bundle");
        }
        let version = context.version(self.references(&path).await?.digest);
        self.indexing.stop(&self.store.slot(key));
        let (store, published) = (Arc::clone(&self.store), key.clone());
        let publish = move |durable: &Durable| {
            write_version(durable, scratch.path(), version)?;
            store.publish(&published, scratch)
        };
        self.store.durable.run(publish).await?;
        // What the mirror before it answered may have been damaged.
        self.pack_cache.forget(&self.store.slot(key));
        Ok(())
    }

    async fn cloned(&self, key: &Key, remote: &Remote, context: &UpdateContext) -> Result<StagingDir, UpdateError> {
        let scratch = self.store.scratch()?;
        let path = path_text(scratch.path())?;
        let clone = ["clone", "--quiet", "--mirror", "--template=", "--", &remote.url, &path];
        let clone = self.program.to_remote(clone, remote);
        // If it is copied from another node, clients get it from there.
        let entry = context.peers().is_empty().then(|| self.pending.begin(key, remote));
        succeed(self.watched(self.program.run(clone), scratch.path(), context).await?)?;
        if let Some(advertised) = entry.and_then(|entry| entry.close()) {
            let caught_up = self.catch_up(&path, remote, &advertised);
            if let Err(error) = self.watched(caught_up, scratch.path(), context).await {
                // The clone is complete without it.
                tracing::debug!(%key, %error, "clients may have been sent references that the mirror lacks");
                self.sweep(scratch.path().to_owned()).await?;
            }
        }
        // The remote follows from the template, and may be another node next time.
        let forget = ["--git-dir", &path, "config", "--remove-section", "remote.origin"];
        succeed(self.program.run(self.program.command(forget, None)).await?)?;
        Ok(scratch)
    }

    /// Fetches the references that clients were sent, if the clone differs: the origin has changed
    /// in between.
    async fn catch_up(&self, path: &str, remote: &Remote, advertised: &Advertised) -> Result<(), UpdateError> {
        let ours = self.references(path).await?;
        if ours.digest != advertised.digest {
            self.fetch(path, remote, head_of(&ours.stdout)).await?;
        }
        Ok(())
    }

    /// A copy that begins with a bundle, and has the rest from `remote`. `None`: no peer has a large one.
    async fn copied(
        &self,
        key: &Key,
        remote: &Remote,
        context: &UpdateContext,
    ) -> Result<Option<StagingDir>, UpdateError> {
        if context.peers().is_empty() {
            return Ok(None);
        }
        let scratch = self.store.scratch()?;
        let path = path_text(scratch.path())?;
        let copy = async {
            if !self.begin_copy(key, scratch.path(), context).await? {
                return Ok(false);
            }
            let ask = self.program.to_remote(["ls-remote", "--symref", "--", &remote.url], remote);
            let theirs = succeed(self.program.run(ask).await?)?.stdout;
            let nowhere = || UpdateError::Unavailable("its HEAD points to nothing".to_owned());
            let head = head_of(&theirs).ok_or_else(nowhere)?;
            self.fetch(&path, remote, Some(head).filter(|head| matches!(head, Head::Detached(_)))).await?;
            self.point_head(&path, &theirs).await?;
            Ok(true)
        };
        Ok(self.watched(copy, scratch.path(), context).await?.then_some(scratch))
    }
    /// Makes a bundle of the only pack of the mirror in `folder`, unless it has a bundle, or several packs.
    ///
    /// # Errors
    /// The mirror cannot be read.
    pub(crate) async fn make_bundle(&self, folder: &Path) -> Result<(), UpdateError> {
        let (durable, looked) = (&self.store.durable, folder.to_owned());
        let Some(hash) = durable.run(move |durable| only_pack(durable, &looked)).await? else { return Ok(()) };
        if Bundle::of(durable, folder).await?.is_some() {
            return Ok(());
        }
        let references = self.references_up_to(&path_text(folder)?, HEAD_BYTES_MAX).await?;
        if let Some(head) = references.and_then(|text| References::parse(&text)).map(|all| all.before_a_pack()) {
            let folder = folder.to_owned();
            durable.run(move |durable| write_record(durable, &folder, &hash, head.as_bytes())).await?;
        }
        Ok(())
    }
}

/// The hash of the pack that has all objects of a mirror to which its references lead, if there is one. Blocks.
fn only_pack(durable: &Durable, folder: &Path) -> io::Result<Option<String>> {
    let with_objects = packs(durable, folder)?.into_iter().filter(|(_, pack)| !pack.is_cruft);
    let names: Vec<String> = with_objects.map(|(name, _)| name).collect();
    let objects = folder.join("objects");
    let is_loose = |file: &PathBuf| !["pack", "info"].iter().any(|other| file.starts_with(objects.join(other)));
    let [only] = &names[..] else { return Ok(None) };
    let is_all = !files_below(durable, &objects)?.iter().any(is_loose);
    Ok(only.strip_prefix("pack-").filter(|_| is_all).map(str::to_owned))
}
