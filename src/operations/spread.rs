//! The path of an intent through the cluster: written down here, then by every other member, then
//! acknowledged.

use std::time::Duration;

use crate::{
    core::{
        catalog::{HlcTimestamp, Intent, IntentAck, IntentError, PendingMember, Record},
        membership::Member,
    },
    key::{Key, NodeName},
    net::wire::calls::Intend,
    runtime::{peers::Peers, shared::parts},
};

/// How long the other members have to write an intent down before the answer reports them as
/// pending.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(5);

parts! {
    /// What writing an intent down uses of the node.
    pub(crate) struct Parts {
        takes: context, lookup, peers;
        asks: catalog;
    }
}

/// Makes `intent` hold everywhere, and returns when it is durable on every member that can be
/// reached now. Cancelling does not undo it.
pub(crate) async fn write(parts: &Parts, key: Key, intent: Intent) -> Result<IntentAck, IntentError> {
    write_all(parts, &[key], intent).await
}

/// Like [`write()`], for a non-empty batch of keys that fits into one message. The result names the first key.
pub(crate) async fn write_all(parts: &Parts, keys: &[Key], intent: Intent) -> Result<IntentAck, IntentError> {
    let (recorded, later) = write_after(parts, keys, intent, HlcTimestamp::default()).await?;
    let Some(time) = later else { return Ok(recorded) };
    // A member whose clock is ahead recorded another intent before, which has not arrived here yet.
    // The last intent has to hold.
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
            Err(reason) => recorded.pending.push(PendingMember { node, reason }),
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

/// Has every other member write `record` down, and returns each answer. Skips members that left.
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
            Err("it is dead; it gets it when it returns".to_owned())
        };
        (member.name.clone(), outcome)
    });
    futures::future::join_all(pushes).await
}

/// Has `node` write `record` down. Returns the time of a later intent that it knows for the same
/// key, if any.
pub(crate) async fn push_to(
    peers: &Peers,
    node: &NodeName,
    records: &[Record],
) -> Result<Option<HlcTimestamp>, String> {
    let pushed = async {
        let peer = peers.peer(node).await.map_err(|error| error.to_string())?;
        let request = Intend { records: records.to_vec() };
        peer.call(request, SPREAD_TIMEOUT).await.map_err(|error| error.to_string())
    };
    let answered = tokio::time::timeout(SPREAD_TIMEOUT, pushed).await;
    answered.unwrap_or_else(|_| Err(format!("no answer within {SPREAD_TIMEOUT:?}")))
}
