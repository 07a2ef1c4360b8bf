//! Findings about the stores of durable actors. Members gossip these, because they decide where actors run.

use std::collections::BTreeMap;

use super::finding::{Finding, Severity};
use crate::{
    core::{
        membership::{StoreReport, View},
        services::Stores,
    },
    key::NodeName,
};

pub(super) fn diagnose(view: &View) -> Vec<Finding> {
    let mut by_type = BTreeMap::<&str, Vec<(NodeName, StoreReport)>>::new();
    for member in view.alive() {
        for (actor, report) in member.stores() {
            by_type.entry(actor).or_default().push((member.name.clone(), report));
        }
    }
    let mut findings = Vec::new();
    for (actor, reports) in by_type {
        let stores = Stores::new(reports.clone());
        for (name, report) in reports {
            let (kind, message, advice) = if stores.differs(&name) {
                let message = format!("{name} has another store for the actor type {actor} than its hosts");
                (
                    "store_differs",
                    message,
                    "give all nodes the same database; until then, this one does not host the type",
                )
            } else if report.is_failing {
                let message = format!("{name} cannot use the store of the actor type {actor}");
                ("store_failing", message, "see its log for the cause; other nodes host the type if they can")
            } else {
                continue;
            };
            findings.push(Finding { severity: Severity::Error, kind, node: Some(name), message, advice });
        }
    }
    findings
}
