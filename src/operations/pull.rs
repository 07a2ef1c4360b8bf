//! Reads the ledgers of other members, and serves this node's.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream::BoxStream};
use tracing::debug;

use crate::{
    core::{
        membership::View,
        registry::{Delta, Position, Sender, Version},
    },
    key::NodeName,
    net::{CallError, wire::calls::Pull},
    runtime::{Shared, mailbox::Mailbox, peers::Peers, ports::ledgers::Request},
};

const PULL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a member has to send all that it has published, when all are asked.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);
/// How long changes of this node's ledger are gathered before they are sent to followers.
const FEED_DELAY: Duration = Duration::from_millis(5);

/// Applies all that `relay` knows of `name`'s ledger beyond what is known here. If the pull ends
/// early, the claims that arrived stay.
pub(crate) async fn pull_through(
    peers: &Peers,
    ledgers: &Mailbox<Request>,
    name: &NodeName,
    relay: &NodeName,
) -> Result<(), CallError> {
    let gone = |_| CallError::Broken("the registry is gone".into());
    let peer = peers.peer(relay).await?;
    let sender = if relay == name { Sender::Writer } else { Sender::Relay };
    loop {
        let position = ledgers.position_of(name.clone(), sender).await.map_err(gone)?;
        let request = Pull { node: name.clone(), position };
        let Some(delta) = peer.call(request, PULL_TIMEOUT).await? else { return Ok(()) };
        debug!(member = %name, %relay, changes = delta.changes.len(), "a part of its ledger was pulled");
        if !ledgers.received(name.clone(), delta, sender).await.map_err(gone)? {
            return Err(CallError::Broken("it does not continue what is known".into()));
        }
    }
}

/// Applies all that any live member knows of the ledger of `name`, which is gone. Returns `false` if one of them does
/// not answer, or there is none.
pub(crate) async fn pull_from_all(peers: &Peers, ledgers: &Mailbox<Request>, view: &View, name: &NodeName) -> bool {
    let others: Vec<_> = view.alive().filter(|member| member.name != *view.me() && !member.observer).collect();
    for relay in &others {
        if let Err(error) = pull_through(peers, ledgers, name, &relay.name).await {
            debug!(member = %name, relay = %relay.name, %error, "cannot learn what this member knows of a gone one");
            return false;
        }
    }
    !others.is_empty()
}

/// Applies what every live member has published up to now.
pub(crate) async fn sync(shared: &Arc<Shared>) {
    let view = shared.lookup.view.snapshot();
    let others = view.alive().filter(|member| member.name != shared.context.name && !member.observer);
    let syncs = others.map(|member| async {
        let pull = pull_through(&shared.peers, &shared.ports.ledgers, &member.name, &member.name);
        let _ = tokio::time::timeout(SYNC_TIMEOUT, pull).await;
    });
    futures::future::join_all(syncs).await;
}

/// This node's ledger from `position` on, for a follower: first the present claims, then every
/// change.
pub(crate) fn feed(shared: Arc<Shared>, position: Position) -> BoxStream<'static, Delta> {
    let versions = shared.gossip.ledger_version.subscribe();
    let steps =
        futures::stream::unfold((shared, position, versions), |(shared, mut position, mut versions)| async move {
            loop {
                versions.borrow_and_update();
                if let Some(delta) = shared.ports.ledgers.delta_since(None, position).await.ok()? {
                    position = after(position, &delta);
                    return Some((delta, (shared, position, versions)));
                }
                versions.changed().await.ok()?;
                tokio::time::sleep(FEED_DELAY).await;
            }
        });
    steps.boxed()
}

/// The position of a follower at `position` after it has applied `delta`.
fn after(position: Position, delta: &Delta) -> Position {
    let anew = delta.incarnation != position.incarnation || delta.from == Version(0);
    Position { incarnation: delta.incarnation, version: delta.to, base: if anew { delta.reach } else { position.base } }
}
