//! A line in the log and an event for each request that changes something or wants to: who, from where, what, and with
//! which result.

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

/// The target of the lines.
const TARGET: &str = "datad_gossip::audit";
/// Time between two events of refused requests. Any client can cause them, and they must not push out the others; the log
/// has them all.
const REJECTION_EVENT_INTERVAL: Duration = Duration::from_secs(10);

/// Characters of a path that are recorded.
const PATH_CHARS_SHOWN: usize = 300;

/// When the last event of a refused request was made.
#[derive(Debug, Default)]
pub(crate) struct RejectionLimiter(Mutex<Option<Instant>>);

impl RejectionLimiter {
    fn is_due(&self) -> bool {
        let (mut last, now) = (self.0.lock().expect("no panic under this lock"), Instant::now());
        let is_due = last.is_none_or(|last| now.duration_since(last) >= REJECTION_EVENT_INTERVAL);
        if is_due {
            *last = Some(now);
        }
        is_due
    }
}

/// A request for a change. If it is dropped without an answer, that is its result.
pub(crate) struct AuditEntry {
    client: Client,
    rejections: Arc<RejectionLimiter>,
    what: String,
    by: String,
    status: Option<StatusCode>,
}

impl AuditEntry {
    /// Without the query, which may have a secret that belongs elsewhere.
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
        let (what, by) = (std::mem::take(&mut self.what), std::mem::take(&mut self.by));
        let result = self.status.map_or_else(|| "the client went away".to_owned(), |status| status.to_string());
        info!(target: TARGET, what, by, result, "change");
        if self.status.is_some_and(|status| status.is_success()) {
            self.client.note_change(what, by, None);
        } else if self.rejections.is_due() {
            self.client.note_change(what, by, Some(result));
        }
    }
}
