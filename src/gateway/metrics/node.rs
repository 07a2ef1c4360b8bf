//! The node and cluster metrics that are sampled at each scrape.

use std::fmt;

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
};

use crate::{
    api::state_name,
    client::Measured,
    core::{router::Nature, updater::Backlog},
    key::NodeName,
    net::Link,
    provider::UpdateReason,
    runtime::counts::{Fetches, Source},
};

/// One sample of the node's state.
#[derive(Debug)]
pub(super) struct Snapshot {
    pub(super) node: Measured,
    pub(super) stuck_threads: u64,
}

/// A metric's name, help text and getter.
type Metric = (&'static str, &'static str, fn(&Snapshot) -> Values);

/// A metric's samples, by the value of its only label. `label` is empty if it has none.
struct Values {
    label: &'static str,
    values: Vec<(String, f64)>,
}

fn one(value: usize) -> Values {
    exactly(value as f64)
}

fn exactly(value: f64) -> Values {
    Values { label: "", values: vec![(String::new(), value)] }
}

fn by<N: Into<String>>(label: &'static str, values: impl IntoIterator<Item = (N, f64)>) -> Values {
    Values { label, values: values.into_iter().map(|(name, value)| (name.into(), value)).collect() }
}

/// Cluster-wide gauges, as this node sees them.
const CLUSTER: &[Metric] = &[
    ("keys", "Known keys", |now| one(now.node.status.keys)),
    ("under_replicated", "Keys with fewer live replicas than configured", |now| one(now.node.status.under_replicated)),
    ("stale", "Keys of which a live node has an older version than another one", |now| one(now.node.status.stale)),
    ("hot_keys", "Keys that are requested so often that more nodes should keep them", |now| one(now.node.status.hot)),
    ("fetching", "Fetches in progress", |now| one(now.node.status.fetching)),
    ("repairs_paused", "1 while repairs are suspended because too many members were lost at once", |now| {
        one(now.node.status.repairs_paused.is_some().into())
    }),
    ("members", "Members by state", |now| {
        let count = |state| now.node.members.iter().filter(|member| state_name(member.state) == state).count() as f64;
        by("state", ["joining", "serving", "leaving", "draining", "left", "dead"].map(|state| (state, count(state))))
    }),
];

/// This node's gauges.
const NODE: &[Metric] = &[
    ("converged", "1 if this node knows all that the others have published and has nothing to do", |now| {
        one(now.node.status.converged.into())
    }),
    ("registry_lag", "Changes of other nodes' ledgers that are announced and not known here", |now| {
        exactly(now.node.lag as f64)
    }),
    (
        "waiting_for",
        "Conditions that the node waits for and only an operator can bring about; status names them",
        |now| one(now.node.status.waiting_for.len()),
    ),
    ("scanning", "1 while the node still reads its disk after a start", |now| {
        one(now.node.status.scanning.is_some().into())
    }),
    ("repairs", "Replicas that this node restores or moves here", |now| {
        let (waiting, running) = (now.node.status.repairs_waiting, now.node.status.repairs_running);
        by("state", [("waiting", waiting as f64), ("running", running as f64)])
    }),
    ("updates", "Keys that wait for an updater, and keys that have one", |now| of_work(now, |work| work.keys as f64)),
    ("updates_oldest_seconds", "Time since the oldest of these updates was requested", |now| {
        of_work(now, |work| work.oldest.as_secs_f64())
    }),
    ("damaged", "Copies of this node that are damaged, until they are made anew", |now| one(now.node.status.damaged)),
    ("full", "1 if this node takes no new keys because its disk is full", |now| one(now.node.status.full.into())),
    ("disk_used_bytes", "Space on the disk that is in use; 0 if the provider does not report it", |now| {
        exactly(now.node.status.disk.map_or(0, |disk| disk.used) as f64)
    }),
    ("disk_total_bytes", "Space on the disk, in use or not", |now| {
        exactly(now.node.status.disk.map_or(0, |disk| disk.total) as f64)
    }),
    ("seeds", "Configured seeds by whether they answer", |now| {
        let count = |answers| now.node.status.seeds.iter().filter(|seed| seed.answers == answers).count() as f64;
        by("state", [("answering", count(true)), ("silent", count(false))])
    }),
    ("clocks_apart", "Members whose wall clock is more than a minute from this node's", |now| {
        one(now.node.status.clocks_apart.len())
    }),
    ("settings_differ", "Settings that other members have with other values, although all have to share them", |now| {
        one(now.node.status.settings_differ.len())
    }),
    ("observers", "Observers that follow this node's view", |now| one(now.node.status.observers)),
    ("hedge_after_seconds", "Time that a request waits for one holder before it asks a second one as well", |now| {
        exactly(now.node.status.hedge_after_ms as f64 / 1_000.0)
    }),
    ("peers_avoided", "Peers that did not answer the last requests of this node, which tries them last", |now| {
        one(now.node.status.avoided.len())
    }),
    ("peer_connections", "Connections to other members", |now| one(now.node.status.connections)),
    ("peer_round_trip_seconds", "Round-trip time to each connected peer", |now| {
        of_links(now, |link| link.round_trip.as_secs_f64())
    }),
    ("actor_requests", "Requests that wait in the mailbox of each actor", |now| {
        by("actor", now.node.actors.iter().map(|actor| (actor.name, actor.waiting as f64)))
    }),
    ("stuck_threads", "Runtime threads that do not yield; the process ends when one does not for too long", |now| {
        exactly(now.stuck_threads as f64)
    }),
    ("build_info", "The version of the program", |_| by("version", [(env!("CARGO_PKG_VERSION"), 1.0)])),
];

/// This node's counters. The encoder appends `_total`.
const COUNTERS: &[Metric] = &[
    ("events", "What happened at this node since its start, by kind; a failure counts each time", |now| {
        by("event", now.node.events.iter().map(|(event, count)| (*event, *count as f64)))
    }),
    (
        "attempts",
        "Nodes that requests asked: the first one, a second one because that was slow (hedge), another one because \
                  that had failed (failover), or the same one again (retry)",
        |now| by("reason", now.node.attempts.iter().map(|(nature, count)| (nature_name(*nature), *count as f64))),
    ),
    ("origin_fetches", "Fetches from origins that have ended, by the prefix of the keys if it has limits", |now| {
        of_origins(now, |fetches| fetches.ended)
    }),
    (
        "validations",
        "Checks of a copy against its origin, by result: unchanged, changed, or the reason for a failure",
        |now| by("result", now.node.validations.iter().map(|(result, count)| (*result, *count as f64))),
    ),
    ("origin_errors", "Fetches from origins that failed", |now| of_origins(now, |fetches| fetches.failed)),
    ("origin_received_bytes", "Data that came from origins", |now| of_origins(now, |fetches| fetches.bytes)),
    ("copies", "Copies from other nodes that have ended, by the reason for them", |now| {
        of_copies(now, |copies| copies.ended)
    }),
    ("copy_errors", "Copies from other nodes that failed", |now| of_copies(now, |copies| copies.failed)),
    ("copied_bytes", "Data that was copied from other nodes", |now| of_copies(now, |copies| copies.bytes)),
    ("damage_found", "Copies of this node that were found damaged", |now| exactly(now.node.status.damage_found as f64)),
    ("checked_bytes", "Data that this node has read to find damage", |now| {
        exactly(now.node.status.checked_bytes as f64)
    }),
    ("gossip_messages", "Gossip messages sent", |now| exactly(now.node.status.gossip_messages as f64)),
    ("gossip_sent_bytes", "Bytes of gossip messages sent", |now| exactly(now.node.status.gossip_bytes as f64)),
    ("peer_sent_packets", "Packets sent to each connected peer", |now| of_links(now, |link| link.packets_sent as f64)),
    ("peer_lost_packets", "Of these, the ones that were lost", |now| of_links(now, |link| link.packets_lost as f64)),
    ("peer_sent_batches", "Batches in which the kernel got these packets", |now| {
        of_links(now, |link| link.batches_sent as f64)
    }),
    ("peer_sent_bytes", "Bytes sent to each connected peer", |now| of_links(now, |link| link.bytes_sent as f64)),
    ("peer_received_bytes", "Bytes received from each connected peer", |now| {
        of_links(now, |link| link.bytes_received as f64)
    }),
    ("actor_restarts", "Actors that failed and were started again", |now| {
        by("actor", now.node.actors.iter().map(|actor| (actor.name, actor.restarts as f64)))
    }),
];

fn of_work(now: &Snapshot, read: fn(&Backlog) -> f64) -> Values {
    let [waiting, running] = &now.node.updates;
    by("state", [("waiting", read(waiting)), ("running", read(running))])
}

fn of_links(now: &Snapshot, read: fn(&Link) -> f64) -> Values {
    by("peer", now.node.links.iter().map(|(peer, link): (&NodeName, _)| (peer.as_str(), read(link))))
}

fn of_origins(now: &Snapshot, read: fn(&Fetches) -> u64) -> Values {
    by(
        "origin",
        now.node.fetches.iter().filter_map(|(source, fetches)| match source {
            Source::Origin(name) => Some((name.as_str(), read(fetches) as f64)),
            Source::Peers(_) => None,
        }),
    )
}

fn of_copies(now: &Snapshot, read: fn(&Fetches) -> u64) -> Values {
    by(
        "reason",
        now.node.fetches.iter().filter_map(|(source, fetches)| match source {
            Source::Origin(_) => None,
            Source::Peers(reason) => Some((reason_name(*reason), read(fetches) as f64)),
        }),
    )
}

fn nature_name(nature: Nature) -> &'static str {
    match nature {
        Nature::First => "first",
        Nature::Hedge => "hedge",
        Nature::Failover => "failover",
        Nature::Retry => "retry",
    }
}

fn reason_name(reason: UpdateReason) -> &'static str {
    match reason {
        UpdateReason::Request => "request",
        UpdateReason::Repair => "repair",
        UpdateReason::Refresh => "refresh",
        UpdateReason::Rebalance => "rebalance",
    }
}

/// Returns the label of a metric, even if it has no samples at the moment.
#[cfg(all(test, feature = "git"))]
pub(super) fn label_of(name: &str, snapshot: &Snapshot) -> Option<&'static str> {
    let (_, _, read) = [CLUSTER, NODE, COUNTERS].into_iter().flatten().find(|metric| metric.0 == name)?;
    Some(read(snapshot).label).filter(|label| !label.is_empty())
}

/// Encodes a snapshot.
#[derive(Debug)]
pub(super) struct NodeCollector(pub(super) Snapshot);

impl Collector for NodeCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (name, help, read) in CLUSTER {
            let help =
                format!("{help}. About the cluster: each node reports the same, so take the maximum, not the sum.");
            write(&mut encoder, name, &help, MetricType::Gauge, &read(&self.0))?;
        }
        for (name, help, read) in NODE {
            write(&mut encoder, name, &format!("{help}."), MetricType::Gauge, &read(&self.0))?;
        }
        for (name, help, read) in COUNTERS {
            write(&mut encoder, name, &format!("{help}."), MetricType::Counter, &read(&self.0))?;
        }
        for measure in &self.0.node.provider {
            let kind = if measure.is_total { MetricType::Counter } else { MetricType::Gauge };
            write(&mut encoder, measure.name, &format!("{}.", measure.help), kind, &exactly(measure.value as f64))?;
        }
        Ok(())
    }
}

fn write(encoder: &mut DescriptorEncoder<'_>, name: &str, help: &str, kind: MetricType, read: &Values) -> fmt::Result {
    let mut metric = encoder.encode_descriptor(name, help, None, kind)?;
    for (name, value) in &read.values {
        let number: &dyn EncodeMetric = match kind {
            MetricType::Counter => &ConstCounter::new(*value as u64),
            // Write integers without a decimal point.
            _ if value.fract() == 0.0 => &ConstGauge::new(*value as i64),
            _ => &ConstGauge::new(*value),
        };
        if read.label.is_empty() {
            return number.encode(metric);
        }
        number.encode(metric.encode_family(&[(read.label, name.as_str())])?)?;
    }
    Ok(())
}
