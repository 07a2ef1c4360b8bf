//! The state of a download from an origin, for the nodes whose clients wait for it.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// A download whose first bytes have arrived, or a key that is queued behind other downloads. It is a wire type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunningDownload {
    /// `None` if the key is still queued. Its response is then unknown, and the times are those of the downloads ahead of it.
    pub(crate) content_type: Option<String>,
    age_ms: u64,
    idle_ms: u64,
    since_failure_ms: Option<u64>,
}

/// A request extension: the request repeats one that arrived at this time, so it accepts whatever was fresh then.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Waited(pub(crate) Instant);

impl RunningDownload {
    /// A download of this age counts as long: responses then begin before it has ended. pip gives up after 15 s without a byte.
    pub(crate) const LONG: Duration = Duration::from_secs(10);

    pub(crate) fn new(content_type: String, age: Duration, idle: Duration, since_failure: Option<Duration>) -> Self {
        Self {
            content_type: Some(content_type),
            age_ms: millis(age),
            idle_ms: millis(idle),
            since_failure_ms: since_failure.map(millis),
        }
    }

    /// Describes the downloads that a key is queued behind.
    pub(crate) fn ahead(idle: Duration) -> Self {
        Self { content_type: None, age_ms: 0, idle_ms: millis(idle), since_failure_ms: None }
    }

    /// Returns the time since the origin's headers.
    pub(crate) fn age(&self) -> Duration {
        Duration::from_millis(self.age_ms)
    }

    /// Returns the time since its last progress.
    pub(crate) fn idle(&self) -> Duration {
        Duration::from_millis(self.idle_ms)
    }

    /// Returns the time since a [long](Self::LONG) download of the same key has failed on that node, if that was recent.
    pub(crate) fn since_failure(&self) -> Option<Duration> {
        self.since_failure_ms.map(Duration::from_millis)
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
