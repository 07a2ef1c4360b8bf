//! Delivers the oldest messages of one queue. They take turns with the actor's calls, and share their saves.
//!
//! ```text
//!   load the state -> read the queue -> for each message: take a turn, check that the read still holds, run the handler
//!                                    -> wait for the saves -> postpone the first message that has failed
//! ```

use std::{sync::Arc, time::Duration};

use rand::RngExt;
use tokio::{sync::oneshot, time::Instant};
use tracing::{debug, warn};

use super::{
    admit::Refusal,
    definition::{DurableError, Response},
    host::{Host, InUse},
    instance::Reading,
    state::{Cause, Job},
};
use crate::{
    app::services::spans,
    core::services::{
        backlog::FailedAttempt,
        change::{QueueId, RowSet, whole_ms},
        deliveries::retry_delay,
        message_tables::StoredMessage,
    },
    key::Key,
};

/// How many messages of a queue are read at once.
const READ_ROWS_MAX: usize = 128;
/// After its handlers have run for this long, a queue is read again, so that operators see how it has grown.
const HANDLING_TIME_MAX: Duration = Duration::from_secs(1);
/// The pause after a conflict, so that rival instances do not keep each other busy.
const CONFLICT_DELAY: Duration = Duration::from_millis(50);
const ERROR_CHARACTERS_MAX: usize = 1_000;

/// A message whose handler has returned.
struct Handled {
    response: oneshot::Receiver<Response>,
    took: Duration,
}

impl Host {
    /// Returns when to deliver the queue again. With `None`, that is left to wake-ups and the poll.
    pub(super) async fn deliver(self: &Arc<Self>, key: &Key, name: &str) -> Option<Duration> {
        let store = self.monitor.messages().ok()?;
        self.check_fitness().ok()?;
        let instance = self.enter(key)?;
        let queue = instance.id.queue(name.to_owned());
        let reading = match self.begin_read(&instance, RowSet::Queue(name.to_owned())).await {
            Ok(reading) => Ok(reading),
            Err(Refusal::NotApplied(reason)) => Err(reason),
            Err(_) => return None,
        };
        let head = instance.moved.run_until_cancelled(self.monitor.request(store.head(&queue, READ_ROWS_MAX))).await?;
        let head = head.inspect_err(|error| self.log_failed_poll(error)).ok()?;
        let oldest = head.messages.first()?;
        let reading = match reading {
            Ok(reading) => reading,
            Err(reason) => return self.refuse_message(key, &queue, oldest, &reason).await,
        };

        let mut queued = instance.activity.enqueue(head.length);
        let mut handled = Vec::new();
        let mut refused = None;
        let mut handling_time = Duration::ZERO;
        for message in &head.messages {
            if handling_time >= HANDLING_TIME_MAX {
                break;
            }
            match self.handle_message(&instance, &reading, message).await {
                Ok(Some(call)) => {
                    queued.pop();
                    self.meter.record_message(call.took);
                    handling_time += call.took;
                    handled.push(call);
                }
                Ok(None) => break,
                Err(refusal) => {
                    refused = Some((message, refusal));
                    break;
                }
            }
        }

        let has_more = (handled.len() as u64) < head.length;
        for (call, message) in handled.into_iter().zip(&head.messages) {
            let response = call.response.await.ok()?;
            match response.result {
                Ok(_) => {}
                Err(DurableError::NotApplied(_)) if response.should_repeat => return Some(CONFLICT_DELAY),
                Err(DurableError::Handler(error) | DurableError::NotApplied(error)) => {
                    return self.postpone(key, &queue, message, &error, call.took).await;
                }
                Err(error) => return self.postpone(key, &queue, message, &error.to_string(), call.took).await,
            }
        }
        match refused {
            Some((message, Refusal::NotApplied(reason))) => self.refuse_message(key, &queue, message, &reason).await,
            Some(_) => None,
            None => has_more.then_some(Duration::ZERO),
        }
    }

    /// Runs the handler of a message, unless `reading` is outdated.
    async fn handle_message(
        &self,
        instance: &InUse,
        reading: &Reading<'_>,
        message: &StoredMessage,
    ) -> Result<Option<Handled>, Refusal> {
        if !reading.is_valid() {
            return Ok(None);
        }
        let request = self.behavior.decode_message(&message.body);
        let request = request.map_err(|error| Refusal::NotApplied(format!("cannot decode the message: {error}")))?;
        let gate = match message {
            StoredMessage { failures: 1.., .. } => &instance.gates.retries,
            StoredMessage { due_ms: 1.., .. } => &instance.gates.timers,
            _ => &instance.gates.messages,
        };
        let _gate = gate.lock().await;
        let turn = self.prepare(instance).await?;
        if self.yields() {
            return Err(Refusal::Elsewhere);
        }
        if !reading.is_valid() {
            return Ok(None);
        }
        let began = Instant::now();
        let cause = Cause::Message { id: message.id, read: reading.read.clone() };
        let job = Job { request, cause, span: spans::handle(self.name(), &instance.key, &self.shared().context.name) };
        let (returned, response) = instance.clone().start(turn, job);
        let _ = returned.await;
        Ok(Some(Handled { response, took: began.elapsed() }))
    }

    /// Postpones a message whose handler cannot run.
    async fn refuse_message(&self, key: &Key, queue: &QueueId, row: &StoredMessage, reason: &str) -> Option<Duration> {
        self.meter.record_message(Duration::ZERO);
        self.postpone(key, queue, row, reason, Duration::ZERO).await
    }

    /// Logs and records a failure. Returns the delay of the retry.
    async fn postpone(
        &self,
        key: &Key,
        queue: &QueueId,
        row: &StoredMessage,
        error: &str,
        took: Duration,
    ) -> Option<Duration> {
        let context = &self.shared().context;
        let delay_ms = whole_ms(retry_delay(row.failures, took, context.rng().random()));
        let retry_in = Duration::from_millis(delay_ms);
        let error: String = error.chars().filter(|character| *character != '\0').take(ERROR_CHARACTERS_MAX).collect();
        let QueueId { actor, id, name: from } = queue;
        self.meter.record_message_error(key, &error);
        self.backlog().failed(context.uptime(), key, from, &FailedAttempt { row, error: &error, took, retry_in });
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
