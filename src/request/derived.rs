//! Stores small objects that the cluster derives from others, such as the checksums of a verified file.
//!
//! An ordinary job of the key's leader writes the object, so it is replicated, evicted and forgotten like a fetched one.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use crate::{
    core::updater::{Ensured, OriginAccess},
    key::Key,
    net::wire::calls::Store,
    runtime::{Shared, ports::updater::Interest},
};

const TIMEOUT: Duration = Duration::from_secs(10);

/// Stores `content` on the leader of `key`, or else here. Returns whether that has worked.
pub(crate) async fn store(shared: &Shared, key: &Key, content: Bytes) -> bool {
    let at_leader = async {
        let leader = shared.lookup.leader(key).filter(|leader| *leader != shared.context.name)?;
        let call = Store { key: key.clone(), content: content.clone() };
        shared.peers.peer(&leader).await.ok()?.call(call, TIMEOUT).await.ok()
    };
    at_leader.await == Some(true) || store_here(shared, key, content).await
}

pub(crate) async fn store_here(shared: &Shared, key: &Key, content: Bytes) -> bool {
    let weight = key.as_str().len() + content.len();
    shared.routing.derived().insert_weighted(key.clone(), content, weight, shared.context.uptime(), TIMEOUT);
    shared.routing.origins.backoff().reset(key);
    let stored = shared.ports.updater.ensure_for(key.clone(), OriginAccess::PeersOnly, Interest::bypassing());
    matches!(timeout(TIMEOUT, stored).await, Ok(Ok(Ensured::Ready(_))))
}
