//! This node's event log, and a feed of all nodes' events while it has readers.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio_util::task::TaskTracker;
use tracing::{debug, info, warn};

use super::{Context, lookup::Lookup};
use crate::{
    core::{
        catalog::KeyPattern,
        events::{Event, EventLog, Feed, Part, What, Why, of_claim},
        registry::{ClaimState, HolderState},
    },
    key::{Key, NodeName},
};

/// The record with the events: a line of JSON for each.
const RECORD: &str = "events";
/// The delay that batches writes. After a failure the whole file is rewritten, so it backs off up to the second value.
const WRITE_PAUSE: Duration = Duration::from_secs(1);
const WRITE_PAUSE_MAX: Duration = Duration::from_secs(10);
/// Bytes that are appended before the file is compacted; more if it was larger after the last compaction.
const ADDED_BYTES_MAX: usize = 4 << 20;
/// Concurrent readers. Each costs a connection and a few bytes.
const READERS_MAX: usize = 4_096;

/// The events of one node, and of the others while there are readers.
pub(crate) struct Events {
    context: Arc<Context>,
    lookup: Arc<Lookup>,
    known: Mutex<Known>,
    /// The events of all nodes while there are readers. Locked after `known`, if both are.
    feed: Mutex<Option<Feed>>,
    /// The number of this node's last event.
    newest: watch::Sender<u64>,
    /// The end of the feed.
    arrived: watch::Sender<u64>,
    /// Has a token for each member whose past events are still being loaded into the feed.
    pub(crate) backfills: TaskTracker,
    places: Arc<Semaphore>,
    written: tokio::sync::Mutex<Written>,
}

#[derive(Default)]
struct Known {
    log: EventLog,
    /// How many there were since the start, by kind.
    counts: BTreeMap<&'static str, u64>,
}

/// The state of the record on disk.
#[derive(Default)]
struct Written {
    /// The last event in it.
    last: u64,
    /// Bytes that were added since it was last written as a whole, and how many it had then.
    added: usize,
    whole: usize,
    /// Whether its end may be torn.
    is_torn: bool,
}

impl Events {
    pub(crate) fn new(context: Arc<Context>, lookup: Arc<Lookup>) -> Self {
        let backfills = TaskTracker::new();
        // Once it is closed, `wait` returns whenever there are no tokens.
        backfills.close();
        Self {
            backfills,
            context,
            lookup,
            known: Mutex::default(),
            feed: Mutex::default(),
            newest: watch::Sender::new(0),
            arrived: watch::Sender::new(0),
            places: Arc::new(Semaphore::new(READERS_MAX)),
            written: tokio::sync::Mutex::default(),
        }
    }

    /// Records and logs an event.
    pub(crate) fn note(&self, what: &What) {
        let is_alive = |name: &NodeName| self.lookup.view.load().is_alive(name);
        let gone: Vec<NodeName> = match what {
            What::Gained(key, Why::Copied(_) | Why::Fetched(_)) => {
                self.lookup.holders(key).into_iter().map(|(name, _)| name).filter(|name| !is_alive(name)).collect()
            }
            _ => Vec::new(),
        };
        let mut known = self.known();
        *known.counts.entry(what.kind()).or_default() += 1;
        let added = known.log.add(&self.context.name, self.context.world.unix_ms(), what, &gone);
        let Some(event) = added else { return };
        self.newest.send_replace(event.id);
        // While the log is locked, so that events arrive in their order.
        self.hear(event.clone());
        drop(known);
        match what.is_trouble() {
            true => warn!("{}", event.with_cause()),
            false if what.is_routine() => debug!("{}", event.with_cause()),
            false => info!("{}", event.with_cause()),
        }
    }

    /// How many events this node had since its start, by kind.
    pub(crate) fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.known().counts.clone()
    }

    /// Records the event for a change of this node's claim on `key`.
    pub(crate) fn note_claim(&self, key: &Key, before: Option<HolderState>, after: Option<&ClaimState>, why: Why) {
        if let Some(what) = of_claim(key, before, after, why) {
            self.note(&what);
        }
    }

    /// Publishes any node's event to the readers.
    pub(crate) fn hear(&self, event: Event) {
        if let Some(feed) = &mut *self.feed() {
            feed.push(event);
            self.arrived.send_replace(feed.end());
        }
    }

    /// This node's events after number `after` about `key`, or all of them; `limit` at most.
    pub(crate) fn own(&self, after: u64, key: Option<&Key>, limit: usize) -> Vec<Event> {
        let pattern = key.map(KeyPattern::new);
        let covers = |wanted: &Key, key: &Key| {
            pattern.as_ref().is_some_and(|pattern| pattern.matches(key)) || self.lookup.belongs_to(key, wanted)
        };
        let is_asked_for =
            |event: &&Event| key.is_none_or(|wanted| event.key.as_ref().is_some_and(|key| covers(wanted, key)));
        self.known().log.after(after).into_iter().filter(is_asked_for).take(limit).cloned().collect()
    }

    /// The number of this node's last event.
    pub(crate) fn newest(&self) -> u64 {
        *self.newest.borrow()
    }

    /// Returns when this node has an event after number `after`. Cancel safe.
    pub(crate) async fn later_than(&self, after: u64) {
        let _ = self.newest.subscribe().wait_for(|newest| *newest > after).await;
    }

    /// Adds a reader. Returns its permit, its position, and whether it is the first, which must start polling the other
    /// nodes. `None` if there are too many.
    pub(crate) fn join(&self) -> Option<(OwnedSemaphorePermit, u64, bool)> {
        let place = self.places.clone().try_acquire_owned().ok()?;
        let known = self.known();
        let mut feed = self.feed();
        let is_first = feed.is_none();
        let feed = feed.get_or_insert_with(|| {
            let mut feed = Feed::default();
            for event in known.log.after(0).into_iter().cloned() {
                feed.push(event);
            }
            feed
        });
        Some((place, feed.begin(), is_first))
    }

    /// The next events in the feed from `position` on. Waits until there are some. Cancel safe.
    pub(crate) async fn read(&self, position: u64, limit: usize) -> Part {
        let mut arrived = self.arrived.subscribe();
        loop {
            arrived.mark_unchanged();
            let part = self.feed().as_ref().map(|feed| feed.read(position, limit)).unwrap_or_default();
            if !part.events.is_empty() {
                return part;
            }
            let _ = arrived.changed().await;
        }
    }

    /// Whether there are readers.
    pub(crate) fn is_read(&self) -> bool {
        self.places.available_permits() < READERS_MAX
    }

    /// Ends the feed if it has no readers. Returns whether it has ended.
    pub(crate) fn close_unread(&self) -> bool {
        let mut feed = self.feed();
        let is_unread = !self.is_read();
        if is_unread {
            *feed = None;
        }
        is_unread
    }

    /// Reads the events of earlier starts.
    pub(crate) async fn recall(&self) {
        let Some(disk) = self.context.world.disk() else { return };
        let bytes = disk.read(RECORD).await.ok().flatten().unwrap_or_default();
        let lines = bytes.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        let read: Vec<Option<Event>> = lines.map(|line| serde_json::from_slice(line).ok()).collect();
        let is_torn = read.iter().any(Option::is_none) || bytes.last().is_some_and(|last| *last != b'\n');
        let log = EventLog::of(read.into_iter().flatten().collect());
        let last = log.last();
        self.known().log = log;
        self.newest.send_replace(last);
        *self.written.lock().await = Written { last, added: bytes.len(), whole: 0, is_torn };
    }

    /// Persists events for as long as it is polled. A crash loses those of the last second.
    pub(crate) async fn write_down(&self) {
        let mut newest = self.newest.subscribe();
        let mut pause = WRITE_PAUSE;
        // There were some before.
        newest.mark_changed();
        while newest.changed().await.is_ok() {
            tokio::time::sleep(pause).await;
            newest.mark_unchanged();
            pause = if self.flush().await {
                WRITE_PAUSE
            } else {
                newest.mark_changed();
                (pause * 2).min(WRITE_PAUSE_MAX)
            };
        }
    }

    /// Writes pending events, and returns whether all are on disk. After an error they are written later.
    pub(crate) async fn flush(&self) -> bool {
        let Some(disk) = self.context.world.disk() else { return true };
        let mut written = self.written.lock().await;
        let anew = written.is_torn || written.added > written.whole.max(ADDED_BYTES_MAX);
        let events = self.own(if anew { 0 } else { written.last }, None, usize::MAX);
        let Some(last) = events.last().map(|event| event.id) else { return true };
        let lines: String = events.iter().map(|event| event.to_json() + "\n").collect();
        let bytes = lines.len();
        written.is_torn = true;
        let outcome = match anew {
            true => disk.replace(RECORD, lines.into()).await,
            false => disk.append(RECORD, lines.into()).await,
        };
        match outcome {
            Ok(()) if anew => *written = Written { last, added: 0, whole: bytes, is_torn: false },
            Ok(()) => *written = Written { last, added: written.added + bytes, whole: written.whole, is_torn: false },
            Err(error) => {
                debug!(%error, "cannot save events");
                return false;
            }
        }
        true
    }

    fn feed(&self) -> MutexGuard<'_, Option<Feed>> {
        self.feed.lock().expect("no panic under this lock")
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().expect("no panic under this lock")
    }
}
