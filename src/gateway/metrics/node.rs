//! The node and cluster metrics that are sampled at each scrape.

use std::fmt;

use prometheus_client::{collector::Collector, encoding::DescriptorEncoder, metrics::MetricType};

use super::{
    app,
    samples::{Values, write},
};
use crate::{
    api::state_name,
    client::Measured,
    core::{
        membership::is_origin_setting,
        router::Nature,
        updater::{Backlog, LaneStatus},
        usage::Counts,
    },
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

fn one(value: usize) -> Values {
    exactly(value as f64)
}

fn exactly(value: f64) -> Values {
    Values { labels: Vec::new(), values: vec![(Vec::new(), value)] }
}

fn by<N: Into<String>>(label: &'static str, values: impl IntoIterator<Item = (N, f64)>) -> Values {
    Values { labels: vec![label], values: values.into_iter().map(|(name, value)| (vec![name.into()], value)).collect() }
}

/// Cluster-wide gauges, as this node sees them.
const CLUSTER: &[Metric] = &[
    ("keys", "Known keys", |now| one(now.node.status.keys)),
    ("under_replicated", "Keys with fewer live replicas than configured", |now| one(now.node.status.under_replicated)),
    ("stale", "Keys with an outdated replica on a live node", |now| one(now.node.status.stale)),
    ("hot_keys", "Keys that get extra replicas because of their request rate", |now| one(now.node.status.hot)),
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
    ("converged", "1 if this node has caught up with its peers and has no pending work", |now| {
        one(now.node.status.converged.into())
    }),
    ("ready", "1 if this node has become ready, and is neither draining nor stopping", |now| {
        one(now.node.is_ready.into())
    }),
    ("certificate_expiry_timestamp_seconds", "When the next certificate of each kind expires, in Unix time", |now| {
        by("kind", now.node.certificates.iter().map(|(kind, time)| (kind.label(), *time as f64)))
    }),
    ("registry_lag", "Announced changes to peers' ledgers that this node has not received", |now| {
        exactly(now.node.lag as f64)
    }),
    ("waiting_for", "Conditions that need an operator; status lists them", |now| {
        one(now.node.status.waiting_for.len())
    }),
    ("scanning", "1 during the disk scan at startup", |now| one(now.node.status.scanning.is_some().into())),
    ("repairs", "Replicas being restored or moved to this node", |now| {
        let waiting = now.node.status.repairs_waiting;
        let running = now.node.status.repairs_running;
        by("state", [("waiting", waiting as f64), ("running", running as f64)])
    }),
    ("updates", "Queued and running updates", |now| of_work(now, |work| work.keys as f64)),
    ("lane_slots", "Updates that each lane can run at once", |now| of_lanes(now, |lane| lane.slots as f64)),
    ("lane_running", "Updates that hold a slot", |now| of_lanes(now, |lane| lane.running as f64)),
    ("lane_queued", "Updates that wait for a slot or an origin limit", |now| of_lanes(now, |lane| lane.queued as f64)),
    ("updates_oldest_seconds", "Age of the oldest queued or running update", |now| {
        of_work(now, |work| work.oldest.as_secs_f64())
    }),
    (
        "awaiting_repair",
        "Under-replicated keys, except absent pins and unpinned keys without space or need here",
        |now| one(now.node.awaiting_repair),
    ),
    ("degraded", "1 if this node cannot write to its disk or reach etcd", |now| one(now.node.is_degraded.into())),
    ("peers_unreachable", "Live members that this node has no connection to, up to 16", |now| {
        one(now.node.unreachable)
    }),
    ("keys_too_large", "Keys of the last 15 minutes that exceed this node's capacity", |now| one(now.node.too_large)),
    ("pending_fetches", "Repositories whose mirrors lack what this node has served from the origin", |now| {
        one(now.node.status.pending_fetches)
    }),
    ("origin_problems", "Origins that this node has a problem with, by kind", |now| {
        let own = now.node.status.origin_problems.iter().filter(|problem| problem.node == now.node.status.node);
        let count = |kind: &str| own.clone().filter(|problem| problem.kind.to_string() == kind).count() as f64;
        by("kind", ["denied", "vanished", "unreachable", "unavailable"].map(|kind| (kind, count(kind))))
    }),
    ("source_origin_problems", "Current problems with the origins of each source, including rate limits", |now| {
        let problems = |source: &String| now.node.origin_problems.get(source).copied().unwrap_or(0) as f64;
        by("source", now.node.usage.keys().map(|source| (source, problems(source))))
    }),
    ("damaged", "Corrupt local copies that await repair", |now| one(now.node.status.damaged)),
    ("full", "1 if this node accepts no new keys because its disk is full", |now| one(now.node.status.full.into())),
    ("disk_used_bytes", "Used disk space; 0 if the provider does not report it", |now| {
        exactly(now.node.status.disk.map_or(0, |disk| disk.used) as f64)
    }),
    ("retention_seconds", "How long unused keys stay before they are evicted; 0 while none are", |now| {
        exactly(now.node.retention.unwrap_or_default().as_secs_f64())
    }),
    ("disk_total_bytes", "Disk capacity", |now| exactly(now.node.status.disk.map_or(0, |disk| disk.total) as f64)),
    ("seeds", "Seeds other than this node: reachable (answering) or unreachable (silent)", |now| {
        let others = now.node.status.seeds.iter().filter(|seed| !seed.is_self());
        let count = |answers| others.clone().filter(|seed| seed.answers == answers).count() as f64;
        by("state", [("answering", count(true)), ("silent", count(false))])
    }),
    ("clocks_apart", "Members with a clock skew of more than a minute", |now| one(now.node.status.clocks_apart.len())),
    ("settings_differ", "Cluster-wide settings on which another member disagrees", |now| {
        one(now.node.status.settings_differ.iter().filter(|one| !is_origin_setting(&one.setting)).count())
    }),
    ("observers", "Observers that follow this node's view", |now| one(now.node.status.observers)),
    ("hedge_after_seconds", "Delay before a request is hedged to a second holder", |now| {
        exactly(now.node.status.hedge_after_ms as f64 / 1_000.0)
    }),
    ("peers_avoided", "Peers with an open circuit breaker, which are tried last", |now| {
        one(now.node.status.avoided.len())
    }),
    ("peer_connections", "Connections to other members", |now| one(now.node.status.connections)),
    ("peer_round_trip_seconds", "Round-trip time to each connected peer", |now| {
        of_links(now, |link| link.round_trip.as_secs_f64())
    }),
    ("actor_requests", "Queued requests in each actor's mailbox", |now| {
        by("actor", now.node.actors.iter().map(|actor| (actor.name, actor.waiting as f64)))
    }),
    ("stuck_threads", "Blocked runtime threads; the process exits if one stays blocked", |now| {
        exactly(now.stuck_threads as f64)
    }),
    ("build_info", "Always 1, labeled with the program's version", |_| {
        by("version", [(env!("CARGO_PKG_VERSION"), 1.0)])
    }),
];

/// This node's counters. The encoder appends `_total`.
const COUNTERS: &[Metric] = &[
    ("events", "Events on this node, by kind, including repeated failures", |now| {
        by("event", now.node.events.iter().map(|(event, count)| (*event, *count as f64)))
    }),
    ("keys_not_handed_off", "Keys of which this node's shutdown leaves no copy on a node that stays", |now| {
        exactly(now.node.keys_not_handed_off as f64)
    }),
    ("attempts", "Attempts to reach a holder, by reason: first, hedge, failover or retry", |now| {
        by("reason", now.node.attempts.iter().map(|(nature, count)| (nature_name(*nature), *count as f64)))
    }),
    ("origin_fetches", "Finished origin fetches, by key prefix if that has origin limits", |now| {
        of_origins(now, |fetches| fetches.ended)
    }),
    (
        "validations",
        "Checks of a copy against its origin, by result: unchanged, changed, or the reason for a failure",
        |now| by("result", now.node.validations.iter().map(|(result, count)| (*result, *count as f64))),
    ),
    (
        "fallbacks",
        "Responses of mirrors in place of the origin's current one, by kind: equal, variant, earlier or steered",
        |now| by("kind", now.node.fallbacks.iter().map(|(kind, count)| (*kind, *count as f64))),
    ),
    ("source_requests", "Authorized client requests, by source: git, files or a mirror", |now| {
        of_sources(now, |counts| counts.requests)
    }),
    ("source_hits", "Successful requests for a key that the cluster held", |now| of_sources(now, |counts| counts.hits)),
    ("source_misses", "Successful requests that waited for a fetch", |now| of_sources(now, |counts| counts.misses)),
    ("source_errors", "Requests that failed with 5xx", |now| of_sources(now, |counts| counts.errors)),
    ("source_slow", "Successful requests whose response began after more than 2 s", |now| {
        by(
            "source",
            now.node.usage.keys().map(|source| (source, now.node.slow.get(source).copied().unwrap_or(0) as f64)),
        )
    }),
    ("source_served_bytes", "Body bytes of successful responses", |now| of_sources(now, |counts| counts.served_bytes)),
    ("source_fetched_bytes", "Bytes received from origins", |now| of_sources(now, |counts| counts.fetched_bytes)),
    ("mirror_requests", "Client requests, by mirror", |now| of_mirrors(now, |counts| counts.requests)),
    ("mirror_misses", "Client requests that waited for a fetch, by mirror", |now| {
        of_mirrors(now, |counts| counts.misses)
    }),
    ("mirror_errors", "Client requests that failed with 5xx, by mirror", |now| of_mirrors(now, |counts| counts.errors)),
    ("lane_started", "Updates that each lane has started", |now| of_lanes(now, |lane| lane.started as f64)),
    ("lane_queued_seconds", "Time that started updates had spent queued", |now| {
        of_lanes(now, |lane| lane.queued_ms as f64 / 1_000.0)
    }),
    ("origin_errors", "Failed origin fetches", |now| of_origins(now, |fetches| fetches.failed)),
    ("origin_received_bytes", "Bytes received from origins", |now| of_origins(now, |fetches| fetches.bytes)),
    ("copies", "Finished copies from peers, by reason", |now| of_copies(now, |copies| copies.ended)),
    ("copy_errors", "Failed copies from peers", |now| of_copies(now, |copies| copies.failed)),
    ("copied_bytes", "Bytes copied from peers", |now| of_copies(now, |copies| copies.bytes)),
    ("damage_found", "Local copies that were found corrupt", |now| exactly(now.node.status.damage_found as f64)),
    ("vanished_keys", "Local copies that disappeared from the data folder", |now| exactly(now.node.vanished as f64)),
    ("checked_bytes", "Bytes verified by scrubbing", |now| exactly(now.node.status.checked_bytes as f64)),
    ("gossip_messages", "Gossip messages sent", |now| exactly(now.node.status.gossip_messages as f64)),
    ("gossip_sent_bytes", "Bytes of gossip messages sent", |now| exactly(now.node.status.gossip_bytes as f64)),
    ("peer_sent_packets", "Packets sent to each connected peer", |now| of_links(now, |link| link.packets_sent as f64)),
    ("peer_lost_packets", "Packets lost on the way to each connected peer", |now| {
        of_links(now, |link| link.packets_lost as f64)
    }),
    ("peer_sent_batches", "Packet batches passed to the kernel for each connected peer", |now| {
        of_links(now, |link| link.batches_sent as f64)
    }),
    ("peer_sent_bytes", "Bytes sent to each connected peer", |now| of_links(now, |link| link.bytes_sent as f64)),
    ("peer_received_bytes", "Bytes received from each connected peer", |now| {
        of_links(now, |link| link.bytes_received as f64)
    }),
    (
        "zone_received_bytes",
        "Bytes of data received from peers, by zone pair and kind (read or copy); needs --zone",
        of_zones,
    ),
    ("actor_state_losses", "Times that actors lost their state; the log has the reasons", |now| {
        one(now.node.actor_state_losses as usize)
    }),
    ("actor_idle_stops", "Key actors with state that stopped because they were idle", |now| {
        exactly(now.node.actor_idle_stops as f64)
    }),
    ("actor_messages_dropped", "Messages that were in a key actor's mailbox when it stopped", |now| {
        exactly(now.node.actor_messages_dropped as f64)
    }),
    ("actor_restarts", "Restarts of failed actors", |now| {
        by("actor", now.node.actors.iter().map(|actor| (actor.name, actor.restarts as f64)))
    }),
];

fn of_work(now: &Snapshot, read: fn(&Backlog) -> f64) -> Values {
    let [waiting, running] = &now.node.updates;
    by("state", [("waiting", read(waiting)), ("running", read(running))])
}

fn of_lanes(now: &Snapshot, read: fn(&LaneStatus) -> f64) -> Values {
    by("lane", now.node.status.lanes.iter().map(|lane| (lane.lane.to_string(), read(lane))))
}

fn of_links(now: &Snapshot, read: fn(&Link) -> f64) -> Values {
    by("peer", now.node.links.iter().map(|(peer, link): (&NodeName, _)| (peer.as_str(), read(link))))
}

fn of_zones(now: &Snapshot) -> Values {
    let values = now.node.zone_bytes.iter().map(|(flow, bytes)| {
        let from = flow.from.clone().map(String::from).unwrap_or_default();
        (vec![from, flow.to.to_string(), flow.kind.to_owned()], *bytes as f64)
    });
    Values { labels: vec!["from_zone", "to_zone", "kind"], values: values.collect() }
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

fn of_sources(now: &Snapshot, read: fn(&Counts) -> u64) -> Values {
    by("source", now.node.usage.iter().map(|(source, counts)| (source, read(counts) as f64)))
}

fn of_mirrors(now: &Snapshot, read: fn(&Counts) -> u64) -> Values {
    let named = now.node.mounts.iter().filter(|mount| !mount.0.name().is_empty());
    by("mirror", named.map(|mount| (mount.0.name(), now.node.usage.get(mount.0.name()).map_or(0, read) as f64)))
}

fn reason_name(reason: UpdateReason) -> &'static str {
    match reason {
        UpdateReason::Request => "request",
        UpdateReason::Repair => "repair",
        UpdateReason::Refresh => "refresh",
        UpdateReason::Rebalance => "rebalance",
    }
}

/// Returns the labels of a metric, even if it has no samples at the moment.
#[cfg(all(test, feature = "git"))]
pub(super) fn labels_of(name: &str, snapshot: &Snapshot) -> Vec<&'static str> {
    let metric = [CLUSTER, NODE, COUNTERS].into_iter().flatten().find(|metric| metric.0 == name);
    metric.map(|(_, _, read)| read(snapshot).labels).unwrap_or_else(|| app::labels_of(name))
}

/// Encodes a snapshot.
#[derive(Debug)]
pub(super) struct NodeCollector(pub(super) Snapshot);

impl Collector for NodeCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (name, help, read) in CLUSTER {
            let help = format!("{help}. Cluster-wide: aggregate with max, not sum.");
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
        app::encode(&mut encoder, &self.0.node.app)
    }
}
