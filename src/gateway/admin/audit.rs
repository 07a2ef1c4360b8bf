//! The audit log: a log line and an event for each attempted change, with its sender and result.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use http::{Request, StatusCode};
use tokio::time::Instant;
use tracing::info;

use crate::{
    client::Client,
    gateway::auth::{access::Peer, principal::Identity},
};

const TARGET: &str = "datad_gossip::audit";
/// The minimum time between two events about rejected changes. Any client can cause them, and they must not evict other
/// events. The log has all of them.
const REJECTION_EVENT_INTERVAL: Duration = Duration::from_secs(10);

/// Longer paths are truncated.
const PATH_CHARS_SHOWN: usize = 300;

/// Rate-limits the events about rejected changes.
#[derive(Debug, Default)]
pub(crate) struct RejectionLimiter(Mutex<Option<Instant>>);

impl RejectionLimiter {
    fn is_due(&self) -> bool {
        let mut last = self.0.lock().expect("no panic under this lock");
        let now = Instant::now();
        let is_due = last.is_none_or(|last| now.duration_since(last) >= REJECTION_EVENT_INTERVAL);
        if is_due {
            *last = Some(now);
        }
        is_due
    }
}

/// An attempted change. It is recorded on drop, so a client cannot hide it by disconnecting.
pub(crate) struct AuditEntry {
    client: Client,
    rejections: Arc<RejectionLimiter>,
    what: String,
    by: String,
    status: Option<StatusCode>,
}

impl AuditEntry {
    /// Starts an entry. Omits the query, which may contain a secret.
    pub(crate) fn of<B>(
        client: &Client,
        rejections: &Arc<RejectionLimiter>,
        peer: &Peer,
        identity: &Identity,
        request: &Request<B>,
    ) -> Self {
        let path: String = request.uri().path().chars().take(PATH_CHARS_SHOWN).collect();
        let what = format!("{} {path}", request.method());
        let by = format!("{peer} ({identity})");
        Self { client: client.clone(), rejections: rejections.clone(), what, by, status: None }
    }

    /// Records the result.
    pub(crate) fn finish(mut self, status: StatusCode) {
        self.status = Some(status);
    }
}

impl Drop for AuditEntry {
    fn drop(&mut self) {
        let what = std::mem::take(&mut self.what);
        let by = std::mem::take(&mut self.by);
        let result = self.status.map_or_else(|| "client disconnected".to_owned(), |status| status.to_string());
        info!(target: TARGET, what, by, result, "change");
        if self.status.is_some_and(|status| status.is_success()) {
            self.client.note_change(what, by, None);
        } else if self.rejections.is_due() {
            self.client.note_change(what, by, Some(result));
        }
    }
}
