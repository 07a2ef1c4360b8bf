//! Routes requests to the actor of a key.
//!
//! A call is a series of [steps](Step). An ordinary one ends with the reply to its first attempt, and has only a short timer until then.
//! Only a call that takes longer or is retried reaches [`Route::follow`], and pays for a deadline, withdrawal and deadlock detection.

use std::{
    pin::pin,
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::{
    FutureExt,
    future::{BoxFuture, Either, select},
};
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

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
    net::CallError,
    provider::Replies,
    request::Undelivered,
    route_error::{Attempt, AttemptError, RouteError, retry_after},
    runtime::context::CallPermit,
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

/// What is known of a call so far.
#[derive(Default)]
struct Progress {
    /// The last result of each node.
    attempts: Vec<Attempt>,
    may_have_acted: bool,
    /// The value of `may_have_acted` before the running attempt.
    acted_before: bool,
    permit: Option<CallPermit>,
}

/// What a call does next.
enum Step<'a> {
    Begin,
    /// It waits for an attempt, which has replies once it has been sent.
    Await(Delivery<'a>, Option<Replies<CallError>>),
    Pause,
    Done(Payload),
}

impl<'a> Route<'a> {
    /// Sends `request`. The future is boxed, so that it is compiled in this crate.
    pub(crate) fn ask(&self, request: Payload) -> BoxFuture<'_, Result<Payload, Unanswered>> {
        let span = spans::ask(self.protocol.name(), self.key);
        let status = span.clone();
        let asked = async move {
            let mut progress = Progress::default();
            let result = self.take_steps(request, &mut progress).await;
            trace::set_status(&status, &result);
            result
                .map_err(|error| Unanswered { error: self.with_actor(error), may_have_acted: progress.may_have_acted })
        };
        Box::pin(asked.instrument(span))
    }

    async fn take_steps(&self, request: Payload, progress: &mut Progress) -> Result<Payload, MessageError> {
        let began = Instant::now();
        let is_ready = self.client.shared().context.is_running()
            && matches!(self.client.pass_barrier().now_or_never(), Some(Ok(())));
        let mut step = if is_ready { self.begin(&request, progress)? } else { Step::Begin };
        if let Step::Await(delivery, Some(replies)) = &mut step
            && let Some(sent) = delivery.quick_outcome(replies).await
        {
            step = self.judge(delivery, sent, progress)?;
        }
        match step {
            Step::Done(reply) => Ok(reply),
            step => Box::pin(self.follow_within_timeout(began, step, request, progress)).await,
        }
    }

    async fn follow_within_timeout(
        &self,
        began: Instant,
        step: Step<'a>,
        request: Payload,
        progress: &mut Progress,
    ) -> Result<Payload, MessageError> {
        let context = &self.client.shared().context;
        let limit = context.config.request_timeout;
        let margin = if self.protocol.is_durable { WITHDRAWAL_TIME.min(limit / 5) } else { Duration::ZERO };
        let expiring = CancellationToken::new();
        let followed = async {
            let mut followed = pin!(self.follow(step, request, progress, &expiring));
            let result = timeout((limit - margin).saturating_sub(began.elapsed()), &mut followed).await;
            if result.is_ok() || margin.is_zero() {
                return result;
            }
            expiring.cancel();
            timeout(margin, followed).await
        };
        match context.stop.run_until_cancelled(followed).await {
            Some(Ok(result)) => result,
            Some(Err(_)) => Err(failed(self.key, std::mem::take(&mut progress.attempts))),
            None => Err(RouteError::stopped(self.key, &context.name).into()),
        }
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
    async fn follow(
        &self,
        mut step: Step<'a>,
        request: Payload,
        progress: &mut Progress,
        expiring: &CancellationToken,
    ) -> Result<Payload, MessageError> {
        self.client.pass_barrier().await?;
        let mut retry = Retry::default();
        loop {
            step = match step {
                Step::Begin if expiring.is_cancelled() => {
                    return Err(failed(self.key, std::mem::take(&mut progress.attempts)));
                }
                Step::Begin => self.begin(&request, progress)?,
                Step::Await(delivery, replies) => {
                    note(&mut progress.attempts, &delivery.node, AttemptError::Timeout);
                    match self.finish(&delivery, replies, expiring).await {
                        Ok(sent) => self.judge(&delivery, sent, progress)?,
                        Err(Unanswered { error, may_have_acted }) => {
                            progress.may_have_acted = progress.acted_before || may_have_acted;
                            return Err(error);
                        }
                    }
                }
                Step::Pause => {
                    expiring.run_until_cancelled(retry.pause(self.client.shared())).await;
                    Step::Begin
                }
                Step::Done(reply) => return Ok(reply),
            };
        }
    }

    /// Chooses a host, and sends the request if that needs no wait.
    fn begin(&self, request: &Payload, progress: &mut Progress) -> Result<Step<'a>, MessageError> {
        let context = &self.client.shared().context;
        let called = attempt::called_type(self.protocol, self.client);
        let node = match self.choose_host(&called.group)? {
            Ok(node) => node.clone(),
            Err(reason) => {
                note(&mut progress.attempts, &context.name, AttemptError::Refused(reason));
                return Ok(Step::Pause);
            }
        };
        let id = CallId(context.next_call_id());
        let order = self.protocol.encode(self.order(&called.group, &node, id, request))?;
        if progress.permit.is_none() {
            let admitted = context.services.own_calls.admit(self.protocol.name(), self.key, order.len());
            let refusal = |limit| format!("too many calls of this node wait for actors; the limit is {limit}");
            progress.permit = Some(admitted.map_err(|limit| MessageError::NotSent(refusal(limit)))?);
        }
        progress.acted_before = std::mem::replace(&mut progress.may_have_acted, true);
        let Self { protocol, client, key, .. } = *self;
        let is_repeatable = protocol.is_repeatable() || self.idempotency_key.is_some();
        let delivery =
            Delivery { protocol, client, called, node, key, id, order, is_repeatable, deferred: Notify::new() };
        // A call of an actor to itself has to fail before it is sent.
        let replies = if deadlock::is_in_task_of(key) { None } else { delivery.start() };
        Ok(Step::Await(delivery, replies))
    }

    /// Returns the actor's host, or why it has none for now.
    fn choose_host<'g>(&self, group: &'g Group) -> Result<Result<&'g NodeName, String>, MessageError> {
        if let Some(reason) = self.why_alone(group) {
            return Ok(Err(reason));
        }
        if let Some(node) = group.hosts(self.key).next() {
            return Ok(Ok(node));
        }
        check_type(self.client, self.protocol, group, self.key)?;
        let has_other_store = group.participants.iter().any(|it| group.stores.differs(&it.node));
        let cause =
            if has_other_store { ", because the running ones have another store than its last host" } else { "" };
        Ok(Err(format!("no node hosts {}{cause}", self.protocol.name())))
    }

    /// Decides whether the outcome of an attempt ends the call.
    fn judge(&self, delivery: &Delivery<'_>, sent: Sent, progress: &mut Progress) -> Result<Step<'a>, MessageError> {
        let moving = || AttemptError::Refused("the actor is moving".to_owned());
        progress.may_have_acted = progress.acted_before || self.protocol.is_repeatable();
        let error = match sent {
            Ok(Ok(Outcome::Reply(reply))) => match (self.classify)(&reply) {
                ReplyKind::Repeat => moving(),
                ReplyKind::NotApplied(reason) if progress.acted_before => AttemptError::Refused(reason),
                ReplyKind::Unknown(reason) if delivery.is_repeatable => {
                    progress.may_have_acted = true;
                    AttemptError::Refused(reason)
                }
                _ => return Ok(Step::Done(reply)),
            },
            Ok(Ok(Outcome::Withdrawn)) => AttemptError::Refused("the actor was busy until the timeout".to_owned()),
            Ok(Ok(_)) => moving(),
            Ok(Err(Unanswered { error: MessageError::Unknown { .. }, .. })) => {
                AttemptError::Refused("it has restarted without this actor type".to_owned())
            }
            Ok(Err(Unanswered { error, may_have_acted })) => {
                progress.may_have_acted |= may_have_acted;
                // A host reports that it has stopped, or has too many calls.
                let may_pass = matches!(error, MessageError::Handler { .. });
                if self.idempotency_key.is_none() || !progress.may_have_acted || !may_pass {
                    return Err(error);
                }
                AttemptError::Refused(error.to_string())
            }
            Err(Undelivered { error, may_have_acted }) => {
                progress.may_have_acted |= may_have_acted;
                if may_have_acted && !delivery.is_repeatable {
                    note(&mut progress.attempts, &delivery.node, error);
                    return Err(failed(self.key, std::mem::take(&mut progress.attempts)));
                }
                error
            }
        };
        note(&mut progress.attempts, &delivery.node, error);
        Ok(Step::Pause)
    }

    /// Returns why this node must not start a key actor: it has not reached its cluster, which may be running that actor.
    /// A durable actor may start, because its store rejects conflicting saves.
    fn why_alone(&self, group: &Group) -> Option<String> {
        let is_only_host = group.participants.len() == 1 && !self.protocol.is_durable;
        is_only_host.then(|| self.client.shared().lifecycle.why_alone(&group.view))?
    }

    fn order<'r>(&self, group: &Group, host: &NodeName, id: CallId, request: &'r Payload) -> Order<&'r Payload> {
        let terms = Terms { id, version: Terms::STRICT_VERSION, confirms: deadlock::is_in_task() };
        let is_guarded = self.reader.is_some() && group.view.supports(host, Capability::GUARDS);
        if let Some(reader) = self.reader.filter(|_| !is_guarded) {
            // Release 0.7.0 takes it as any other call.
            reader.begin_change();
        }
        match self.idempotency_key {
            Some(key) => Order::Once(terms, key.to_owned(), request),
            None if is_guarded => Order::Read(terms, request),
            None => Order::Call(terms, request),
        }
    }

    /// Waits for the outcome of an attempt. It first sends the request if `replies` is `None`.
    ///
    /// # Errors
    /// The call is part of a cycle. It has been withdrawn. One that had started keeps waiting, because another call of
    /// the cycle has not.
    async fn finish(
        &self,
        delivery: &Delivery<'_>,
        replies: Option<Replies<CallError>>,
        expiring: &CancellationToken,
    ) -> Result<Sent, Unanswered> {
        let is_sent = AtomicBool::new(replies.is_some());
        let send = async {
            is_sent.store(true, Relaxed);
            let withdrawal = async {
                expiring.cancelled().await;
                delivery.withdraw().await
            };
            tokio::select! {
                biased;
                sent = delivery.finish(replies) => sent,
                never = withdrawal => match never {},
            }
        };
        let found = OnceLock::new();
        let found = &found;
        let on_cycle = |cycle: String| async move {
            let _ = found.set(cycle);
            match delivery.withdraw().await {}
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
    if group.is(view.me(), MemberState::Joining) || hosts.any(|host| host.versions_of(&id.name).contains(&id.version)) {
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
