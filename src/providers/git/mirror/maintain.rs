//! Runs the repacking and indexing of mirrors. It runs in the background at the lowest CPU priority, beside updates and
//! readers, and needs no origin. What is due follows from the files alone, so an interrupted run leaves nothing to resume.

use std::sync::Arc;

use super::{maintenance::Cause, store::Mirrors, sweep::sweep_objects};
use crate::{
    key::Key,
    provider::{Scope, UpdateError},
};

impl Mirrors {
    /// Makes sure that a run for `key` starts after this call.
    pub(crate) fn schedule_maintenance(self: &Arc<Self>, key: &Key, cause: Cause) {
        if !self.maintenance.enqueue(key, cause) {
            return;
        }
        tokio::spawn(
            self.maintenance.stop.clone().run_until_cancelled_owned(self.clone().keep_maintained(key.clone())),
        );
    }

    async fn keep_maintained(self: Arc<Self>, key: Key) {
        while let Some(cause) = self.maintenance.next(&key) {
            let Ok(permit) = self.maintenance.light.acquire().await else { return };
            let turn = self.activities.of(&key).turn(Scope::none());
            if let Err(error) = turn.guard(Box::pin(self.maintain(&key, cause, permit))).await {
                tracing::debug!(%key, %error, "cannot maintain the mirror");
            }
        }
    }

    async fn maintain(
        &self,
        key: &Key,
        cause: Cause,
        light: tokio::sync::SemaphorePermit<'_>,
    ) -> Result<(), UpdateError> {
        let folder = self.store.key_dir(key);
        self.store.durable.run(move |durable| sweep_objects(durable, &folder, false)).await?;
        let layout = self.layout(key).await?;
        let may_index = layout.is_large() && !self.maintenance.has_failed(key);
        if may_index && let Err(error) = self.prefer_base(key, &layout).await {
            tracing::debug!(%key, %error, "cannot index the base pack");
        }
        let small = layout.to_merge();
        if !small.is_empty()
            && let Err(error) = self.merge(key, &layout, &small).await
        {
            tracing::warn!(%key, %error, "cannot compact the mirror");
        }
        let prunes = cause == Cause::Updated && self.is_prune_due(key).await?;
        let is_due = prunes || !small.is_empty() || layout.needs_bitmap() || layout.has_grown();
        // Its open files must not wait in the queue.
        drop(layout);
        drop(light);

        if prunes {
            let _heavy = self.maintenance.heavy.acquire().await;
            if let Err(error) = Box::pin(self.prune(key)).await {
                tracing::warn!(%key, %error, "cannot prune unreachable objects; will retry");
            }
        }
        if may_index && is_due {
            let _heavy = self.maintenance.heavy.acquire().await;
            if let Err(error) = Box::pin(self.index(key)).await {
                tracing::info!(%key, %error, "cannot index the mirror; will retry in a day");
                self.maintenance.record_failure(key);
            }
        }
        Ok(())
    }
}
