//! What a request demands of the data, and when "not found" is a right answer.

use std::{collections::BTreeMap, time::Duration};

use datad_gossip::{
    Client,
    key::{Key, NodeName},
};
use http::HeaderValue;

use super::{asked::Asked, caller::patience, way::RECONNECT};
use crate::{
    cluster::Cluster,
    invariants::{s12_holds_at_once, s12_written, s18_all_named, s20_updated, s21_answered_soon::EARLY},
    model::{Answer, Intended, Onset, RequestKind, RequestKind as K, Violation, covers},
};

/// How long after the time for which nodes remember an absence they may take to find out that it is over.
const ABSENCE: Duration = Duration::from_secs(5);

/// The request that can be made where this one was meant. Without a provider, a node cannot tell which key a path
/// belongs to.
pub(super) fn possible(cluster: &Cluster, has_provider: bool, kind: RequestKind) -> RequestKind {
    match kind {
        K::Once | K::GetWrongPath | K::HttpIfChanged if cluster.data.times_done(0).is_none() => K::Get,
        _ if cluster.data.is_named_by_paths() || has_provider => kind,
        K::HttpPush => K::Update,
        _ if kind.is_over_http() => K::Get,
        _ => kind,
    }
}

/// What a request demands at least: its name, and the number of the version. `best`: the newest that any client got.
pub(super) fn demanded(
    cluster: &Cluster,
    key: &Key,
    kind: RequestKind,
    best: Option<&(HeaderValue, usize)>,
) -> Option<(HeaderValue, usize)> {
    let data = &cluster.data;
    let named = |part: String| part.parse().ok();
    match kind {
        K::HttpAtLeast => best.cloned(),
        K::HttpNewest => data.newest_part(key).and_then(named).zip(data.version(key)),
        K::HttpAwaited => data.first_change(key).and_then(named).map(|part| (part, 1)),
        _ => None,
    }
}

/// Whether the upstream may have made a request wait that took this long: for the key itself, or for another one that had the
/// only updater.
pub(super) fn may_wait(cluster: &Cluster, key: &Key, took: Duration) -> bool {
    let still = took + cluster.config.fetch_stall_timeout;
    let has_updater = |other: &Key| cluster.data.may_hang(other, still);
    cluster.data.may_hang(key, took) || cluster.config.updaters == 1 && cluster.data.keys().iter().any(has_updater)
}

/// Whether "not found" is a right answer to a request that ended after `took`.
pub(super) fn may_lack(cluster: &Cluster, asked: &Asked, took: Duration) -> bool {
    let config = &cluster.config;
    let Asked { key, kind, began, .. } = asked;
    // An update asks the upstream whatever a node remembers, and so does a holder that lacks a demanded version.
    let reaches_holder = asked.demanded.is_some() && !asked.is_cold && !asked.holder_gone;
    let asks_anew = matches!(kind, K::Update | K::HttpPush) || (*kind == K::HttpAtLeast && reaches_holder);
    let memory =
        if asks_anew { took + RECONNECT } else { config.not_found_ttl_or_default() + patience(cluster, K::Update) };
    let is_to_come =
        || cluster.data.changed_since(key).is_none_or(|at| *began < at + config.not_found_ttl_or_default() + ABSENCE);
    cluster.data.may_lack(key, memory) || *kind == K::HttpAwaited && is_to_come()
}

/// When nodes began to fail a request that ended after `took`, if its answer is wrong.
pub(super) fn onset(
    cluster: &Cluster,
    Asked { key, kind, began, .. }: &Asked,
    answer: &Answer,
    took: Duration,
) -> Onset {
    // An update has to ask the upstream anew, and a node decides that when the request comes.
    if answer.is_not_found() {
        return if *kind == K::Update { Onset::Since(*began) } else { Onset::Now };
    }
    if answer.is_good() || took + EARLY < cluster.config.request_timeout {
        return Onset::Now;
    }
    // It has waited for nothing since the last update of its key.
    let worked = cluster.oracle.truth().worked.get(key).copied().filter(|_| matches!(answer, Answer::Hangs));
    Onset::Since(worked.unwrap_or_default().max(*began))
}

/// Whether the nodes that an update names have what the upstream had when it began.
pub(super) fn judge_update(
    cluster: &Cluster,
    asked: &Asked,
    answer: &Answer,
    updated: &mut BTreeMap<(usize, Key), (Duration, usize)>,
) -> Result<(), Violation> {
    let (Answer::Updated(good, _, unnamed), Some(version)) = (answer, asked.version) else { return Ok(()) };
    // A node that has given up its copy does not count, even if the asked node still lists it.
    let holds = |node: &&NodeName| {
        let number = cluster.number(node.as_str());
        let truth = cluster.oracle.truth();
        let claims =
            cluster.machines[number].client().is_none_or(|client| client.nodes_for_key(&asked.key).contains(node));
        claims && truth.has_kept(number, &asked.key, Duration::ZERO) && !truth.forgotten.contains_key(&asked.key)
    };
    let unnamed: Vec<NodeName> = unnamed.iter().filter(holds).cloned().collect();
    s18_all_named::check_update(cluster.machines[asked.machine].name.as_str(), &asked.key, &unnamed)?;
    for node in good {
        let number = cluster.number(node.as_str());
        // It may have given its copy up since, or a fault of its disk has taken the update back.
        let claims = |client: &Client| client.nodes_for_key(&asked.key).contains(node);
        let still = cluster.machines[number].client().is_some_and(claims)
            && cluster.oracle.truth().has_kept(number, &asked.key, asked.began);
        if let Some(has) = cluster.data.version_at(number, &asked.key).filter(|_| still) {
            s20_updated::check(node, &asked.key, version, has)?;
            updated.insert((number, asked.key.clone()), (cluster.clock.now(), version));
        }
    }
    Ok(())
}

/// Whether an acknowledged intent is written and in force. `disturbed`: the asked machine was stopped or slow meanwhile.
pub(super) fn judge_intent(
    cluster: &Cluster,
    asked: &Asked,
    answer: &Answer,
    intents: &[Intended],
    disturbed: bool,
) -> Result<(), Violation> {
    let Answer::Recorded { confirmed, unnamed, holds } = answer else { return Ok(()) };
    let Asked { key, began, .. } = asked;
    let name = cluster.machines[asked.machine].name.as_str();
    s18_all_named::check(name, key, unnamed)?;
    for node in confirmed {
        let number = cluster.number(node.as_str());
        s12_written::check(node, key, cluster.machines[number].disk.written() > asked.written[number])?;
    }
    let about = || intents.iter().filter(|intended| intended.key == *key);
    let is_this = |intended: &&Intended| intended.began == *began && intended.kind == asked.kind;
    // A node that is stopping shows no pins.
    if let Some(last) = about().find(is_this).filter(|_| !disturbed) {
        let others = about().filter(|other| other.id != last.id);
        s12_holds_at_once::check(name, key, last, *holds, others)?;
    }
    Ok(())
}

/// Whether `key` is sure to be pinned after the acknowledgement of `pin`. An unpin or a forget at the same time may win.
/// So may one that was never answered: it can come back from the disk of a node whose clock is ahead.
pub(super) fn pins(pin: &Asked, key: &Key, intents: &[Intended]) -> bool {
    let overlaps = |other: &Intended| other.ended.as_ref().is_none_or(|(at, _)| *at >= pin.began);
    let may_win = |other: &Intended| other.kind != K::Pin && covers(&other.key, key) && overlaps(other);
    covers(&pin.key, key) && !intents.iter().any(may_win)
}
