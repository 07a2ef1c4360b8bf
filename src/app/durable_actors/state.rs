//! An actor's state in memory: the value after all calls so far, whether or not they are saved yet.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use tracing::Span;

use super::{
    behavior::Behavior,
    definition::{Context, ReplyLine},
    message_run::MessageRun,
    outbox::SendError,
    record::{RecordedOutcome, Snapshot},
};
use crate::{
    app::{cache::CacheError, common::calls, key_actors::Payload},
    client::HandlerRun,
    core::app::{
        change::{Change, NewOutcome, RowSet, StateChange},
        commits::RowRead,
    },
    provider::BoxError,
};

/// A request for a handler.
pub(super) struct Job {
    pub(super) request: Payload,
    pub(super) cause: Cause,
    /// Its part of a trace.
    pub(super) span: Span,
}

/// The error of a [`Cause::Read`] that would change something.
pub(super) const WOULD_CHANGE: &str = "a durable actor's handler cannot change another durable actor by a plain call, because that would \
    stay if its own call is undone or repeated; send a message with `context.to`, or give the call a key with `once`";

pub(super) enum Cause {
    Call,
    /// A call from the handler of a durable actor, which has no idempotency key and is not marked as repeatable. It
    /// must not change anything.
    Read,
    /// A call whose idempotency key has no outcome yet, with its encoded request.
    Once {
        key: String,
        request: Bytes,
        retention_ms: u64,
    },
    /// A message or a timer, which `read` has found.
    Message {
        run: Arc<MessageRun>,
        read: RowRead,
    },
}

impl Cause {
    /// Adds the outcome to `change`, if the call has an idempotency key.
    pub(super) fn record(&self, result: Result<Bytes, String>, change: &mut Change) {
        let Self::Once { key, request, retention_ms } = self else { return };
        let record = calls::encode(&RecordedOutcome { request: request.clone(), result });
        change.outcomes.insert(key.clone(), NewOutcome { retention_ms: *retention_ms, record });
    }

    /// Encodes `reply` for its caller, and adds it to `change` if the call has an idempotency key.
    fn encode_reply(&self, behavior: &dyn Behavior, reply: Payload, change: &mut Change) -> Result<ReplyLine, String> {
        match self {
            Self::Message { .. } => return Ok(ReplyLine::default()),
            Self::Once { .. } => {
                let encoded = behavior.encode_reply(&reply).map_err(|error| format!("the reply {error}"))?;
                self.record(Ok(encoded), change);
            }
            Self::Call | Self::Read => {}
        }
        behavior.reply_line(reply)
    }

    pub(super) fn idempotency_key(&self) -> Option<&str> {
        let Self::Once { key, .. } = self else { return None };
        Some(key)
    }

    pub(super) fn message(&self) -> Option<(&Arc<MessageRun>, &RowRead)> {
        let Self::Message { run, read } = self else { return None };
        Some((run, read))
    }
}

pub(super) struct State {
    /// `None` from the start of a handler until its success, so that a failure, a refusal or a cancellation undoes its changes.
    value: Option<Payload>,
    snapshot: Snapshot,
    /// The value's memory, and the size of its encoding when that was estimated.
    estimate: Option<(usize, usize)>,
}

impl State {
    pub(super) fn load(behavior: &dyn Behavior, record: Option<&[u8]>) -> Result<Self, BoxError> {
        let value = behavior.load(record)?;
        Ok(Self { snapshot: behavior.snapshot(&value, record)?, value: Some(value), estimate: None })
    }

    /// Runs the handler, and returns its reply and what has to be saved. Cancel safe.
    pub(super) async fn apply(
        &mut self,
        behavior: &dyn Behavior,
        request: Payload,
        cause: &Cause,
        context: &Context,
    ) -> Result<(ReplyLine, Change), BoxError> {
        let mut value = match self.value.take() {
            Some(value) => value,
            None => behavior.restore(&mut self.snapshot)?,
        };
        let handled = behavior.handle(&mut value, request, context).await;
        let reply = handled.inspect_err(|error| note_causes(error, &context.run))?;
        if context.is_refused() {
            return refusal(behavior, reply, cause, context);
        }
        if matches!(cause, Cause::Read) {
            let has_rows = !context.outbox().is_empty() || context.is_deleted.load(Relaxed);
            if has_rows || behavior.update(&mut self.snapshot.clone(), &value).map_err(unencodable)?.is_some() {
                return Err(WOULD_CHANGE.into());
            }
            self.value = Some(value);
            return Ok((behavior.reply_line(reply)?, Change::default()));
        }
        let rows = context.outbox().finish();
        let mut change = rows.await.inspect_err(|error| error.note_in(&context.run))?;
        if let Some((run, RowRead { rows: RowSet::Queue(queue), .. })) = cause.message() {
            change.consumed.insert(queue.clone(), vec![run.id]);
        }
        let reply = cause.encode_reply(behavior, reply, &mut change)?;
        if context.is_deleted.load(Relaxed) {
            *self = Self::load(behavior, None)?;
            change.state = StateChange::Delete;
            return Ok((reply, change));
        }
        let record = behavior.update(&mut self.snapshot, &value).map_err(unencodable)?;
        change.summary = record.as_ref().and_then(|_| behavior.summary(&value));
        self.value = Some(value);
        change.state = record.map_or(StateChange::Keep, StateChange::Save);
        Ok((reply, change))
    }

    /// Estimates its memory. The value is inspected again only when its size has changed by a quarter.
    pub(super) fn memory_bytes(&mut self, behavior: &dyn Behavior) -> u64 {
        let length = self.snapshot.size_bytes();
        self.estimate.take_if(|(_, then)| then.abs_diff(length) > *then / 4);
        let decoded_bytes = match &self.value {
            Some(value) => self.estimate.get_or_insert_with(|| (behavior.decoded_bytes(value), length)).0,
            None => 0,
        };
        // The encoding's buffer has grown by doubling.
        (decoded_bytes + length + length / 2) as u64
    }
}

/// Ends a refused call, of which only the outcome for its idempotency key is saved. A message fails, because nobody gets its reply.
fn refusal(
    behavior: &dyn Behavior,
    reply: Payload,
    cause: &Cause,
    context: &Context,
) -> Result<(ReplyLine, Change), BoxError> {
    if cause.message().is_some() {
        let encoded = behavior.encode_reply(&reply).unwrap_or_default();
        let shown = str::from_utf8(&encoded).unwrap_or("a reply in CBOR");
        return Err(
            format!("the handler has refused with {shown:.500}, but a message or a timer cannot be refused").into()
        );
    }
    // A typed refusal does not show whether it wraps that error.
    if matches!(cause, Cause::Once { .. })
        && let Some(error) = context.run.last_temporary_error()
    {
        return Err(error.into());
    }
    let mut change = Change::default();
    let reply = cause.encode_reply(behavior, reply, &mut change)?;
    Ok((reply, change))
}

/// Records the temporary errors among the causes of `error`. They may have arisen where `run` was unknown, such as in a spawned task.
fn note_causes(error: &anyhow::Error, run: &HandlerRun) {
    for cause in error.chain() {
        if let Some(cause) = cause.downcast_ref::<SendError>() {
            cause.note_in(run);
        } else if matches!(
            cause.downcast_ref(),
            Some(CacheError::Loader { .. } | CacheError::Timeout(_) | CacheError::NotRunning(_))
        ) {
            run.note_temporary(&cause);
        }
    }
}

fn unencodable(error: String) -> String {
    format!("the state cannot be encoded: {error}")
}
