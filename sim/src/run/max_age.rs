//! Requests with a maximum age: how a client states it, and the check of the response.

use std::{collections::BTreeMap, time::Duration};

use datad_gossip::key::Key;
use http::{HeaderMap, HeaderValue};

use super::{asked::Asked, wishes};
use crate::{
    cluster::Cluster,
    data::{
        builtin::{ANY_AGE, MAX_AGE},
        web,
    },
    invariants::s35_max_age,
    model::{RequestKind, Violation},
    script,
};

/// No run lasts long enough for a copy with this lifetime to expire.
const LASTING: Duration = Duration::from_secs(24 * 3_600);

/// Returns the maximum ages that apply to this data.
pub(super) fn by_key(data: &script::Data) -> BTreeMap<String, u64> {
    let applies = |name: &String| data.is_mirror() || (!data.files && name != script::OTHER_KEYS);
    data.max_age_ms.clone().into_iter().filter(|(name, _)| applies(name)).collect()
}

/// Returns the maximum age of a request, the kind as which it is judged, and the kind as which it is sent.
pub(super) fn plan(
    cluster: &Cluster,
    ages_ms: &BTreeMap<String, u64>,
    has_provider: bool,
    key: &Key,
    kind: RequestKind,
) -> (Option<Duration>, RequestKind, RequestKind) {
    use RequestKind::{Get, Http1, HttpNewest};
    let stated = ages_ms.get(key.as_str()).filter(|_| kind == HttpNewest && cluster.data.upstream().is_some());
    let possible = wishes::possible(cluster, has_provider, kind);
    // The clients of a mirror use its gateway, and each read is subject to expiry.
    match web::lifetime(ages_ms, key).filter(|_| possible.is_read() || kind == HttpNewest) {
        Some(lifetime) if lifetime >= LASTING => (None, Http1, Http1),
        Some(lifetime) => (Some(lifetime), HttpNewest, Http1),
        None => stated.map_or((None, possible, possible), |ms| (Some(Duration::from_millis(*ms)), kind, Get)),
    }
}

/// Adds the maximum age to a request. A user's own provider decides by itself.
pub(super) fn state(cluster: &Cluster, max_age: Option<Duration>, headers: &mut HeaderMap) {
    if cluster.data.upstream().is_some() {
        let ms = max_age.map(|age| HeaderValue::from(age.as_millis() as u64));
        headers.insert(MAX_AGE, ms.unwrap_or(HeaderValue::from_static(ANY_AGE)));
    }
}

/// Checks a response that has the version `got`.
pub(super) fn judge(cluster: &Cluster, asked: &Asked, got: usize, has_wrong_clocks: bool) -> Result<(), Violation> {
    let (Some(max_age), Some(upstream)) = (asked.max_age, cluster.data.upstream()) else { return Ok(()) };
    let name = cluster.machines[asked.machine].name.as_str();
    let mut truth = cluster.oracle.truth();
    if let Some(reason) = asked.received.validation.get().filter(|mark| *mark != "fresh") {
        truth.probes.hit("served stale");
        return s35_max_age::check_stale(name, &asked.key, reason, truth.causes_of_staleness(reason));
    }
    // The age of a copy that was never validated comes from the wall clock of its fetch.
    if has_wrong_clocks && !max_age.is_zero() {
        return Ok(());
    }
    let required = upstream.written(&asked.key).iter().filter(|(at, _)| *at + max_age < asked.began).count();
    if required > 0 {
        truth.probes.hit("validated");
    }
    s35_max_age::check(name, &asked.key, max_age, required, got).map_err(|violation| violation.since(asked.began))
}
