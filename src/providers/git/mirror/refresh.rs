//! The full update of a mirror, from its origin or a peer.
//!
//! A new mirror is built in a staging directory and published once it is durable. An existing one is updated in place, and
//! cloned again only if it is damaged. A killed git leaves lock files and partial packs behind, which the next update deletes.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use super::{
    commit::Dating,
    store::{Mirrors, path_text},
    sweep::sweep,
    sync::SyncError,
};
use crate::{
    key::{Key, NodeName},
    provider::{Scope, ScrubThrottle, ServeError, UpdateContext, UpdateError, tier::OriginCall},
    providers::{
        git::{origin::template::Remote, process::progress::monitored, protocol::object::Format},
        key_store::KEY_FILE,
    },
};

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
                let listed = OriginCall::take_offer().map(|listing| *listing);
                self.sync(key, remote, &Scope::all(), listed, Dating::Now, context).await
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
        self.sweep(self.store.key_dir(key), self.maintenance.is_running(key)).await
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
    pub(crate) async fn sweep(&self, repository: PathBuf, is_indexing: bool) -> io::Result<()> {
        self.store.durable.run(move |durable| sweep(durable, &repository, is_indexing)).await
    }
}
