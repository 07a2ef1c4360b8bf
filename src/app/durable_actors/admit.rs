//! The first half of a call: it waits for its turn, and for the actor's state. All of that can be given up without an effect.

use std::sync::Arc;

use futures::FutureExt;
use tokio::time::timeout;
use tracing::{Instrument, Span, debug, warn};

use super::{
    definition::{DurableError, ReplyLine, Response},
    host::{Host, InUse},
    instance::{Instance, Place, Reading, Slot, Standing, Turn},
    monitor::Unfit,
    record::RecordedOutcome,
    reply::Port,
    state::{Cause, Job, State},
};
use crate::{
    app::{
        common::{isolated, spans},
        key_actors::{Answer, CallId, Order, Payload},
    },
    client::Barrier,
    core::app::{
        change::{RowSet, whole_ms},
        turns::Waiter,
    },
    key::Key,
    provider::{Accepted, Responder},
    util::trace,
};

/// Why a call does not run here.
pub(super) enum Refusal {
    Elsewhere,
    Unfit(Unfit),
    NotApplied(String),
    /// Its idempotency key has an outcome.
    Recorded(Result<ReplyLine, DurableError>),
}

/// A call as it has arrived.
struct Arrival {
    idempotency_key: Option<String>,
    is_read: bool,
    request: Payload,
    span: Span,
    /// Its place in the queue, unless something has to be looked up first.
    queued: Option<(Place, InUse)>,
}

impl Host {
    /// Puts a call into its actor's queue, and prepares its task.
    pub(super) fn on_order(
        self: Arc<Self>,
        key: Key,
        order: Order,
        size_bytes: usize,
        responder: Responder,
    ) -> Option<Accepted> {
        let is_read = matches!(order, Order::Read(..));
        let (terms, idempotency_key, request) = match order {
            Order::Call(terms, request) | Order::Read(terms, request) => (terms, None, request),
            Order::Once(terms, key, request) => (terms, Some(key), request),
        };
        let answer = self.intake.admit(&key, terms, size_bytes, responder)?;
        let context = &self.shared().context;
        if !context.is_running() {
            answer.redirect();
            return None;
        }
        let weak_answer = answer.downgrade();
        let span = spans::handle(self.name(), &key, &context.name);
        // Tasks start in any order, so the call takes its place here.
        let may_queue = idempotency_key.is_none() && self.monitor.is_settled();
        let instance = may_queue.then(|| self.enter_for(&key, &answer).ok()).flatten();
        let queued = instance.map(|instance| (instance.queue(Waiter::Call), instance));
        let arrival = Arrival { idempotency_key, is_read, request, span, queued };
        let task = context.prepare_task(self.clone().serve(key, terms.id, arrival, answer));
        Some(Accepted { cancel: Some(Box::new(move || weak_answer.abandon())), task: Some(task) })
    }

    async fn serve(self: Arc<Self>, key: Key, id: CallId, arrival: Arrival, answer: Answer) {
        if !answer.has_caller() {
            return;
        }
        let span = arrival.span.clone();
        let admitted = tokio::select! {
            biased;
            admitted = self.admit(&key, arrival, &answer).instrument(span) => Some(admitted),
            () = answer.until_left() => return,
            () = self.withdrawals.until_withdrawn(&key, id) => None,
        };
        match admitted {
            Some(Ok((instance, turn, job))) if answer.has_caller() => instance.run_call(turn, job, answer).await,
            Some(Ok((instance, turn, _))) => {
                // The instance becomes idle only if its turn is free.
                drop(turn);
                drop(instance);
            }
            Some(Err(refusal)) => match self.refuse(refusal) {
                Some(result) => Port::Caller(answer).send(Response { result, should_repeat: false }),
                None => answer.redirect(),
            },
            None => answer.withdraw(),
        }
    }

    /// Waits for the call's turn, with a state to build on.
    async fn admit(
        self: &Arc<Self>,
        key: &Key,
        arrival: Arrival,
        answer: &Answer,
    ) -> Result<(InUse, Turn, Job), Refusal> {
        let Arrival { idempotency_key, is_read, request, span, queued } = arrival;
        let (place, instance) = match queued {
            Some((place, instance)) => (Some(place), instance),
            None => {
                if !self.monitor.is_settled() {
                    self.check_fitness()?;
                    self.monitor.settle().boxed().await.map_err(Refusal::Unfit)?;
                }
                (None, self.enter_for(key, answer)?)
            }
        };
        let (turn, cause) = match idempotency_key {
            None => {
                let place = place.unwrap_or_else(|| instance.queue(Waiter::Call));
                (self.prepare(&instance, place).await?, if is_read { Cause::Read } else { Cause::Call })
            }
            Some(key) => {
                let request = self.behavior.encode_request(&request);
                let request = request.map_err(|error| Refusal::NotApplied(format!("the request {error}")))?;
                let turn = self.prepare_once(&instance, &key, &request).boxed().await?;
                (turn, Cause::Once { key, request, retention_ms: whole_ms(self.settings.key_retention) })
            }
        };
        // This follows the load, which shows whether the other side is still writing.
        if self.yields() {
            drop(turn);
            drop(instance);
            return Err(self.wait_for_majority().boxed().await);
        }
        Ok((instance, turn, Job { request, cause, span }))
    }

    /// Returns the instance of `key`, and counts the call in its queue.
    fn enter_for(self: &Arc<Self>, key: &Key, answer: &Answer) -> Result<InUse, Refusal> {
        self.check_fitness()?;
        let instance = self.enter(key).ok_or(Refusal::Elsewhere)?;
        answer.enqueue(&instance.activity);
        Ok(instance)
    }

    pub(super) fn check_fitness(&self) -> Result<(), Refusal> {
        self.monitor.unfit(&self.group()).map_or(Ok(()), |unfit| Err(Refusal::Unfit(unfit)))
    }

    /// Refuses a call in a minority. It is repeated if the hosts meet again soon, as they do after a pause.
    async fn wait_for_majority(&self) -> Refusal {
        let context = &self.shared().context;
        let has_met = self.shared().lookup.view.wait_for(|_| !self.yields());
        if timeout(context.config.profile.idle_timeout, has_met).await.is_ok() {
            return Refusal::Elsewhere;
        }
        let reason = format!("{} is cut off from most hosts, which are running the actors of this type", context.name);
        if let Some(times) = self.warnings.yielded.admit(context.uptime()) {
            warn!(actor = self.name(), reason, times, "refusing calls");
        }
        Refusal::NotApplied(reason)
    }

    /// Returns the result of a call that does not run, or `None` if its caller should look for another host.
    fn refuse(&self, refusal: Refusal) -> Option<Result<ReplyLine, DurableError>> {
        let group = self.group();
        let me = group.view.me();
        let reason = match refusal {
            Refusal::Elsewhere => return None,
            Refusal::Unfit(Unfit::Rejected) => return None,
            Refusal::Unfit(Unfit::Failing(_)) if group.has_other_working_store() => return None,
            Refusal::Recorded(result) => return Some(result),
            Refusal::Unfit(unfit) => unfit.describe(me),
            Refusal::NotApplied(reason) => reason,
        };
        Some(Err(DurableError::NotApplied(reason)))
    }

    /// Like [`Host::prepare`], if `key` has no outcome. The lookup needs no turn, so those of many calls overlap.
    async fn prepare_once(&self, instance: &Instance, key: &str, request: &[u8]) -> Result<Turn, Refusal> {
        self.sender.check_support().map_err(|error| Refusal::NotApplied(error.to_string()))?;
        let store = self.monitor.messages().map_err(Refusal::NotApplied)?;
        loop {
            let reading = self.begin_read(instance, RowSet::Outcome(key.to_owned())).await?;
            let lookup =
                self.monitor.request(store.outcome(&instance.id, key)).instrument(trace::span_within!("look_up_key"));
            match instance.moved.run_until_cancelled(lookup).await.ok_or(Refusal::Elsewhere)? {
                Ok(Some(record)) => return Err(Refusal::Recorded(self.replay(key, request, &record))),
                Ok(None) => {}
                Err(error) => {
                    self.monitor.diagnose().await;
                    self.check_fitness()?;
                    return Err(Refusal::NotApplied(format!("cannot look up the idempotency key: {error}")));
                }
            }
            let turn = self.prepare(instance, instance.queue(Waiter::Call)).await?;
            if reading.is_valid() {
                return Ok(turn);
            }
        }
    }

    fn replay(&self, key: &str, request: &[u8], record: &[u8]) -> Result<ReplyLine, DurableError> {
        let unreadable = |error| DurableError::Unknown(format!("cannot decode the recorded outcome: {error}"));
        let recorded: RecordedOutcome = ciborium::from_reader(record).map_err(|error| unreadable(error.to_string()))?;
        if !self.behavior.is_same_request(request, &recorded.request) {
            return Err(DurableError::KeyReused(key.to_owned()));
        }
        let reply = recorded.result.map_err(DurableError::Handler)?;
        self.behavior.decode_reply(&reply).and_then(|reply| self.behavior.reply_line(reply)).map_err(unreadable)
    }

    /// Waits until the state is loaded, and `rows` have no unsaved change.
    pub(super) async fn begin_read<'a>(&self, instance: &'a Instance, rows: RowSet) -> Result<Reading<'a>, Refusal> {
        let waiter = if matches!(rows, RowSet::Queue(_)) { Waiter::Delivery } else { Waiter::Call };
        if let Some(reading) = instance.try_read(&rows) {
            return Ok(reading);
        }
        loop {
            let last_change = self.take_turn_with_record(instance, instance.queue(waiter)).await?.last_change.clone();
            if let Some(reading) = instance.try_read(&rows) {
                return Ok(reading);
            }
            let _ = last_change.pass().await;
        }
    }

    /// Returns the turn of a call, with a state to build on.
    async fn prepare(&self, instance: &Instance, place: Place) -> Result<Turn, Refusal> {
        let mut turn = self.take_turn_with_record(instance, place).await?;
        self.decode_state(instance, &mut turn).await?;
        Ok(turn)
    }

    /// Like [`Host::prepare`], but the state may still need [`Host::decode_state`].
    pub(super) async fn take_turn_with_record(&self, instance: &Instance, place: Place) -> Result<Turn, Refusal> {
        instance.moved.run_until_cancelled(self.take_loaded_turn(instance, place)).await.ok_or(Refusal::Elsewhere)?
    }

    pub(super) async fn decode_state(&self, instance: &Instance, slot: &mut Slot) -> Result<(), Refusal> {
        let Some((record, epoch)) = slot.record.take() else { return Ok(()) };
        match isolated(async { State::load(&*self.behavior, record.as_deref()) }).await {
            Ok(state) => {
                slot.state = Some((state, epoch));
                Ok(())
            }
            Err(error) => {
                self.monitor.record_error(&instance.id, &error);
                Err(self.refuse_without_state(instance, &error))
            }
        }
    }

    async fn take_loaded_turn(&self, instance: &Instance, place: Place) -> Result<Turn, Refusal> {
        let mut turn = instance.take_turn(place).await;
        if instance.commits().is_next_round_full() {
            let last_change = turn.last_change.clone();
            let _ = last_change.pass().await;
        }
        turn.begin();
        let current = instance.commits().epoch();
        turn.state.take_if(|(_, epoch)| *epoch != current);
        if (turn.state.is_some() || turn.record.is_some()) && turn.standing == Standing::Current {
            return Ok(turn);
        }
        self.check_fitness()?;
        let Err(error) = self.refresh(instance, &mut turn).boxed().await else { return Ok(turn) };
        self.monitor.record_error(&instance.id, &error);
        self.monitor.diagnose().await;
        self.check_fitness()?;
        Err(self.refuse_without_state(instance, &error))
    }

    fn refuse_without_state(&self, instance: &Instance, error: &str) -> Refusal {
        let id = &instance.id.id;
        match self.warnings.load_failed.admit(self.shared().context.uptime()) {
            Some(times) => warn!(actor = self.name(), id, error, times, "cannot load the state of a durable actor"),
            None => debug!(actor = self.name(), id, error, "cannot load the state of a durable actor"),
        }
        Refusal::NotApplied(format!("cannot load the state: {error}"))
    }

    /// Gives `slot` the stored record, unless its state is current. No round is running.
    async fn refresh(&self, instance: &Instance, slot: &mut Slot) -> Result<(), String> {
        if slot.standing == Standing::Unclaimed {
            self.claim(&instance.key).await;
            slot.standing = Standing::Doubted;
        }
        let seen = instance.commits().version();
        if slot.state.is_some() {
            if self.monitor.version(&instance.id).await? == seen {
                slot.standing = Standing::Current;
                return Ok(());
            }
            self.found_foreign_write();
        }
        slot.state = None;
        let stored = self.monitor.load(&instance.id).await?;
        if self.monitor.has_gone_back(seen, stored.version) {
            self.report_loss(instance, seen, stored.version);
        }
        let epoch = instance.commits().loaded(stored.version);
        slot.record = Some((stored.state, epoch));
        slot.last_change = Barrier::default();
        slot.standing = Standing::Current;
        Ok(())
    }

    fn report_loss(&self, instance: &Instance, seen: u64, found: u64) {
        let context = &self.shared().context;
        self.meter.record_loss(&instance.key, &format!("the store has gone back from version {seen} to {found}"));
        let id = &instance.id.id;
        let message = "an actor's state is lost, because the store has gone back, as after a failover or a restore";
        match self.warnings.gone_back.admit(context.uptime()) {
            Some(times) => warn!(actor = self.name(), id, seen, found, times, "{message}"),
            None => tracing::info!(actor = self.name(), id, seen, found, "{message}"),
        }
    }
}
