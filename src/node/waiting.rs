//! Waits for a node to start serving and to join its cluster.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use super::Node;
use crate::{
    core::membership::{Member, MemberState, View, detection_time_max},
    net::wire::HelloRefusal,
    wiring::StartError,
};

impl Node {
    /// Waits until this node has announced that it is serving. Cancel safe.
    ///
    /// After a crash, a node at another address joins once the others have noticed the crash. It fails if they refuse its name for about
    /// 25 s, or two minutes with the profile `wan`.
    ///
    /// # Errors
    /// [`StartError::NameInUse`], [`StartError::ServesOther`], or the node failed. Shut it down or drop it.
    pub async fn serving(&self) -> Result<(), StartError> {
        let me = &self.running.shared.context.name;
        // After a crash, this node's name stays in use until the others have noticed.
        let name_timeout = detection_time_max(&self.running.shared.context.config.profile);
        let mut refusals = self.running.shared.peers.net.refusals();
        let mut refused_since = None;
        loop {
            let refusal = refusals.borrow_and_update().clone();
            match refusal {
                Some(HelloRefusal::NameInUse { .. }) => {
                    let since = *refused_since.get_or_insert_with(Instant::now);
                    if since.elapsed() >= name_timeout {
                        let refusal = refusal.map(|refusal| refusal.to_string()).unwrap_or_default();
                        return Err(StartError::NameInUse(refusal));
                    }
                }
                _ => refused_since = None,
            }
            let serving = self
                .running
                .shared
                .lookup
                .view
                .wait_for(|view| view.member(me).is_some_and(|member| member.state == MemberState::Serving));
            tokio::select! {
                _ = serving, if refused_since.is_none() => {
                    // Wait one gossip round, so that the other nodes also see this one as serving.
                    tokio::time::sleep(self.running.shared.context.config.profile.gossip_interval).await;
                    return Ok(());
                }
                others = self.others_serve_something_else() => return Err(StartError::ServesOther(others)),
                _ = refusals.changed() => {}
                () = tokio::time::sleep(Duration::from_millis(100)), if refused_since.is_some() => {}
                reason = self.failed() => return Err(StartError::Actor(reason.to_string())),
            }
        }
    }

    /// Completes only if this node is joining members that have a different kind of provider.
    async fn others_serve_something_else(&self) -> String {
        let me = &self.running.shared.context.name;
        let others = |view: &View| -> Vec<String> {
            let joins = view.member(me).is_none_or(|me| me.state == MemberState::Joining);
            let stranger = |member: &&Member| joins && member.serves_other && member.state != MemberState::Joining;
            view.alive().filter(stranger).map(|member| member.name.to_string()).collect()
        };
        let view = self.running.shared.lookup.view.wait_for(|view| !others(view).is_empty()).await;
        let kind =
            self.running.shared.context.provider.as_ref().and_then(|provider| provider.kind()).unwrap_or_default();
        format!(
            "this node serves {kind}, but the other members ({}) serve something else: \
             all nodes of a cluster need the same kind of provider and \
             the same key depth; change these settings, or use another cluster's key",
            others(&view).join(", ")
        )
    }

    /// Waits until this node is ready for clients, as `/-/readyz` reports it: it has [joined](Self::joined), and has the
    /// pins and deny rules of the members that it can reach. A node that has been a member with its data folder is also
    /// ready alone after 10 s (with the profile `lan`), unless `expect_members` is set. So is a
    /// [disposable](Member::is_disposable) node whose seeds have led only to itself for 35 s. A node with durable actors
    /// also has to be allowed to use their stores. Cancel safe.
    ///
    /// # Errors
    /// The node failed. Shut it down or drop it.
    pub async fn ready(&self) -> Result<(), StartError> {
        let mut ready = self.running.shared.lifecycle.ready.subscribe();
        let mut obstacles = self.running.shared.context.services.store_obstacles.subscribe();
        let is_ready = async {
            let _ = ready.wait_for(|ready| *ready).await;
            let _ = obstacles.wait_for(BTreeMap::is_empty).await;
        };
        tokio::select! {
            () = is_ready => Ok(()),
            reason = self.failed() => Err(StartError::Actor(reason.to_string())),
        }
    }

    /// Waits until this node has joined its cluster: it has reached another member if it has seeds, and sees
    /// `expect_members` members. Meanwhile it serves local data, and [`Client::status`](crate::Client::status) reports
    /// what it is waiting for. Cancel safe.
    ///
    /// # Errors
    /// The node failed. Shut it down or drop it.
    pub async fn joined(&self) -> Result<(), StartError> {
        let mut joined = self.running.shared.lifecycle.joined();
        tokio::select! {
            _ = joined.wait_for(|joined| *joined) => Ok(()),
            reason = self.failed() => Err(StartError::Actor(reason.to_string())),
        }
    }
}
