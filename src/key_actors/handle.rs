//! Routes requests to the actor of a key.

use std::{
    marker::PhantomData,
    pin::pin,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use futures::{
    StreamExt,
    future::{Either, select},
};
use http::HeaderValue;
use tokio::sync::Notify;

use super::{
    actor::{KeyActor, service_id, task_id},
    messages::{Order, Outcome},
};
use crate::{
    client::{Client, MessageError},
    core::{membership::MemberState, services::Group},
    key::{Key, NodeName},
    provider::path_of,
    request::Undelivered,
    route_error::{Attempt, AttemptError, RouteError, retry_after},
    services::{Retry, deadlock},
};

/// The client that requests to actors count as, so that they cannot take all streams to a peer.
const ACTORS: HeaderValue = HeaderValue::from_static("actors");

/// A handle to the actor of a key, which need not be running. Cheap to clone.
pub struct KeyActorHandle<A> {
    client: Client,
    key: Key,
    actor: PhantomData<fn() -> A>,
}

impl Client {
    /// Returns a handle to the actor of type `A` for `key`.
    #[must_use]
    pub fn actor<A: KeyActor>(&self, key: &Key) -> KeyActorHandle<A> {
        KeyActorHandle { client: self.clone(), key: key.clone(), actor: PhantomData }
    }

    /// Returns how often this node has logged that the state of key actors was lost. The death of another host counts
    /// once for each actor type, because only that node knew which actors it ran.
    #[must_use]
    pub fn actor_state_losses(&self) -> u64 {
        self.shared().context.services.actor_state_losses.load(Ordering::Relaxed)
    }
}

impl<A: KeyActor> KeyActorHandle<A> {
    /// Sends `request` and waits for the reply, starting the actor if necessary.
    ///
    /// While the actor is busy or moving, this waits up to the [request
    /// timeout](crate::config::NodeConfig::request_patience). A request that may have been delivered is retried only
    /// if it is [repeatable](KeyActor::REPEATABLE).
    ///
    /// The actor may still process the request after the future is dropped.
    ///
    /// # Errors
    /// See [`MessageError`]. [`MessageError::Handler`] has the error of an actor that failed or did not start.
    pub async fn ask(&self, request: A::Request) -> Result<A::Reply, MessageError> {
        let context = &self.client.shared().context;
        let mut attempts = Vec::new();
        let asked = Box::pin(self.ask_host(request, &mut attempts));
        match context.stop.run_until_cancelled(tokio::time::timeout(context.config.request_patience, asked)).await {
            Some(Ok(reply)) => reply,
            Some(Err(_)) => Err(failed(&self.key, attempts)),
            None => Err(RouteError::stopped(&self.key, &context.name).into()),
        }
    }

    /// Follows the actor until it replies. `attempts` has the last result of each node.
    async fn ask_host(&self, request: A::Request, attempts: &mut Vec<Attempt>) -> Result<A::Reply, MessageError> {
        let shared = self.client.shared();
        let mut retry = Retry::default();
        let mut order = Order::<A>::Ask(request);
        loop {
            let group = Group::new(self.client.view(), &service_id::<A>());
            let Some(node) = group.hosts(&self.key).next().cloned() else {
                self.check_type(&group)?;
                note(attempts, &shared.context.name, AttemptError::Refused(format!("no node hosts {}", A::NAME)));
                retry.pause(shared).await;
                continue;
            };
            let has_window = node != shared.context.name && !group.legacy.contains(&node);
            let confirms = has_window || node == shared.context.name && deadlock::is_in_task();
            order = match order {
                Order::Ask(request) if confirms => Order::Deliver(request),
                Order::Deliver(request) if !confirms => Order::Ask(request),
                order => order,
            };
            note(attempts, &node, AttemptError::Timeout);
            let deferred = Notify::new();
            let sent = Box::pin(self.send(&group, &node, self.client.encode(&order)?, has_window, &deferred));
            let target = || (node.clone(), task_id::<A>(&self.key));
            let is_deferred = pin!(deferred.notified());
            let outcome =
                match deadlock::watch(shared, target, select(sent, is_deferred)).await.map_err(MessageError::Cycle)? {
                    Either::Left((outcome, _)) => outcome,
                    // Another task may send this reply, whatever the actor waits for.
                    Either::Right(((), sent)) => sent.await,
                };
            match outcome {
                Ok(Ok(Outcome::Reply(reply))) => return Ok(reply),
                Ok(Ok(_)) => note(attempts, &node, AttemptError::Refused("the actor is moving".to_owned())),
                // The node has restarted without this actor type.
                Ok(Err(MessageError::Unknown { .. })) if group.legacy.is_empty() => {}
                Ok(Err(error)) => return Err(error),
                Err(Undelivered { error, may_have_acted }) => {
                    note(attempts, &node, error);
                    if may_have_acted && !A::REPEATABLE {
                        return Err(failed(&self.key, std::mem::take(attempts)));
                    }
                }
            }
            retry.pause(shared).await;
        }
    }

    /// Sends one attempt. With `has_window`, only a few requests per actor queue at `node`, where each takes a stream.
    async fn send(
        &self,
        group: &Group,
        node: &NodeName,
        text: Bytes,
        has_window: bool,
        deferred: &Notify,
    ) -> Result<Result<Outcome<A>, MessageError>, Undelivered> {
        let window = &self.client.shared().context.services.actor_requests;
        let mut place = if has_window { Some(window.enter((A::NAME, self.key.clone())).await) } else { None };
        let view = self.client.view();
        let has_changed = !Arc::ptr_eq(&view, &group.view);
        if has_changed && Group::new(view, &service_id::<A>()).hosts(&self.key).next() != Some(node) {
            return Ok(Ok(Outcome::Elsewhere));
        }
        let mut outcomes = self.client.stream_at::<Order<A>>(node, &self.key, text, Some(ACTORS)).await?;
        while let Some(outcome) = outcomes.next().await {
            match outcome {
                Ok(Outcome::Delivered) => drop(place.take()),
                Ok(Outcome::Deferred) => deferred.notify_one(),
                Err(MessageError::Reply { .. }) if !self.is_connected(group, node) => break,
                outcome => return Ok(outcome),
            }
        }
        Err(Undelivered { error: AttemptError::Unreachable("the connection broke".to_owned()), may_have_acted: true })
    }

    /// Returns whether the incarnation of `node` that is in `group` can still be reached.
    fn is_connected(&self, group: &Group, node: &NodeName) -> bool {
        let shared = self.client.shared();
        let now = Group::new(self.client.view(), &service_id::<A>());
        *node == shared.context.name || (now.on(node) == group.on(node) && shared.peers.is_connected(node))
    }

    /// Fails if no member has this actor type, counting those that may be restarting.
    fn check_type(&self, group: &Group) -> Result<(), MessageError> {
        let view = &group.view;
        let id = service_id::<A>();
        let present = view.members().filter(|it| it.state.is_alive() || view.ring().nodes().contains(&it.name));
        let mut hosts = present.filter(|member| !member.observer);
        if group.is(view.me(), MemberState::Joining)
            || hosts.any(|host| host.is_legacy_host() || host.services().any(|other| other == (&id.name, id.version)))
        {
            return Ok(());
        }
        let Some(member) = view.alive().find(|member| !member.observer) else {
            let reason = self.client.shared().lifecycle.why_not_joined(view);
            let attempt = |reason| Attempt::new(view.me().clone(), AttemptError::Refused(reason));
            return reason.map_or(Ok(()), |reason| Err(failed(&self.key, vec![attempt(reason)])));
        };
        let known: Vec<_> = member.services().map(|(name, version)| format!("{name}/{version}")).collect();
        let node = member.name.clone();
        let known = format!("[{}]", known.join(" "));
        Err(MessageError::Unknown { node, message: path_of::<Order<A>>(), known })
    }

    /// Returns the actor's key.
    #[must_use]
    pub fn key(&self) -> &Key {
        &self.key
    }
}

fn note(attempts: &mut Vec<Attempt>, node: &NodeName, error: AttemptError) {
    attempts.retain(|attempt| attempt.node != *node);
    attempts.push(Attempt::new(node.clone(), error));
}

fn failed(key: &Key, attempts: Vec<Attempt>) -> MessageError {
    RouteError::Failed { key: key.clone(), retry_after: retry_after(&attempts), attempts }.into()
}

impl<A> Clone for KeyActorHandle<A> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), key: self.key.clone(), actor: PhantomData }
    }
}

impl<A> std::fmt::Debug for KeyActorHandle<A> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyActorHandle").field("key", &self.key).finish_non_exhaustive()
    }
}
