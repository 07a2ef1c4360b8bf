//! Broadcasts intents: they are persisted here, then on every other member, and then acknowledged.

use std::time::Duration;

use futures::future::BoxFuture;

use crate::{
    core::{
        catalog::{HlcTimestamp, Intent, IntentAck, IntentError, PendingMember, Record},
        membership::Member,
    },
    key::{Key, NodeName},
    net::wire::calls::{EndBackoffs, Intend},
    runtime::{peers::Peers, shared::parts},
};

/// Members that do not confirm within this time are reported as pending.
const BROADCAST_TIMEOUT: Duration = Duration::from_secs(5);

parts! {
    /// The parts of the node that a broadcast uses.
    pub(crate) struct Parts {
        takes: context, lookup, peers, routing;
        asks: catalog, updater;
    }
}

/// Broadcasts `intent`, and returns when it is durable on all reachable members. Cancelling does not undo it.
pub(crate) fn write(parts: &Parts, key: Key, intent: Intent) -> BoxFuture<'_, Result<IntentAck, IntentError>> {
    Box::pin(async move { write_all(parts, &[key], intent).await })
}

/// Like [`write()`], for a non-empty batch of keys that fits into one message. The result names the first key.
pub(crate) async fn write_all(parts: &Parts, keys: &[Key], intent: Intent) -> Result<IntentAck, IntentError> {
    let (recorded, later) = write_after(parts, keys, intent.clone(), HlcTimestamp::default()).await?;
    let Some(time) = later else { return Ok(recorded) };
    // A member with a fast clock has an earlier intent with a later timestamp. Write again, so that this one wins.
    write_after(parts, keys, intent, time).await.map(|(recorded, _)| recorded)
}

/// Writes `intent` with a time later than `time`. Also returns the time of an even later intent, if
/// a member knows one.
async fn write_after(
    parts: &Parts,
    keys: &[Key],
    intent: Intent,
    time: HlcTimestamp,
) -> Result<(IntentAck, Option<HlcTimestamp>), IntentError> {
    let asked = parts.catalog.write(keys.to_vec(), intent, time);
    let records = asked.await.map_err(|_| IntentError::Stopping)??;
    let is_observer = parts.context.provider.is_none();
    let mut recorded = IntentAck { keys: keys.len(), ..IntentAck::empty(keys[0].clone()) };
    if !is_observer {
        recorded.confirmed.push(parts.context.name.clone());
    }
    let mut latest = None;
    for (node, outcome) in push(parts, &records).await {
        match outcome {
            Ok(later) => {
                latest = latest.max(later);
                recorded.confirmed.push(node);
            }
            Err(reason) => recorded.add_pending([PendingMember { node, reason }]),
        }
    }
    if recorded.confirmed.is_empty() {
        return Err(IntentError::NobodyReached);
    }
    if is_observer {
        let _ = parts.catalog.take(records).await;
    }
    recorded.confirmed.sort();
    Ok((recorded, latest))
}

/// Sends `records` to all other members that have not left, and returns each result.
async fn push(parts: &Parts, records: &[Record]) -> Vec<(NodeName, Result<Option<HlcTimestamp>, String>)> {
    let view = parts.lookup.view.snapshot();
    let others = view.members().filter(|member| {
        member.name != parts.context.name
            && !member.observer
            && member.state != crate::core::membership::MemberState::Left
    });
    let pushes = others.map(|member: &Member| async {
        let outcome = if member.state.is_alive() {
            push_to(&parts.peers, &member.name, records).await
        } else {
            Err("it is dead and will catch up when it returns".to_owned())
        };
        (member.name.clone(), outcome)
    });
    futures::future::join_all(pushes).await
}

/// Persists `records` on `node`. Returns the time of a later intent that it has for the same keys, if any.
pub(crate) async fn push_to(
    peers: &Peers,
    node: &NodeName,
    records: &[Record],
) -> Result<Option<HlcTimestamp>, String> {
    let pushed = async {
        let peer = peers.peer(node).await.map_err(|error| error.to_string())?;
        let request = Intend { records: records.to_vec() };
        peer.call(request, BROADCAST_TIMEOUT).await.map_err(|error| error.to_string())
    };
    let result = tokio::time::timeout(BROADCAST_TIMEOUT, pushed).await;
    result.unwrap_or_else(|_| Err(format!("timed out after {BROADCAST_TIMEOUT:?}")))
}

/// Ends the cached "not found" of matching keys on all reachable members; on the others it expires. This writes no record,
/// because one for the pattern would replace its pin.
pub(crate) async fn end_backoffs(parts: &Parts, pattern: &Key) {
    parts.routing.tiers.note_update(pattern.clone());
    parts.updater.pinned(pattern.clone());
    let view = parts.lookup.view.snapshot();
    let others = view.members().filter(|it| it.name != parts.context.name && !it.observer && it.state.is_alive());
    let calls = others.map(|member: &Member| {
        tokio::time::timeout(BROADCAST_TIMEOUT, async {
            let peer = parts.peers.peer(&member.name).await.ok()?;
            peer.call(EndBackoffs { pattern: pattern.clone() }, BROADCAST_TIMEOUT).await.ok()
        })
    });
    futures::future::join_all(calls).await;
}
