//! Creates mirrors, by cloning an origin or a peer or from a peer's bundle, and records their bundles.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use tokio_util::sync::CancellationToken;

use super::{
    packs::{files_below, packs},
    store::{Mirrors, path_text},
    transfer::{Transfer, has_succeeded},
};
use crate::{
    fs::Durable,
    key::{Key, NodeName},
    provider::{Scope, UpdateContext, UpdateError},
    providers::{
        git::{
            origin::template::Remote,
            process::{program::Outcome, stderr::is_bad_reference},
            protocol::{coverage, plan::Plan},
            serve::bundle::{Bundle, write_record},
        },
        key_store::StagingDir,
        origin::hedge,
        versions::write_version,
    },
};

impl Mirrors {
    /// Creates the mirror of `key` from `peer` or the origin, replacing any existing one.
    pub(super) async fn create(
        &self,
        key: &Key,
        peer: Option<&NodeName>,
        remote: &Remote,
        context: &UpdateContext,
    ) -> Result<(), UpdateError> {
        let staging = match peer {
            Some(peer) => self.stage_from_peer(key, peer, remote, context).await?,
            None => self.stage_from_origin(key, remote, context).await?,
        };
        let references = self.read(staging.path()).await?;
        if references.format().is_none() && peer.is_none() {
            self.origin.confirm_repository(remote).await?;
        }
        let version = context.version(references.digest());
        let replacing = self.begin_replacement(key).await;

        let store = Arc::clone(&self.store);
        let published = key.clone();
        let publish = move |durable: &Durable| {
            write_version(durable, staging.path(), version)?;
            store.publish(&published, staging).map(|()| replacing)
        };
        let _replacing = self.store.durable.run(publish).await?;
        self.invalidate(key);
        Ok(())
    }

    async fn stage_from_origin(
        &self,
        key: &Key,
        remote: &Remote,
        context: &UpdateContext,
    ) -> Result<StagingDir, UpdateError> {
        let scope = if context.may_be_partial { coverage::initial() } else { Scope::all() };
        if remote.scheme.is_http() {
            context.note_readable();
        }
        let has_more = async { Ok(context.may_be_partial && self.has_more_than(key, remote, &scope).await) };
        let (staging, has_more) =
            tokio::try_join!(biased; Box::pin(self.stage_scope(key, remote, &scope, context)), Box::pin(has_more))?;
        self.try_bundle(key, staging.path()).await;
        let transfer = Transfer::new(self, staging.path(), remote, context);
        let ours = self.read(staging.path()).await?;
        match ours.head_id() {
            _ if !has_more => {}
            Some(id) => {
                let plan = Plan { edits: coverage::markers(scope.prefixes(), id), ..Plan::default() };
                self.write_staged(staging.path(), ours.clone(), plan).await?;
            }
            None => self.sync_staged(key, &transfer, &Scope::all(), None).await?,
        }
        self.sweep(staging.path().to_owned(), false).await?;
        Ok(staging)
    }

    /// Returns whether the origin may have references outside `scope`. The listing ends at the first one.
    async fn has_more_than(&self, key: &Key, remote: &Remote, scope: &Scope) -> bool {
        let found = CancellationToken::new();
        let on_name = |name: &[u8]| {
            if !scope.covers(name) {
                found.cancel();
            }
        };
        let listed = found.run_until_cancelled(self.list(key, remote, &Scope::from_iter(["refs/"]), &on_name)).await;
        found.is_cancelled() || !matches!(listed, Some(Ok(_)))
    }

    /// Prefers `git clone`, which checks its pack faster, but can neither exclude nor skip a reference.
    async fn stage_scope(
        &self,
        key: &Key,
        remote: &Remote,
        scope: &Scope,
        context: &UpdateContext,
    ) -> Result<StagingDir, UpdateError> {
        // A listing from before the update will do only if each request is checked anyway.
        if context.may_be_partial
            && let Some(staging) = Box::pin(self.stage_listed(key, remote, context)).await?
        {
            return Ok(staging);
        }
        if !self.ref_filter.is_configured() {
            match self.stage_clone(remote, scope, context).await? {
                (_, outcome) if !outcome.success && is_bad_reference(&outcome.stderr) => {}
                (staging, outcome) => return outcome.checked().map(|_| staging),
            }
        }
        let listing = self.list(key, remote, scope, &|_| context.note_work()).await?;
        let Some(format) = listing.references.format() else {
            // Only a clone learns the object format and default branch of an empty repository.
            let (staging, outcome) = self.stage_clone(remote, &coverage::initial(), context).await?;
            return outcome.checked().map(|_| staging);
        };
        let staging = self.store.staging()?;
        self.init(staging.path(), format).await?;
        self.sync_staged(key, &Transfer::new(self, staging.path(), remote, context), scope, Some(listing)).await?;
        Ok(staging)
    }

    /// Clones all references, or else branches and tags.
    async fn stage_clone(
        &self,
        remote: &Remote,
        scope: &Scope,
        context: &UpdateContext,
    ) -> Result<(StagingDir, Outcome), UpdateError> {
        hedge::transfer(|| self.run_clone(remote, scope, context), has_succeeded).await
    }

    async fn run_clone(
        &self,
        remote: &Remote,
        scope: &Scope,
        context: &UpdateContext,
    ) -> Result<(StagingDir, Outcome), UpdateError> {
        let staging = self.store.staging()?;
        let path = path_text(staging.path())?;
        let kind = if scope.is_all() { "--mirror" } else { "--bare" };
        let clone = self.program.to_remote(["clone", "--quiet", kind, "--template=", "--", &remote.url, &path], remote);
        let outcome = self.monitored(self.program.run(clone), staging.path(), context).await?;
        if outcome.success {
            // The remote is derived from the template, and may be a peer next time.
            let remove_remote = ["--git-dir", &path, "config", "--remove-section", "remote.origin"];
            self.program.run(self.program.command(remove_remote, None)).await?.checked()?;
        }
        Ok((staging, outcome))
    }

    /// Starts from a bundle if a peer has a large one.
    async fn stage_from_peer(
        &self,
        key: &Key,
        peer: &NodeName,
        remote: &Remote,
        context: &UpdateContext,
    ) -> Result<StagingDir, UpdateError> {
        let staging = self.store.staging()?;
        let folder = staging.path();
        let from_bundle = async {
            if !self.monitored(self.unpack_peer_bundle(key, folder, remote.priority, context), folder, context).await? {
                return Ok(false);
            }
            let ours = self.read(folder).await?;
            let plan = self.fetch_from_peer(key, peer, &Transfer::new(self, folder, remote, context), &ours).await?;
            self.write_staged(folder, ours, plan).await.map(|()| true)
        };
        match from_bundle.await {
            Ok(true) => return Ok(staging),
            Ok(false) => {}
            Err(UpdateError::NoRoom(reason)) => return Err(UpdateError::NoRoom(reason)),
            Err(error) => tracing::debug!(%key, %error, "cannot copy from a bundle; cloning instead"),
        }
        drop(staging);
        let (staging, outcome) = self.stage_clone(remote, &Scope::all(), context).await?;
        outcome.checked()?;
        self.try_bundle(key, staging.path()).await;
        Ok(staging)
    }

    async fn try_bundle(&self, key: &Key, folder: &Path) {
        if let Err(error) = self.make_bundle(folder).await {
            // The mirror is complete without it.
            tracing::debug!(%key, %error, "cannot record a bundle");
        }
    }

    /// Records a bundle for the mirror in `folder`, if it has exactly one pack and no bundle yet.
    ///
    /// # Errors
    /// The mirror cannot be read.
    pub(crate) async fn make_bundle(&self, folder: &Path) -> Result<(), UpdateError> {
        let durable = &self.store.durable;
        let dir = folder.to_owned();
        // Read first, so that the pack has all that they reach, even during another update.
        let references = self.read(folder).await?;
        let Some(hash) = durable.run(move |durable| only_pack(durable, &dir)).await? else { return Ok(()) };
        if Bundle::of(durable, folder).await?.is_some() {
            return Ok(());
        }
        if let Some(head) = references.bundle_header() {
            let folder = folder.to_owned();
            durable.run(move |durable| write_record(durable, &folder, &hash, &head)).await?;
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
