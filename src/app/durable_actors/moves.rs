//! Lets an actor's old host finish its saves before the new one loads. Nothing moves, and safety does not depend on this: it only
//! spares calls a conflict.
//!
//! ```text
//!   after each change of the hosts      Settled?  ->  every other host: "I see the same hosts, and run none of your actors"
//!   until all have said so, for a load  Claim     ->  every other host: "I do not run this actor"
//! ```
//!
//! So a first call asks nobody while the members are stable.

use std::{pin::pin, sync::Arc, time::Duration};

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tracing::debug;

use super::host::{Host, Placement, Stage};
use crate::{
    app::{
        common::{
            Retry,
            calls::{self, Address, Call, WhenFull},
        },
        key_actors::Claim,
    },
    core::app::{Group, Participant, handoff::Vote},
    key::Key,
};

/// The idle actors that are looked at under one lock.
const SWEEP_KEYS: usize = 256;
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// Asks whether the receiver has this [placement](Group::placement), and has let go of all actors that belong elsewhere.
#[derive(Serialize, Deserialize)]
pub(super) struct Settled {
    placement: u64,
}

impl Call for Settled {
    type Reply = bool;
    const METHOD: &'static str = "settled";
}

impl Host {
    /// Waits until no other live host runs the actor of `key`.
    pub(super) async fn claim(&self, key: &Key) {
        let mut retry = Retry::default();
        let task = self.task_id(key);
        let mut delegated = Vec::new();
        loop {
            let group = {
                let (group, table) = self.table();
                if table.placement.stage == Stage::Settled {
                    return;
                }
                group
            };
            let claim = Claim { group: group.digest, version: self.settings.protocol.version(), from: None };
            let votes = join_all(group.rivals().map(|rival| self.lets_go(rival, key, &claim))).await;
            if votes.iter().all(|lets_go| *lets_go) {
                return;
            }
            // A handler at the old host may wait for the caller.
            if delegated.is_empty() {
                let delegate =
                    |rival: &Participant| self.home.waits.delegate(task.clone(), rival.node.clone(), task.clone());
                delegated.extend(group.rivals().map(delegate));
            }
            retry.pause(self.shared()).await;
        }
    }

    /// A member that has stepped aside may count as alive for long without keeping a connection. Nobody waits for it to get one.
    async fn lets_go(&self, rival: &Participant, key: &Key, claim: &Claim) -> bool {
        match self.call(rival, key, claim).await {
            Some(vote) => vote == Vote::Vacant,
            None => self.group().view.member(&rival.node).is_some_and(|member| member.is_aside()),
        }
    }

    pub(super) async fn on_claim(self: Arc<Self>, key: Key, claim: Claim) -> Vote {
        let (group, mut table) = self.table();
        // This node would load an actor of its own without asking.
        if claim.group != group.digest || self.is_here(&group, &key) || table.running.contains_key(&key) {
            return Vote::Busy;
        }
        let dropped = table.idle.remove(&key);
        drop(table);
        drop(dropped);
        Vote::Vacant
    }

    pub(super) async fn on_settled(self: Arc<Self>, _: Key, call: Settled) -> bool {
        let (_, mut table) = self.table();
        let is_settled = table.placement.digest == call.placement
            && table.placement.stage >= Stage::Swept
            && table.running.values().all(|(instance, _)| !instance.moved.is_cancelled());
        // The caller has seen the hosts change. It may have taken this node for dead, which this node need not have noticed.
        table.generation += u64::from(is_settled);
        drop(table);
        if is_settled {
            self.void_watched_versions();
        }
        is_settled
    }

    /// Follows the changes of the hosts, for as long as the node runs.
    pub(super) async fn keep_settling(&self) {
        // The latest hosts among which this one has looked for the suspects of all its actors.
        let mut searched: Option<Arc<Group>> = None;
        loop {
            let (group, placement) = {
                let (group, table) = self.table();
                (group, table.placement)
            };
            let mut changed =
                pin!(self.shared().lookup.view.wait_for(|_| self.table().1.placement.number != placement.number));
            searched = searched.filter(|earlier| !group.may_have_gained_since(earlier)).map(|_| group.clone());
            let follow = async {
                self.settle(&group, placement).await;
                if searched.is_none() {
                    // Until then, no actor counts as being here.
                    let knows_members = !self.shared().lifecycle.awaits_gossip(&group.view);
                    self.find_suspects().await;
                    searched = knows_members.then(|| group.clone());
                }
            };
            tokio::select! {
                biased;
                _ = &mut changed => continue,
                () = follow => {}
            }
            changed.await;
        }
    }

    async fn settle(&self, group: &Group, placement: Placement) {
        self.end_misplaced();
        let idle = self.table().1.idle.keys();
        for keys in idle.chunks(SWEEP_KEYS) {
            self.drop_misplaced(keys);
            tokio::task::yield_now().await;
        }
        self.advance(placement, Stage::Swept);
        if group.on(group.view.me()).is_some() {
            join_all(group.rivals().map(|rival| self.await_settled(rival, placement.digest))).await;
            self.advance(placement, Stage::Settled);
        }
    }

    fn end_misplaced(&self) {
        let (group, table) = self.table();
        for (key, (instance, _)) in &table.running {
            if !self.is_here(&group, key) {
                instance.moved.cancel();
            }
        }
    }

    fn drop_misplaced(&self, keys: &[Key]) {
        let (group, mut table) = self.table();
        let misplaced = keys.iter().filter(|key| !self.is_here(&group, key));
        let dropped: Vec<_> = misplaced.filter_map(|key| table.idle.remove(key)).collect();
        drop(table);
        drop(dropped);
    }

    fn advance(&self, placement: Placement, stage: Stage) {
        let (_, mut table) = self.table();
        if table.placement.number == placement.number {
            table.placement.stage = stage;
        }
        self.watches.changed.notify_one();
    }

    async fn await_settled(&self, rival: &Participant, placement: u64) {
        let key = Key::new("all").expect("it is a valid key");
        let mut retry = Retry::default();
        while self.call(rival, &key, &Settled { placement }).await != Some(true) {
            retry.pause(self.shared()).await;
        }
    }

    /// Leaves the group after this node has stepped aside and finished its calls, so that no other host waits for it.
    pub(super) async fn keep_absence(&self) {
        self.home.while_aside(|| self.review_absence()).await;
    }

    fn review_absence(&self) {
        let (group, table) = self.table();
        match (group.is_relieved(), table.running.is_empty()) {
            (true, true) => self.home.announce_absence(&self.settings.protocol.service_id(), true),
            (false, false) => self.home.announce_absence(&self.settings.protocol.service_id(), false),
            (true, false) | (false, true) => {}
        }
    }

    /// Waits until the node stops, and then until the running calls have their replies. The handoff timeout bounds each handler.
    pub(super) async fn finish_on_departure(self: Arc<Self>) {
        self.shared().context.services.departing.cancelled().await;
        self.end_misplaced();
        loop {
            let emptied = self.emptied.notified();
            if self.table().1.running.is_empty() {
                return;
            }
            emptied.await;
        }
    }

    /// Drops the actors that have had no call for their idle time, for as long as the node runs.
    pub(super) async fn keep_expiring(&self) {
        loop {
            sleep(EXPIRY_INTERVAL).await;
            let Some(time) = self.shared().context.uptime().checked_sub(self.settings.idle) else { continue };
            loop {
                let expired = self.table().1.idle.remove_unused(time, SWEEP_KEYS);
                if expired.len() < SWEEP_KEYS {
                    break;
                }
                drop(expired);
                tokio::task::yield_now().await;
            }
        }
    }

    async fn call<C: Call>(&self, to: &Participant, key: &Key, call: &C) -> Option<C::Reply> {
        let service = self.settings.protocol.service_id().name;
        let address = Address { node: &to.node, service: &service, version: to.version };
        let limit = self.shared().context.config.request_timeout;
        let reply = calls::send(self.shared(), address, key, call, limit, WhenFull::Wait).await;
        reply.inspect_err(|error| debug!(%key, node = %to.node, call = C::METHOD, %error, "no reply")).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wire_form_is_pinned() {
        assert_eq!(calls::encode(&Settled { placement: 7 }), &b"\xa1iplacement\x07"[..]);
    }
}
