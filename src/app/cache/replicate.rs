//! Copies a value to its owners after its load.
//!
//! An owner is told to copy a value instead of being sent it, so that every transfer starts with the receiver's ticket.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::Instant;

use super::{
    key::KeyShape,
    local::{Local, ring_key},
    messages::{Peek, Replicate},
};
use crate::{
    core::app::{Group, Participant},
    key::Key,
};

impl Local {
    /// Has the other owners copy the value of `id`, and waits up to `limit` for them.
    pub(super) async fn replicate(&self, id: &Bytes, limit: Duration) {
        let group = self.group();
        let call = Replicate { id: id.clone(), from: self.shared().context.name.clone() };
        let mut others = self.owners(&group, id);
        others.retain(|owner| owner.node != call.from);
        join_all(others.iter().map(|owner| self.call(owner, id, &call, limit))).await;
    }

    pub(super) async fn on_replicate(self: Arc<Self>, _: Key, Replicate { id, from }: Replicate) {
        if !self.may_hold(&id) {
            return;
        }
        let local = self.clone();
        let copy = async move {
            let group = local.group();
            let limit = local.shared().context.config.request_timeout;
            if let Some(from) = group.on(&from)
                && local.acquire_lease().await
            {
                let ticket = local.store.ticket(&id);
                let asked = Instant::now();
                if let Some(found) = local.call(from, &id, &Peek { id: id.clone(), details: true }, limit).await {
                    local.accept(found, asked, Some(&ticket));
                }
            }
            Ok(())
        };
        let _ = self.detached(Box::pin(copy)).await;
    }

    /// Returns whether this node may keep a copy. Its own invalidations would miss a key of another shape.
    pub(super) fn may_hold(&self, id: &[u8]) -> bool {
        (self.loaders.shape_of)(id) == KeyShape::Own
    }

    pub(super) fn owners(&self, group: &Group, id: &[u8]) -> Vec<Participant> {
        group.owners(&ring_key(id)).take(self.shared().context.config.replicas).cloned().collect()
    }
}
