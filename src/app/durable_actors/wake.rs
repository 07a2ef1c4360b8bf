//! Starts the deliveries of queues that have a due message. The poll finds all of them, and a sender's wake-up only saves the wait for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::host::Host;
use crate::{
    app::{
        common::calls::{self, Address, Call, WhenFull},
        key_actors::group,
    },
    client::Client,
    core::{
        app::{
            Group,
            change::{Change, QueueId},
            deliveries::Lane,
            poll::POLL_INTERVAL,
        },
        membership::ServiceId,
    },
    key::{Key, NodeName},
};

/// A shorter delay is awaited in memory too, since the poll would add much to it.
const PRECISE_DELAY_MAX: Duration = Duration::from_secs(5);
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

impl Client {
    /// Tells the hosts of `keys` to look at their queues of this name.
    pub(crate) fn wake_receivers(
        &self,
        group: &Group,
        service: &ServiceId,
        queue: &str,
        keys: impl IntoIterator<Item = Key>,
    ) {
        let mut by_host = BTreeMap::<NodeName, Vec<Key>>::new();
        for key in keys {
            let Some(host) = group.hosts(&key).next().cloned() else { continue };
            by_host.entry(host).or_default().push(key);
        }
        for (node, keys) in by_host {
            let shared = self.shared().clone();
            let service = service.clone();
            let queue = queue.to_owned();
            self.shared().context.spawn(async move {
                let to = Address { node: &node, service: &service.name, version: service.version };
                for keys in keys.chunks(WAKE_KEYS_MAX) {
                    let wake = Wake { queue: queue.clone(), keys: keys.to_vec() };
                    let _ = calls::send(&shared, to, &keys[0], &wake, POLL_INTERVAL, WhenFull::Fail).await;
                }
            });
        }
    }
}

impl Host {
    /// Wakes the receivers of what the actor of `key` has just saved.
    pub(super) fn announce_rows(self: &Arc<Self>, key: &Key, change: &Change, lengths: &[u64]) {
        for timer in change.timers.values().flatten() {
            // For a timer with an absolute time, this node's clock only estimates the store's. If it is wrong, the poll finds the timer.
            let now_ms = self.shared().context.world.unix_ms();
            let delay = Duration::from_millis(timer.due_ms(now_ms).saturating_sub(now_ms));
            self.wake_after(delay, key.clone(), timer.queue.name.clone(), Lane::Timers);
        }
        let mut receivers = BTreeMap::<_, BTreeSet<Key>>::new();
        for (message, length) in change.sent.iter().zip(lengths) {
            self.sender.record_length(&message.queue, *length);
            let QueueId { actor, id, name } = &message.queue;
            receivers.entry((*actor, name)).or_default().extend(Key::escape(id));
        }
        for ((actor, queue), keys) in receivers {
            if let Some(protocol) = self.sender.protocol_of(actor) {
                let client = Client::new(self.shared().clone());
                client.wake_receivers(&group(protocol, &client), &protocol.service_id(), queue, keys);
            }
        }
    }

    pub(super) async fn on_wake(self: Arc<Self>, _: Key, wake: Wake) {
        for key in &wake.keys {
            self.wake(key, wake.queue.clone(), Lane::of(&wake.queue, 0));
        }
    }

    pub(super) fn wake(self: &Arc<Self>, key: &Key, queue: String, lane: Lane) {
        self.deliveries().wake(self.shared().context.uptime(), key, queue, lane);
        self.start_deliveries();
    }

    fn wake_after(self: &Arc<Self>, delay: Duration, key: Key, queue: String, lane: Lane) {
        if delay.is_zero() {
            self.wake(&key, queue, lane);
        } else if delay <= PRECISE_DELAY_MAX {
            let host = self.clone();
            self.shared().context.spawn(async move {
                sleep(delay).await;
                host.wake(&key, queue, lane);
            });
        }
    }

    pub(super) fn start_deliveries(self: &Arc<Self>) {
        loop {
            let Some(delivery) = self.deliveries().start() else { return };
            let host = self.clone();
            self.shared().context.spawn(async move {
                if let Some((delay, lane)) = host.deliver(&delivery).await {
                    host.wake_after(delay, delivery.key.clone(), delivery.queue.clone(), lane);
                }
                host.deliveries().finished(host.shared().context.uptime(), delivery);
                host.start_deliveries();
            });
        }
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
