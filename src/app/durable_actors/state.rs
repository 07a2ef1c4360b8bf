//! An actor's state in memory: the value after all calls so far, whether or not they are saved yet.

use std::sync::atomic::Ordering::Relaxed;

use super::{behavior::Behavior, definition::Context, record::Snapshot};
use crate::{app::key_actors::Payload, core::services::commits::Change, provider::BoxError};

pub(super) struct State {
    /// `None` from the start of a handler until its success, so that a failure or a cancellation undoes its changes.
    value: Option<Payload>,
    snapshot: Snapshot,
    /// The value's memory, and the size of its encoding when that was estimated.
    estimate: Option<(usize, usize)>,
}

impl State {
    pub(super) fn load(behavior: &dyn Behavior, record: Option<&[u8]>) -> Result<Self, BoxError> {
        let value = behavior.load(record)?;
        Ok(Self { snapshot: behavior.snapshot(&value)?, value: Some(value), estimate: None })
    }

    /// Runs the handler, and returns its reply and what has to be saved. Cancel safe.
    pub(super) async fn apply(
        &mut self,
        behavior: &dyn Behavior,
        request: Payload,
        context: &Context,
    ) -> Result<(Payload, Option<Change>), BoxError> {
        let mut value = match self.value.take() {
            Some(value) => value,
            None => behavior.decode(self.snapshot.state())?,
        };
        let reply = behavior.handle(&mut value, request, context).await?;
        if context.is_deleted.load(Relaxed) {
            *self = Self::load(behavior, None)?;
            return Ok((reply, Some(Change::Delete)));
        }
        let record = behavior
            .update(&mut self.snapshot, &value)
            .map_err(|error| format!("the state cannot be encoded: {error}"))?;
        self.value = Some(value);
        Ok((reply, record.map(Change::Save)))
    }

    /// Estimates its memory. The value is inspected again only when its size has changed by a quarter.
    pub(super) fn memory_bytes(&mut self, behavior: &dyn Behavior) -> u64 {
        let length = self.snapshot.state().len();
        self.estimate.take_if(|(_, then)| then.abs_diff(length) > *then / 4);
        let decoded_bytes = match &self.value {
            Some(value) => self.estimate.get_or_insert_with(|| (behavior.decoded_bytes(value), length)).0,
            None => 0,
        };
        // The encoding's buffer has grown by doubling.
        (decoded_bytes + length + length / 2) as u64
    }
}
