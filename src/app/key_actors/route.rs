//! Routes requests to the actor of a key.

use std::pin::pin;

use futures::future::{BoxFuture, Either, select};
use tokio::sync::Notify;

use super::{
    attempt::{self, Delivery, Unanswered},
    messages::{Order, Outcome},
    payload::Payload,
    protocol::Protocol,
};
use crate::{
    app::services::{Retry, deadlock},
    client::{Client, MessageError},
    core::{membership::MemberState, services::Group},
    key::{Key, NodeName},
    request::Undelivered,
    route_error::{Attempt, AttemptError, RouteError, retry_after},
};

/// One call to an actor.
pub(super) struct Route<'a> {
    pub(super) protocol: &'static Protocol,
    pub(super) client: &'a Client,
    pub(super) key: &'a Key,
    /// Whether a reply ends the call. After any other one, the request is repeated.
    pub(super) is_final: &'a (dyn Fn(&Payload) -> bool + Sync),
}

/// What is known of a call when it times out.
#[derive(Default)]
struct Progress {
    /// The last result of each node.
    attempts: Vec<Attempt>,
    may_have_acted: bool,
}

impl Route<'_> {
    /// Sends `request`. The future is boxed, so that it is compiled in this crate.
    pub(super) fn ask(&self, request: Payload) -> BoxFuture<'_, Result<Payload, Unanswered>> {
        Box::pin(self.ask_within_timeout(request))
    }

    async fn ask_within_timeout(&self, request: Payload) -> Result<Payload, Unanswered> {
        let context = &self.client.shared().context;
        let mut progress = Progress::default();
        let asked = Box::pin(self.ask_host(request, &mut progress));
        let error = match context
            .stop
            .run_until_cancelled(tokio::time::timeout(context.config.request_patience, asked))
            .await
        {
            Some(Ok(Ok(reply))) => return Ok(reply),
            Some(Ok(Err(error))) => error,
            Some(Err(_)) => failed(self.key, progress.attempts),
            None => RouteError::stopped(self.key, &context.name).into(),
        };
        Err(Unanswered { error, may_have_acted: progress.may_have_acted })
    }

    /// Follows the actor until it replies.
    async fn ask_host(&self, request: Payload, progress: &mut Progress) -> Result<Payload, MessageError> {
        let shared = self.client.shared();
        let attempts = &mut progress.attempts;
        let mut retry = Retry::default();
        let mut order = Order::Ask(request);
        loop {
            let group = attempt::group(self.protocol, self.client);
            let Some(node) = group.hosts(self.key).next() else {
                self.check_type(&group)?;
                note(
                    attempts,
                    &shared.context.name,
                    AttemptError::Refused(format!("no node hosts {}", self.protocol.name())),
                );
                retry.pause(shared).await;
                continue;
            };
            let delivery = Delivery {
                protocol: self.protocol,
                client: self.client,
                group: &group,
                node,
                key: self.key,
                deferred: Notify::new(),
            };
            let confirms = delivery.has_window() || (deadlock::is_in_task() && !group.legacy.contains(node));
            order = match order {
                Order::Ask(request) if confirms => Order::Deliver(request),
                Order::Deliver(request) if !confirms => Order::Ask(request),
                order => order,
            };
            note(attempts, node, AttemptError::Timeout);
            let encoded = self.protocol.encode(self.client, &order)?;
            let sent = pin!(delivery.send(encoded));
            let target = || (node.clone(), self.protocol.task_id(self.key));
            let is_deferred = pin!(delivery.deferred.notified());
            progress.may_have_acted = true;
            let outcome =
                match deadlock::watch(shared, target, select(sent, is_deferred)).await.map_err(MessageError::Cycle)? {
                    Either::Left((outcome, _)) => outcome,
                    // Another task may send this reply, whatever the actor waits for.
                    Either::Right(((), sent)) => sent.await,
                };
            match outcome {
                Ok(Ok(Outcome::Reply(reply))) if (self.is_final)(&reply) => return Ok(reply),
                Ok(Ok(_)) => note(attempts, node, AttemptError::Refused("the actor is moving".to_owned())),
                // The node has restarted without this actor type.
                Ok(Err(Unanswered { error: MessageError::Unknown { .. }, .. })) if group.legacy.is_empty() => {}
                Ok(Err(Unanswered { error, may_have_acted })) => {
                    progress.may_have_acted = may_have_acted;
                    return Err(error);
                }
                Err(Undelivered { error, may_have_acted }) => {
                    note(attempts, node, error);
                    if may_have_acted && !self.protocol.is_repeatable() {
                        return Err(failed(self.key, std::mem::take(attempts)));
                    }
                }
            }
            progress.may_have_acted = self.protocol.is_repeatable();
            retry.pause(shared).await;
        }
    }

    /// Fails if no member has this actor type, counting those that may be restarting.
    fn check_type(&self, group: &Group) -> Result<(), MessageError> {
        let view = &group.view;
        let id = self.protocol.service_id();
        let present = view.members().filter(|it| {
            it.state.is_alive()
                || (it.is_disposable() && it.state == MemberState::Left)
                || view.ring().nodes().contains(&it.name)
        });
        let mut hosts = present.filter(|member| !member.observer);
        if group.is(view.me(), MemberState::Joining)
            || hosts.any(|host| host.is_legacy_host() || host.services().any(|other| other == (&id.name, id.version)))
        {
            return Ok(());
        }
        let Some(member) = view.alive().find(|member| !member.observer) else {
            let reason = self.client.shared().lifecycle.why_not_joined(view);
            let attempt = |reason| Attempt::new(view.me().clone(), AttemptError::Refused(reason));
            return reason.map_or(Ok(()), |reason| Err(failed(self.key, vec![attempt(reason)])));
        };
        let known: Vec<_> = member.services().map(|(name, version)| format!("{name}/{version}")).collect();
        let node = member.name.clone();
        let known = format!("[{}]", known.join(" "));
        Err(MessageError::Unknown { node, message: self.protocol.orders.path(), known })
    }
}

fn note(attempts: &mut Vec<Attempt>, node: &NodeName, error: AttemptError) {
    attempts.retain(|attempt| attempt.node != *node);
    attempts.push(Attempt::new(node.clone(), error));
}

fn failed(key: &Key, attempts: Vec<Attempt>) -> MessageError {
    RouteError::Failed { key: key.clone(), retry_after: retry_after(&attempts), attempts }.into()
}
