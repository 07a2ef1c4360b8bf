//! What a request demands of the data, and when "not found" is a right answer.

use std::{collections::BTreeMap, time::Duration};

use datad_gossip::{Client, key::Key};
use http::HeaderValue;

use super::{asked::Asked, caller::patience, way::RECONNECT};
use crate::{
    cluster::Cluster,
    invariants::s20_updated,
    model::{Answer, RequestKind, RequestKind as K, Violation},
};

/// How long after the time for which nodes remember an absence they may take to find out that it is over.
const ABSENCE: Duration = Duration::from_secs(5);

/// The request that can be made where this one was meant. Without a provider, a node cannot tell which key a path
/// belongs to.
pub(super) fn possible(cluster: &Cluster, has_provider: bool, kind: RequestKind) -> RequestKind {
    match kind {
        K::Once if cluster.data.times_done(0).is_none() => K::Get,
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
    let (data, named) = (&cluster.data, |part: String| part.parse().ok());
    match kind {
        // The version before this one does not know of demands.
        _ if cluster.upgrade => None,
        K::HttpAtLeast => best.cloned(),
        K::HttpNewest => data.newest_part(key).and_then(named).zip(data.version(key)),
        K::HttpAwaited => data.first_change(key).and_then(named).map(|part| (part, 1)),
        _ => None,
    }
}

/// Whether the upstream may have made a request wait that took this long: for the key itself, or for another one that had the
/// only updater.
pub(super) fn may_wait(cluster: &Cluster, key: &Key, took: Duration) -> bool {
    let still = took + cluster.config.stalled_fetch_patience;
    let has_updater = |other: &Key| cluster.data.may_hang(other, still);
    cluster.data.may_hang(key, took) || cluster.config.updaters == 1 && cluster.data.keys().iter().any(has_updater)
}

/// Whether "not found" is a right answer to a request that ended after `took`.
pub(super) fn may_lack(cluster: &Cluster, asked: &Asked, took: Duration) -> bool {
    let (config, Asked { key, kind, began, .. }) = (&cluster.config, asked);
    // An update asks the upstream whatever a node remembers, and so does a holder that lacks a demanded version.
    let reaches_holder = asked.demanded.is_some() && !asked.is_cold && !asked.holder_gone;
    let asks_anew = matches!(kind, K::Update | K::HttpPush) || (*kind == K::HttpAtLeast && reaches_holder);
    let memory = if asks_anew { took + RECONNECT } else { config.not_found_ttl + patience(cluster, K::Update) };
    let is_to_come = || cluster.data.changed_since(key).is_none_or(|at| *began < at + config.not_found_ttl + ABSENCE);
    cluster.data.may_lack(key, memory) || *kind == K::HttpAwaited && is_to_come()
}

/// Whether the nodes that an update names have what the upstream had when it began.
pub(super) fn judge_update(
    cluster: &Cluster,
    asked: &Asked,
    answer: &Answer,
    updated: &mut BTreeMap<(usize, Key), (Duration, usize)>,
) -> Result<(), Violation> {
    let (Answer::Updated(good, _), Some(version)) = (answer, asked.version) else { return Ok(()) };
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
