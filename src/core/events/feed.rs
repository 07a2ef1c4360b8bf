//! A ring buffer of all nodes' events, in order of arrival. A reader is just a position, so slow readers cost nothing.

use std::{
    collections::{BTreeMap, VecDeque},
    str::FromStr,
    sync::Arc,
};

use super::event::Event;
use crate::key::NodeName;

/// The most events that slow readers can be behind.
const BEHIND_MAX: usize = 8_192;

/// The last events of all nodes.
#[derive(Debug, Default)]
pub(crate) struct Feed {
    events: VecDeque<Arc<Event>>,
    /// How many were dropped: the position of the first one.
    dropped: u64,
    /// The last event of each node, to filter duplicates.
    last: BTreeMap<NodeName, u64>,
}

/// One batch for a reader.
#[derive(Debug, Default)]
pub(crate) struct Part {
    pub(crate) events: Vec<Arc<Event>>,
    /// The position after the last of them.
    pub(crate) next: u64,
    /// Whether events before the first of them were dropped before the reader came to them.
    pub(crate) missed: bool,
}

/// The last event that a reader has read, as server-sent events name it: `NUMBER-NODE`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LastRead {
    pub(crate) id: u64,
    pub(crate) node: NodeName,
}

impl FromStr for LastRead {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.split_once('-').and_then(|(id, node)| Some((id.parse().ok()?, NodeName::new(node).ok()?)));
        let (id, node) = parts.ok_or_else(|| format!("{text} is not an event ID, such as 17-node-1"))?;
        Ok(Self { id, node })
    }
}

impl Feed {
    /// Adds an event that has just arrived, unless it came before.
    pub(crate) fn push(&mut self, event: Event) {
        let last = self.last.entry(event.node.clone()).or_default();
        if event.id <= *last {
            return;
        }
        *last = event.id;
        if self.events.len() >= BEHIND_MAX {
            self.events.pop_front();
            self.dropped += 1;
        }
        self.events.push_back(Arc::new(event));
    }

    /// Returns the position of the first event.
    pub(crate) fn begin(&self) -> u64 {
        self.dropped
    }

    /// Returns the position after the last event.
    pub(crate) fn end(&self) -> u64 {
        self.dropped + self.events.len() as u64
    }

    /// Returns at most `limit` events from `position` on.
    pub(crate) fn read(&self, position: u64, limit: usize) -> Part {
        let begin = position.max(self.dropped);
        let skipped = usize::try_from(begin - self.dropped).unwrap_or(usize::MAX);
        let events: Vec<_> = self.events.iter().skip(skipped).take(limit).cloned().collect();
        Part { next: begin + events.len() as u64, events, missed: position < self.dropped }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::events::{EventLog, What};

    fn feed(count: u64) -> Feed {
        let mut feed = Feed::default();
        let mut log = EventLog::default();
        let me = NodeName::new("n-1").unwrap();
        for now in 1..=count {
            let event = log.add(&me, now, &What::Stopping, &[]).unwrap();
            feed.push(event.clone());
            // A node that was away for a moment is asked for its events again.
            feed.push(event);
        }
        feed
    }

    #[test]
    fn a_reader_gets_each_event_once_and_in_parts() {
        let feed = feed(5);
        let first = feed.read(feed.begin(), 3);
        assert_eq!((first.next, first.missed), (3, false));
        assert_eq!(feed.read(first.next, 10).events.iter().map(|event| event.at_ms).collect::<Vec<_>>(), [4, 5]);
        assert!(feed.read(feed.end(), 1).events.is_empty());
    }

    #[test]
    fn a_slow_reader_learns_that_it_missed_events() {
        let part = feed(BEHIND_MAX as u64 + 3).read(0, 1);
        assert_eq!((part.events[0].at_ms, part.next, part.missed), (4, 4, true));
    }

    #[test]
    fn the_last_event_that_was_read_is_named_by_number_and_node() {
        let last: LastRead = "3000-n-1".parse().unwrap();
        assert_eq!((last.id, last.node.as_str()), (3_000, "n-1"));
        for wrong in ["", "3000", "x-n-1", "3000-"] {
            assert!(wrong.parse::<LastRead>().is_err(), "{wrong}");
        }
    }
}
