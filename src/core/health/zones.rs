//! Findings about zones.

use std::collections::BTreeSet;

use super::{
    finding::{Finding, Severity},
    report::{Response, Responses},
};
use crate::{
    core::{membership::View, placement::small_zones},
    key::{Key, NodeName},
};

/// The most keys or members that a finding names.
const NAMES_MAX: usize = 5;

/// The keys whose replicas share one zone although a live owner is in another.
#[derive(Debug)]
pub(crate) struct SpreadSurvey {
    /// The default number of replicas.
    replicas: usize,
    keys: usize,
    examples: Vec<String>,
    /// The owners that have yet to copy these keys.
    awaited: BTreeSet<NodeName>,
}

impl SpreadSurvey {
    pub(crate) fn new(replicas: usize) -> Self {
        Self { replicas, keys: 0, examples: Vec::new(), awaited: BTreeSet::new() }
    }

    /// Checks a key with these live holders. One with a single holder is under-replicated instead, or needs no more.
    pub(crate) fn add(&mut self, view: &View, key: &Key, holders: &[NodeName], owners: impl FnOnce() -> Vec<NodeName>) {
        let [first, _, ..] = holders else { return };
        let Some(zone) = view.zone_of(first) else { return };
        let is_elsewhere = |name: &NodeName| view.zone_of(name) != Some(zone);
        if holders.iter().any(is_elsewhere) {
            return;
        }
        let owners = owners();
        let awaited = owners.iter().find(|name| is_elsewhere(name) && view.is_staying(name));
        let Some(awaited) = awaited.filter(|_| owners.len() > 1) else { return };
        self.awaited.insert(awaited.clone());
        self.keys += 1;
        if self.examples.len() < NAMES_MAX {
            self.examples.push(format!("`{key}` ({zone})"));
        }
    }
}

pub(super) fn diagnose(view: &View, responses: &Responses, spread: &SpreadSurvey) -> Vec<Finding> {
    let weight_of = |name: &NodeName| view.member(name).map_or(0, |member| member.weight);
    let small = small_zones(view.ring(), weight_of, spread.replicas).into_iter().map(|zone| Finding {
        severity: Severity::Warning,
        kind: "zone_too_small",
        node: None,
        message: zone.to_string(),
        advice: "its disks fill up first; add nodes to it, or give it larger disks and raise their --weight",
    });
    incomplete(view).into_iter().chain(misspelled(view)).chain(small).chain(single_zone(responses, spread)).collect()
}

fn misspelled(view: &View) -> Option<Finding> {
    let zones = BTreeSet::from_iter(view.alive().filter_map(|member| view.zone_of(&member.name)));
    let mut pairs = zones.iter().flat_map(|one| zones.iter().map(move |other| (one, other)));
    let (one, other) = pairs.find(|(one, other)| one < other && one.as_str().eq_ignore_ascii_case(other.as_str()))?;
    Some(Finding {
        severity: Severity::Warning,
        kind: "zones_misspelled",
        node: None,
        message: format!("the zones {one} and {other} differ only in case, but count as two"),
        advice: "spell --zone the same on all its members; until then, all replicas of a key may be in that zone",
    })
}

fn incomplete(view: &View) -> Option<Finding> {
    let nodes = view.ring().nodes();
    let zoneless: Vec<_> = nodes.iter().filter(|name| view.zone_of(name).is_none()).map(ToString::to_string).collect();
    (1..nodes.len()).contains(&zoneless.len()).then(|| Finding {
        severity: Severity::Warning,
        kind: "zones_incomplete",
        node: None,
        message: format!("zones are not in effect: no zone is set for {}", list(&zoneless, zoneless.len())),
        advice: "restart these members with --zone; until then, all replicas of a key may be in one zone",
    })
}

fn single_zone(responses: &Responses, spread: &SpreadSurvey) -> Option<Finding> {
    let is_blocked = spread.awaited.iter().all(|name| responses.get(name).is_some_and(Response::is_low_on_space));
    let (severity, advice) = if is_blocked {
        (Severity::Warning, "their owners in the other zones are low on disk space; add space or nodes there")
    } else {
        (Severity::Pending, "they are being copied; `locate KEY --explain` shows what each node waits for")
    };
    let message = format!("keys with all replicas in a single zone: {}", list(&spread.examples, spread.keys));
    (spread.keys > 0).then_some(Finding { severity, kind: "single_zone", node: None, message, advice })
}

/// Lists the first of `total` names.
fn list(names: &[String], total: usize) -> String {
    let first = names[..total.min(NAMES_MAX)].join(", ");
    if total > NAMES_MAX { format!("{first} and {} more", total - NAMES_MAX) } else { first }
}
