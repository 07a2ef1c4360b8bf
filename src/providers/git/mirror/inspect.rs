//! Read-only operations on mirrors and remotes: listings, versions, and the presence of objects.

use std::path::Path;

use super::{
    ref_files,
    store::{Mirrors, path_text},
};
use crate::{
    key::Key,
    provider::{DataVersion, Description, ProviderError, Scope, UpdateError},
    providers::{
        git::{
            origin::{
                lister::ls_remote,
                template::{Remote, Scheme},
            },
            process::stderr::is_shortage,
            protocol::{
                listing::ListingBuilder,
                object::{Format, ObjectId},
                references::{HEAD, References},
            },
        },
        version_of,
    },
};

/// The longest listing that is held in memory, for bundles: about 100,000 references.
pub(crate) const LISTING_BYTES_MAX: usize = 8 << 20;

impl Mirrors {
    /// Returns the references of `key`, usually from memory.
    pub(crate) async fn references(&self, key: &Key) -> Result<References, UpdateError> {
        Ok(self.current(key).await?.1)
    }

    /// Also returns their digest.
    pub(super) async fn current(&self, key: &Key) -> Result<([u8; 32], References), UpdateError> {
        let activity = self.activities.of(key);
        let shared = activity.references.read().await;
        if let Some(cached) = self.cached(key).await {
            return Ok(cached);
        }
        drop(shared);
        let _exclusive = activity.references.write().await;
        self.load(key).await
    }

    /// Returns the references in memory, if they are those of the stored version.
    pub(super) async fn cached(&self, key: &Key) -> Option<([u8; 32], References)> {
        let (digest, references) = self.queries.references(key)?;
        self.store.settled_version(key).await.unwrap_or_default().is_of(digest).then_some((digest, references))
    }

    /// Returns the references with their digest. The caller holds their lock.
    pub(super) async fn load(&self, key: &Key) -> Result<([u8; 32], References), UpdateError> {
        if let Some(cached) = self.cached(key).await {
            return Ok(cached);
        }
        let references = self.read(&self.store.key_dir(key)).await?;
        let digest = references.digest();
        self.queries.keep_references(key, digest, &references);
        Ok((digest, references))
    }

    /// Reads the references of the repository in `folder`.
    pub(super) async fn read(&self, folder: &Path) -> Result<References, UpdateError> {
        let dir = folder.to_owned();
        match self.store.durable.run(move |durable| ref_files::read(durable, &dir)).await {
            Ok(Some(references)) => Ok(references),
            Ok(None) => self.list_local(folder).await,
            Err(error) => Err(UpdateError::Failed(format!("cannot read the mirror: {error}"))),
        }
    }

    /// Returns the version of the mirror of `key`, after any running write of references, which outlives a cancelled update.
    pub(crate) async fn data_version(&self, key: &Key) -> Result<Option<DataVersion>, ProviderError> {
        let activity = self.activities.of(key);
        drop(activity.references.read().await);
        self.store.version(key, self.digest(key)).await
    }

    /// Returns the version of a mirror that is being updated. Clients see new references before the update ends, and
    /// the node must know that to avoid serving them older ones afterwards.
    pub(crate) async fn unsettled_version(&self, key: &Key) -> Option<DataVersion> {
        self.data_version(key).await.ok()?
    }

    pub(crate) async fn describe(&self, key: &Key) -> Result<Description, ProviderError> {
        // Read first, so that a concurrent update invalidates the cached description.
        let updated_ms = self.store.touched_ms(key).await;
        let describe = async {
            let version = Some(version_of(&self.digest(key).await?));
            Ok(Description { version, bytes: Some(self.store.bytes(key).await?), updated_ms })
        };
        self.queries.description(key, updated_ms, describe).await
    }

    async fn digest(&self, key: &Key) -> Result<[u8; 32], ProviderError> {
        Ok(self.current(key).await.map_err(ProviderError::new)?.0)
    }

    /// Returns whether the mirror has the object `id`, and references that are at least as new. During an update, only
    /// tips and objects that were found earlier count, because objects arrive before their references.
    pub(crate) async fn has_object(&self, key: &Key, id: &str) -> Result<bool, ProviderError> {
        if Format::of(id).is_none() {
            return Ok(false);
        }
        let is_idle = || self.activities.of(key).objects.try_write().is_ok();
        let version = self.store.settled_version(key).await.filter(|_| is_idle());
        if version.is_none() && self.has_tip(key, id).await {
            return Ok(true);
        }
        let query = async {
            let path = path_text(&self.store.key_dir(key))?;
            let run = self.program.command(["--git-dir", &path, "cat-file", "-e", id], None);
            let outcome = self.program.run(run).await.map_err(ProviderError::new)?;
            if is_shortage(&outcome.stderr) {
                return Err(ProviderError::new(outcome.stderr));
            }
            let is_unchanged = is_idle()
                && self.store.settled_version(key).await.map(DataVersion::digest) == version.map(DataVersion::digest);
            if is_unchanged {
                return Ok(Some(outcome.success));
            }
            Ok(self.has_tip(key, id).await.then_some(true))
        };
        self.queries.has_object(key, version, id, query).await
    }

    /// Returns whether a committed reference is known to be at `id`. It waits for no update.
    async fn has_tip(&self, key: &Key, id: &str) -> bool {
        let Some((id, (_, references))) = ObjectId::parse(id.as_bytes()).zip(self.cached(key).await) else {
            return false;
        };
        references.without_tips([id].into()).is_empty()
    }

    /// Returns whether `remote` is a repository with a HEAD.
    pub(crate) async fn has_head(&self, key: &Key, remote: &Remote) -> Result<bool, UpdateError> {
        Ok(self.list(key, remote, &Scope::from_iter([HEAD]), &|_| {}).await?.references.head.is_some())
    }

    /// Lists the references of the repository in `folder` with git.
    pub(super) async fn list_local(&self, folder: &Path) -> Result<References, UpdateError> {
        let run = self.program.command(["ls-remote", "--symref", "--", &path_text(folder)?], Some(Scheme::File));
        let listed = ls_remote(&self.program, run, ListingBuilder::new(&Scope::all(), None), &|_| {}).await;
        listed.map_err(|error| UpdateError::Failed(format!("cannot read the mirror: {error}")))
    }
}
