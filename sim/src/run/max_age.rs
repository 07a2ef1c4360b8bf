//! Requests with a maximum age: how a client states it, and the check of the response.

use std::{collections::BTreeMap, time::Duration};

use datad_gossip::key::Key;
use http::{HeaderMap, HeaderValue};

use super::asked::Asked;
use crate::{
    cluster::Cluster,
    data::builtin::{ANY_AGE, MAX_AGE},
    invariants::s35_max_age,
    model::{RequestKind, Violation},
};

/// Returns the maximum age that a request of this kind states for `key`.
pub(super) fn of(cluster: &Cluster, ages_ms: &BTreeMap<String, u64>, key: &Key, kind: RequestKind) -> Option<Duration> {
    let applies = kind == RequestKind::HttpNewest && cluster.data.upstream().is_some();
    ages_ms.get(key.as_str()).filter(|_| applies).copied().map(Duration::from_millis)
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
    let (name, mut truth) = (cluster.machines[asked.machine].name.as_str(), cluster.oracle.truth());
    if let Some(reason) = asked.received.validation.get().filter(|mark| *mark != "fresh") {
        truth.probes.hit("served stale");
        return s35_max_age::check_stale(name, &asked.key, reason, truth.failed_validations);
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
