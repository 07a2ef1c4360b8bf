//! Serves a peer that copies many small keys at once. Each key takes the path of an ordinary export.

use std::sync::Arc;

use futures::future::join_all;
use http::Request;

use super::from_peer::serve_peer;
use crate::{
    core::balancer::BATCH_KEYS_MAX,
    key::{Key, NodeName},
    net::wire::{Purpose, Rejection, calls::SmallExport},
    provider::{WholeKey, empty, header_names::SEC_PURPOSE, version_in},
    runtime::Shared,
    util::{body::buffer_prefix, codec::FRAME_BYTES_MAX},
};

/// The size limit of one export, with which a full batch fits into a frame.
const EXPORT_BYTES_MAX: usize = FRAME_BYTES_MAX / 4 * 3 / BATCH_KEYS_MAX;

/// Returns the export of each key that is small. The peer copies the others one by one, and learns of their failures then.
///
/// # Errors
/// This node is overloaded, or the batch is too long.
pub(crate) async fn export_batch(
    shared: &Arc<Shared>,
    peer: &NodeName,
    keys: &[Key],
) -> Result<Vec<Option<SmallExport>>, Rejection> {
    if keys.len() > BATCH_KEYS_MAX {
        return Err(Rejection::Malformed(format!("a batch has at most {BATCH_KEYS_MAX} keys")));
    }
    let _permit = shared.admission.exports.try_acquire(peer).ok_or(Rejection::Overloaded)?;
    if !shared.gossip.load_shedder.admit().await {
        return Err(Rejection::Overloaded);
    }
    Ok(join_all(keys.iter().map(|key| export_small(shared, key))).await)
}

async fn export_small(shared: &Arc<Shared>, key: &Key) -> Option<SmallExport> {
    let path = shared.context.provider.as_ref()?.small_export(key)?;
    let request = Request::get(path).header(SEC_PURPOSE, "prefetch").body(empty()).ok()?;
    let response = serve_peer(shared, key, &Purpose::Export, request).await.ok()?;
    response.extensions().get::<WholeKey>()?;
    let version = version_in(response.headers())?;
    let body = buffer_prefix(response.into_body(), EXPORT_BYTES_MAX).await.ok()?.into_bytes().ok()?;
    Some(SmallExport { version, body })
}
