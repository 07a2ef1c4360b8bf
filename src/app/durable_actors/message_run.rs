//! One attempt of a message or a timer, as its handler sees it.

use std::{
    sync::{Mutex, MutexGuard},
    time::{Duration, SystemTime},
};

use super::due::time_of;
use crate::core::app::{change::MessageId, message_tables::StoredMessage};

/// What the handler of a message or a timer shares with its delivery.
pub(super) struct MessageRun {
    pub(super) id: MessageId,
    pub(super) failures: u32,
    pub(super) created: SystemTime,
    retry_delay: Mutex<Option<Duration>>,
}

impl MessageRun {
    pub(super) fn of(row: &StoredMessage) -> Self {
        Self { id: row.id, failures: row.failures, created: time_of(row.created_ms), retry_delay: Mutex::default() }
    }

    /// Returns the delay that the handler has named.
    pub(super) fn retry_delay(&self) -> MutexGuard<'_, Option<Duration>> {
        self.retry_delay.lock().expect("no panic under this lock")
    }
}
