//! Routes requests to the actor of a key.

use std::{
    pin::pin,
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::future::{BoxFuture, Either, select};
use tokio::{sync::Notify, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{
    attempt::{self, Delivery, Sent, Unanswered},
    messages::{CallId, Order, Outcome, Terms},
    payload::Payload,
    protocol::Protocol,
};
use crate::{
    app::common::{Retry, deadlock, spans},
    client::{Client, HandlerRun, MessageError},
    core::{
        app::Group,
        membership::{Capability, MemberState},
    },
    key::{Key, NodeName},
    request::Undelivered,
    route_error::{Attempt, AttemptError, RouteError, retry_after},
    util::trace,
};

/// A call to a durable actor that still waits is withdrawn this long before its timeout, so that it ends with a known outcome.
const WITHDRAWAL_TIME: Duration = Duration::from_secs(2);

/// One call to an actor.
pub(crate) struct Route<'a> {
    pub(crate) protocol: &'static Protocol,
    pub(crate) client: &'a Client,
    pub(crate) key: &'a Key,
    /// With one, a call to a durable actor is repeated until its outcome is known.
    pub(crate) idempotency_key: Option<&'a str>,
    /// The handler that makes this call, if it may only read.
    pub(crate) reader: Option<&'a HandlerRun>,
    pub(crate) classify: fn(&Payload) -> ReplyKind,
}

/// What a reply says about its attempt.
pub(crate) enum ReplyKind {
    Final,
    /// It had no effect, and is to be repeated.
    Repeat,
    /// It had no effect, for this reason.
    NotApplied(String),
    /// It may have had one, and a repetition can find out.
    Unknown(String),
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
    pub(crate) fn ask(&self, request: Payload) -> BoxFuture<'_, Result<Payload, Unanswered>> {
        Box::pin(trace::with_status(spans::ask(self.protocol.name(), self.key), self.ask_within_timeout(request)))
    }

    async fn ask_within_timeout(&self, request: Payload) -> Result<Payload, Unanswered> {
        let context = &self.client.shared().context;
        let limit = context.config.request_timeout;
        let margin = if self.protocol.is_durable { WITHDRAWAL_TIME.min(limit / 5) } else { Duration::ZERO };
        let mut progress = Progress::default();
        let expiring = CancellationToken::new();
        let asked = async {
            let mut asked = Box::pin(self.ask_host(request, &mut progress, &expiring));
            let result = timeout(limit - margin, &mut asked).await;
            if result.is_ok() || margin.is_zero() {
                return result;
            }
            expiring.cancel();
            timeout(margin, asked).await
        };
        let error = match context.stop.run_until_cancelled(asked).await {
            Some(Ok(Ok(reply))) => return Ok(reply),
            Some(Ok(Err(error))) => error,
            Some(Err(_)) => failed(self.key, progress.attempts),
            None => RouteError::stopped(self.key, &context.name).into(),
        };
        Err(Unanswered { error: self.with_actor(error), may_have_acted: progress.may_have_acted })
    }

    /// Makes `error` name the actor.
    fn with_actor(&self, mut error: MessageError) -> MessageError {
        match &mut error {
            MessageError::Route(RouteError::Failed { attempts, .. }) => {
                if attempts.is_empty() {
                    attempts.push(Attempt::new(self.client.shared().context.name.clone(), AttemptError::Timeout));
                }
                for attempt in attempts {
                    attempt.actor = Some(self.protocol.name());
                }
            }
            MessageError::NotSent(reason)
            | MessageError::Handler { reason, .. }
            | MessageError::Reply { reason, .. } => {
                self.protocol.name_actor(self.key, reason);
            }
            _ => {}
        }
        error
    }

    /// Follows the actor until it replies, or until the call is `expiring` and known not to have run.
    async fn ask_host(
        &self,
        request: Payload,
        progress: &mut Progress,
        expiring: &CancellationToken,
    ) -> Result<Payload, MessageError> {
        let shared = self.client.shared();
        self.client.pass_barrier().await?;
        let attempts = &mut progress.attempts;
        let is_repeatable = self.protocol.is_repeatable() || self.idempotency_key.is_some();
        let mut retry = Retry::default();
        let mut permit = None;
        while !expiring.is_cancelled() {
            let group = attempt::group(self.protocol, self.client);
            if let Some(reason) = self.why_alone(&group) {
                note(attempts, &shared.context.name, AttemptError::Refused(reason));
                retry.pause(shared).await;
                continue;
            }
            let Some(node) = group.hosts(self.key).next() else {
                check_type(self.client, self.protocol, &group, self.key)?;
                let has_other_store = group.participants.iter().any(|it| group.stores.differs(&it.node));
                let cause = if has_other_store {
                    ", because the running ones have another store than its last host"
                } else {
                    ""
                };
                let reason = format!("no node hosts {}{cause}", self.protocol.name());
                note(attempts, &shared.context.name, AttemptError::Refused(reason));
                retry.pause(shared).await;
                continue;
            };
            let delivery = Delivery {
                protocol: self.protocol,
                client: self.client,
                group: &group,
                node,
                key: self.key,
                is_repeatable,
                deferred: Notify::new(),
            };
            let id = CallId(shared.context.next_call_id());
            let encoded = self.protocol.encode(self.order(&delivery, id, &request))?;
            if permit.is_none() {
                let admitted = shared.context.services.own_calls.admit(self.protocol.name(), self.key, encoded.len());
                let refusal = |limit| format!("too many calls of this node wait for actors; the limit is {limit}");
                permit = Some(admitted.map_err(|limit| MessageError::NotSent(refusal(limit)))?);
            }
            note(attempts, node, AttemptError::Timeout);
            let acted_before = std::mem::replace(&mut progress.may_have_acted, true);
            let outcome = match self.attempt(&delivery, id, encoded, expiring).await {
                Ok(outcome) => outcome,
                Err(Unanswered { error, may_have_acted }) => {
                    progress.may_have_acted = acted_before || may_have_acted;
                    return Err(error);
                }
            };
            progress.may_have_acted = acted_before || self.protocol.is_repeatable();
            match outcome {
                Ok(Ok(Outcome::Reply(reply))) => match (self.classify)(&reply) {
                    ReplyKind::Repeat => note(attempts, node, AttemptError::Refused("the actor is moving".to_owned())),
                    ReplyKind::NotApplied(reason) if acted_before => {
                        note(attempts, node, AttemptError::Refused(reason))
                    }
                    ReplyKind::Unknown(reason) if is_repeatable => {
                        progress.may_have_acted = true;
                        note(attempts, node, AttemptError::Refused(reason));
                    }
                    _ => return Ok(reply),
                },
                Ok(Ok(Outcome::Withdrawn)) => {
                    note(attempts, node, AttemptError::Refused("the actor was busy until the timeout".to_owned()));
                }
                Ok(Ok(_)) => note(attempts, node, AttemptError::Refused("the actor is moving".to_owned())),
                // The node has restarted without this actor type.
                Ok(Err(Unanswered { error: MessageError::Unknown { .. }, .. })) => {}
                Ok(Err(Unanswered { error, may_have_acted })) => {
                    progress.may_have_acted |= may_have_acted;
                    // A host reports that it has stopped, or has too many calls.
                    let may_pass = matches!(error, MessageError::Handler { .. });
                    if self.idempotency_key.is_none() || !progress.may_have_acted || !may_pass {
                        return Err(error);
                    }
                    note(attempts, node, AttemptError::Refused(error.to_string()));
                }
                Err(Undelivered { error, may_have_acted }) => {
                    note(attempts, node, error);
                    progress.may_have_acted |= may_have_acted;
                    if may_have_acted && !is_repeatable {
                        return Err(failed(self.key, std::mem::take(attempts)));
                    }
                }
            }
            expiring.run_until_cancelled(retry.pause(shared)).await;
        }
        Err(failed(self.key, std::mem::take(attempts)))
    }

    /// Returns why this node must not start an actor in memory: its cluster may be running that. A store fences a durable one.
    fn why_alone(&self, group: &Group) -> Option<String> {
        let is_only_host = group.participants.len() == 1 && !self.protocol.is_durable;
        is_only_host.then(|| self.client.shared().lifecycle.why_alone(&group.view))?
    }

    fn order<'a>(&self, delivery: &Delivery<'_>, id: CallId, request: &'a Payload) -> Order<&'a Payload> {
        let terms = Terms { id, version: Terms::STRICT_VERSION, confirms: deadlock::is_in_task() };
        let is_guarded = delivery.group.view.supports(delivery.node, Capability::GUARDS);
        if let Some(reader) = self.reader.filter(|_| !is_guarded) {
            // Release 0.7.0 takes it as any other call.
            reader.begin_change();
        }
        match self.idempotency_key {
            Some(key) => Order::Once(terms, key.to_owned(), request),
            None if is_guarded && self.reader.is_some() => Order::Read(terms, request),
            None => Order::Call(terms, request),
        }
    }

    /// Sends an order once.
    ///
    /// # Errors
    /// The call is part of a cycle. It has been withdrawn. One that had started keeps waiting, because another call of
    /// the cycle has not.
    async fn attempt(
        &self,
        delivery: &Delivery<'_>,
        id: CallId,
        order: Bytes,
        expiring: &CancellationToken,
    ) -> Result<Sent, Unanswered> {
        let is_sent = AtomicBool::new(false);
        let send = async {
            is_sent.store(true, Relaxed);
            let withdrawal = async {
                expiring.cancelled().await;
                delivery.withdraw(id).await
            };
            tokio::select! {
                biased;
                sent = delivery.send(order) => sent,
                never = withdrawal => match never {},
            }
        };
        let found = OnceLock::new();
        let found = &found;
        let on_cycle = |cycle: String| async move {
            let _ = found.set(cycle);
            match delivery.withdraw(id).await {}
        };
        let target = || (delivery.node.clone(), self.protocol.task_id(self.key));
        let send = pin!(send);
        let is_deferred = pin!(delivery.deferred.notified());
        let sent = match deadlock::watch_with(self.client.shared(), target, select(send, is_deferred), on_cycle).await {
            Ok(Either::Left((sent, _))) => sent,
            // Another task may send this reply, whatever the actor waits for.
            Ok(Either::Right(((), send))) => send.await,
            Err(cycle) => {
                return Err(Unanswered { error: MessageError::Cycle(cycle), may_have_acted: is_sent.load(Relaxed) });
            }
        };
        match (&sent, found.get()) {
            (Ok(Ok(Outcome::Withdrawn)), Some(cycle)) => {
                Err(Unanswered { error: MessageError::Cycle(cycle.clone()), may_have_acted: false })
            }
            _ => Ok(sent),
        }
    }
}

/// Fails if no member has this actor type, counting those that may be restarting.
pub(crate) fn check_type(client: &Client, protocol: &Protocol, group: &Group, key: &Key) -> Result<(), MessageError> {
    let view = &group.view;
    let id = protocol.service_id();
    let present = view.members().filter(|it| {
        it.state.is_alive()
            || (it.is_disposable() && it.state == MemberState::Left)
            || view.ring().nodes().contains(&it.name)
    });
    let mut hosts = present.filter(|member| !member.observer);
    if group.is(view.me(), MemberState::Joining)
        || hosts.any(|host| host.services().any(|other| other == (&id.name, id.version)))
    {
        return Ok(());
    }
    let Some(member) = view.alive().find(|member| !member.observer) else {
        let reason = client.shared().lifecycle.why_not_joined(view);
        let attempt = |reason| Attempt::new(view.me().clone(), AttemptError::Refused(reason));
        return reason.map_or(Ok(()), |reason| Err(failed(key, vec![attempt(reason)])));
    };
    let known: Vec<_> = member.services().map(|(name, version)| format!("{name}/{version}")).collect();
    let node = member.name.clone();
    let known = format!("[{}]", known.join(" "));
    Err(MessageError::Unknown { node, message: protocol.orders.path(), known })
}

fn note(attempts: &mut Vec<Attempt>, node: &NodeName, error: AttemptError) {
    attempts.retain(|attempt| attempt.node != *node);
    attempts.push(Attempt::new(node.clone(), error));
}

fn failed(key: &Key, attempts: Vec<Attempt>) -> MessageError {
    RouteError::Failed { key: key.clone(), retry_after: retry_after(&attempts), attempts }.into()
}
