//! Keeps this node's [pending fetches](crate::core::updater::PendingFetches) across restarts.
//!
//! The record on disk is a log of JSON lines `[KEY, FETCH]`. A later line replaces an earlier one, and `null` ends a fetch. It is
//! rewritten when most of its lines are outdated, or after a write has failed. On a full disk it uses [`SpareSpace`], because
//! only this record then keeps a relayed branch from going back after a restart.

use std::{
    collections::BTreeMap,
    io::ErrorKind,
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;
use tokio::sync::Notify;
use tracing::warn;

use super::{context::Context, lookup::Lookup, mailbox::Mailbox, ports::catalog, spare_space::SpareSpace};
use crate::{
    core::{
        catalog::HlcTimestamp,
        health::{Concern, Topic},
        updater::{PendingFetch, PendingFetches, truncate},
    },
    key::Key,
};

const RECORD: &str = "pending-fetches";
/// The outdated lines that a log may have beyond one for each fetch.
const SLACK_LINES: usize = 256;

type Line = (Key, Option<PendingFetch>);

pub(crate) struct SavedFetches {
    context: Arc<Context>,
    table: Mutex<PendingFetches>,
    log: tokio::sync::Mutex<Log>,
    /// Signals that an attempt may be due at another time.
    pub(crate) changed: Notify,
}

#[derive(Default)]
struct Log {
    is_read: bool,
    /// What the record holds.
    saved: BTreeMap<Key, PendingFetch>,
    /// The number of its lines. `None` if it may be torn, so that nothing can be appended.
    lines: Option<usize>,
    spare: SpareSpace,
}

impl Log {
    fn encode_all(&self) -> Bytes {
        String::from_iter(self.saved.iter().map(|(key, fetch)| encode(key, Some(fetch)))).into()
    }
}

/// Holds back the fetch of a key until it is dropped.
pub(crate) struct Transfer {
    fetches: Arc<SavedFetches>,
    key: Key,
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.fetches.table().end_transfer(self.fetches.context.uptime(), &self.key);
        self.fetches.changed.notify_one();
    }
}

impl SavedFetches {
    pub(super) fn new(context: Arc<Context>) -> Self {
        Self { context, table: Mutex::default(), log: tokio::sync::Mutex::default(), changed: Notify::new() }
    }

    pub(crate) fn table(&self) -> MutexGuard<'_, PendingFetches> {
        self.table.lock().expect("no panic under this lock")
    }

    /// Reads the record, unless that has been done.
    pub(crate) async fn load(&self) {
        drop(self.log().await);
    }

    /// Returns what is pending for `key`, also just after a start.
    pub(crate) async fn of(&self, key: &Key) -> Option<PendingFetch> {
        if !self.log.try_lock().is_ok_and(|log| log.is_read) {
            self.load().await;
        }
        self.table().get(key).cloned()
    }

    /// Adds a fetch, and returns when it is on the disk. If the disk fails, the fetch lasts only until a restart.
    pub(crate) async fn add(&self, key: &Key, fetch: &PendingFetch) {
        let mut log = self.log().await;
        self.table().add(self.context.uptime(), key, fetch);
        self.changed.notify_one();
        self.write(&mut log, key).await;
    }

    /// Saves a change to the fetch of `key`.
    pub(crate) async fn save(&self, key: &Key) {
        self.write(&mut *self.log().await, key).await;
    }

    /// Keeps disk space for the record, in the background. Only a node with a repository needs that.
    pub(crate) fn keep_space(self: &Arc<Self>) {
        let Some(disk) = self.context.world.disk() else { return };
        let fetches = self.clone();
        self.context.spawn(async move { fetches.log().await.spare.refill(&*disk).await });
    }

    pub(crate) fn begin_transfer(self: &Arc<Self>, key: &Key) -> Transfer {
        self.table().begin_transfer(key);
        Transfer { fetches: self.clone(), key: key.clone() }
    }

    /// Describes the fetches for `doctor`.
    pub(crate) fn concerns(&self) -> Vec<Concern> {
        let table = self.table();
        let (failing, running): (Vec<_>, Vec<_>) = table.iter().partition(|(_, _, error)| error.is_some());
        let mut concerns = Vec::new();
        for (topic, fetches) in [(Topic::FailingFetch, failing), (Topic::PendingFetch, running)] {
            let Some((key, _, error)) = fetches.first() else { continue };
            let mut text = format!("the mirror of {key} lacks what clients were served");
            if fetches.len() > 1 {
                text += &format!(", and so do {} more", fetches.len() - 1);
            }
            if let Some(error) = error {
                text += &format!("; its fetch fails: {}", truncate(error));
            }
            concerns.push(Concern::new(topic, text));
        }
        concerns
    }

    async fn write(&self, log: &mut Log, key: &Key) {
        let Some(disk) = self.context.world.disk() else { return };
        let fetch = self.table().get(key).cloned();
        if log.lines.is_some() && log.saved.get(key) == fetch.as_ref() {
            return;
        }
        match fetch.clone() {
            Some(fetch) => log.saved.insert(key.clone(), fetch),
            None => log.saved.remove(key),
        };
        // A cancelled write leaves `lines` unknown.
        let (mut written, mut lines) = match log.lines.take().filter(|lines| *lines < 2 * log.saved.len() + SLACK_LINES)
        {
            Some(lines) => (disk.append(RECORD, encode(key, fetch.as_ref()).into()).await, lines + 1),
            None => (disk.replace(RECORD, log.encode_all()).await, log.saved.len()),
        };
        if written
            .as_ref()
            .is_err_and(|error| matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
        {
            let all = log.encode_all();
            written = log.spare.replace(&*disk, RECORD, all).await;
            lines = log.saved.len();
        }
        match written {
            Ok(()) => log.lines = Some(lines),
            Err(error) => warn!(%error, "cannot save the pending fetches"),
        }
    }

    async fn log(&self) -> tokio::sync::MutexGuard<'_, Log> {
        let mut log = self.log.lock().await;
        if let Some(disk) = self.context.world.disk().filter(|_| !log.is_read) {
            let read = disk.read(RECORD).await.inspect_err(|error| warn!(%error, "cannot read the pending fetches"));
            log.saved = decode(&read.ok().flatten().unwrap_or_default());
            for (key, fetch) in &log.saved {
                self.table().add(self.context.uptime(), key, fetch);
            }
        }
        log.is_read = true;
        log
    }
}

/// Returns when `key` was last forgotten. A later forget ends a pending fetch.
pub(crate) async fn last_forget(
    lookup: &Lookup,
    catalog: &Mailbox<catalog::Request>,
    key: &Key,
) -> Option<HlcTimestamp> {
    if !lookup.policy.standing(key).forgotten {
        return None;
    }
    Some(catalog.forget_of(key.clone()).await.ok()??.stamp.time)
}

fn encode(key: &Key, fetch: Option<&PendingFetch>) -> String {
    serde_json::to_string(&(key, fetch)).expect("its maps have strings as keys") + "\n"
}

/// Skips torn and damaged lines.
fn decode(record: &[u8]) -> BTreeMap<Key, PendingFetch> {
    let mut fetches = BTreeMap::new();
    for line in record.split(|byte| *byte == b'\n') {
        match serde_json::from_slice::<Line>(line) {
            Ok((key, Some(fetch))) => fetches.insert(key, fetch),
            Ok((key, None)) => fetches.remove(&key),
            Err(_) => None,
        };
    }
    fetches
}

impl std::fmt::Debug for SavedFetches {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SavedFetches").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_pinned_and_a_torn_line_is_skipped() {
        let kept = r#"["a",{"scopes":[["HEAD","refs/"]],"parts":["1"],"tips":{"HEAD":"1"},"had_copy":true,"forget":{"ms":5,"count":0}}]"#;
        let record = format!("[\"a\",{{}}]\n[\"b\",{{}}]\n{kept}\n[\"b\",null]\n[\"a\",nu");
        let lines = Vec::from_iter(decode(record.as_bytes()).iter().map(|(key, fetch)| encode(key, Some(fetch))));
        assert_eq!(lines, [format!("{kept}\n")]);
    }
}
