//! The second half of a call: its handler, and the [round of group commit](crate::core::app::commits) that releases its reply. This half
//! continues even if the caller leaves.

use std::sync::atomic::Ordering::Relaxed;

use tokio::{sync::oneshot, time::sleep};
use tracing::{Instrument, Span, debug, error, warn};

use super::{
    definition::{Context, DurableError, Response},
    host::InUse,
    instance::Turn,
    outbox::Outbox,
    reply::{Call, Effect, Port, undone},
    state::{Cause, Job, WOULD_CHANGE},
    store::SaveError,
};
use crate::{
    app::{
        common::{deadlock::Task, is_panic, isolated, spans},
        key_actors::{ActorContext, Answer},
    },
    client::{Barrier, Client, HandlerRun},
    core::app::{
        change::Change,
        commits::{Admitted, Round},
    },
    syntax::printable::shortened,
    util::trace,
};

/// An error may quote a whole response, and has to fit into a reply.
const ERROR_CHARACTERS_MAX: usize = 100_000;

impl InUse {
    /// Starts the handler of a message or a timer. The first receiver completes when the handler has returned; the
    /// second gets the response.
    pub(super) fn start(self, turn: Turn, job: Job) -> (oneshot::Receiver<()>, oneshot::Receiver<Response>) {
        let (port, response) = oneshot::channel();
        let (running, returned) = oneshot::channel();
        let host = self.host.clone();
        host.shared().context.spawn(self.run(turn, job, Port::Delivery(port), move || drop(running)));
        (returned, response)
    }

    /// Runs the handler of a call, and the rounds that it starts.
    pub(super) async fn run_call(self, turn: Turn, job: Job, answer: Answer) {
        let notice = answer.downgrade();
        self.run(turn, job, Port::Caller(answer), move || notice.defer()).await;
    }

    async fn run(self, turn: Turn, job: Job, port: Port, on_return: impl FnOnce()) {
        // The tasks of a killed node end one by one, and pass their turns and permits on.
        if !self.host.shared().context.is_running() {
            return;
        }
        let first = self.handle(turn, job, port).await;
        on_return();
        // The next handler runs beside these rounds, because it may wait for one of their replies.
        let mut next = first;
        while let Some(round) = next {
            next = self.commit(round).await;
        }
    }

    /// Runs the handler, and adds its call to the next round. Returns that if no round is running.
    async fn handle(&self, mut turn: Turn, job: Job, port: Port) -> Option<Round<Call>> {
        let host = &self.host;
        let slot = &mut *turn;
        let (state, epoch) = slot.state.as_mut().expect("a call is admitted only with a state");
        let Job { request, cause, span } = job;
        let (message, basis) = cause.message().unzip();
        let run = HandlerRun::new(slot.last_change.clone(), matches!(cause, Cause::Read));
        let client = Client::new(host.shared().clone()).within(run.clone());
        let actor = ActorContext::new(client, self.key.clone(), host.home.resources.clone());
        let outbox = Outbox::new(host.sender.clone(), self.key.clone());
        let context = Context::new(actor, run, outbox, message.cloned(), cause.idempotency_key());
        // Nobody learns the outcome of a message.
        let has_changed_others = || message.is_none() && context.run.may_have_changed_others();
        let task = Task::new(host.shared(), &host.home.waits, host.task_id(&self.key));
        let is_plain_call = matches!(cause, Cause::Call | Cause::Read);
        let busy = self.activity.begin_handler(host.shared().context.uptime());
        let handler = task.run(context.run.scope(isolated(state.apply(&*host.behavior, request, &cause, &context))));
        let applied = tokio::select! {
            biased;
            applied = handler.instrument(spans::actor(&span, host.name(), &self.key)).instrument(span.clone()) => applied,
            // Most handlers return at once, so the future for the timeout is allocated only when it is polled.
            reason = async { Box::pin(self.overdue(&cause)).await } => {
                // A shutdown is no outcome of the request, so the next host handles that again.
                if !is_plain_call && host.shared().context.services.departing.is_cancelled() {
                    if let Some(read) = basis {
                        self.commits().end_read(read);
                    }
                    port.send(Response { result: Err(undone(reason, has_changed_others())), should_repeat: true });
                    return None;
                }
                context.run.note_temporary(&reason);
                Err(reason)
            }
        };
        drop(busy);
        let has_changed_others = has_changed_others();
        slot.state_bytes = state.memory_bytes(&*host.behavior);
        let (result, change) = match applied {
            Ok((reply, change)) => (Ok(reply), change),
            Err(error) => {
                if is_panic(&error) {
                    error!(actor = host.name(), id = self.id.id, error, "a handler has panicked; its call is undone");
                }
                let mut change = Change::default();
                let is_undecided = match cause {
                    Cause::Once { .. } => context.run.is_temporary(&error),
                    Cause::Call => has_changed_others && context.run.is_temporary(&error),
                    Cause::Read => error == WOULD_CHANGE,
                    Cause::Message { .. } => false,
                };
                let error = shortened(&error, ERROR_CHARACTERS_MAX);
                if is_undecided {
                    (Err(undone(error, has_changed_others)), change)
                } else {
                    cause.record(Err(error.clone()), &mut change);
                    (Err(DurableError::Handler(error)), change)
                }
            }
        };
        let change = (!change.is_empty()).then_some(change);
        let has_other_effects = has_changed_others || context.has_other_effects.load(Relaxed);
        let is_repeatable = !is_plain_call || (change.is_none() && !has_other_effects);
        let mut effect = Effect::None;
        if change.is_some() {
            let (opener, barrier) = Barrier::new();
            slot.last_change = barrier;
            effect = Effect::Change(opener);
        }
        trace::set_status(&span, &result);
        let call = Call { port, result, effect, is_repeatable, has_changed_others, span };
        let needs_check = host.settings.confirms_reads || !is_plain_call;
        if !needs_check && change.is_none() && self.commits().is_saved(*epoch) {
            call.reply();
            return None;
        }
        let admitted = self.commits().handled(*epoch, call, change, basis);
        match admitted {
            Admitted::Start(round) => return Some(round),
            Admitted::Queued => {}
            Admitted::Outdated(call) => call.abandon(),
        }
        None
    }

    /// Completes when a running handler has to make way, and returns why.
    async fn overdue(&self, cause: &Cause) -> String {
        let actor = self.host.name();
        let id = &self.id.id;
        let limit = self.host.settings.handler_timeout.unwrap_or(self.host.shared().context.config.request_timeout);
        let handoff_timeout = self.host.home.handoff_timeout;
        let blocks_calls = async {
            sleep(limit).await;
            if cause.message().is_some() {
                return format!("the handler was cancelled, because it ran for over {limit:?}; see HANDLER_TIMEOUT");
            }
            warn!(actor, id, ?limit, "a handler has exceeded its time limit; it is cancelled once another call waits");
            self.moved.run_until_cancelled(self.is_awaited()).await;
            format!("the handler was cancelled, because it ran for over {limit:?} while another call or a move waited")
        };
        let blocks_shutdown = async {
            self.host.shared().context.services.departing.cancelled().await;
            sleep(handoff_timeout).await;
            format!("the handler was cancelled, because it delayed its node's shutdown for over {handoff_timeout:?}")
        };
        let mut reason = tokio::select! {
            biased;
            reason = blocks_calls => reason,
            reason = blocks_shutdown => reason,
        };
        warn!(actor, id, reason, "a call is undone, but not the calls that it has made");
        self.host.settings.protocol.name_actor(&self.key, &mut reason);
        reason
    }

    /// Carries out a round, and returns the next one.
    async fn commit(&self, round: Round<Call>) -> Option<Round<Call>> {
        let Round { expected, mut change, calls } = round;
        let spans = round_spans(&calls, change.is_some());
        let span = spans.first().cloned().unwrap_or_else(Span::none);
        let tenure = self.host.tenure_if_watched(&self.key);
        let write = async {
            if let Some(undecided) = change.as_deref().filter(|change| !change.conditional_timers.is_empty()) {
                let decided = Box::pin(self.host.monitor.decide_timers(undecided)).await;
                change = decided.map_err(|reason| SaveError::NotApplied(reason.into()))?;
            }
            self.host.monitor.commit(&self.id, expected, change.as_deref()).await
        };
        let result = write.instrument(span).await;
        drop(spans);
        self.host.tell_watchers(&self.key, tenure, expected, change.as_deref(), &result);
        self.host.monitor.record_round(&self.id, change.is_some(), result.as_ref().err());
        match result {
            Ok(committed) => {
                let next = self.commits().succeeded(committed.version);
                if let Some(change) = &change {
                    self.host.backlog().saved(&self.key, change);
                    self.host.announce_rows(&self.key, change, &committed.lengths);
                }
                calls.into_iter().for_each(Call::reply);
                next
            }
            Err(error) => {
                self.log_failure(&error);
                if matches!(error, SaveError::Conflict) {
                    self.host.found_foreign_write();
                }
                let later = self.commits().failed();
                later.into_iter().for_each(Call::abandon);
                for call in calls {
                    call.fail(&error);
                }
                None
            }
        }
    }

    fn log_failure(&self, error: &SaveError) {
        let actor = self.host.name();
        let id = &self.id.id;
        match self.host.warnings.round_failed.admit(self.host.shared().context.uptime()) {
            Some(times) => warn!(actor, id, %error, times, "a durable actor has to load its state again"),
            None => debug!(actor, id, %error, "a durable actor has to load its state again"),
        }
    }
}

/// Returns a span for a round in the trace of each of its calls. The store's own spans go below the first.
fn round_spans(calls: &[Call], is_save: bool) -> Vec<Span> {
    let traced = calls.iter().filter(|call| !call.span.is_disabled());
    let span = |call: &Call| match is_save {
        true => call.span.in_scope(|| trace::span!("save", calls = calls.len())),
        false => call.span.in_scope(|| trace::span!("confirm", calls = calls.len())),
    };
    traced.map(span).collect()
}
