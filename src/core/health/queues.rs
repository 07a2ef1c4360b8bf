//! Names the limits that make clients wait for a fetch.

use super::finding::{Finding, Severity};
use crate::{
    core::updater::{Bottleneck, Limit},
    key::NodeName,
    provider::Lane,
};

/// Describes a bottleneck of `node`.
pub(crate) fn queue_finding(
    node: &NodeName,
    Bottleneck { lane, limit, key, waited, is_current }: Bottleneck,
) -> Finding {
    const GROW: &str = "add a node; lanes also grow with a node's cores, memory and limit on open files";
    let (cause, advice) = match limit {
        Limit::Lane(slots) if lane == Lane::Updaters => {
            (format!("--updaters is {slots}"), "raise --updaters, or remove it to give each kind of work its own lane")
        }
        Limit::Lane(slots) => (format!("the {lane} lane has {slots} slots"), GROW),
        Limit::Origin(slots) => (format!("one origin gets {slots} slots of the {lane} lane"), GROW),
        Limit::Consumer(slots) => (format!("one client gets {slots} slots of the {lane} lane for an origin"), GROW),
        Limit::Refusals(slots) => (
            format!("its origin refuses requests, and so gets only {slots} slots of the {lane} lane"),
            "check the origin's load and rate limits; the concurrency recovers by itself",
        ),
        Limit::Configured => ("of --origin-limits".to_owned(), "raise --origin-limits, if the origin allows it"),
    };
    let (severity, verb) = if is_current { (Severity::Warning, "has been") } else { (Severity::Note, "was recently") };
    let message = format!("a request for `{key}` {verb} queued on {node} for {} s, because {cause}", waited.as_secs());
    Finding { severity, kind: "queued", node: Some(node.clone()), message, advice }
}
