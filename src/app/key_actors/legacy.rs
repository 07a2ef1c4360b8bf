//! Handoffs with members of release 0.3.0, which move state as JSON in one step and wait for it only briefly.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::time::Instant;

use super::{
    host::{Host, SUPERSEDED},
    messages::{JsonHandoff, Order, Outcome},
};
use crate::{
    app::encoding::value::{self, Format},
    client::{Client, MessageError},
    core::services::{
        Group,
        handoff::{Handoff, Verdict, Vote},
    },
    key::{Key, NodeName},
};

/// A legacy member starts empty after two seconds. This leaves time for the reply to reach it.
const GIVE_UP_TIMEOUT: Duration = Duration::from_millis(1_700);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A legacy member whose instance is stopping replies after this time that it has no state.
const BUSY_REPLY: Duration = Duration::from_millis(200);
/// The number of such replies that cover its longest stop.
const BUSY_REPLIES_MAX: usize = 10;

impl Host {
    /// Stops the instance for a legacy member, and returns its state.
    pub(super) async fn on_give_up(self: &Arc<Self>, key: &Key, to: NodeName) -> Outcome {
        let began = Instant::now();
        self.surrendered.insert(&self.home.shared, key, to);
        while began.elapsed() < GIVE_UP_TIMEOUT {
            let stopped = self.with_entry(key, |entry| {
                entry.hurry();
                (entry.slot.vote(false) != Vote::Busy).then(|| entry.slot.take())
            });
            if let Some(handoff) = stopped {
                return Outcome::GaveUp(handoff.map(|handoff| self.to_json(key, &handoff)));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.report_loss(key, "the actor took longer to stop than a member of release 0.3.0 waits");
        Outcome::GaveUp(None)
    }

    /// Accepts the state that a legacy member pushes.
    pub(super) fn on_take_over(self: &Arc<Self>, key: &Key, handoff: JsonHandoff) -> Outcome {
        if self.home.shared.context.services.departing.is_cancelled() {
            return Outcome::Elsewhere;
        }
        self.surrendered.remove(key);
        self.receive(key, handoff);
        Outcome::TakenOver
    }

    /// Has all legacy members stop their instance, and parks its state here. Returns their combined vote.
    pub(super) async fn claim_from_legacy(self: &Arc<Self>, group: &Group, key: &Key) -> Vote {
        let granted = join_all(group.legacy.iter().map(|node| self.take_from(node, key))).await;
        if granted.contains(&false) { Vote::Busy } else { Vote::Vacant }
    }

    async fn take_from(self: &Arc<Self>, node: &NodeName, key: &Key) -> bool {
        for _ in 0..BUSY_REPLIES_MAX {
            let began = Instant::now();
            match self.send(node, key, Order::GiveUp(self.home.shared.context.name.clone())).await {
                Some(Ok(Outcome::GaveUp(None))) if began.elapsed() >= BUSY_REPLY => continue,
                Some(Ok(Outcome::GaveUp(Some(handoff)))) => self.receive(key, handoff),
                Some(Ok(Outcome::GaveUp(None)) | Err(MessageError::Unknown { .. })) => {}
                _ => return false,
            }
            break;
        }
        true
    }

    /// Sends parked state to a legacy member.
    pub(super) async fn push_to_legacy(&self, node: &NodeName, key: &Key, handoff: &Handoff) -> Verdict {
        let handoff = self.to_json(key, handoff);
        if handoff.memory.is_none() {
            return Verdict::Taken;
        }
        match self.send(node, key, Order::TakeOver(handoff)).await {
            Some(Ok(Outcome::TakenOver)) => Verdict::Taken,
            _ => Verdict::Keep,
        }
    }

    fn receive(self: &Arc<Self>, key: &Key, JsonHandoff { fence, memory }: JsonHandoff) {
        let memory = memory.map(|memory| Format::Json.encode(&memory)).transpose();
        let memory = memory.inspect_err(|error| self.report_loss(key, error)).unwrap_or_default();
        let superseded = self.with_entry(key, |entry| {
            entry.changed.notify_one();
            entry.slot.receive(Handoff { fence, version: self.protocol.version(), memory, is_blank: false })
        });
        self.discard(key, superseded, SUPERSEDED);
    }

    fn to_json(&self, key: &Key, handoff: &Handoff) -> JsonHandoff {
        let convert = |bytes: &[u8]| value::decode(&self.behavior.state_as_json(bytes)?);
        let memory = handoff.memory.as_deref().map(convert).transpose().unwrap_or_else(|error: String| {
            self.report_loss(key, &format!("a member of release 0.3.0 needs it as JSON: {error}"));
            None
        });
        JsonHandoff { fence: handoff.fence, memory }
    }

    async fn send(&self, node: &NodeName, key: &Key, order: Order) -> Option<Result<Outcome, MessageError>> {
        let client = Client::new(self.home.shared.clone());
        let text = self.protocol.encode(order.with_borrowed_request()).ok()?;
        client.call_at(&self.protocol.orders, node, key, text).await.ok()
    }
}
