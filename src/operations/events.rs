//! The events of all nodes in one stream, for those who watch at this node, and the history of a key.
//!
//! A node sends its events to no other by itself. While there are readers here, this node asks every live member for
//! its new events, one question after the other, each of which waits at the member until there are some. Events about
//! members come from this node alone: it has seen them itself, and the others would repeat them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use tokio::{sync::OwnedSemaphorePermit, time::Instant};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use crate::{
    core::events::{Event, LastRead, Part},
    key::{Key, NodeName},
    net::{CallError, wire::calls},
    runtime::Shared,
};

/// Events in one answer: the longest ones fit into a frame several times.
const ANSWER_EVENTS_MAX: usize = 256;
/// Events that a reader gets at once.
const READ_EVENTS_MAX: usize = 64;
/// How far back the events of other nodes go when the first reader comes.
const RECENT_MS: u64 = 3_600_000;
/// A reader that goes on elsewhere gets the events again that may have arrived late there.
const LATE_MS: u64 = 10_000;
/// How long it takes until the other nodes have told their past.
const SETTLING: Duration = Duration::from_secs(10);
/// How long a member that has no news waits before it says so.
const NEWS_TIMEOUT: Duration = Duration::from_secs(20);
/// How much longer this node waits for that.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a member did not answer.
const RETRY: Duration = Duration::from_secs(2);
/// How often this node looks which members and readers there are.
const LOOK: Duration = Duration::from_secs(1);
/// How many times in a row there are no readers before this node stops asking.
const UNREAD_LOOKS: u32 = 60;

/// What a reader gets.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Heard {
    /// An event.
    Event(Arc<Event>),
    /// The reader was so slow that events before the next one are gone.
    Missed,
}

/// What the live members remember of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct History {
    /// The events about the key, oldest first as far as the members' clocks agree.
    pub events: Vec<Event>,
    /// Members that did not answer.
    pub unanswered: Vec<NodeName>,
}

/// Where a reader begins.
#[derive(Debug, Clone)]
pub(crate) enum Start {
    /// With the events of this time before now.
    Since(Duration),
    /// After the event that it has read last.
    After(LastRead),
}

/// One reader of the events of all nodes.
struct Reader {
    shared: Arc<Shared>,
    position: u64,
    start: Start,
    /// Events from before this moment, in milliseconds since 1970, are not for it.
    since_ms: u64,
    /// Until when old events may arrive. Later ones are news, whatever the clock of their node says.
    settles: Instant,
    prefix: String,
    _place: OwnedSemaphorePermit,
}

/// The events of all nodes from `start` on, as they arrive here, for ever: all of them, or those about keys that begin
/// with `prefix`. `None` if there are too many readers.
pub(crate) fn listen(shared: &Arc<Shared>, start: Start, prefix: String) -> Option<BoxStream<'static, Heard>> {
    let (place, position, is_first) = shared.events.join()?;
    if is_first {
        shared.context.spawn(ask_others(shared.clone()));
    }
    let now = shared.context.world.unix_ms();
    let since_ms = match &start {
        Start::Since(time) => now.saturating_sub(u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
        // What others told shortly before may not have arrived there.
        Start::After(last) => (last.id / 1_000).min(now).saturating_sub(LATE_MS),
    };
    let (shared, settles) = (shared.clone(), Instant::now() + SETTLING);
    let reader = Reader { shared, position, start, since_ms, settles, prefix, _place: place };
    let parts = stream::unfold(reader, |mut reader| async move {
        let part = reader.next().await;
        Some((stream::iter(part), reader))
    });
    Some(parts.flatten().boxed())
}

impl Reader {
    async fn next(&mut self) -> Vec<Heard> {
        loop {
            let Part { events, next, missed } = self.shared.events.read(self.position, READ_EVENTS_MAX).await;
            self.position = next;
            let events = events.into_iter().filter(|event| self.wants(event)).map(Heard::Event);
            let told: Vec<Heard> = missed.then_some(Heard::Missed).into_iter().chain(events).collect();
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

/// Asks the live members for their events until there have been no readers for a while.
async fn ask_others(shared: Arc<Shared>) {
    let mut asked: BTreeMap<NodeName, AbortOnDropHandle<()>> = BTreeMap::new();
    let mut unread = 0;
    loop {
        let view = shared.lookup.view.snapshot();
        asked.retain(|name, task| view.is_alive(name) && !task.is_finished());
        for member in view.alive().filter(|member| member.name != shared.context.name) {
            let name = &member.name;
            asked.entry(name.clone()).or_insert_with(|| {
                AbortOnDropHandle::new(shared.context.tasks.spawn(ask_one(shared.clone(), name.clone())))
            });
        }
        tokio::time::sleep(LOOK).await;
        unread = if shared.events.is_read() { 0 } else { unread + 1 };
        if unread >= UNREAD_LOOKS && shared.events.close_unread() {
            return;
        }
    }
}

/// Takes in the events of one member until it is aborted.
async fn ask_one(shared: Arc<Shared>, name: NodeName) {
    let mut after = shared.context.world.unix_ms().saturating_sub(RECENT_MS) * 1_000;
    loop {
        let asked = Instant::now();
        match of_member(&shared, &name, after, None, NEWS_TIMEOUT).await {
            // It has answered at once, with events that this version cannot read.
            Ok(events) if events.is_empty() && asked.elapsed() < RETRY => tokio::time::sleep(NEWS_TIMEOUT).await,
            Ok(events) => {
                after = events.last().map_or(after, |event| event.id);
                events.into_iter().for_each(|event| shared.events.hear(event));
            }
            // It may be upgraded.
            Err(CallError::Unknown) => tokio::time::sleep(NEWS_TIMEOUT).await,
            Err(error) => {
                debug!(member = %name, %error, "it does not tell its events");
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
    patience: Duration,
) -> Result<Vec<Event>, CallError> {
    let patience_ms = u32::try_from(patience.as_millis()).unwrap_or(u32::MAX);
    let question = calls::Events { after, key, patience_ms };
    let lines = shared.peers.peer(name).await?.call(question, patience + ANSWER_TIMEOUT).await?;
    // A later version may send a line that this one cannot read.
    Ok(lines.iter().filter_map(|line| serde_json::from_str(line).ok()).collect())
}

/// This node's answer to a peer: its own events after number `after`, about `key` or all, as soon as there are some.
pub(crate) async fn tell(shared: &Shared, after: u64, key: Option<&Key>, patience: Duration) -> Vec<String> {
    let told = async {
        let mut after = after;
        loop {
            let newest = shared.events.newest();
            let events = shared.events.own(after, key, ANSWER_EVENTS_MAX);
            let lines: Vec<String> = events.iter().filter(|event| event.member.is_none()).map(Event::to_json).collect();
            if !lines.is_empty() {
                return lines;
            }
            match events.last() {
                Some(last) => after = last.id,
                // What there was is about other keys.
                None => {
                    after = after.max(newest);
                    shared.events.later_than(after).await;
                }
            }
        }
    };
    tokio::time::timeout(patience, told).await.unwrap_or_default()
}

/// What the live members remember of `key`. Cancel safe.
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
    let (mut events, mut unanswered) = (shared.events.own(0, Some(key), usize::MAX), Vec::new());
    for told in futures::future::join_all(asked).await {
        match told {
            Ok(told) => events.extend(told),
            Err((name, told)) => {
                events.extend(told);
                unanswered.push(name);
            }
        }
    }
    // What another member has written down, it tells itself.
    events.retain(|event| event.member.is_none());
    events.sort_by(|a, b| (a.id, &a.node).cmp(&(b.id, &b.node)));
    History { events, unanswered }
}
