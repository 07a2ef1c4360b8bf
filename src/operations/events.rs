//! Merges the events of all nodes into one stream, and collects the history of a key.
//!
//! Events are never pushed. While this node has readers, it long-polls every live member. Membership events come from
//! this node only, because every member would report the same ones.
//!
//! A reader gets past events in order of time, and then live events as they arrive.

use std::{collections::BTreeMap, pin::pin, sync::Arc, time::Duration};

use futures::{
    FutureExt, StreamExt,
    stream::{self, BoxStream},
};
use tokio::{sync::OwnedSemaphorePermit, time::Instant};
use tokio_util::task::{AbortOnDropHandle, task_tracker::TaskTrackerToken};
use tracing::debug;

use crate::{
    core::events::{Event, LastRead, Part},
    key::{Key, NodeName},
    net::{CallError, wire::calls},
    runtime::Shared,
};

/// Events per reply. Even the longest ones fit into a frame.
const REPLY_EVENTS_MAX: usize = 256;
/// Events that a reader gets at once.
const READ_EVENTS_MAX: usize = 64;
/// How far back the events of other nodes go when the first reader comes.
const RECENT_MS: u64 = 3_600_000;
/// The overlap for a reader that resumes at another node, which covers events that arrived late.
const LATE_MS: u64 = 10_000;
/// The time for past events of other nodes to arrive.
const BACKFILL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a reader waits for past events in order to sort them, and how many it sorts. The rest follow unsorted.
const SORT_TIMEOUT: Duration = Duration::from_secs(5);
const SORT_EVENTS_MAX: usize = 65_536;
/// The timeout of a long poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(20);
/// The extra time that the caller allows for the reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// The backoff after a failed poll.
const RETRY: Duration = Duration::from_secs(2);
/// The interval between checks for new members and readers.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Consecutive checks without readers after which polling stops.
const IDLE_CHECKS: u32 = 60;

/// What a reader gets.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum EventItem {
    /// An event.
    Event(Arc<Event>),
    /// The reader fell behind and missed events.
    Missed,
}

/// The events about a key that live members have retained.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct History {
    /// The events about the key, oldest first as far as the members' clocks agree.
    pub events: Vec<Event>,
    /// Members that did not respond.
    pub unanswered: Vec<NodeName>,
}

/// Where a reader begins.
#[derive(Debug, Clone)]
pub(crate) enum Start {
    /// This long ago.
    Since(Duration),
    /// After the last event that the reader received.
    After(LastRead),
}

/// One reader of the events of all nodes.
struct Reader {
    shared: Arc<Shared>,
    position: u64,
    start: Start,
    /// Events before this time, in milliseconds since the Unix epoch, are skipped.
    since_ms: u64,
    /// Events that arrive after this time count as new, regardless of their timestamp.
    settles: Instant,
    prefix: String,
    _place: OwnedSemaphorePermit,
}

/// Streams the events of all nodes from `start`, filtered by key prefix. Returns `None` if there are too many readers.
pub(crate) fn listen(shared: &Arc<Shared>, start: Start, prefix: String) -> Option<BoxStream<'static, EventItem>> {
    let backfill = shared.events.backfills.token();
    let (place, position, is_first) = shared.events.join()?;
    if is_first {
        shared.context.spawn(ask_others(shared.clone(), backfill));
    }
    let now = shared.context.world.unix_ms();
    let since_ms = match &start {
        Start::Since(time) => now.saturating_sub(u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
        // Slightly older events may not have reached the previous node in time.
        Start::After(last) => (last.id / 1_000).min(now).saturating_sub(LATE_MS),
    };
    let shared = shared.clone();
    let settles = Instant::now() + BACKFILL_TIMEOUT;
    let reader = Reader { shared, position, start, since_ms, settles, prefix, _place: place };
    let parts = stream::unfold((reader, since_ms < now), |(mut reader, is_past)| async move {
        let part = if is_past { reader.past().await } else { reader.next().await };
        Some((stream::iter(part), (reader, false)))
    });
    Some(parts.flatten().boxed())
}

impl Reader {
    /// Reads until the past events of all members have arrived, and returns them in order of time.
    async fn past(&mut self) -> Vec<EventItem> {
        let backfills = self.shared.events.backfills.clone();
        let mut complete = pin!(tokio::time::timeout(SORT_TIMEOUT, backfills.wait()));
        let mut items = Vec::new();
        while items.len() < SORT_EVENTS_MAX {
            tokio::select! {
                biased;
                _ = &mut complete => break,
                part = self.next() => items.extend(part),
            }
        }
        while items.len() < SORT_EVENTS_MAX
            && let Some(part) = self.next().now_or_never()
        {
            items.extend(part);
        }
        items.sort_by_key(|item| match item {
            EventItem::Missed => None,
            EventItem::Event(event) => Some(event.id),
        });
        items
    }

    /// Waits for the next events. Cancel safe.
    async fn next(&mut self) -> Vec<EventItem> {
        loop {
            let Part { events, next, missed } = self.shared.events.read(self.position, READ_EVENTS_MAX).await;
            self.position = next;
            let events = events.into_iter().filter(|event| self.wants(event)).map(EventItem::Event);
            let told: Vec<EventItem> = missed.then_some(EventItem::Missed).into_iter().chain(events).collect();
            if !told.is_empty() {
                return told;
            }
        }
    }

    fn wants(&self, event: &Event) -> bool {
        let is_about = |key: &Key| key.as_str().starts_with(&self.prefix);
        let is_read = matches!(&self.start, Start::After(last) if last.node == event.node && event.id <= last.id);
        let is_new = event.at_ms >= self.since_ms || Instant::now() > self.settles;
        is_new && !is_read && (self.prefix.is_empty() || event.key.as_ref().is_some_and(is_about))
    }
}

/// Polls the live members until there have been no readers for a while.
async fn ask_others(shared: Arc<Shared>, backfill: TaskTrackerToken) {
    let mut backfill = Some(backfill);
    let mut asked: BTreeMap<NodeName, AbortOnDropHandle<()>> = BTreeMap::new();
    let mut unread = 0;
    loop {
        let view = shared.lookup.view.snapshot();
        asked.retain(|name, task| view.is_alive(name) && !task.is_finished());
        for member in view.alive().filter(|member| member.name != shared.context.name) {
            let name = &member.name;
            asked.entry(name.clone()).or_insert_with(|| {
                AbortOnDropHandle::new(shared.context.tasks.spawn(ask_one(
                    shared.clone(),
                    name.clone(),
                    backfill.clone(),
                )))
            });
        }
        backfill = None;
        tokio::time::sleep(CHECK_INTERVAL).await;
        unread = if shared.events.is_read() { 0 } else { unread + 1 };
        if unread >= IDLE_CHECKS && shared.events.close_unread() {
            return;
        }
    }
}

/// Polls one member until the task is aborted. Drops `backfill` once it has caught up, or has failed to.
async fn ask_one(shared: Arc<Shared>, name: NodeName, mut backfill: Option<TaskTrackerToken>) {
    let mut after = shared.context.world.unix_ms().saturating_sub(RECENT_MS) * 1_000;
    loop {
        let asked = Instant::now();
        let timeout = if backfill.is_some() { Duration::ZERO } else { POLL_TIMEOUT };
        let result = of_member(&shared, &name, after, None, timeout).await;
        let has_events = result.as_ref().is_ok_and(|events| !events.is_empty());
        if !has_events && backfill.take().is_some() {
            continue;
        }
        match result {
            // The member replied immediately, with events that this release cannot parse.
            Ok(events) if events.is_empty() && asked.elapsed() < RETRY => tokio::time::sleep(POLL_TIMEOUT).await,
            Ok(events) => {
                after = events.last().map_or(after, |event| event.id);
                for event in events {
                    shared.events.hear(event);
                }
            }
            Err(error) => {
                debug!(member = %name, %error, "cannot poll the member's events");
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

async fn of_member(
    shared: &Shared,
    name: &NodeName,
    after: u64,
    key: Option<Key>,
    timeout: Duration,
) -> Result<Vec<Event>, CallError> {
    let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
    let question = calls::Events { after, key, timeout_ms };
    let lines = shared.peers.peer(name).await?.call(question, timeout + REPLY_TIMEOUT).await?;
    // A later version may send a line that this one cannot read.
    Ok(lines.iter().filter_map(|line| serde_json::from_str(line).ok()).collect())
}

/// Serves a long poll: returns this node's events after number `after`, optionally only those about `key`.
pub(crate) async fn tell(shared: &Shared, after: u64, key: Option<&Key>, timeout: Duration) -> Vec<String> {
    let told = async {
        let mut after = after;
        loop {
            let newest = shared.events.newest();
            let events = shared.events.own(after, key, REPLY_EVENTS_MAX);
            let lines: Vec<String> = events.iter().filter(|event| event.member.is_none()).map(Event::to_json).collect();
            if !lines.is_empty() {
                return lines;
            }
            match events.last() {
                Some(last) => after = last.id,
                // The events so far were about other keys.
                None => {
                    after = after.max(newest);
                    shared.events.later_than(after).await;
                }
            }
        }
    };
    tokio::time::timeout(timeout, told).await.unwrap_or_default()
}

/// Collects the events about `key` from all live members. Cancel safe.
pub(crate) async fn history(shared: &Arc<Shared>, key: &Key) -> History {
    let view = shared.lookup.view.snapshot();
    let others = view.alive().map(|member| &member.name).filter(|name| **name != shared.context.name);
    let asked = others.map(|name| async move {
        let mut events: Vec<Event> = Vec::new();
        loop {
            let after = events.last().map_or(0, |event| event.id);
            match of_member(shared, name, after, Some(key.clone()), Duration::ZERO).await {
                Ok(more) if more.is_empty() => return Ok(events),
                Ok(more) => events.extend(more),
                Err(_) => return Err((name.clone(), events)),
            }
        }
    });
    let mut events = shared.events.own(0, Some(key), usize::MAX);
    let mut unanswered = Vec::new();
    for told in futures::future::join_all(asked).await {
        match told {
            Ok(told) => events.extend(told),
            Err((name, told)) => {
                events.extend(told);
                unanswered.push(name);
            }
        }
    }
    // Each member reports its own intents.
    events.retain(|event| event.member.is_none());
    events.sort_by(|a, b| (a.id, &a.node).cmp(&(b.id, &b.node)));
    History { events, unanswered }
}
