//! Turns the members' reports about themselves into findings (pure). `doctor`, `wait`, `status` and the page all show
//! these, so they agree with each other, and on every node.
//!
//! **Health is queried, not gossiped.** Only a key's leader knows that the origin lacks it, and only an owner that it
//! has no space.

mod app;
mod certificates;
mod concerns;
mod disks;
mod finding;
mod members;
mod queues;
mod replicas;
mod report;
mod requests;
mod stores;
mod zones;

pub(crate) use self::{
    app::diagnose_app,
    certificates::Expiries,
    concerns::{Concern, Topic, concern_findings},
    members::has_departed,
    queues::queue_finding,
    report::{Report, Response, Responses},
    requests::WINDOW_MINUTES,
    zones::SpreadSurvey,
};
pub use self::{
    certificates::CertificateKind,
    finding::{Finding, Severity},
};
use super::{
    membership::{OriginProblem, View},
    served::ServiceReport,
};

/// Returns the findings, most serious first, and causes before their effects. Each origin problem comes with its source.
pub(crate) fn diagnose(
    view: &View,
    responses: &Responses,
    spread: &SpreadSurvey,
    service: &ServiceReport,
    origin_problems: &[(String, OriginProblem)],
) -> Vec<Finding> {
    let replicas = replicas::diagnose(view.me(), responses);
    let is_repairing = replicas.iter().any(|finding| matches!(finding.severity, Severity::Error | Severity::Pending));
    let mut findings = members::diagnose(view, responses, is_repairing);
    findings.extend(disks::diagnose(view));
    findings.extend(requests::diagnose(service, origin_problems));
    findings.extend(replicas);
    findings.extend(zones::diagnose(view, responses, spread));
    findings.sort_by_key(|finding| finding.severity);
    findings
}
