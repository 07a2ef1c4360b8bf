//! Helpers for the tests of providers.

use std::{sync::Arc, time::Duration};

pub(crate) use crate::testing::peers::Peers;
use crate::{
    key::{Key, NodeName},
    provider::{PeerFetch, UpdateContext, UpdateReason},
};

pub(crate) fn key(text: &str) -> Key {
    Key::new(text).unwrap()
}

pub(crate) fn alone() -> UpdateContext {
    with_peers(&[], &Peers::new([]))
}

pub(crate) fn with_peers(names: &[&str], peers: &Arc<Peers>) -> UpdateContext {
    let names = names.iter().map(|name| NodeName::new(name).unwrap()).collect();
    UpdateContext::new(UpdateReason::Request, names, Arc::clone(peers) as Arc<dyn PeerFetch>)
}

/// Waits until `condition` holds.
pub(crate) async fn eventually(what: &str, condition: impl Fn() -> bool) {
    let holds = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), holds).await.unwrap_or_else(|_| panic!("never happened: {what}"));
}
