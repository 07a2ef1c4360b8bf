//! The state that a request for an index shares with its exchange, while it [waits for a download](super::keep_alive).

use std::{
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use http::HeaderValue;
use tokio::{sync::Notify, time::Instant};

/// Whether the response to a waiting request may begin, or has begun, with padding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// The format of the index or the client's request does not allow padding.
    Unpadded,
    MayBegin,
    Begun,
}

/// What one attempt of a request has seen of the downloads that it waits for.
pub(super) struct DownloadWatch {
    pub(super) arrived: Instant,
    pub(super) stage: Stage,
    seen: Mutex<Seen>,
    /// Fires when the response has to begin.
    pub(super) due: Notify,
}

#[derive(Default)]
pub(super) struct Seen {
    /// The content type of the first index that the request reads. Further indexes only add publication times.
    pub(super) content_type: Option<HeaderValue>,
    /// How long the download had run when the request arrived.
    pub(super) head_start: Duration,
    /// Whether the request may outlast its timeout.
    pub(super) is_extended: bool,
}

impl DownloadWatch {
    pub(super) fn new(arrived: Instant, stage: Stage) -> Self {
        Self { arrived, stage, seen: Mutex::default(), due: Notify::new() }
    }

    pub(super) fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().expect("no panic under this lock")
    }
}
