//! Reads the ledgers of other members, and serves this node's.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, future::BoxFuture, stream::BoxStream};
use tokio::{sync::watch, time::Instant};
use tracing::debug;

use crate::{
    core::{
        membership::View,
        registry::{Delta, FEED_DELAY_MIN, Position, Version, feed_delay},
    },
    key::NodeName,
    net::{
        CallError, Peer,
        wire::calls::{Pull, PullPresumed},
    },
    runtime::{
        Shared,
        mailbox::{Gone, Mailbox},
        peers::Peers,
        ports::ledgers::Request,
    },
};

const PULL_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout per member in [`sync`].
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);
/// The backoff before a failed feed is reopened.
const FOLLOW_BACKOFF: Duration = Duration::from_millis(200);

/// Follows one member's ledger until it is aborted.
pub(crate) async fn follow(peers: Arc<Peers>, name: NodeName, ledgers: Mailbox<Request>) {
    loop {
        if let Err(error) = follow_once(&peers, &name, &ledgers).await {
            debug!(member = %name, %error, "the member's ledger feed failed");
        }
        tokio::time::sleep(FOLLOW_BACKOFF).await;
    }
}

async fn follow_once(peers: &Peers, name: &NodeName, ledgers: &Mailbox<Request>) -> Result<(), CallError> {
    let peer = peers.peer(name).await?;
    let position = ledgers.position_of(name.clone()).await.map_err(gone)?;
    let mut deltas = std::pin::pin!(peer.follow(position).await?);
    while let Some(delta) = deltas.next().await {
        if !ledgers.received(name.clone(), Box::new(delta?)).await.map_err(gone)? {
            return Err(CallError::Broken("the delta does not continue the known ledger".into()));
        }
    }
    Ok(())
}

/// Pulls the ledger of `name` from `relay`. If the pull fails midway, the received claims stay.
pub(crate) async fn pull_through(
    peers: &Peers,
    ledgers: &Mailbox<Request>,
    name: &NodeName,
    relay: &NodeName,
) -> Result<(), CallError> {
    let peer = peers.peer(relay).await?;
    loop {
        let position = ledgers.position_of(name.clone()).await.map_err(gone)?;
        let request = Pull { node: name.clone(), position };
        let Some(delta) = peer.call(request, PULL_TIMEOUT).await? else { break };
        debug!(member = %name, %relay, changes = delta.changes.len(), "pulled a ledger delta");
        if !ledgers.received(name.clone(), delta).await.map_err(gone)? {
            return Err(CallError::Broken("the delta does not continue the known ledger".into()));
        }
    }
    if relay != name {
        pull_presumed(&peer, ledgers, name).await?;
    }
    Ok(())
}

/// Pulls the presumed keys of `name` from `relay`, if it knows more of them.
async fn pull_presumed(relay: &Peer, ledgers: &Mailbox<Request>, name: &NodeName) -> Result<(), CallError> {
    let Some(known) = ledgers.presumption_of(name.clone()).await.map_err(gone)? else { return Ok(()) };
    let mut after = None;
    loop {
        let keys = relay.call(PullPresumed { node: name.clone(), known, after }, PULL_TIMEOUT).await?;
        let Some((last, _)) = keys.last() else { return Ok(()) };
        after = Some(last.clone());
        ledgers.presume(name.clone(), known, keys).await.map_err(gone)?;
    }
}

fn gone(_: Gone) -> CallError {
    CallError::Broken("the registry has stopped".into())
}

/// Pulls the ledger of the departed member `name` from all live members. Returns `false` if any pull fails or there are
/// none.
pub(crate) async fn pull_from_all(peers: &Peers, ledgers: &Mailbox<Request>, view: &View, name: &NodeName) -> bool {
    let others: Vec<_> = view.alive().filter(|member| member.name != *view.me() && !member.observer).collect();
    for relay in &others {
        if let Err(error) = pull_through(peers, ledgers, name, &relay.name).await {
            debug!(member = %name, relay = %relay.name, %error, "cannot pull a departed member's ledger from this member");
            return false;
        }
    }
    !others.is_empty()
}

/// Applies what every live member has published up to now.
pub(crate) fn sync(shared: &Arc<Shared>) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        let view = shared.lookup.view.snapshot();
        let others = view.alive().filter(|member| member.name != shared.context.name && !member.observer);
        let syncs = others.map(|member| async {
            let pull = pull_through(&shared.peers, &shared.ports.ledgers, &member.name, &member.name);
            let _ = tokio::time::timeout(SYNC_TIMEOUT, pull).await;
        });
        futures::future::join_all(syncs).await;
    })
}

/// Streams this node's ledger from `position`: first the current claims, then each change.
pub(crate) fn feed(shared: Arc<Shared>, position: Position) -> BoxStream<'static, Delta> {
    let versions = shared.gossip.ledger_version.subscribe();
    let feed = Feed { shared, position, versions, is_behind: true, delay: FEED_DELAY_MIN };
    futures::stream::unfold(feed, |mut feed| async move { Some((feed.next().await?, feed)) }).boxed()
}

/// This node's ledger, for one follower.
struct Feed {
    shared: Arc<Shared>,
    position: Position,
    versions: watch::Receiver<(u64, u64)>,
    /// Whether there are changes that did not fit into the last delta.
    is_behind: bool,
    delay: Duration,
}

impl Feed {
    /// Waits for the next delta. Returns `None` if the registry has stopped.
    async fn next(&mut self) -> Option<Delta> {
        loop {
            if !self.is_behind {
                self.collect_changes().await?;
            }
            self.versions.borrow_and_update();
            let delta = self.shared.ports.ledgers.delta_since(None, self.position).await.ok()?;
            self.is_behind = delta.as_ref().is_some_and(|delta| delta.to < delta.head);
            if let Some(delta) = delta {
                self.position = after(self.position, &delta);
                return Some(delta);
            }
        }
    }

    async fn collect_changes(&mut self) -> Option<()> {
        let idle_since = Instant::now();
        self.versions.changed().await.ok()?;
        self.delay = feed_delay(self.delay, idle_since.elapsed(), self.shared.context.config.profile.gossip_interval);
        tokio::time::sleep(self.delay).await;
        Some(())
    }
}

/// Returns a follower's position after `delta`.
fn after(position: Position, delta: &Delta) -> Position {
    let anew = delta.incarnation != position.incarnation || delta.from == Version(0);
    Position { incarnation: delta.incarnation, version: delta.to, base: if anew { delta.reach } else { position.base } }
}
