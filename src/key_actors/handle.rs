//! Routes requests to the actor of a key.

use std::{marker::PhantomData, pin::pin};

use futures::future::{Either, select};
use tokio::sync::Notify;

use super::{
    actor::{KeyActor, service_id, task_id},
    attempt::{self, Delivery, Unanswered},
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

/// A handle to the actor of a key, which need not be running. Cheap to clone.
pub struct KeyActorHandle<A> {
    client: Client,
    key: Key,
    actor: PhantomData<fn() -> A>,
}

/// What is known of a call when it times out.
#[derive(Default)]
struct Progress {
    /// The last result of each node.
    attempts: Vec<Attempt>,
    may_have_acted: bool,
}

impl Client {
    /// Returns a handle to the actor of type `A` for `key`.
    #[must_use]
    pub fn actor<A: KeyActor>(&self, key: &Key) -> KeyActorHandle<A> {
        KeyActorHandle { client: self.clone(), key: key.clone(), actor: PhantomData }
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
        self.ask_until(request, |_| true).await.map_err(|unanswered| unanswered.error)
    }

    /// Like [`KeyActorHandle::ask`], but repeats the request until a reply `is_final`.
    pub(crate) async fn ask_until(
        &self,
        request: A::Request,
        is_final: fn(&A::Reply) -> bool,
    ) -> Result<A::Reply, Unanswered> {
        let context = &self.client.shared().context;
        let mut progress = Progress::default();
        let asked = Box::pin(self.ask_host(request, is_final, &mut progress));
        let error = match context
            .stop
            .run_until_cancelled(tokio::time::timeout(context.config.request_patience, asked))
            .await
        {
            Some(Ok(Ok(reply))) => return Ok(reply),
            Some(Ok(Err(error))) => error,
            Some(Err(_)) => failed(&self.key, progress.attempts),
            None => RouteError::stopped(&self.key, &context.name).into(),
        };
        Err(Unanswered { error, may_have_acted: progress.may_have_acted })
    }

    /// Follows the actor until it replies.
    async fn ask_host(
        &self,
        request: A::Request,
        is_final: fn(&A::Reply) -> bool,
        progress: &mut Progress,
    ) -> Result<A::Reply, MessageError> {
        let shared = self.client.shared();
        let attempts = &mut progress.attempts;
        let mut retry = Retry::default();
        let mut order = Order::<A>::Ask(request);
        loop {
            let group = attempt::group::<A>(&self.client);
            let Some(node) = group.hosts(&self.key).next() else {
                self.check_type(&group)?;
                note(attempts, &shared.context.name, AttemptError::Refused(format!("no node hosts {}", A::NAME)));
                retry.pause(shared).await;
                continue;
            };
            let delivery =
                Delivery { client: &self.client, group: &group, node, key: &self.key, deferred: Notify::new() };
            let confirms = delivery.has_window() || (deadlock::is_in_task() && !group.legacy.contains(node));
            order = match order {
                Order::Ask(request) if confirms => Order::Deliver(request),
                Order::Deliver(request) if !confirms => Order::Ask(request),
                order => order,
            };
            note(attempts, node, AttemptError::Timeout);
            let sent = pin!(delivery.send::<A>(self.client.encode(&order)?));
            let target = || (node.clone(), task_id::<A>(&self.key));
            let is_deferred = pin!(delivery.deferred.notified());
            progress.may_have_acted = true;
            let outcome =
                match deadlock::watch(shared, target, select(sent, is_deferred)).await.map_err(MessageError::Cycle)? {
                    Either::Left((outcome, _)) => outcome,
                    // Another task may send this reply, whatever the actor waits for.
                    Either::Right(((), sent)) => sent.await,
                };
            match outcome {
                Ok(Ok(Outcome::Reply(reply))) if is_final(&reply) => return Ok(reply),
                Ok(Ok(_)) => note(attempts, node, AttemptError::Refused("the actor is moving".to_owned())),
                // The node has restarted without this actor type.
                Ok(Err(Unanswered { error: MessageError::Unknown { .. }, .. })) if group.legacy.is_empty() => {}
                Ok(Err(Unanswered { error, may_have_acted })) => {
                    progress.may_have_acted = may_have_acted;
                    return Err(error);
                }
                Err(Undelivered { error, may_have_acted }) => {
                    note(attempts, node, error);
                    if may_have_acted && !A::REPEATABLE {
                        return Err(failed(&self.key, std::mem::take(attempts)));
                    }
                }
            }
            progress.may_have_acted = A::REPEATABLE;
            retry.pause(shared).await;
        }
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
