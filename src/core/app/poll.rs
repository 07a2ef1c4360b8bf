//! Which part of the store's index of due times a host reads next (pure).
//!
//! The index has the messages first, by receiver, and then the timers and retries, by time. Usually one page has all that is due. With a
//! backlog, three scans take turns, so that none waits for what another has to page through:
//!
//! ```text
//!   due time   0                      past                                now
//!              |---- Messages ---->|------------- Timed ------------->|-- Recent -->|
//! ```

use std::time::Duration;

use super::{change::QueueId, deliveries::Lane, message_tables::DueQueue};
use crate::key::Key;

/// Also about how late a timer can be.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);
pub(crate) const POLL_ROWS_MAX: usize = 1_000;
/// Sorts after the name of every queue, which starts with a type's name or one of the prefixes of [`QueueId`].
const AFTER_ALL_QUEUES: &str = "~";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scan {
    Messages,
    Timed,
    /// What has become due since `Timed` needs several pages.
    Recent,
}

/// The scans of one type. Times are uptimes.
#[derive(Debug)]
pub(crate) struct Poll {
    actor: &'static str,
    scans: [Progress; 3],
}

#[derive(Debug, Default)]
struct Progress {
    /// `None` while it is not needed.
    next_at: Option<Duration>,
    /// `None` at its start.
    after: Option<DueQueue>,
    /// The longest wait of this pass, and of the last complete one.
    oldest: Option<(Duration, Key)>,
    oldest_before: Option<(Duration, Key)>,
}

/// A page, and what the host has made of it.
pub(crate) struct Findings<'a> {
    pub(crate) page: &'a [DueQueue],
    /// The longest wait among the host's own entries.
    pub(crate) oldest: Option<(Duration, Key)>,
    /// Whether the host has no use for further messages to the last entry's receiver.
    pub(crate) skips_last: bool,
}

impl Poll {
    pub(crate) fn new(actor: &'static str, now: Duration) -> Self {
        let mut poll = Self { actor, scans: Default::default() };
        poll.progress(Scan::Messages).next_at = Some(now);
        poll
    }

    /// Returns the scan whose turn is next, and when that is.
    pub(crate) fn next(&self) -> (Scan, Duration) {
        let scans = [Scan::Messages, Scan::Timed, Scan::Recent].into_iter();
        let needed = scans.filter_map(|scan| Some((scan, self.scans[scan as usize].next_at?)));
        needed.min_by_key(|(_, at)| *at).expect("the scan of messages is always needed")
    }

    /// Returns the entry after which `scan` reads.
    pub(crate) fn after(&self, scan: Scan) -> Option<DueQueue> {
        let after = self.scans[scan as usize].after.clone();
        after.or_else(|| (scan == Scan::Timed).then(|| self.before(1)))
    }

    /// Returns the lane in which `scan` needs room to continue. Its first page is always read, since it shows how late the work is.
    pub(crate) fn lane_to_fill(&self, scan: Scan) -> Option<Lane> {
        self.scans[scan as usize].after.as_ref()?;
        Some(if scan == Scan::Messages { Lane::Messages } else { Lane::Timers })
    }

    /// Puts off a page that cannot be read now.
    pub(crate) fn defer(&mut self, now: Duration, scan: Scan) {
        self.progress(scan).next_at = Some(now + POLL_INTERVAL);
    }

    pub(crate) fn read(&mut self, now: Duration, scan: Scan, findings: Findings<'_>) {
        let Findings { page, oldest, skips_last } = findings;
        let progress = self.progress(scan);
        let is_first_page = progress.after.is_none();
        progress.oldest = progress.oldest.take().max(oldest);
        let last = page.last().filter(|_| page.len() >= POLL_ROWS_MAX);
        match (scan, last) {
            (Scan::Messages, None) => {
                self.end_pass(now, scan);
                *self.progress(Scan::Timed) = Progress::default();
                *self.progress(Scan::Recent) = Progress::default();
            }
            (Scan::Messages, Some(last)) => {
                self.progress(Scan::Timed).next_at.get_or_insert(now);
                match last.due_ms {
                    0 if skips_last => self.continue_after(now, scan, end_of_receiver(last)),
                    0 => self.continue_after(now, scan, last.clone()),
                    _ => self.end_pass(now, scan),
                }
            }
            (Scan::Timed, None) => {
                self.end_pass(now, scan);
                if is_first_page {
                    *self.progress(Scan::Recent) = Progress::default();
                }
            }
            (Scan::Timed, Some(last)) => {
                self.continue_after(now, scan, last.clone());
                self.begin_recent(now, page);
            }
            (Scan::Recent, None) => {
                let after = page.last().cloned().or_else(|| self.after(scan));
                self.end_pass(now, scan);
                self.progress(scan).after = after;
            }
            (Scan::Recent, Some(last)) => self.continue_after(now, scan, last.clone()),
        }
    }

    /// Returns the longest wait that the scans have found, and its receiver.
    pub(crate) fn oldest(&self) -> Option<(Duration, Key)> {
        let found = self.scans.iter().flat_map(|progress| [&progress.oldest, &progress.oldest_before]);
        found.flatten().max().cloned()
    }

    fn begin_recent(&mut self, now: Duration, page: &[DueQueue]) {
        let store_now_ms = page.iter().filter_map(|entry| Some(entry.due_ms + entry.overdue_ms?)).max();
        let Some(store_now_ms) = store_now_ms else { return };
        if self.progress(Scan::Recent).next_at.is_none() {
            let start_ms = store_now_ms.saturating_sub(POLL_INTERVAL.as_millis() as u64);
            self.continue_after(now, Scan::Recent, self.before(start_ms));
        }
    }

    fn continue_after(&mut self, now: Duration, scan: Scan, entry: DueQueue) {
        let progress = self.progress(scan);
        progress.after = Some(entry);
        progress.next_at = Some(now);
    }

    fn end_pass(&mut self, now: Duration, scan: Scan) {
        let progress = self.progress(scan);
        progress.after = None;
        progress.oldest_before = progress.oldest.take();
        progress.next_at = Some(now + POLL_INTERVAL);
    }

    fn before(&self, due_ms: u64) -> DueQueue {
        DueQueue { due_ms, queue: QueueId::before(self.actor, ""), overdue_ms: None }
    }

    fn progress(&mut self, scan: Scan) -> &mut Progress {
        &mut self.scans[scan as usize]
    }
}

fn end_of_receiver(entry: &DueQueue) -> DueQueue {
    let queue = QueueId { name: AFTER_ALL_QUEUES.to_owned(), ..entry.queue.clone() };
    DueQueue { queue, ..entry.clone() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;

    use super::*;
    use crate::core::app::{
        change::{Change, MessageId, NewMessage},
        message_tables::MessageTables,
    };

    /// The store's time at the uptime 0.
    const START_MS: u64 = 10_000_000;
    const PAGE_TIME: Duration = Duration::from_millis(400);

    /// Saves rows that have a receiver, and a due time unless they are messages.
    fn tables(rows: impl Iterator<Item = (&'static str, Option<u64>)>) -> MessageTables {
        let mut change = Change::default();
        for (number, (receiver, delay_ms)) in (0..).zip(rows) {
            let queue = QueueId { actor: "a", id: receiver.to_owned(), name: format!("a/{number}") };
            change.sent.push(NewMessage { queue, id: MessageId(number), delay_ms, at_ms: None, body: Bytes::new() });
        }
        let mut tables = MessageTables::default();
        tables.commit("a", "sender", &change, 0).unwrap();
        tables
    }

    /// Polls for 30 s. Returns the number of pages, and the seconds after which each receiver was first found.
    fn run(tables: &MessageTables, skipped: &str) -> (usize, BTreeMap<String, u64>) {
        let mut now = Duration::ZERO;
        let mut poll = Poll::new("a", now);
        let mut pages = 0;
        let mut found = BTreeMap::new();
        while now.as_secs() < 30 {
            let (scan, at) = poll.next();
            now = now.max(at);
            let page = tables.due("a", poll.after(scan).as_ref(), POLL_ROWS_MAX, START_MS + now.as_millis() as u64);
            pages += 1;
            for entry in &page {
                found.entry(entry.queue.id.clone()).or_insert(now.as_secs());
            }
            now += PAGE_TIME * page.len() as u32 / POLL_ROWS_MAX as u32;
            let skips_last = page.last().is_some_and(|last| last.queue.id == skipped);
            poll.read(now, scan, Findings { page: &page, oldest: None, skips_last });
        }
        (pages, found)
    }

    #[test]
    fn without_a_backlog_one_page_is_read_each_second() {
        let (pages, found) = run(&tables([("1", None), ("2", Some(START_MS + 5_000))].into_iter()), "");
        assert_eq!((pages, found["1"], found["2"]), (31, 0, 5));
    }

    #[test]
    fn the_messages_of_a_full_receiver_take_one_page() {
        let tables = tables(std::iter::repeat_n(("1", None), 10_000).chain([("2", None)]));
        assert_eq!(run(&tables, "1").1["2"], 0);
        assert_eq!(run(&tables, "").1["2"], 4);
    }

    #[test]
    fn timers_wait_neither_for_the_pages_of_messages_nor_for_those_of_old_retries() {
        let messages = std::iter::repeat_n(("1", None), 20_000);
        let retries = (2..20_000).map(|due_ms| ("2", Some(due_ms)));
        let timers = [("old", Some(1)), ("new", Some(START_MS + 3_000))];
        let (_, found) = run(&tables(messages.chain(retries).chain(timers)), "");
        assert!(found["old"] == 0 && found["new"] <= 4, "{found:?}");
    }

    #[test]
    fn the_oldest_wait_is_known_from_the_first_page_until_a_whole_pass_lacks_it() {
        let page = tables(std::iter::repeat_n(("1", None), POLL_ROWS_MAX)).due("a", None, POLL_ROWS_MAX, START_MS);
        let oldest = Some((Duration::from_secs(3_600), Key::new("1").unwrap()));
        let mut poll = Poll::new("a", Duration::ZERO);
        let mut read = |page, oldest| {
            poll.read(Duration::ZERO, Scan::Messages, Findings { page, oldest, skips_last: false });
            poll.oldest()
        };
        assert_eq!(read(&page, oldest.clone()), oldest);
        assert_eq!(read(&[], None), oldest);
        assert_eq!(read(&[], None), None);
    }
}
