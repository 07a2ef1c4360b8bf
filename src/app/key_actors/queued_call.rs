//! The calls in the mailbox of an actor in memory.

use std::{sync::Arc, time::Instant};

use tracing::Span;

use super::{intake::Answer, mailbox::Mailbox, messages::CallId, payload::Payload};

pub(super) struct QueuedCall {
    pub(super) id: CallId,
    pub(super) request: Payload,
    pub(super) answer: Answer,
    /// Its part of a trace.
    pub(super) span: Span,
}

/// The calls are boxed, because each node of the queue's `BTreeMap` allocates room for eleven.
pub(super) type Calls = Arc<Mailbox<Box<QueuedCall>>>;

/// Returns the time for a [`Mailbox`].
pub(super) fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}
