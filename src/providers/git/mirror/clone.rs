//! Creates mirrors, by cloning an origin or a peer or from a peer's bundle, and records their bundles.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    packs::{files_below, packs},
    pending::{Advertised, Registration},
    store::{Mirrors, path_text, source_of},
};
use crate::{
    durable::Durable,
    key::Key,
    provider::{UpdateContext, UpdateError},
    providers::{
        git::{
            origin::template::Remote,
            protocol::listing::{Head, Listing, Source},
            serve::bundle::{Bundle, write_record},
        },
        key_store::StagingDir,
        versions::write_version,
    },
};

impl Mirrors {
    /// Creates the mirror of `key`, replacing any existing one. Returns its references.
    pub(super) async fn create(
        &self,
        key: &Key,
        remote: &Remote,
        context: &UpdateContext,
    ) -> Result<Listing, UpdateError> {
        let staging = match self.stage_from_bundle(key, remote, context).await {
            Ok(Some(staging)) => staging,
            Err(UpdateError::NoRoom(reason)) => return Err(UpdateError::NoRoom(reason)),
            without_bundle => {
                if let Err(error) = without_bundle {
                    tracing::debug!(%key, %error, "cannot copy from a bundle; cloning instead");
                }
                self.stage_clone(key, remote, context).await?
            }
        };
        let path = path_text(staging.path())?;
        if let Err(error) = self.make_bundle(staging.path()).await {
            // The mirror is complete without it.
            tracing::debug!(%key, %error, "cannot record a bundle");
        }
        let listing = self.list_local(&path).await?;
        if listing.is_empty() && source_of(context) == Source::Origin {
            self.origin.confirm_repository(remote).await?;
        }
        let version = context.version(listing.digest);
        self.indexing.stop(&self.store.key_dir(key));
        let (store, published) = (Arc::clone(&self.store), key.clone());
        let publish = move |durable: &Durable| {
            write_version(durable, staging.path(), version)?;
            store.publish(&published, staging)
        };
        self.store.durable.run(publish).await?;
        self.invalidate(key);
        Ok(listing)
    }

    async fn stage_clone(
        &self,
        key: &Key,
        remote: &Remote,
        context: &UpdateContext,
    ) -> Result<StagingDir, UpdateError> {
        let (staging, source) = (self.store.staging()?, source_of(context));
        let path = path_text(staging.path())?;
        // During a copy from a peer, clients are served by that peer.
        let registration = (source == Source::Origin).then(|| self.pending.register(key, remote));
        if source == Source::Origin && self.ref_filter.is_configured() {
            self.monitored(self.clone_filtered(&path, remote), staging.path(), context).await?;
        } else {
            self.monitored(self.clone_all(&path, remote), staging.path(), context).await?;
        }
        if let Some(advertised) = registration.and_then(Registration::close)
            && let Err(error) = self.monitored(self.catch_up(&path, remote, &advertised), staging.path(), context).await
        {
            tracing::debug!(%key, %error, "the new mirror may lack references that clients have seen");
            self.sweep(staging.path().to_owned()).await?;
        }
        Ok(staging)
    }

    async fn clone_all(&self, path: &str, remote: &Remote) -> Result<(), UpdateError> {
        let clone = ["clone", "--quiet", "--mirror", "--template=", "--", &remote.url, path];
        self.program.run(self.program.to_remote(clone, remote)).await?.checked()?;
        // The remote is derived from the template, and may be a peer next time.
        let remove_remote = ["--git-dir", path, "config", "--remove-section", "remote.origin"];
        self.program.run(self.program.command(remove_remote, None)).await?.checked().map(drop)
    }

    /// Clones without the excluded references. `git clone` takes no refspecs, so this fetches into an empty repository.
    async fn clone_filtered(&self, path: &str, remote: &Remote) -> Result<(), UpdateError> {
        let theirs = self.list_remote(path, remote, Source::Origin).await?;
        // Only a clone learns the object format and default branch of an empty repository.
        let Some(format) = theirs.format else { return self.clone_all(path, remote).await };
        self.init(Path::new(path), format).await?;
        self.fetch(path, remote, theirs.head(), Source::Origin).await?;
        self.point_head(path, theirs.head()).await?;
        self.program
            .run(self.program.command(["--git-dir", path, "pack-refs", "--all"], None))
            .await?
            .checked()
            .map(drop)
    }

    /// Fetches again if the clone differs from the last listing that clients were served.
    async fn catch_up(&self, path: &str, remote: &Remote, advertised: &Advertised) -> Result<(), UpdateError> {
        let ours = self.list_local(path).await?;
        if !ours.matches(&advertised.listing, Source::Origin) {
            self.fetch(path, remote, ours.head(), Source::Origin).await?;
        }
        Ok(())
    }

    /// Copies a bundle from peers, and fetches the rest from `remote`. Returns `None` if no peer has a large bundle.
    async fn stage_from_bundle(
        &self,
        key: &Key,
        remote: &Remote,
        context: &UpdateContext,
    ) -> Result<Option<StagingDir>, UpdateError> {
        if context.peers().is_empty() {
            return Ok(None);
        }
        let staging = self.store.staging()?;
        let path = path_text(staging.path())?;
        let copy = async {
            if !self.unpack_peer_bundle(key, staging.path(), context).await? {
                return Ok(false);
            }
            let theirs = self.list_remote(&path, remote, Source::Mirror).await?;
            let nowhere = || UpdateError::Unavailable("the peer's HEAD is unborn".to_owned());
            let head = theirs.head().ok_or_else(nowhere)?;
            self.fetch(&path, remote, Some(head).filter(|head| matches!(head, Head::Detached(_))), Source::Mirror)
                .await?;
            self.point_head(&path, Some(head)).await?;
            Ok(true)
        };
        Ok(self.monitored(copy, staging.path(), context).await?.then_some(staging))
    }

    /// Records a bundle for the mirror in `folder`, if it has exactly one pack and no bundle yet.
    ///
    /// # Errors
    /// The mirror cannot be read.
    pub(crate) async fn make_bundle(&self, folder: &Path) -> Result<(), UpdateError> {
        let (durable, dir) = (&self.store.durable, folder.to_owned());
        let Some(hash) = durable.run(move |durable| only_pack(durable, &dir)).await? else { return Ok(()) };
        if Bundle::of(durable, folder).await?.is_some() {
            return Ok(());
        }
        let references = self.local_references(&path_text(folder)?).await?;
        if let Some(head) = references.map(|all| all.bundle_header()) {
            let folder = folder.to_owned();
            durable.run(move |durable| write_record(durable, &folder, &hash, head.as_bytes())).await?;
        }
        Ok(())
    }
}

/// Returns the hash of the pack that holds all reachable objects, if there is one. Blocks.
fn only_pack(durable: &Durable, folder: &Path) -> io::Result<Option<String>> {
    let with_objects = packs(durable, folder)?.into_iter().filter(|(_, pack)| !pack.is_cruft);
    let names: Vec<String> = with_objects.map(|(name, _)| name).collect();
    let objects = folder.join("objects");
    let is_loose = |file: &PathBuf| !["pack", "info"].iter().any(|other| file.starts_with(objects.join(other)));
    let [only] = &names[..] else { return Ok(None) };
    let is_all = !files_below(durable, &objects)?.iter().any(is_loose);
    Ok(only.strip_prefix("pack-").filter(|_| is_all).map(str::to_owned))
}
