//! A node with durable actors and a clock that the test moves.

use std::{
    collections::BTreeMap,
    sync::Mutex,
    time::{Duration, SystemTime},
};

use tokio::time::timeout;

use super::cluster::Cluster;
use crate::{
    app::durable_actors::{MemoryStore, PreparedMessage, random_id, time_of, unix_ms},
    client::Client,
    core::{
        app::{
            Group,
            attempts::unended,
            change::{MessageId, QueueId, whole_ms},
            message_tables::{MessageTables, StoredMessage},
            poll::POLL_INTERVAL,
        },
        membership::ServiceId,
    },
    key::Key,
    node::NodeBuilder,
    wiring::StartError,
    world::Machine,
};

/// The longest chain of messages that cause each other without an advance of the clock. A longer chain counts as an endless loop.
const GENERATIONS_MAX: usize = 10_000;

/// One real node on a [`MemoryStore`] whose clock moves only when the test says so. See the [guide](crate::guide::durable_actors#tests).
///
/// Timers, retries, idempotency keys and [`Context::now`](crate::durable_actors::Context::now) follow that clock. tokio's is not affected.
#[derive(Debug)]
pub struct DurableTest {
    cluster: Cluster,
    store: MemoryStore,
    /// The number of failures of each message at the test's last check. The node may run a message before the test has seen it.
    failures: Mutex<BTreeMap<MessageId, u32>>,
}

/// A message or a timer of a [`DurableTest`] has failed. It is still pending, and the clock stays at the time of the failure.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a message or a timer of {actor} {id} has failed: {error}")]
#[non_exhaustive]
pub struct DeliveryFailure {
    /// The name of the receiver's type.
    pub actor: &'static str,
    /// The receiver's id as JSON.
    pub id: String,
    /// The start of the handler's error.
    pub error: String,
}

impl DurableTest {
    /// Starts the node with its clock at `time`. `setup` adds the types and their resources, as in
    /// `|node, store| node.durable::<Account>(store)`.
    ///
    /// # Errors
    /// The node did not start.
    ///
    /// # Panics
    /// `setup` has not used the store that it gets.
    pub async fn start(
        time: SystemTime,
        setup: impl Fn(NodeBuilder, MemoryStore) -> NodeBuilder + Send + Sync + 'static,
    ) -> Result<Self, StartError> {
        let store = MemoryStore::default();
        store.set_clock_ms(unix_ms(time));
        let shared = store.clone();
        let cluster = Cluster::start(1, move |_, node| setup(node, shared.clone())).await?;
        assert!(store.clones() > 2, "give the durable types the store that `setup` gets, which has the test's clock");
        Ok(Self { cluster, store, failures: Mutex::default() })
    }

    /// Returns the node's client.
    #[must_use]
    pub fn client(&self) -> Client {
        self.cluster.client(0)
    }

    /// Returns the time of the store's clock.
    #[must_use]
    pub fn now(&self) -> SystemTime {
        time_of(self.store.clock_ms())
    }

    /// Sends a message as a transaction would, and then [runs what is due](Self::run_due).
    ///
    /// # Errors
    /// See [`DeliveryFailure`].
    pub async fn send(&self, message: &PreparedMessage) -> Result<(), DeliveryFailure> {
        let (row, _) = message.to_row(random_id(&Machine::default()));
        let now_ms = self.store.clock_ms();
        self.store.with_messages(|tables| tables.append(&row, now_ms));
        self.run_due().await
    }

    /// Lets `duration` pass. The clock stops at each due time on the way, until all that is due then has run.
    ///
    /// # Errors
    /// See [`DeliveryFailure`]. Advance again for its retry.
    pub async fn advance(&self, duration: Duration) -> Result<(), DeliveryFailure> {
        let end_ms = self.store.clock_ms().saturating_add(whole_ms(duration));
        self.run_due().await?;
        while self.store.clock_ms() < end_ms {
            let next_ms = self.store.with_messages(|tables| tables.heads().map(|(_, row)| due_ms(row)).min());
            self.store.set_clock_ms(next_ms.unwrap_or(end_ms).clamp(self.store.clock_ms(), end_ms));
            self.run_due().await?;
        }
        Ok(())
    }

    /// Sets the clock in one step, as after an outage, and then [runs what is due](Self::run_due).
    ///
    /// # Errors
    /// See [`DeliveryFailure`].
    pub async fn set_time(&self, time: SystemTime) -> Result<(), DeliveryFailure> {
        self.store.set_clock_ms(unix_ms(time));
        self.run_due().await
    }

    /// Waits until the due messages and timers have run, and those that they cause.
    ///
    /// # Errors
    /// See [`DeliveryFailure`]. The others have run all the same.
    pub async fn run_due(&self) -> Result<(), DeliveryFailure> {
        for generation in 0.. {
            let now_ms = self.store.clock_ms();
            let due = self.store.with_messages(|tables| due_messages(tables, now_ms));
            let Some((first, _)) = due.first() else { break };
            if generation == GENERATIONS_MAX {
                return Err(failure(first, "messages or timers keep causing others that are due at once"));
            }
            for (queue, _) in &due {
                self.wake(queue)?;
            }
            for (_, message) in due {
                self.until_handled(message, now_ms).await;
            }
        }
        self.store.with_messages(|tables| self.new_failure(tables)).map_or(Ok(()), Err)
    }

    /// Stops the node and starts it again, as a deployment does. It gets a new client.
    ///
    /// # Errors
    /// It did not start.
    pub async fn restart(&mut self) -> Result<(), StartError> {
        self.cluster.restart(0).await
    }

    fn wake(&self, queue: &QueueId) -> Result<(), DeliveryFailure> {
        let client = self.client();
        let service = ServiceId { name: format!("actor/{}", queue.actor), version: 1 };
        let group = Group::new(client.view(), &service);
        if group.participants.is_empty() {
            return Err(failure(queue, "the test's node does not host the type"));
        }
        client.wake_receivers(&group, &service, &queue.name, Key::escape(&queue.id));
        Ok(())
    }

    async fn until_handled(&self, message: MessageId, now_ms: u64) {
        let mut changes = self.store.changes();
        while self.store.with_messages(|tables| tables.row(message).is_some_and(|row| due_ms(row) <= now_ms)) {
            // A discard is no change that the store reports.
            let _ = timeout(POLL_INTERVAL, changes.changed()).await;
        }
    }

    fn new_failure(&self, tables: &MessageTables) -> Option<DeliveryFailure> {
        let counts = tables.failing().map(|(_, row)| (row.id, row.failures)).collect();
        let known = std::mem::replace(&mut *self.failures.lock().expect("no panic under this lock"), counts);
        let (queue, row) = tables.failing().find(|(_, row)| known.get(&row.id) != Some(&row.failures))?;
        Some(failure(queue, row.error.as_deref().unwrap_or_default()))
    }
}

fn due_messages(tables: &MessageTables, now_ms: u64) -> Vec<(QueueId, MessageId)> {
    tables.heads().filter(|(_, row)| due_ms(row) <= now_ms).map(|(queue, row)| (queue.clone(), row.id)).collect()
}

/// A host postpones a row while it makes a [recorded attempt](crate::core::app::attempts) of it.
fn due_ms(row: &StoredMessage) -> u64 {
    if unended(row) > 0 { 0 } else { row.due_ms }
}

fn failure(queue: &QueueId, error: &str) -> DeliveryFailure {
    DeliveryFailure { actor: queue.actor, id: queue.id.clone(), error: error.to_owned() }
}
