//! Findings about what clients get: failed and slow requests, and the origin problems that cause them.
//!
//! An outage is one finding, however many members notice it and however many requests it fails.

use std::collections::{BTreeMap, BTreeSet};

use super::finding::{Finding, Severity};
use crate::core::{
    membership::{OriginProblem, OriginProblemKind},
    served::{Served, ServiceReport},
};

/// The minutes that findings look back.
pub(crate) const WINDOW_MINUTES: u8 = 5;
/// Fewer failed or slow requests are no finding.
const REQUESTS_MIN: u64 = 5;
/// This many failures are a finding even below 1% of the requests.
const MANY_FAILURES: u64 = 100;
/// After this long without another, failures are only a note.
const OVER_SECONDS: u64 = 60;

/// `problems` has the origin problems of all members, each with the name of its source.
pub(super) fn diagnose(service: &ServiceReport, problems: &[(String, OriginProblem)]) -> Vec<Finding> {
    let mut outages: BTreeMap<_, Vec<&OriginProblem>> = BTreeMap::new();
    for (source, problem) in problems {
        let node = (problem.kind == OriginProblemKind::Unreachable).then_some(&problem.node);
        outages.entry((source, &problem.origin, problem.kind, node)).or_default().push(problem);
    }
    let mut findings = Vec::new();
    let mut explained = BTreeSet::new();
    for ((source, _, kind, node), reports) in outages {
        let mut message = reports[0].describe();
        if reports.len() > 1 {
            message += &format!("; {} members report this", reports.len());
        }
        if node.is_none()
            && explained.insert(source)
            && let Some(served) = service.sources.get(source).filter(|served| served.failed > 0)
        {
            message += &format!("; {} failed", share(served.failed, served, source));
        }
        let severity = Severity::Warning;
        let node = node.cloned();
        findings.push(Finding { severity, kind: "origin", node, message, advice: advice(kind) });
    }
    let others = service.sources.iter().filter(|(source, _)| !explained.contains(source));
    findings.extend(others.flat_map(|(source, served)| {
        let failed = failed(source, served, service.failures.get(source));
        let slow = slow(source, served);
        failed.into_iter().chain(slow).min_by_key(|finding| finding.severity)
    }));
    findings
}

fn failed(source: &str, served: &Served, latest: Option<&(u64, String)>) -> Option<Finding> {
    let (seconds, cause) = latest?;
    (served.failed >= (served.requests / 100).clamp(REQUESTS_MIN, MANY_FAILURES)).then(|| Finding {
        severity: if *seconds < OVER_SECONDS { Severity::Warning } else { Severity::Note },
        kind: "requests_failed",
        node: None,
        message: format!("{} failed, most recently: {cause}", share(served.failed, served, source)),
        advice: "fix that cause; `keys --failed` lists the keys that cannot be fetched",
    })
}

fn slow(source: &str, served: &Served) -> Option<Finding> {
    let count = served.hits.slow().saturating_add(served.misses.slow());
    let (cause, advice) = if served.misses.slow() > served.hits.slow() {
        ("a fetch from the origin", "check the origin and --origin-limits, or `prefetch` these keys")
    } else {
        ("cached data or its revalidation", "check the latency of the origin, and the CPU and disk load of the nodes")
    };
    (count >= (served.requests / 10).max(REQUESTS_MIN)).then(|| Finding {
        severity: Severity::Warning,
        kind: "requests_slow",
        node: None,
        message: format!("{} waited over 2 s, mostly for {cause}", share(count, served, source)),
        advice,
    })
}

fn share(count: u64, served: &Served, source: &str) -> String {
    format!("{count} of {} requests for {source} in the last {WINDOW_MINUTES} minutes", served.requests)
}

fn advice(kind: OriginProblemKind) -> &'static str {
    use OriginProblemKind::{Conflict, Denied, Incomplete, Unavailable, Unreachable, Vanished};
    match kind {
        Conflict => "find out why it was replaced; to accept the new content, `unpin` and `forget` the key",
        Incomplete => "repair or delete the reference at the origin, or add it to --git-exclude-refs",
        Vanished => "check that the node's credentials still have access; if the keys were deleted, `forget` them",
        Unreachable => "check this node's DNS, routes, firewall and proxy; other nodes fetch in its place until then",
        Unavailable => "check the origin and the network to it; cached keys are still served",
        Denied => "renew the node's credentials for this origin, then `update` the keys that `keys --failed` lists",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_a_warning_if_they_are_frequent_and_a_note_once_they_are_over() {
        let severity = |(count, requests, seconds)| {
            let served = Served { failed: count, requests, ..Served::default() };
            failed("npm", &served, Some(&(seconds, "timeout".to_owned()))).map(|finding| finding.severity)
        };
        let cases = [(4, 4, 0), (9, 1_000, 0), (10, 1_000, 0), (100, 1_000_000, 0), (10, 1_000, 60)];
        assert_eq!(
            cases.map(severity),
            [None, None, Some(Severity::Warning), Some(Severity::Warning), Some(Severity::Note)]
        );
    }
}
