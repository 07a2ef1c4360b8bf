//! Passes on the silent hosts that a stopping node has witnessed. Its successors have never seen them, and would report no loss.

use std::sync::Arc;

use futures::future::join_all;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::{host::Host, messages::Inherit};
use crate::{
    app::common::{
        Retry,
        calls::{self, Address, WhenFull},
    },
    core::app::{Participant, Testimony},
    key::Key,
};

/// How long a stopping node waits for another host, in idle timeouts. That covers the detection of a crash.
const REPLY_TIMEOUTS: u32 = 2;

impl Host {
    pub(super) async fn testify_on_departure(self: Arc<Self>) {
        let context = &self.home.shared.context;
        context.services.departing.cancelled().await;
        while !self.entries().is_empty() && !self.overdue.is_cancelled() {
            sleep(context.config.profile.gossip_interval / 10).await;
        }
        // A host may have crashed a moment ago.
        self.tell_hosts(&Inherit(None)).await;
        let testimonies = self.silences().testify(self.running_time());
        join_all(testimonies.into_iter().map(|testimony| self.pass_on(testimony))).await;
    }

    async fn pass_on(&self, testimony: Testimony) {
        let node = testimony.host.node.clone();
        warn!(actor = self.protocol.name(), %node, "a host is silent while this node stops; the state of its actors may be lost");
        if !self.tell_hosts(&Inherit(Some(testimony))).await {
            self.report_death(&node);
        }
    }

    /// Returns whether a host that stays has replied.
    async fn tell_hosts(&self, call: &Inherit) -> bool {
        let limit = self.home.shared.context.config.profile.idle_timeout * REPLY_TIMEOUTS;
        let group = self.group();
        let mut replies = Vec::new();
        for host in group.rivals() {
            replies.push(timeout(limit, self.tell(host, call)));
        }
        join_all(replies).await.contains(&Ok(true))
    }

    /// Repeats a call until `host` has replied or is gone.
    async fn tell(&self, host: &Participant, call: &Inherit) -> bool {
        let shared = &self.home.shared;
        let to = Address { node: &host.node, service: &self.protocol.service_id().name, version: host.version };
        let key = Key::new("silences").expect("it is a valid key");
        let mut retry = Retry::default();
        while self.group().participants.contains(host) {
            match calls::send(shared, to, &key, call, shared.context.config.request_timeout, WhenFull::Wait).await {
                Ok(stays) => return stays,
                Err(_) => retry.pause(shared).await,
            }
        }
        false
    }

    pub(super) async fn on_inherit(self: Arc<Self>, _: Key, Inherit(testimony): Inherit) -> bool {
        let context = &self.home.shared.context;
        if let Some(testimony) = testimony {
            self.silences().inherit(self.running_time(), testimony);
        }
        self.behavior.has_state && !context.services.departing.is_cancelled()
    }
}
