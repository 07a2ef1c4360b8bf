//! Delivers the oldest messages of one queue. They take turns with the actor's calls, and share their saves.
//!
//! ```text
//!   wait for a permit -> load the record -> read the queue -> record the attempt, if the work is inherited
//!                     -> for each message: wait for a turn, decode, check that the read still holds, run the handler
//!                     -> return the permit -> wait for the saves
//!                     -> take the record back, and postpone the first message that has failed
//! ```

use std::{pin::pin, sync::Arc, time::Duration};

use rand::RngExt;
use tokio::{
    sync::{MutexGuard, oneshot},
    time::{Instant, timeout},
};
use tracing::{debug, warn};

use super::{
    admit::Refusal,
    definition::{DurableError, Response},
    handler_permit::HandlerPermit,
    host::{Host, InUse},
    id_check::IdCheck,
    instance::{Reading, Turn},
    message_run::MessageRun,
    quota::Permit,
    record::id_shape_of,
    state::{Cause, Job},
};
use crate::{
    app::common::{meter::Queued, spans},
    core::app::{
        attempts::{Caution, unlike_a_note},
        backlog::FailedAttempt,
        change::{QueueId, RowSet, whole_ms},
        deliveries::{Delivery, Lane, SLOW_AFTER, retry_delay},
        message_tables::{Attempt, QueueHead, StoredMessage},
        turns::Waiter,
    },
    key::Key,
};

/// How many messages of a queue are read at once.
const READ_ROWS_MAX: usize = 128;
/// A delivery may hold this much without a permit, so that large messages hold up no small one.
const SMALL_BYTES: usize = 4 << 10;
/// After its handlers have run for this long, a queue is read again, so that operators see how it has grown.
const HANDLING_TIME_MAX: Duration = Duration::from_secs(1);
/// The pause after a conflict, so that rival instances do not keep each other busy.
const CONFLICT_DELAY: Duration = Duration::from_millis(50);
const ERROR_CHARACTERS_MAX: usize = 1_000;

/// One delivery of a queue.
struct Courier<'a> {
    host: &'a Arc<Host>,
    instance: &'a InUse,
    delivery: &'a Delivery,
    queue: &'a QueueId,
    lane: Lane,
    /// The record that may be in the store.
    record: Option<Attempt>,
    handling_time: Duration,
}

/// How a delivery ends.
enum End {
    /// The queue is left to wake-ups and the poll.
    Idle,
    Again(Duration),
    /// The delivery has to wait for a handler permit, and releases the actor while it waits.
    NeedsPermit,
    Failed(Box<Failure>),
}

struct Failure {
    row: StoredMessage,
    error: String,
    took: Duration,
    named_delay: Option<Duration>,
}

/// A message whose handler has returned.
struct Handled {
    response: oneshot::Receiver<Response>,
    run: Arc<MessageRun>,
    took: Duration,
}

impl Host {
    /// Returns when to deliver the queue again, and in which lane. With `None`, that is left to wake-ups and the poll.
    pub(super) async fn deliver(self: &Arc<Self>, delivery: &Delivery) -> Option<(Duration, Lane)> {
        let Delivery { key, lane: first_lane, .. } = delivery;
        let mut permit = HandlerPermit::new(self, delivery);
        let mut lane = *first_lane;
        loop {
            permit.acquire(lane).await;
            self.monitor.messages().ok().filter(|_| self.monitor.is_settled())?;
            self.check_fitness().ok()?;
            let instance = self.enter(key)?;
            let queue = &instance.id.queue(delivery.queue.clone());
            let mut courier = Courier {
                host: self,
                instance: &instance,
                delivery,
                queue,
                lane,
                record: None,
                handling_time: Duration::ZERO,
            };
            let end = courier.deliver(&mut permit).await;
            let record = courier.record;
            lane = courier.lane;
            // A node that is killed drops its handlers, which is no end of their attempts.
            if !self.shared().context.is_running() {
                return None;
            }
            permit.put_back();
            // A move and a shutdown wait for the instance, but not for a store that fails.
            let _instance = match record {
                Some(attempt) if self.take_back(&attempt).await.is_err() => {
                    drop(instance);
                    self.take_back_later(&attempt).await.then_some(None)?
                }
                _ => Some(instance),
            };
            match end {
                End::NeedsPermit => {}
                End::Idle => return None,
                End::Again(delay) => return Some((delay, *first_lane)),
                End::Failed(failure) => return Some((self.postpone(key, queue, *failure).await?, Lane::Retries)),
            }
        }
    }

    /// Logs and records a failure. Returns the delay of the retry.
    async fn postpone(&self, key: &Key, queue: &QueueId, failure: Failure) -> Option<Duration> {
        let Failure { row, error, took, named_delay } = failure;
        let context = &self.shared().context;
        let delay_ms = whole_ms(retry_delay(row.failures, took, named_delay, context.rng().random()));
        let retry_in = Duration::from_millis(delay_ms);
        let error = error.chars().filter(|character| *character != '\0').take(ERROR_CHARACTERS_MAX).collect();
        let error = unlike_a_note(error);
        let QueueId { actor, id, name: from } = queue;
        self.meter.record_message_error(key, &error);
        self.deliveries().failed(key, from, context.uptime() + retry_in);
        self.backlog().failed(context.uptime(), key, from, &FailedAttempt { row: &row, error: &error, took, retry_in });
        let failures = row.failures.saturating_add(1);
        let text = "a message or a timer has failed, and will be retried";
        // Each message is logged once, so that one which keeps failing hides no other.
        let times = if row.failures == 0 { Some(1) } else { self.warnings.message_failed.admit(context.uptime()) };
        match times {
            Some(times) => warn!(actor, id, from, message_id = %row.id, failures, ?retry_in, error, times, "{text}"),
            None => debug!(actor, id, from, message_id = %row.id, failures, ?retry_in, error, "{text}"),
        }
        let store = self.monitor.messages().ok()?;
        self.monitor.request(store.postpone(row.id, delay_ms, &error)).await.ok()?;
        Some(retry_in)
    }
}

impl<'a> Courier<'a> {
    async fn deliver(&mut self, permit: &mut HandlerPermit<'_>) -> End {
        let reading = self.host.begin_read(self.instance, RowSet::Queue(self.queue.name.clone()));
        let reading = match permit.lend_during(self.instance, reading).await {
            Ok(reading) => Ok(reading),
            Err(Refusal::NotApplied(reason)) => Err(reason),
            Err(_) => return End::Idle,
        };
        let Ok((head, _memory)) = self.unless_moved(self.read_head()).await else { return End::Idle };
        let Some(oldest) = head.messages.first() else { return End::Idle };
        if oldest.failures > 0 {
            self.lane = Lane::Retries;
            self.host.deliveries().presume_failing(self.host.shared().context.uptime(), &self.instance.key);
            if self.host.deliveries().move_to_retries(self.delivery) {
                return End::Idle;
            }
        }
        let reading = match reading {
            Ok(reading) => reading,
            Err(reason) => return self.refuse(oldest, Refusal::NotApplied(reason)),
        };
        let Ok(caution) = self.unless_moved(self.host.caution(&self.instance.key, oldest)).await else {
            return End::Idle;
        };
        let rows_per_save = match caution {
            Caution::None | Caution::Record => READ_ROWS_MAX,
            Caution::Isolate => {
                self.host.report_suspect(&self.instance.key, self.queue, oldest, Duration::ZERO);
                1
            }
            Caution::Wait(delay) => {
                self.host.report_suspect(&self.instance.key, self.queue, oldest, delay);
                return End::Idle;
            }
        };
        let mut queued = self.instance.activity.enqueue(head.length);
        for rows in head.messages.chunks(rows_per_save) {
            if let Err(end) = self.run(permit, &reading, rows, caution != Caution::None, &mut queued).await {
                return end;
            }
        }
        if (head.messages.len() as u64) < head.length { End::Again(Duration::ZERO) } else { End::Idle }
    }

    /// Reads the oldest rows, as far as the host has memory for them.
    async fn read_head(&self) -> Result<(QueueHead, Option<Permit<'a>>), String> {
        let quotas = &self.host.quotas;
        let store = self.host.monitor.messages()?;
        let mut reserved = None;
        let mut reserved_bytes = SMALL_BYTES;
        loop {
            let read = quotas.reads.acquire(self.lane_at_host(), 1).await;
            let mut head = self.host.monitor.request(store.head(self.queue, READ_ROWS_MAX)).await?;
            drop(read);
            let first_bytes = head.messages.first().map_or(0, |first| first.body.len());
            let size_bytes = head.truncate(first_bytes + QueueHead::BYTES);
            if size_bytes <= reserved_bytes {
                return Ok((head, reserved));
            }
            if let Some(permit) = quotas.body_bytes.try_acquire(self.lane_at_host(), size_bytes) {
                return Ok((head, Some(permit)));
            }
            if first_bytes <= reserved_bytes {
                head.truncate(reserved_bytes);
                return Ok((head, reserved));
            }
            drop(head);
            drop(reserved);
            reserved = Some(self.holding_actor(quotas.body_bytes.acquire(self.lane_at_host(), first_bytes)).await);
            reserved_bytes = first_bytes;
        }
    }

    /// Handles `rows`, and waits for their saves. Returns how the delivery ends, unless all have taken effect.
    async fn run(
        &mut self,
        permit: &mut HandlerPermit<'_>,
        reading: &Reading<'_>,
        rows: &[StoredMessage],
        needs_record: bool,
        queued: &mut Queued,
    ) -> Result<(), End> {
        let mut handled = Vec::new();
        let mut stop = Ok(());
        for row in rows {
            match self.handle(permit, reading, row, needs_record && handled.is_empty()).await {
                Ok(call) => {
                    queued.pop();
                    self.host.meter.record_message(call.took);
                    self.handling_time += call.took;
                    handled.push(call);
                }
                Err(end) => {
                    stop = Err(end);
                    break;
                }
            }
        }
        if !handled.is_empty() {
            permit.put_back();
            self.host.deliveries().handled(self.delivery);
            self.host.start_deliveries();
        }
        for (call, row) in handled.into_iter().zip(rows) {
            call.until_saved(row).await?;
            self.record = None;
        }
        stop
    }

    /// Runs the handler of a message, unless `reading` is outdated or the actor is needed otherwise.
    async fn handle(
        &mut self,
        permit: &mut HandlerPermit<'_>,
        reading: &Reading<'_>,
        row: &StoredMessage,
        needs_record: bool,
    ) -> Result<Handled, End> {
        if !reading.is_valid() || self.handling_time >= HANDLING_TIME_MAX {
            return Err(End::Again(Duration::ZERO));
        }
        if permit.pass_on(self.lane, self.handling_time) {
            return Err(End::Again(Duration::ZERO));
        }
        if !permit.try_hold(self.lane) {
            return Err(End::NeedsPermit);
        }
        if QueueId::is_of_transaction(&self.queue.name) {
            self.check_id(row).await.map_err(|reason| self.refuse(row, Refusal::NotApplied(reason)))?;
        }
        if needs_record {
            self.record(row).await?;
        }
        let _gates = self.pass_gates(row).await?;
        let turn = permit.lend_during(self.instance, self.await_turn(row)).await?;
        if !permit.try_hold(self.lane) {
            return Err(End::NeedsPermit);
        }
        let handled = self.holding_actor(self.run_handler(turn, reading, row)).await?;
        // Only a handler that has consumed its message leaves the read valid.
        if reading.is_valid() {
            self.host.deliveries().succeeded(&self.instance.key, handled.took);
            self.host.start_deliveries();
        }
        Ok(handled)
    }

    /// Compares the id of a message from a transaction with the stored ids.
    async fn check_id(&self, row: &StoredMessage) -> Result<(), String> {
        let Some(shape) = id_shape_of(&row.body)? else { return Ok(()) };
        let settings = &self.host.settings;
        let check = IdCheck::new(shape, settings.former_id_fields);
        let checked = Box::pin(self.host.sender.check_id(settings.protocol, &self.instance.key, check)).await;
        checked.map_err(|error| error.to_string())
    }

    async fn await_turn(&self, row: &StoredMessage) -> Result<Turn, End> {
        let place = self.instance.queue(Waiter::Delivery);
        let turn = self.holding_actor(Box::pin(self.host.take_turn_with_record(self.instance, place))).await;
        turn.map_err(|refusal| self.refuse(row, refusal))
    }

    async fn run_handler(&self, mut turn: Turn, reading: &Reading<'_>, row: &StoredMessage) -> Result<Handled, End> {
        let Self { host, instance, .. } = *self;
        host.decode_state(instance, &mut turn).await.map_err(|refusal| self.refuse(row, refusal))?;
        let undecodable = |error| Refusal::NotApplied(format!("cannot decode the message: {error}"));
        let request = host.behavior.decode_message(&row.body).map_err(|error| self.refuse(row, undecodable(error)))?;
        if host.yields() {
            return Err(End::Idle);
        }
        if !reading.is_valid() {
            return Err(End::Again(Duration::ZERO));
        }
        let began = Instant::now();
        let run = Arc::new(MessageRun::of(row));
        let cause = Cause::Message { run: run.clone(), read: reading.read.clone() };
        let job = Job { request, cause, span: spans::handle(host.name(), &instance.key, &host.shared().context.name) };
        let (returned, response) = instance.clone().start(turn, job);
        let _ = returned.await;
        Ok(Handled { response, run, took: began.elapsed() })
    }

    async fn record(&mut self, row: &StoredMessage) -> Result<(), End> {
        let attempt = self.record.insert(self.host.plan_attempt(row));
        let recorded = self.host.record(attempt).await;
        recorded.inspect_err(|error| self.host.log_failed_poll(error)).map_err(|_| End::Idle)
    }

    /// Waits for the actor's other deliveries. If they have become slow, this one goes back to the table, where it holds nothing.
    async fn pass_gates(&self, row: &StoredMessage) -> Result<[MutexGuard<'a, ()>; 2], End> {
        let gates = &self.instance.gates;
        let lane = if row.failures > 0 { Lane::Retries } else { Lane::of(&self.queue.name, row.due_ms) };
        let mut passed = pin!(async { [gates.lanes[lane as usize].lock().await, gates.next.lock().await] });
        loop {
            match timeout(SLOW_AFTER, &mut passed).await {
                Ok(guards) => return Ok(guards),
                Err(_) if self.host.deliveries().is_quick(&self.instance.key) => {}
                Err(_) => return Err(End::Again(Duration::ZERO)),
            }
        }
    }

    /// Runs `work`, and reports the actor as slow if that takes long.
    async fn holding_actor<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        if let Ok(output) = timeout(SLOW_AFTER, &mut work).await {
            return output;
        }
        self.host.deliveries().slowed(&self.instance.key);
        work.await
    }

    async fn unless_moved<T>(&self, read: impl Future<Output = Result<T, String>>) -> Result<T, ()> {
        let result = self.instance.moved.run_until_cancelled(read).await.ok_or(())?;
        result.map_err(|error| self.host.log_failed_poll(&error))
    }

    /// Ends the delivery at a message whose handler cannot run.
    fn refuse(&self, row: &StoredMessage, refusal: Refusal) -> End {
        let Refusal::NotApplied(error) = refusal else { return End::Idle };
        self.host.meter.record_message(Duration::ZERO);
        End::Failed(Box::new(Failure { row: row.clone(), error, took: Duration::ZERO, named_delay: None }))
    }

    fn lane_at_host(&self) -> Lane {
        self.host.deliveries().lane_at_host(&self.instance.key, self.lane)
    }
}

impl Handled {
    /// Returns how the delivery ends, unless the message has taken effect.
    async fn until_saved(self, row: &StoredMessage) -> Result<(), End> {
        let response = self.response.await.map_err(|_| End::Idle)?;
        let error = match response.result {
            Ok(_) => return Ok(()),
            Err(DurableError::NotApplied(_)) if response.should_repeat => return Err(End::Again(CONFLICT_DELAY)),
            Err(DurableError::Handler(error) | DurableError::NotApplied(error)) => error,
            Err(error) => error.to_string(),
        };
        let named_delay = *self.run.retry_delay();
        Err(End::Failed(Box::new(Failure { row: row.clone(), error, took: self.took, named_delay })))
    }
}
