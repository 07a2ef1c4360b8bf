//! The updates that run on this node, and their progress, for requests that wait for a key.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use tokio::time::Instant;
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::AbortOnDropHandle,
};

use crate::{
    core::updater::FETCH_MAX,
    key::Key,
    provider::{Progress, RunningDownload},
    util::ttl_map::TtlMap,
};

/// Progress checks per stall timeout.
const CHECKS: u32 = 8;
/// How long the failure of a long download is remembered. Its clients have retried by then.
const FAILURE_TTL: Duration = Duration::from_secs(60);
const FAILURES_MAX: usize = 1_024;

/// The running updates.
#[derive(Debug)]
pub(crate) struct RunningUpdates {
    running: Mutex<BTreeMap<Key, Entry>>,
    /// When the long download of each key has failed.
    failures: Mutex<TtlMap<Key, Instant, Instant>>,
}

#[derive(Debug)]
struct Entry {
    progress: Progress,
    began: Duration,
    ended: CancellationToken,
    _ends: DropGuard,
    _task: AbortOnDropHandle<()>,
}

/// How far an update has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Received {
    /// The node's uptime when the update began.
    pub(crate) began: Duration,
    pub(crate) bytes: u64,
    /// All bytes that it will receive, if it knows.
    pub(crate) expected: Option<u64>,
}

impl Entry {
    fn received(&self) -> Received {
        Received { began: self.began, bytes: self.progress.bytes(), expected: self.progress.expected() }
    }
}

impl Default for RunningUpdates {
    fn default() -> Self {
        Self { running: Mutex::default(), failures: Mutex::new(TtlMap::new(FAILURES_MAX)) }
    }
}

impl RunningUpdates {
    /// Whether an update of `key` runs.
    pub(crate) fn is_running(&self, key: &Key) -> bool {
        self.lock().contains_key(key)
    }

    /// Returns a counter that grows while the update of `key` makes progress: roughly the bytes received.
    pub(crate) fn progress(&self, key: &Key) -> Option<u64> {
        self.lock().get(key).map(|entry| entry.progress.mark())
    }

    /// What the update of `key` has received, if one runs.
    pub(crate) fn received(&self, key: &Key) -> Option<Received> {
        self.lock().get(key).map(Entry::received)
    }

    /// Describes the download of `key` from its origin, if one runs.
    pub(crate) fn download(&self, key: &Key) -> Option<RunningDownload> {
        let since_failure = self.failures().get(key, Instant::now()).map(Instant::elapsed);
        self.lock().get(key)?.progress.download(since_failure)
    }

    /// Records how an update has ended, for the next [`download`](Self::download) of its key.
    pub(crate) fn note_result(&self, key: &Key, progress: &Progress, has_failed: bool) {
        if !has_failed {
            self.failures().remove(key);
        } else if progress.download(None).is_some_and(|download| download.age() >= RunningDownload::LONG) {
            let now = Instant::now();
            self.failures().insert(key.clone(), now, now, FAILURE_TTL);
        }
    }

    /// All running updates, the oldest first.
    pub(crate) fn all(&self) -> Vec<(Key, Received)> {
        let mut all: Vec<_> = self.lock().iter().map(|(key, entry)| (key.clone(), entry.received())).collect();
        all.sort_by_key(|(_, received)| received.began);
        all
    }

    /// A token that is cancelled when the present update of `key` has ended, if one runs.
    pub(crate) fn ended(&self, key: &Key) -> Option<CancellationToken> {
        self.lock().get(key).map(|entry| entry.ended.clone())
    }

    /// Follows what the present update of `key` makes readable, if one runs.
    pub(crate) fn readable(&self, key: &Key) -> Option<tokio::sync::watch::Receiver<bool>> {
        self.lock().get(key).map(|entry| entry.progress.readable())
    }

    /// Registers the task of an update that starts at the uptime `now`.
    pub(crate) fn begin(&self, key: &Key, progress: Progress, now: Duration, task: AbortOnDropHandle<()>) {
        let ended = CancellationToken::new();
        let entry = Entry { progress, began: now, _ends: ended.clone().drop_guard(), ended, _task: task };
        self.lock().insert(key.clone(), entry);
    }

    pub(crate) fn end(&self, key: &Key) {
        self.lock().remove(key);
    }

    /// Ends all updates, in the order of their keys.
    pub(crate) fn clear(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Entry>> {
        self.running.lock().expect("no panic under this lock")
    }

    fn failures(&self) -> MutexGuard<'_, TtlMap<Key, Instant, Instant>> {
        self.failures.lock().expect("no panic under this lock")
    }
}

/// Returns when the update has stalled for `limit`, or has run for a day.
pub(crate) async fn stall_timeout(progress: &Progress, limit: Duration) {
    let begun = Instant::now();
    let mut seen = progress.mark();
    let mut since = begun;
    while since.elapsed() < limit && begun.elapsed() < limit.max(FETCH_MAX) {
        tokio::time::sleep(limit / CHECKS).await;
        let mark = progress.mark();
        if mark != seen {
            seen = mark;
            since = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_tasks_of_updates_end_with_them() {
        let running_updates = RunningUpdates::default();
        let running = CancellationToken::new();
        let ends = running.clone().drop_guard();
        let task = tokio::spawn(async move {
            let _ends = ends;
            std::future::pending().await
        });
        running_updates.begin(
            &Key::new("a").unwrap(),
            Progress::default(),
            Duration::ZERO,
            AbortOnDropHandle::new(task),
        );
        running_updates.clear();
        running.cancelled().await;
    }
}
