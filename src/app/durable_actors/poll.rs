//! Polls the store for the queues that have a due message. [`Poll`] decides what is read.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use super::{host::Host, store::MessageStore};
use crate::{
    core::app::{
        deliveries::Lane,
        message_tables::DueQueue,
        poll::{Findings, POLL_INTERVAL, POLL_ROWS_MAX, Poll, Scan},
    },
    key::Key,
};

/// How long a host that may be cut off leaves due work to the other side, whose calls its saves would fail.
const MINORITY_DELAY_MS: u64 = 3_000;

impl Host {
    /// Polls the store every second, and from the start when this host may have gained actors, for as long as the node runs.
    pub(super) async fn keep_polling(self: &Arc<Self>) {
        let context = &self.shared().context;
        let mut poll = Poll::new(self.name(), context.uptime());
        loop {
            let before = self.group();
            let (scan, _) = poll.next();
            self.take_turn(&mut poll, scan).await;
            self.backlog().polled(poll.oldest());
            let (_, next_at) = poll.next();
            let gained = self.shared().lookup.view.wait_for(|_| self.group().may_have_gained_since(&before));
            if timeout(next_at.saturating_sub(context.uptime()), gained).await.is_ok() {
                poll = Poll::new(self.name(), context.uptime());
            }
        }
    }

    async fn take_turn(self: &Arc<Self>, poll: &mut Poll, scan: Scan) {
        let context = &self.shared().context;
        let group = self.group();
        let is_host = group.all_hosts().any(|host| host.name == *group.view.me());
        let others_have_messages = group.stores.reports().any(|(_, report)| report.has_messages == Some(true));
        let result = match self.monitor.messages() {
            Ok(store) if is_host => self.read_page(store, poll, scan).await,
            Err(reason) if is_host && others_have_messages && self.monitor.is_settled() => Err(reason),
            _ => {
                *poll = Poll::new(self.name(), context.uptime() + POLL_INTERVAL);
                self.backlog().poll_answered();
                Ok(())
            }
        };
        if let Err(error) = result {
            poll.defer(context.uptime(), scan);
            self.backlog().poll_failed(context.uptime(), &error);
            self.log_failed_poll(&error);
        }
    }

    /// Reads the next page of `scan`, and wakes this host's queues.
    async fn read_page(self: &Arc<Self>, store: &dyn MessageStore, poll: &mut Poll, scan: Scan) -> Result<(), String> {
        let context = &self.shared().context;
        if poll.lane_to_fill(scan).is_some_and(|lane| self.deliveries().is_crowded(lane)) {
            poll.defer(context.uptime(), scan);
            return Ok(());
        }
        let began = Instant::now();
        self.backlog().poll_sent(context.uptime());
        let page = self.monitor.request(store.due(self.name(), poll.after(scan).as_ref(), POLL_ROWS_MAX)).await?;
        self.backlog().poll_answered();
        poll.read(context.uptime(), scan, self.wake_page(&page));
        if page.len() >= POLL_ROWS_MAX {
            // This leaves the database time for the deliveries.
            sleep(began.elapsed()).await;
        }
        Ok(())
    }

    fn wake_page<'a>(self: &Arc<Self>, page: &'a [DueQueue]) -> Findings<'a> {
        let group = self.group();
        let own_key = |entry: &DueQueue| Key::escape(&entry.queue.id).ok().filter(|key| self.is_here(&group, key));
        let delay_ms = if self.may_be_cut_off() { MINORITY_DELAY_MS } else { 0 };
        for key in page.iter().filter(|entry| entry.shows_failure()).filter_map(own_key) {
            self.deliveries().presume_failing(self.shared().context.uptime(), &key);
        }
        let mut oldest = None;
        for entry in page.iter().filter(|entry| entry.overdue_ms >= Some(delay_ms)) {
            let Some(key) = own_key(entry) else { continue };
            self.wake(&key, entry.queue.name.clone(), Lane::of(&entry.queue.name, entry.due_ms));
            oldest = oldest.max(Some((Duration::from_millis(entry.overdue_ms.unwrap_or_default()), key)));
        }
        let last = page.last().and_then(own_key);
        let skips_last = last.is_none_or(|key| self.deliveries().is_full(&key, Lane::Messages));
        Findings { page, oldest, skips_last }
    }

    /// Forgets the failures that no longer concern this host, for as long as the node runs.
    pub(super) async fn keep_pruning(&self) {
        loop {
            sleep(POLL_INTERVAL).await;
            let now = self.shared().context.uptime();
            let group = self.group();
            self.deliveries().prune(now);
            let is_being_delivered = |key: &Key, queue: &str| self.deliveries().contains(key, queue);
            self.backlog().prune(now, |key| self.is_here(&group, key), is_being_delivered);
        }
    }

    pub(super) fn log_failed_poll(&self, error: &str) {
        let actor = self.name();
        match self.warnings.poll_failed.admit(self.shared().context.uptime()) {
            Some(times) => warn!(actor, error, times, "cannot read the due messages and timers"),
            None => debug!(actor, error, "cannot read the due messages and timers"),
        }
    }
}
