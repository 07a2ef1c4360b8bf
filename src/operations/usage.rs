//! Keeps this node's usage history across restarts, and sums that of all members on demand, which adds no gossip.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, stream};
use tokio::time::{Instant, timeout_at};
use tracing::debug;

use crate::{
    core::{
        health::has_departed,
        membership::{Member, MemberState},
        served::ServiceReport,
        usage::{Counts, MINUTE_MS, MINUTES, Report, SourceReport},
    },
    key::NodeName,
    net::wire::calls,
    runtime::Shared,
};

const RECORD: &str = "usage";
/// The time limit for all reports.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(3);
const CONCURRENCY: usize = 256;

/// The usage of the cluster.
pub(crate) struct Collected {
    pub(crate) sum: Report,
    pub(crate) service: ServiceReport,
    /// The members that the sum lacks, with the reasons.
    pub(crate) missing: BTreeMap<NodeName, &'static str>,
}

/// Asks all members for their usage.
pub(crate) async fn collect(shared: &Shared) -> Collected {
    let view = shared.lookup.view.snapshot();
    let deadline = Instant::now() + COLLECT_TIMEOUT;
    let others = view.members().filter(|member| member.name != *view.me() && !member.observer);
    let others = others.filter(|member| !has_departed(member));
    let others: Vec<Member> = others.filter(|member| member.state != MemberState::Left).cloned().collect();
    let asked = stream::iter(others).map(|member| async move { (ask(shared, &member, deadline).await, member.name) });
    let mut responses = asked.buffer_unordered(CONCURRENCY);
    let usage = async {
        let mut collected =
            Collected { sum: report(shared), service: ServiceReport::default(), missing: BTreeMap::new() };
        while let Some((response, name)) = responses.next().await {
            match response {
                Ok(report) => collected.sum.merge(report),
                Err(reason) => {
                    collected.missing.insert(name, reason);
                }
            }
        }
        collected
    };
    let (collected, service) = tokio::join!(usage, collect_service(shared, MINUTES as u8));
    Collected { service, ..collected }
}

async fn ask(shared: &Shared, member: &Member, deadline: Instant) -> Result<Report, &'static str> {
    if !member.state.is_alive() {
        return Err(if member.state == MemberState::Dead { "dead" } else { "stopped" });
    }
    let call = async { shared.peers.peer(&member.name).await?.call(calls::Usage, COLLECT_TIMEOUT).await };
    match timeout_at(deadline, call).await {
        Ok(Ok(report)) => Ok(report),
        Ok(Err(_)) | Err(_) => Err("no response"),
    }
}

/// Sums the latencies and failures of the last `minutes` over the members that reply.
pub(crate) async fn collect_service(shared: &Shared, minutes: u8) -> ServiceReport {
    let view = shared.lookup.view.snapshot();
    let deadline = Instant::now() + COLLECT_TIMEOUT;
    let others = view.alive().filter(|member| member.name != *view.me() && !member.observer);
    let others: Vec<NodeName> = others.map(|member| member.name.clone()).collect();
    let asked = stream::iter(others).map(|name| async move {
        let call = async { shared.peers.peer(&name).await?.call(calls::Service { minutes }, COLLECT_TIMEOUT).await };
        timeout_at(deadline, call).await.ok()?.ok()
    });
    let reports: Vec<_> = asked.buffer_unordered(CONCURRENCY).collect().await;
    reports.into_iter().flatten().fold(service_report(shared, minutes), ServiceReport::merge)
}

/// Returns this node's latencies and failures of the last `minutes`.
pub(crate) fn service_report(shared: &Shared, minutes: u8) -> ServiceReport {
    let retention_seconds = shared.disk.retention().map(|time| time.as_secs());
    ServiceReport { retention_seconds, ..shared.traffic.usage.service(minutes.into()) }
}

/// Returns this node's usage.
pub(crate) fn report(shared: &Shared) -> Report {
    let now_ms = shared.context.world.unix_ms();
    let mut problems = origin_problems(shared);
    let sources = shared.traffic.usage.sample(now_ms).into_iter().map(|(name, series)| {
        let problems = problems.remove(&name).unwrap_or_default();
        (name, SourceReport { series, problems })
    });
    Report { now_ms, sources: sources.collect() }
}

/// Returns the [problems](SourceReport::problems) that this node has with the origins of each source.
pub(crate) fn origin_problems(shared: &Shared) -> BTreeMap<String, BTreeSet<(String, String)>> {
    let origins = &shared.routing.origins;
    let announced = shared.gossip.own_origin_problems.snapshot();
    let limited = origins.backoff().rate_limited_keys(shared.context.uptime());
    let limited = limited.iter().map(|key| (key, "rate_limited".to_owned()));
    let mut problems: BTreeMap<String, BTreeSet<_>> = BTreeMap::new();
    for (key, kind) in announced.iter().map(|problem| (&problem.example, problem.kind.to_string())).chain(limited) {
        let source = shared.traffic.usage.meter(key).name.clone();
        problems.entry(source).or_default().insert((origins.name_of(key), kind));
    }
    problems
}

/// Loads the saved history. A damaged record is ignored.
pub(crate) async fn restore(shared: &Shared) {
    let Some(disk) = shared.context.world.disk() else { return };
    let record = disk.read(RECORD).await.ok().flatten().unwrap_or_default();
    shared.traffic.usage.restore(serde_json::from_slice(&record).unwrap_or_default());
}

/// Samples the counters at the start of each minute, and saves the history if they have changed.
pub(crate) async fn maintain(shared: Arc<Shared>) {
    let usage = &shared.traffic.usage;
    let world = &shared.context.world;
    let mut saved = BTreeMap::new();
    loop {
        tokio::time::sleep(Duration::from_millis(MINUTE_MS - world.unix_ms() % MINUTE_MS)).await;
        usage.sample(world.unix_ms());
        usage.begin_minute();
        let totals = usage.totals();
        if totals != saved {
            saved = totals;
            save(&shared).await;
        }
    }
}

/// Saves the history, unless nothing was counted since startup. Best effort.
pub(crate) async fn save(shared: &Shared) {
    let usage = &shared.traffic.usage;
    let world = &shared.context.world;
    let is_used = usage.totals().values().any(|counts| *counts != Counts::default());
    let Some(disk) = world.disk().filter(|_| is_used) else { return };
    let record = serde_json::to_vec(&usage.sample(world.unix_ms())).expect("numbers and strings are valid JSON");
    if let Err(error) = disk.replace(RECORD, record.into()).await {
        debug!(%error, "cannot save the usage history");
    }
}
