//! Fetches the snapshot of one commit.

use std::sync::Arc;

use super::{
    snapshots::Snapshot,
    store::{Mirrors, path_text},
};
use crate::{
    provider::{NoPeers, UpdateContext, UpdateError, UpdateReason},
    providers::{
        git::{origin::template::Remote, protocol::object::ObjectId},
        origin::hedge,
    },
};

impl Mirrors {
    /// Fetches `commit`, which may also be a tag, without its history.
    pub(crate) async fn fetch_snapshot(&self, remote: &Remote, commit: ObjectId) -> Result<Snapshot, UpdateError> {
        let _permit = self.fetch_permits.acquire().await;
        hedge::transfer(|| self.stage_snapshot(remote, commit), Result::is_ok).await
    }

    async fn stage_snapshot(&self, remote: &Remote, commit: ObjectId) -> Result<Snapshot, UpdateError> {
        let staging = self.store.staging()?;
        self.init(staging.path(), commit.format()).await?;
        let path = path_text(staging.path())?;
        let id = commit.to_string();
        let fetch = ["--git-dir", &path, "fetch", "--depth=1", "--no-tags", "--no-auto-gc", "--", &remote.url, &id];
        let context = UpdateContext::new(UpdateReason::Request, Vec::new(), Arc::new(NoPeers));
        self.monitored(self.program.run(self.program.to_remote(fetch, remote)), staging.path(), &context)
            .await?
            .checked()?;
        Ok(Arc::new(staging))
    }
}
