//! Finds the queues that have a due message. The poll finds all of them, and a sender's wake-up only saves the wait for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use super::{host::Host, store::MessageStore};
use crate::{
    app::{
        key_actors::{Protocol, group},
        services::calls::{self, Address, Call, WhenFull},
    },
    client::Client,
    core::services::change::{Change, QueueId},
    key::{Key, NodeName},
};

/// Also about how late a timer can be.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLL_ROWS_MAX: usize = 1_000;
/// A shorter delay is awaited in memory too, since the poll would add much to it.
const PRECISE_DELAY_MAX: Duration = Duration::from_secs(5);
/// How long a host that may be cut off leaves due work to the other side, whose calls its saves would fail.
const MINORITY_DELAY_MS: u64 = 3_000;
/// Keeps a wake-up with the longest ids within the size of a message.
const WAKE_KEYS_MAX: usize = 256;
const EXPIRY_INTERVAL: Duration = Duration::from_secs(30);
const EXPIRY_ROWS_MAX: usize = 1_000;

/// Says that these actors have new messages in their queues of this name.
#[derive(Serialize, Deserialize)]
pub(super) struct Wake {
    queue: String,
    keys: Vec<Key>,
}

impl Call for Wake {
    type Reply = ();
    const METHOD: &'static str = "wake";
}

impl Host {
    /// Wakes the receivers of what the actor of `key` has just saved.
    pub(super) fn announce_rows(self: &Arc<Self>, key: &Key, change: &Change, lengths: &[u64]) {
        for timer in change.timers.values().flatten() {
            let delay = Duration::from_millis(timer.delay_ms.unwrap_or_default());
            self.wake_after(delay, key.clone(), timer.queue.name.clone());
        }
        let mut receivers = BTreeMap::<_, BTreeSet<Key>>::new();
        for (message, length) in change.sent.iter().zip(lengths) {
            self.sender.record_length(&message.queue, *length);
            let QueueId { actor, id, name } = &message.queue;
            receivers.entry((*actor, name)).or_default().extend(Key::escape(id));
        }
        for ((actor, queue), keys) in receivers {
            if let Some(protocol) = self.sender.protocol_of(actor) {
                self.wake_receivers(protocol, queue, keys);
            }
        }
    }

    fn wake_receivers(&self, protocol: &'static Protocol, queue: &str, keys: BTreeSet<Key>) {
        let group = group(protocol, &Client::new(self.shared().clone()));
        let mut by_host = BTreeMap::<NodeName, Vec<Key>>::new();
        for key in keys {
            let Some(host) = group.hosts(&key).next().cloned() else { continue };
            by_host.entry(host).or_default().push(key);
        }
        for (node, keys) in by_host {
            let shared = self.shared().clone();
            let queue = queue.to_owned();
            self.shared().context.spawn(async move {
                let service = protocol.service_id();
                let to = Address { node: &node, service: &service.name, version: service.version };
                for keys in keys.chunks(WAKE_KEYS_MAX) {
                    let wake = Wake { queue: queue.clone(), keys: keys.to_vec() };
                    let _ = calls::send(&shared, to, &keys[0], &wake, POLL_INTERVAL, WhenFull::Fail).await;
                }
            });
        }
    }

    pub(super) async fn on_wake(self: Arc<Self>, _: Key, wake: Wake) {
        for key in &wake.keys {
            self.wake(key, wake.queue.clone());
        }
    }

    pub(super) fn wake(self: &Arc<Self>, key: &Key, queue: String) {
        self.deliveries().wake(key, queue);
        self.start_deliveries();
    }

    fn wake_after(self: &Arc<Self>, delay: Duration, key: Key, queue: String) {
        if delay.is_zero() {
            self.wake(&key, queue);
        } else if delay <= PRECISE_DELAY_MAX {
            let host = self.clone();
            self.shared().context.spawn(async move {
                sleep(delay).await;
                host.wake(&key, queue);
            });
        }
    }

    fn start_deliveries(self: &Arc<Self>) {
        loop {
            let Some((key, queue)) = self.deliveries().start() else { return };
            let host = self.clone();
            self.shared().context.spawn(async move {
                if let Some(delay) = host.deliver(&key, &queue).await {
                    host.wake_after(delay, key.clone(), queue.clone());
                }
                host.deliveries().finished(&key, queue);
                host.start_deliveries();
            });
        }
    }

    /// Polls the store every second and after each change of the hosts, for as long as the node runs.
    pub(super) async fn keep_polling(self: &Arc<Self>) {
        loop {
            let group = self.group();
            let is_host = group.all_hosts().any(|host| host.name == *group.view.me());
            let others_have_messages = group.stores.reports().any(|(_, report)| report.has_messages == Some(true));
            let result = match self.monitor.messages() {
                Ok(store) if is_host => self.poll(store).await,
                Err(reason) if is_host && others_have_messages && self.monitor.is_identified() => Err(reason),
                _ => Ok(None),
            };
            match &result {
                Ok(_) => self.backlog().poll_answered(),
                Err(error) => {
                    self.backlog().poll_failed(self.shared().context.uptime(), error);
                    self.log_failed_poll(error);
                }
            }
            self.update_backlog(result.unwrap_or_default());
            let changed = self.shared().lookup.view.wait_for(|_| self.group().placement != group.placement);
            let _ = timeout(POLL_INTERVAL, changed).await;
        }
    }

    /// Reads all due entries of the type, a page at a time, and wakes those of this host. Returns the actor whose message has been due
    /// for longest, and that time.
    async fn poll(self: &Arc<Self>, store: &dyn MessageStore) -> Result<Option<(Key, Duration)>, String> {
        let mut after = None;
        let mut oldest: Option<(Key, Duration)> = None;
        loop {
            let began = Instant::now();
            self.backlog().poll_sent(self.shared().context.uptime());
            let mut page = self.monitor.request(store.due(self.name(), after.as_ref(), POLL_ROWS_MAX)).await?;
            self.backlog().poll_answered();
            let group = self.group();
            let delay_ms = if self.may_be_cut_off() { MINORITY_DELAY_MS } else { 0 };
            for due in page.iter().filter(|due| due.overdue_ms >= Some(delay_ms)) {
                if let Some(key) = Key::escape(&due.queue.id).ok().filter(|key| self.is_here(&group, key)) {
                    self.wake(&key, due.queue.name.clone());
                    let age = Duration::from_millis(due.overdue_ms.unwrap_or_default());
                    if oldest.as_ref().is_none_or(|(_, known)| age > *known) {
                        oldest = Some((key, age));
                    }
                }
            }
            if page.len() < POLL_ROWS_MAX {
                return Ok(oldest);
            }
            after = page.pop();
            // This leaves the database time for the deliveries.
            sleep(began.elapsed()).await;
            while self.deliveries().is_crowded() {
                self.update_backlog(oldest.clone());
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    fn update_backlog(&self, oldest_due: Option<(Key, Duration)>) {
        let now = self.shared().context.uptime();
        let group = self.group();
        let mut backlog = self.backlog();
        backlog.polled(oldest_due);
        backlog.prune(now, |key| self.is_here(&group, key), |key, queue| self.deliveries().contains(key, queue));
    }

    /// Finds out when the queues that are nearly full have room again, for as long as the node runs.
    pub(super) async fn keep_measuring_queues(&self) {
        loop {
            sleep(POLL_INTERVAL).await;
            let Ok(store) = self.monitor.messages() else { continue };
            let queues = self.sender.long_queues().clone();
            for (queue, known) in queues {
                let Ok(head) = self.monitor.request(store.head(&queue, 0)).await else { break };
                // A save may have reported a newer length.
                if self.sender.long_queues().get(&queue) == Some(&known) {
                    self.sender.record_length(&queue, head.length);
                }
            }
        }
    }

    /// Deletes expired outcomes, for as long as the node runs.
    pub(super) async fn keep_expiring_outcomes(&self) {
        loop {
            sleep(EXPIRY_INTERVAL).await;
            let Ok(store) = self.monitor.messages() else { continue };
            loop {
                let began = Instant::now();
                match self.monitor.request(store.expire_outcomes(self.name(), EXPIRY_ROWS_MAX)).await {
                    Ok(EXPIRY_ROWS_MAX) => sleep(began.elapsed()).await,
                    Ok(_) => break,
                    Err(error) => {
                        warn!(actor = self.name(), error, "cannot delete expired idempotency keys");
                        break;
                    }
                }
            }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wire_form_is_pinned() {
        let wake = Wake { queue: "a/1".to_owned(), keys: vec![Key::new("2").unwrap()] };
        assert_eq!(calls::encode(&wake), &b"\xa2equeueca/1dkeys\x81a2"[..]);
    }
}
