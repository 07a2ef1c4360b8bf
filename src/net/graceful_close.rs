//! Closes a connection so that the peer knows which of its messages were handled.
//!
//! A peer with an outdated view keeps sending until the last moment. If the connection just broke, it could not repeat those
//! messages at another node.

use std::sync::atomic::{AtomicBool, Ordering};

use quinn::{Connection, ConnectionError};
use tokio_util::sync::CancellationToken;
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};

use super::errors::code;

/// The incoming messages of one connection whose responses are not acknowledged yet.
#[derive(Debug, Default)]
pub(super) struct Messages {
    running: TaskTracker,
    /// Cancelled when no further message is admitted.
    pub(super) closing: CancellationToken,
    has_lost_one: AtomicBool,
}

/// A message that is being handled.
pub(super) struct Handling<'a> {
    messages: Option<&'a Messages>,
    _token: TaskTrackerToken,
}

impl Messages {
    /// Admits a message, unless the connection is closing.
    pub(super) fn admit(&self) -> Option<Handling<'_>> {
        let token = self.running.token();
        (!self.running.is_closed()).then(|| Handling { messages: Some(self), _token: token })
    }

    /// Admits no further messages, waits for the running ones, and closes `connection`. Cancel safe.
    pub(super) async fn close(&self, connection: &Connection) {
        self.running.close();
        self.closing.cancel();
        self.running.wait().await;
        connection
            .close(if self.has_lost_one.load(Ordering::SeqCst) { code::SHUTDOWN } else { code::ANSWERED }, b"stopped");
    }
}

impl Handling<'_> {
    /// Records that the peer has the whole response, or no longer wants it.
    pub(super) fn acknowledged(mut self) {
        self.messages = None;
    }
}

impl Drop for Handling<'_> {
    fn drop(&mut self) {
        if let Some(messages) = self.messages {
            messages.has_lost_one.store(true, Ordering::SeqCst);
        }
    }
}

/// Returns whether the peer has closed `connection` without handling the messages that have no response.
pub(super) fn has_answered_all(connection: &Connection) -> bool {
    matches!(connection.close_reason(), Some(ConnectionError::ApplicationClosed(close)) if close.error_code == code::ANSWERED)
}
