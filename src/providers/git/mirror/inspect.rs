//! Read-only operations on mirrors and remotes: listings, versions, and the presence of objects.

use std::sync::Arc;

use super::{
    pending::Advertised,
    store::{Mirrors, path_text},
};
use crate::{
    key::Key,
    provider::{DataVersion, Description, ProviderError, UpdateError, Validation},
    providers::{
        git::{
            origin::template::{Remote, Scheme},
            process::{program::Outcome, stderr::is_shortage, tools::Run},
            protocol::{
                listing::{Listing, ListingBuilder, Source},
                references::{Format, References},
            },
        },
        version_of,
    },
};

/// The longest listing that is held in memory, for bundles and early responses: about 100,000 references.
pub(super) const LISTING_BYTES_MAX: usize = 8 << 20;
/// A `--git-dir` that keeps git from reading the configuration of a repository around the working directory.
const NO_REPOSITORY: &str = "/dev/null";

impl Mirrors {
    /// Compares the mirror of `key` with a listing of its origin. Writes nothing, and usually runs no process.
    ///
    /// # Errors
    /// The mirror cannot be read.
    pub(crate) async fn compare(&self, key: &Key, theirs: &Listing) -> Result<Validation, UpdateError> {
        let changed = Validation::Changed(Some(DataVersion::of_unknown_age(theirs.digest)));
        // Without a version the mirror is unreadable, and an update repairs it.
        let Ok(Some(version)) = self.data_version(key).await else { return Ok(changed) };
        if version.is_of(theirs.digest) {
            return Ok(Validation::Unchanged(version));
        }
        // The digests also differ if the mirror has hidden references, or the origin sorts differently.
        let path = path_text(&self.store.key_dir(key))?;
        let ours = self.queries.listing(key, version, async { self.list_local(&path).await.ok() }).await;
        let is_current = ours.is_some_and(|ours| ours.matches(theirs, Source::Origin) && ours.excluded.is_empty());
        Ok(if is_current { Validation::Unchanged(version) } else { changed })
    }

    /// Returns the version of the mirror of `key`.
    pub(crate) async fn data_version(&self, key: &Key) -> Result<Option<DataVersion>, ProviderError> {
        self.store.version(key, self.digest(key)).await
    }

    /// Returns the version of a mirror that is being updated. Clients see new references before the update ends, and
    /// the node must know that to avoid serving them older ones afterwards.
    pub(crate) async fn unsettled_version(&self, key: &Key) -> Option<DataVersion> {
        self.queries.version(key, async { self.data_version(key).await.ok()? }).await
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
        Ok(self.list_local(&path_text(&self.store.key_dir(key))?).await.map_err(ProviderError::new)?.digest)
    }

    /// Returns whether the mirror has the object `id`, and references that are at least as new. During an update, only
    /// objects that were found earlier count, because objects arrive before their references.
    pub(crate) async fn has_object(&self, key: &Key, id: &str) -> Result<bool, ProviderError> {
        if Format::of(id).is_none() {
            return Ok(false);
        }
        let version = self.store.settled_version(key).await;
        let query = async {
            let path = path_text(&self.store.key_dir(key))?;
            let run = self.program.command(["--git-dir", &path, "cat-file", "-e", id], None);
            let outcome = self.program.run(run).await.map_err(ProviderError::new)?;
            if is_shortage(&outcome.stderr) {
                return Err(ProviderError::new(outcome.stderr));
            }
            Ok(outcome.success
                && self.store.settled_version(key).await.map(DataVersion::digest) == version.map(DataVersion::digest))
        };
        self.queries.has_object(key, version, id, query).await
    }

    /// Returns whether `remote` is a repository with a HEAD.
    pub(crate) async fn has_head(&self, key: &Key, remote: &Remote) -> Result<bool, UpdateError> {
        let path = path_text(&self.store.key_dir(key))?;
        let run = self.program.to_remote(["--git-dir", &path, "ls-remote", "--", &remote.url, "HEAD"], remote);
        let has_head = !self.program.run(run).await?.checked()?.stdout.trim().is_empty();
        if !has_head {
            self.origin.confirm_repository(remote).await?;
        }
        Ok(has_head)
    }

    /// Lists the references of an origin outside an update.
    pub(crate) async fn list_origin(&self, remote: &Remote) -> Result<Listing, UpdateError> {
        self.list_remote(NO_REPOSITORY, remote, Source::Origin).await
    }

    /// Lists the references of `remote`. `path` only tells the progress monitor which mirror the process belongs to.
    pub(super) async fn list_remote(
        &self,
        path: &str,
        remote: &Remote,
        source: Source,
    ) -> Result<Listing, UpdateError> {
        let (outcome, listing) = self.list(self.remote_listing(path, remote), source, |_| {}).await?;
        outcome.checked()?;
        if listing.is_empty() && source == Source::Origin {
            self.origin.confirm_repository(remote).await?;
        }
        Ok(listing)
    }

    /// Lists the references of the repository at `path`.
    pub(super) async fn list_local(&self, path: &str) -> Result<Listing, UpdateError> {
        match self.list(self.local_listing(path), Source::Mirror, |_| {}).await? {
            (outcome, listing) if outcome.success => Ok(listing),
            (outcome, _) => Err(UpdateError::Failed(format!("cannot read the mirror: {}", outcome.stderr.trim()))),
        }
    }

    /// Returns the references that clients see in the repository at `path`, unless there are too many.
    pub(super) async fn local_references(&self, path: &str) -> Result<Option<References>, UpdateError> {
        Ok(self.load(self.local_listing(path), Source::Mirror).await?.map(|loaded| loaded.references))
    }

    /// Returns the origin's current references for `key`, if it is being cloned and they can be listed.
    pub(crate) async fn pending_references(&self, key: &Key) -> Option<Arc<Advertised>> {
        let clone = self.pending.get(key)?;
        let list = async {
            let loaded = self.load(self.remote_listing(NO_REPOSITORY, &clone.remote), Source::Origin).await;
            loaded
                .inspect_err(|error| tracing::debug!(%key, %error, "no early listing; clients wait for the clone"))
                .ok()?
        };
        clone.advertise(list).await
    }

    /// Returns the object format of `key`, if it is being cloned.
    pub(crate) async fn pending_format(&self, key: &Key) -> Option<Format> {
        let list = async { self.pending_references(key).await.map(|listed| listed.references.format) };
        *self.pending.get(key)?.format.get_or_init(|| list).await
    }

    async fn load(&self, run: Run, source: Source) -> Result<Option<Advertised>, UpdateError> {
        let mut text = Vec::new();
        let keep = |line: &[u8]| text.extend(line.iter().take(LISTING_BYTES_MAX - text.len()));
        let (outcome, listing) = self.list(run, source, keep).await?;
        outcome.checked()?;
        let text = String::from_utf8(text).ok().filter(|text| text.len() < LISTING_BYTES_MAX);
        Ok(text.and_then(|text| References::parse(&text)).map(|references| Advertised { references, listing }))
    }

    async fn list(
        &self,
        run: Run,
        source: Source,
        mut on_visible: impl FnMut(&[u8]) + Send,
    ) -> Result<(Outcome, Listing), UpdateError> {
        let mut builder = ListingBuilder::new(&self.ref_filter, source);
        let on_line = |line: &[u8]| {
            if builder.push(line) {
                on_visible(line);
            }
        };
        let outcome = self.program.run_streaming(run, on_line).await?;
        Ok((outcome, builder.finish()))
    }

    fn local_listing(&self, path: &str) -> Run {
        self.program.command(["ls-remote", "--symref", "--", path], Some(Scheme::File))
    }

    fn remote_listing(&self, path: &str, remote: &Remote) -> Run {
        self.program.to_remote(["--git-dir", path, "ls-remote", "--symref", "--", &remote.url], remote)
    }
}
