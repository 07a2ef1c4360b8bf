//! Confirms that another node will keep keys before this one drops its copies.

use std::time::Duration;

use crate::{
    key::{Key, NodeName},
    net::wire::calls::Vouch,
    runtime::{lookup::Lookup, peers::Peers},
};

const VOUCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the keys that `owner` holds, owns and promises to keep for a while. A draining, stopping or unreachable node
/// vouches for none.
pub(crate) async fn ask_to_vouch(peers: &Peers, lookup: &Lookup, owner: &NodeName, keys: Vec<Key>) -> Vec<bool> {
    let count = keys.len();
    let ring = lookup.view.load().ring().fingerprint();
    let mut vouched = match peers.peer(owner).await {
        Ok(peer) => peer.call(Vouch { keys, ring }, VOUCH_TIMEOUT).await.unwrap_or_default(),
        Err(_) => Vec::new(),
    };
    vouched.resize(count, false);
    vouched
}
