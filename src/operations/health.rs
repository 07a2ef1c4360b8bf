//! Collects the members' health reports. They are requested on demand, so they are current and add no gossip.

use std::{pin::pin, sync::atomic::Ordering, time::Duration};

use futures::{
    StreamExt,
    future::{join_all, join3},
    stream,
};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::{pages::pages, usage::collect_service};
use crate::{
    core::{
        balancer::{DiskPressure, Need, Outlook},
        health::{self, Finding, Report, Response, SpreadSurvey},
        membership::{Member, MemberState, OriginProblem},
    },
    key::{Key, NodeName},
    net::{CallError, wire::calls::Health},
    runtime::{Shared, ports::balancer::Summary},
};

const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The most members that one report dials.
const DIALS_MAX: usize = 16;
/// The time limit for all reports.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
const CONCURRENCY: usize = 256;
/// How long vanished or damaged data is reported.
const INCIDENT_TTL: Duration = Duration::from_secs(3600);

/// Asks all live members for their reports, and returns the findings.
pub(crate) async fn check(shared: &Shared) -> Vec<Finding> {
    let view = shared.lookup.view.snapshot();
    let deadline = Instant::now() + CHECK_TIMEOUT;
    let members: Vec<Member> = view.alive().filter(|member| !member.observer).cloned().collect();
    let asked =
        stream::iter(members).map(|member| async move { (member.name.clone(), ask(shared, &member, deadline).await) });
    let service = collect_service(shared, health::WINDOW_MINUTES);
    let (responses, spread, service) =
        join3(asked.buffer_unordered(CONCURRENCY).collect(), survey_spread(shared, deadline), service).await;
    let with_source = |problem: OriginProblem| (shared.traffic.usage.meter(&problem.example).name.clone(), problem);
    let problems: Vec<_> = origin_problems(shared).into_iter().map(with_source).collect();
    health::diagnose(&shared.lookup.view.snapshot(), &responses, &spread, &service, &problems)
}

/// Scans the known keys for those in a single zone, until `deadline` at most.
async fn survey_spread(shared: &Shared, deadline: Instant) -> SpreadSurvey {
    let view = shared.lookup.view.snapshot();
    let mut survey = SpreadSurvey::new(shared.context.config.replicas);
    if view.ring().zones().len() < 2 {
        return survey;
    }
    let pages = pages(&shared.ports.registry, None, shared.context.limits.page_keys);
    let mut pages = pin!(pages.take_until(sleep_until(deadline)));
    while let Some(Ok(page)) = pages.next().await {
        for key in &page.keys {
            let holders = shared.lookup.live_holders(key).into_iter();
            let holders: Vec<_> = holders.filter(|(_, state)| state.has_it()).map(|(name, _)| name).collect();
            survey.add(&view, key, &holders, || shared.lookup.owners(&view, key).into_vec());
        }
    }
    survey
}

async fn ask(shared: &Shared, member: &Member, deadline: Instant) -> Response {
    if member.name == shared.context.name {
        return Response::Report(report(shared).await.into());
    }
    let disk = shared.gossip.loads.load().get(&member.name).and_then(|load| load.disk);
    let is_low_on_space = !member.accepting || disk.is_some_and(|disk| disk.share() >= shared.context.config.disk_low);
    let dial_deadline = deadline.min(Instant::now() + DIAL_TIMEOUT);
    let Ok(Ok(peer)) = timeout_at(dial_deadline, shared.peers.peer(&member.name)).await else {
        return Response::Unavailable { is_low_on_space };
    };
    match timeout_at(deadline, peer.call(Health, CHECK_TIMEOUT)).await.unwrap_or(Err(CallError::Timeout(CHECK_TIMEOUT)))
    {
        Ok(report) => Response::Report(report),
        Err(error) => Response::Failed(error.to_string()),
    }
}

/// Returns this node's report.
pub(crate) async fn report(shared: &Shared) -> Report {
    let unreachable = unreachable(shared, DIAL_TIMEOUT).await;
    let Summary { tally: mut shortages, saves_space, .. } = shared.ports.balancer.summarize().await.unwrap_or_default();
    shortages.retain(|outlook, _| !(shared.context.is_offline && *outlook == Outlook::NotAtOrigin));
    let now = shared.context.uptime();
    let disk = &shared.disk;
    let error = |key: &Key| shared.routing.origins.backoff().last_failure(now, key)?.reply.error_text();
    let too_large = too_large(shared);
    let (damaged, _) = disk.integrity.counts();
    let last_damage = (*disk.integrity.last_damage.snapshot()).clone();
    Report {
        trouble: shared.lifecycle.degraded_reason(),
        is_scanning: !disk.scanned.load(Ordering::Acquire),
        is_low_on_space: saves_space
            || disk.watermarks().pressure() != DiskPressure::Low
            || !disk.space.refusals().is_empty(),
        errors: shortages.values().filter_map(|group| Some((group.first.clone(), error(&group.first)?))).collect(),
        shortages,
        unreachable,
        too_large: too_large.first().map(|key| (too_large.len(), key.clone())),
        vanished: disk.integrity.vanished().filter(|(_, at)| now < *at + INCIDENT_TTL).map(|(keys, _)| keys),
        damaged: last_damage.filter(|(_, at)| damaged > 0 || now < *at + INCIDENT_TTL).map(|(key, _)| (damaged, key)),
    }
}

/// Returns the recent keys that exceed this node's whole capacity.
pub(crate) fn too_large(shared: &Shared) -> Vec<Key> {
    let total = shared.disk.watermarks().capacity().map_or(u64::MAX, |capacity| capacity.total);
    let refusals = shared.disk.space.refusals().into_iter();
    let files = refusals.filter(|(_, need)| matches!(need, Need::Bytes(bytes) if *bytes > total)).map(|(key, _)| key);
    let repositories = shared.disk.space.oversized_keys().into_iter();
    files.chain(repositories.filter(|key| shared.lookup.ready_holders(key).is_empty())).collect()
}

/// Dials the serving members without a connection, and returns those that have none after `wait`.
pub(crate) async fn unreachable(shared: &Shared, wait: Duration) -> Vec<NodeName> {
    let view = shared.lookup.view.snapshot();
    let is_peer = |member: &Member| {
        member.state == MemberState::Serving && !member.observer && member.name != shared.context.name
    };
    let unconnected = view.members().filter(|member| is_peer(member) && !shared.peers.net.is_connected(member.address));
    let limit = if shared.context.provider.is_some() { DIALS_MAX } else { 0 };
    let names: Vec<NodeName> = unconnected.take(limit).map(|member| member.name.clone()).collect();
    let dials = names.into_iter().map(|name| async move {
        let is_reachable = matches!(timeout(wait, shared.peers.peer(&name)).await, Ok(Ok(_)));
        (!is_reachable).then_some(name)
    });
    join_all(dials).await.into_iter().flatten().collect()
}

/// Returns the origin problems of all live members, ordered by member.
pub(crate) fn origin_problems(shared: &Shared) -> Vec<OriginProblem> {
    let gossip = &shared.gossip;
    let view = shared.lookup.view.load();
    let mut problems = gossip.origin_problems.snapshot().to_vec();
    problems.retain(|problem| view.is_alive(&problem.node));
    problems.extend_from_slice(&gossip.own_origin_problems.snapshot());
    problems.sort_by(|a, b| a.node.cmp(&b.node));
    problems
}
