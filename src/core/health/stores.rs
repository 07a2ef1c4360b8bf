//! Findings about the stores of durable actors. Members gossip these, because they decide where actors run.

use std::collections::BTreeMap;

use super::finding::{Finding, Severity};
use crate::{
    core::{
        app::Stores,
        membership::{StoreReport, View},
    },
    key::NodeName,
};

/// `cause` returns the end of the sentence about a failing store, if its node has reported why.
pub(super) fn diagnose(view: &View, cause: impl Fn(&NodeName, &str) -> Option<String>) -> Vec<Finding> {
    let mut by_type = BTreeMap::<&str, Vec<(NodeName, StoreReport)>>::new();
    for member in view.alive() {
        for (actor, report) in member.stores() {
            by_type.entry(actor).or_default().push((member.name.clone(), report));
        }
    }
    let mut findings = Vec::new();
    // Types often share a database.
    let mut failing = BTreeMap::<(NodeName, String), Vec<&str>>::new();
    for (actor, reports) in by_type {
        let stores = Stores::new(reports.clone());
        for (name, report) in reports {
            if stores.differs(&name) {
                let theirs = stores.preferred_to(&name, &report).map(|it| format!(", which have used {it:x}"));
                let theirs = theirs.unwrap_or_default();
                let message = format!("{name} has another store for the actor type {actor} than its hosts{theirs}");
                let advice = "give all nodes the same database, or for a planned move name the old one in DATAD_REPLACES_STORE; \
                    until then, this node does not host the type";
                findings.push(error("store_differs", name, message, advice));
            } else if report.is_failing {
                let cause = cause(&name, actor).unwrap_or_default();
                failing.entry((name, cause)).or_default().push(actor);
            }
        }
    }
    for ((name, cause), actors) in failing {
        let types = if actors.len() == 1 { "type" } else { "types" };
        let message = format!("{name} cannot use the store of the actor {types} {}{cause}", actors.join(", "));
        let advice = "restore its access to the database; other nodes host its actors if they can";
        findings.push(error("store_failing", name, message, advice));
    }
    findings
}

fn error(kind: &'static str, node: NodeName, message: String, advice: &'static str) -> Finding {
    Finding { severity: Severity::Error, kind, node: Some(node), message, advice }
}
