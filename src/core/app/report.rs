//! What one node reports about its caches and actor types (pure).
//!
//! These are wire types in CBOR. Each has a default, so a later release can add fields.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{core::served::Latencies, key::NodeName};

/// How many of a type's longest queues a report lists.
pub(crate) const QUEUES_LISTED: usize = 3;

/// All caches and actor types of one node.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct AppReport {
    pub(crate) caches: Vec<CacheReport>,
    pub(crate) actors: Vec<ActorReport>,
}

/// One cache. Its counters are those of [`CacheUsage`](super::CacheUsage).
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct CacheReport {
    pub(crate) name: String,
    pub(crate) version: u16,
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
    pub(crate) max_bytes: u64,
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    pub(crate) stale_reads: u64,
    pub(crate) loads: u64,
    pub(crate) load_errors: u64,
    pub(crate) evictions: u64,
    pub(crate) invalidations: u64,
    pub(crate) load_error: Option<Incident>,
    pub(crate) oldest_load: Option<Waiting>,
}

/// One actor type. Counters start with the node.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ActorReport {
    pub(crate) name: String,
    pub(crate) version: u16,
    /// The actors in memory.
    pub(crate) instances: u64,
    /// Of all calls, messages and timers that have ended.
    pub(crate) latencies: Latencies,
    pub(crate) latency_sum: Duration,
    pub(crate) recent_latencies: Latencies,
    pub(crate) errors: u64,
    pub(crate) error: Option<Incident>,
    /// The latest key actor that did not start.
    pub(crate) start_error: Option<Incident>,
    /// The sum of all queues.
    pub(crate) queued: u64,
    /// The longest first.
    pub(crate) longest_queues: Vec<Queue>,
    pub(crate) oldest_handler: Option<Waiting>,
    pub(crate) blocked_handlers: u64,
    /// The states that this node has lost.
    pub(crate) losses: u64,
    pub(crate) loss: Option<Incident>,
    /// The other hosts that have died with actors. Each survivor counts them.
    pub(crate) dead_hosts: u64,
    /// The latest of those, and how long ago that was.
    pub(crate) dead_host: Option<(NodeName, Duration)>,
    pub(crate) durable: Option<DurableReport>,
}

/// What only a durable type has.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct DurableReport {
    pub(crate) saves: u64,
    pub(crate) conflicts: u64,
    /// The loads and saves that have failed for other reasons.
    pub(crate) store_errors: u64,
    pub(crate) store_error: Option<Incident>,
    /// Set while the store as a whole fails.
    pub(crate) outage: Option<Outage>,
    /// The message or timer that has been due for longest, including those that wait for a retry.
    pub(crate) oldest_due: Option<Waiting>,
    /// The limit on the handlers of messages and timers, while that many run.
    pub(crate) used_up_permits: Option<usize>,
    /// Set while the due messages cannot be read. Its time is that of the first failure.
    pub(crate) failing_poll: Option<Incident>,
    pub(crate) stuck_messages: u64,
    /// The oldest of those.
    pub(crate) stuck: Option<StuckMessage>,
    /// The messages and timers whose last attempt has ended with its process.
    pub(crate) suspects: u64,
    /// The one that has had most such attempts.
    pub(crate) suspect: Option<StuckMessage>,
    /// The other types that have overdue work in this one's store, but no host. Each has the age of some of that.
    pub(crate) unhosted: Vec<(String, Duration)>,
    pub(crate) watched_actors: u64,
    /// The streams of all nodes that watch those.
    pub(crate) watchers: u64,
    pub(crate) second_cluster: Option<SecondCluster>,
    pub(crate) old_snapshot: Option<OldSnapshot>,
    /// Set if the type has summaries.
    pub(crate) summaries: Option<SummaryReport>,
}

/// The summaries of one type.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SummaryReport {
    /// Whether the store is of a kind that has none.
    pub(crate) is_unsupported: bool,
    /// What keeps the store from having their columns or their view.
    pub(crate) obstacle: Option<String>,
    /// The actors without a current one. Only one host counts them.
    pub(crate) missing: u64,
    /// The latest one that could not be stored.
    pub(crate) refusal: Option<Incident>,
}

/// Another cluster that hosts the same type on the same store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SecondCluster {
    pub(crate) name: Option<String>,
    /// One of its hosts.
    pub(crate) node: String,
    /// Whether the reporting node has declared that.
    pub(crate) is_intended: bool,
    /// Whether it keeps the reporting node from hosting. The report then names no host of that cluster.
    pub(crate) is_senior: bool,
}

/// A transaction that keeps the store's database from removing dead rows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct OldSnapshot {
    pub(crate) holder: Option<String>,
    pub(crate) age: Duration,
    pub(crate) dead_rows: u64,
}

/// The latest failure of some kind.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Incident {
    pub(crate) ago: Duration,
    /// Whether nothing of its kind has succeeded since.
    pub(crate) is_current: bool,
    pub(crate) id: Option<String>,
    pub(crate) error: Option<String>,
}

/// Work for one actor or key that has not ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Waiting {
    pub(crate) age: Duration,
    pub(crate) id: Option<String>,
}

/// The calls and messages that wait for one actor.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Queue {
    pub(crate) id: Option<String>,
    pub(crate) length: u64,
    /// How long the last call has waited in it.
    pub(crate) wait: Duration,
    /// Whether a blocked handler is the cause.
    pub(crate) is_blocked: bool,
}

/// Why a store fails its checks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Outage {
    pub(crate) error: Option<String>,
    /// Whether the error is about a row of the application, and may quote it.
    pub(crate) is_private: bool,
}

/// A message or a timer that keeps failing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StuckMessage {
    pub(crate) age: Duration,
    pub(crate) failures: u32,
    /// How many of the latest ones have ended with their process.
    pub(crate) unended: u32,
    pub(crate) message_id: Option<String>,
    /// Its receiver.
    pub(crate) id: Option<String>,
    pub(crate) error: Option<String>,
}

impl AppReport {
    /// Removes the application's data: ids, keys, and the errors that may quote them.
    pub(crate) fn redact(&mut self) {
        for cache in &mut self.caches {
            cache.load_error.iter_mut().for_each(Incident::redact);
            cache.oldest_load.iter_mut().for_each(Waiting::redact);
        }
        for actor in &mut self.actors {
            actor.error.iter_mut().chain(&mut actor.start_error).chain(&mut actor.loss).for_each(Incident::redact);
            actor.oldest_handler.iter_mut().for_each(Waiting::redact);
            for queue in &mut actor.longest_queues {
                queue.id = None;
            }
            actor.durable.iter_mut().for_each(DurableReport::redact);
        }
    }
}

impl DurableReport {
    /// Returns how late the latest message is, or may be if none can be read.
    pub(crate) fn lateness(&self) -> Option<Duration> {
        let known = self.oldest_due.as_ref().map(|due| due.age);
        known.max(self.failing_poll.as_ref().map(|poll| poll.ago))
    }

    fn redact(&mut self) {
        self.store_error.iter_mut().chain(&mut self.failing_poll).for_each(Incident::redact);
        self.oldest_due.iter_mut().for_each(Waiting::redact);
        self.summaries.iter_mut().flat_map(|summaries| &mut summaries.refusal).for_each(Incident::redact);
        if let Some(outage) = self.outage.as_mut().filter(|outage| outage.is_private) {
            outage.error = None;
        }
        if let Some(snapshot) = &mut self.old_snapshot {
            snapshot.holder = None;
        }
        for stuck in self.stuck.iter_mut().chain(&mut self.suspect) {
            *stuck = StuckMessage { message_id: None, id: None, error: None, ..*stuck };
        }
    }
}

impl Incident {
    fn redact(&mut self) {
        self.id = None;
        self.error = None;
    }
}

impl Waiting {
    fn redact(&mut self) {
        self.id = None;
    }
}
