//! The caches and actor types of an embedding application.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use super::{keys::Unanswered, usage::Latency};
use crate::{
    app::inspect::{Audience, Survey},
    client::Client,
    core::{
        app::report::{ActorReport, CacheReport, DurableReport, QUEUES_LISTED},
        membership::MemberState,
        served::Latencies,
    },
    key::NodeName,
};

/// The response of `GET /-/app`. Counters start with their node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct App {
    /// False if the members have only caches and actors, so that figures about keys do not apply.
    pub has_keys: bool,
    /// Whether this includes ids and errors, which need the admin token.
    pub shows_ids: bool,
    /// The caches, by name and version.
    pub caches: Vec<CacheSummary>,
    /// The actor types, by name and version.
    pub actors: Vec<ActorSummary>,
    /// Members with caches or actors whose figures are not included.
    pub missing: Vec<Unanswered>,
}

/// One version of a cache.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct CacheSummary {
    /// Its name.
    pub name: String,
    /// Its version.
    pub version: u16,
    /// The sum of all nodes.
    pub total: CacheFigures,
    /// The figures of each node.
    #[cfg_attr(feature = "gateway", schemars(with = "BTreeMap<String, CacheFigures>"))]
    pub nodes: BTreeMap<NodeName, CacheFigures>,
}

/// A cache on one node, or on all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct CacheFigures {
    /// Values and absences. Each node's copy counts.
    pub entries: u64,
    /// Their memory.
    pub bytes: u64,
    /// The most memory that they may take.
    pub max_bytes: u64,
    /// Reads that found a fresh value on their own node.
    pub hits: u64,
    /// Other reads.
    pub misses: u64,
    /// Misses that got an expired value.
    pub stale_reads: u64,
    /// Keys for which a loader was called.
    pub loads: u64,
    /// Loads that failed.
    pub load_errors: u64,
    /// Entries that were dropped for lack of space.
    pub evictions: u64,
    /// Keys that the application has invalidated.
    pub invalidations: u64,
}

/// One version of an actor type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ActorSummary {
    /// Its name.
    pub name: String,
    /// Its version.
    pub version: u16,
    /// The figures of all nodes together.
    pub total: ActorFigures,
    /// The figures of each node.
    #[cfg_attr(feature = "gateway", schemars(with = "BTreeMap<String, ActorFigures>"))]
    pub nodes: BTreeMap<NodeName, ActorFigures>,
}

/// An actor type on one node, or on all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ActorFigures {
    /// Actors in memory.
    pub instances: u64,
    /// Calls, and attempts of messages and timers, that have ended at their host.
    pub calls: u64,
    /// Those that failed.
    pub errors: u64,
    /// The latest of those.
    pub last_error: Option<ActorError>,
    /// The time from a call's arrival at its host to its reply, over the last 5 to 10 minutes.
    pub latency: Option<Latency>,
    /// The calls and due messages that wait for an actor.
    pub queued: u64,
    /// Up to three queues, the longest first.
    pub longest_queues: Vec<ActorQueue>,
    /// How long the oldest running handler has been running, in milliseconds.
    pub oldest_handler_ms: Option<u64>,
    /// How often state was lost. A host that has died counts once.
    pub losses: u64,
    /// `null` unless the type is durable.
    pub durable: Option<DurableFigures>,
}

/// A call that has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ActorError {
    /// The seconds since then.
    pub seconds: u64,
    /// The actor's id. It needs the admin token.
    pub id: Option<String>,
    /// The start of the error. It needs the admin token.
    pub error: Option<String>,
}

/// The queue of one actor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ActorQueue {
    /// The actor's host.
    pub node: NodeName,
    /// Its id. It needs the admin token.
    pub id: Option<String>,
    /// The calls and due messages that wait for it.
    pub length: u64,
}

/// What only a durable type has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct DurableFigures {
    /// Successful writes. Calls that arrive together share one.
    pub saves: u64,
    /// Saves and reads that found that another node had changed the state.
    pub conflicts: u64,
    /// Loads and saves that failed for another reason.
    pub store_errors: u64,
    /// The nodes that cannot use the store.
    pub failing_stores: u64,
    /// The age of the oldest due message or timer, in milliseconds. One that waits for a retry counts as due.
    pub oldest_due_ms: Option<u64>,
    /// The messages and timers that have been failing for 5 s.
    pub stuck_messages: u64,
    /// The actors that are being watched.
    #[serde(default)]
    pub watched_actors: u64,
    /// The streams that watch them. One that was dropped may count for another 20 s.
    #[serde(default)]
    pub watchers: u64,
}

/// # Figures of caches and actors
impl Client {
    /// Asks all members for the figures of their caches and actor types, which takes up to three seconds. They include the
    /// application's ids and errors.
    pub async fn app(&self) -> App {
        self.survey(Audience::Admin).await.into()
    }
}

impl From<Survey> for App {
    fn from(Survey { view, audience, reports, missing }: Survey) -> Self {
        let mut caches = BTreeMap::<_, Vec<_>>::new();
        let mut actors = BTreeMap::<_, Vec<_>>::new();
        for (node, report) in &reports {
            for cache in &report.caches {
                caches.entry((&cache.name, cache.version)).or_default().push((node, cache));
            }
            for actor in &report.actors {
                actors.entry((&actor.name, actor.version)).or_default().push((node, actor));
            }
        }
        let mut members = view.members().filter(|member| !member.observer && member.state != MemberState::Left);
        Self {
            has_keys: (reports.is_empty() && missing.is_empty()) || members.any(|member| !member.has_no_data()),
            shows_ids: audience == Audience::Admin,
            caches: caches.into_values().map(|reports| CacheSummary::of(&reports)).collect(),
            actors: actors.into_values().map(|reports| ActorSummary::of(&reports)).collect(),
            missing: missing.into_iter().map(|(node, reason)| Unanswered { node, reason: reason.into() }).collect(),
        }
    }
}

impl CacheSummary {
    fn of(reports: &[(&NodeName, &CacheReport)]) -> Self {
        let (_, first) = reports[0];
        let nodes = reports.iter().map(|one| (one.0.clone(), CacheFigures::of(&[*one]))).collect();
        Self { name: first.name.clone(), version: first.version, total: CacheFigures::of(reports), nodes }
    }
}

impl CacheFigures {
    fn of(reports: &[(&NodeName, &CacheReport)]) -> Self {
        let sum = |read: fn(&CacheReport) -> u64| total(reports.iter().map(|(_, cache)| read(cache)));
        Self {
            entries: sum(|cache| cache.entries),
            bytes: sum(|cache| cache.bytes),
            max_bytes: sum(|cache| cache.max_bytes),
            hits: sum(|cache| cache.hits),
            misses: sum(|cache| cache.misses),
            stale_reads: sum(|cache| cache.stale_reads),
            loads: sum(|cache| cache.loads),
            load_errors: sum(|cache| cache.load_errors),
            evictions: sum(|cache| cache.evictions),
            invalidations: sum(|cache| cache.invalidations),
        }
    }
}

impl ActorSummary {
    fn of(reports: &[(&NodeName, &ActorReport)]) -> Self {
        let (_, first) = reports[0];
        let nodes = reports.iter().map(|one| (one.0.clone(), ActorFigures::of(&[*one]))).collect();
        Self { name: first.name.clone(), version: first.version, total: ActorFigures::of(reports), nodes }
    }
}

impl ActorFigures {
    fn of(reports: &[(&NodeName, &ActorReport)]) -> Self {
        let actors = || reports.iter().map(|(_, actor)| *actor);
        let sum = |read: fn(&ActorReport) -> u64| total(actors().map(read));
        let add = |sum: Latencies, actor: &ActorReport| sum.combine(actor.recent_latencies, u64::saturating_add);
        let error = actors().filter_map(|actor| actor.error.clone()).min_by_key(|error| error.ago);
        let dead_hosts = actors().map(|actor| actor.dead_hosts).max().unwrap_or_default();
        Self {
            instances: sum(|actor| actor.instances),
            calls: sum(|actor| actor.latencies.count()),
            errors: sum(|actor| actor.errors),
            last_error: error.map(|it| ActorError { seconds: it.ago.as_secs(), id: it.id, error: it.error }),
            latency: Latency::of(&actors().fold(Latencies::default(), add)),
            queued: sum(|actor| actor.queued),
            longest_queues: longest_queues(reports),
            oldest_handler_ms: oldest_ms(actors().filter_map(|actor| Some(actor.oldest_handler.as_ref()?.age))),
            losses: sum(|actor| actor.losses).saturating_add(dead_hosts),
            durable: DurableFigures::of(&Vec::from_iter(actors().filter_map(|actor| actor.durable.as_ref()))),
        }
    }
}

impl DurableFigures {
    fn of(reports: &[&DurableReport]) -> Option<Self> {
        let sum = |read: fn(&DurableReport) -> u64| total(reports.iter().map(|durable| read(durable)));
        (!reports.is_empty()).then(|| Self {
            saves: sum(|durable| durable.saves),
            conflicts: sum(|durable| durable.conflicts),
            store_errors: sum(|durable| durable.store_errors),
            failing_stores: sum(|durable| durable.outage.is_some().into()),
            oldest_due_ms: oldest_ms(reports.iter().filter_map(|durable| durable.lateness())),
            stuck_messages: sum(|durable| durable.stuck_messages),
            watched_actors: sum(|durable| durable.watched_actors),
            watchers: sum(|durable| durable.watchers),
        })
    }
}

fn longest_queues(reports: &[(&NodeName, &ActorReport)]) -> Vec<ActorQueue> {
    let mut queues = Vec::new();
    for (node, actor) in reports {
        for queue in &actor.longest_queues {
            queues.push(ActorQueue { node: (*node).clone(), id: queue.id.clone(), length: queue.length });
        }
    }
    queues.sort_by_key(|queue| std::cmp::Reverse(queue.length));
    queues.truncate(QUEUES_LISTED);
    queues
}

fn total(numbers: impl Iterator<Item = u64>) -> u64 {
    numbers.fold(0, u64::saturating_add)
}

fn oldest_ms(ages: impl Iterator<Item = Duration>) -> Option<u64> {
    ages.max().map(|age| age.as_millis() as u64)
}
