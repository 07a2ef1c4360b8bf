//! Findings about single members.

use super::{
    finding::{Finding, Severity, example},
    report::{Report, Response, Responses, reports},
};
use crate::{
    core::membership::{Member, MemberState, View},
    key::NodeName,
    util::plural::counted,
};

/// `is_repairing` says whether any key awaits repair.
pub(super) fn diagnose(view: &View, responses: &Responses, is_repairing: bool) -> Vec<Finding> {
    let mut findings = Vec::new();
    for member in view.members().filter(|member| !member.observer) {
        let mut about = About { name: &member.name, findings: &mut findings };
        about.state(member);
        if has_departed(member) {
            continue;
        }
        let is_unreachable = reports(responses).any(|(_, report)| report.unreachable.contains(&member.name));
        let is_loopback = |member: &Member| member.address.ip().is_loopback();
        if is_unreachable && is_loopback(member) && !view.alive().all(is_loopback) {
            let predicate = format!("advertises {}, which other machines cannot reach", member.address);
            about.add(Severity::Warning, "link", &predicate, "set its --advertise, or restart it once DNS works");
        }
        match responses.get(&member.name) {
            Some(Response::Report(report)) => {
                about.process(report);
                about.data(report, is_repairing);
            }
            Some(Response::Failed(error)) => {
                let advice = "check that it runs, and that the network passes UDP in both directions";
                let severity = if member.is_disposable() { Severity::Warning } else { Severity::Error };
                about.add(severity, "unresponsive", &format!("does not respond: {error}"), advice);
            }
            Some(Response::Unavailable { .. }) | None => {}
        }
    }
    findings
}

/// Returns whether a member is gone, and nobody waits for it. Its address may already belong to another process.
pub(crate) fn has_departed(member: &Member) -> bool {
    member.is_disposable() && !member.state.is_alive()
}

pub(crate) fn ignores_deny_rules(name: &NodeName) -> Finding {
    let node = Some(name.clone());
    let message = format!("{name} runs a release that ignores the deny rules");
    Finding { severity: Severity::Error, kind: "deny_not_enforced", node, message, advice: "upgrade or stop it" }
}

struct About<'a> {
    name: &'a NodeName,
    findings: &'a mut Vec<Finding>,
}

impl About<'_> {
    fn add(&mut self, severity: Severity, kind: &'static str, predicate: &str, advice: &'static str) {
        let node = Some(self.name.clone());
        let message = format!("{} {predicate}", self.name);
        self.findings.push(Finding { severity, kind, node, message, advice });
    }

    fn state(&mut self, member: &Member) {
        let restart = "restart it, or remove it if it will not return (members --remove NAME)";
        match (member.state, &member.degraded) {
            (MemberState::Dead, _) if member.is_disposable() => {
                let advice = "it is disposable, and will be unlisted; if it runs, allow UDP to and from it";
                self.add(Severity::Note, "disposable_dead", "has crashed or is cut off", advice);
            }
            (MemberState::Away | MemberState::Leaving, _) if member.is_disposable() => {
                self.add(Severity::Pending, "stopped", "is stopping", "wait for it to hand off its actors");
            }
            (MemberState::Dead, _) => {
                let advice = "restart it, or remove it if it will not return (members --remove NAME); if it runs, allow UDP to and from it";
                self.add(Severity::Error, "dead", "is dead", advice);
            }
            (MemberState::Away | MemberState::Leaving, _) => {
                self.add(Severity::Pending, "stopped", "has stopped", restart)
            }
            (MemberState::Left, _) | (_, None) => {}
            (_, Some(reason)) => {
                let advice = "repair or remount its disk, and it recovers by itself; or drain it";
                self.add(Severity::Error, "degraded", &format!("is degraded: {reason}"), advice);
            }
        }
    }

    fn process(&mut self, report: &Report) {
        if let Some(trouble) = &report.trouble {
            self.add(Severity::Error, "trouble", &format!("reports: {trouble}"), "see its log for the cause");
        }
        if report.is_scanning {
            self.add(Severity::Pending, "scanning", "is scanning its disk", "wait for the scan to finish");
        }
        if !report.unreachable.is_empty() {
            let names: Vec<&str> = report.unreachable.iter().map(NodeName::as_str).collect();
            let advice = "allow UDP between these nodes in both directions, and check their --advertise";
            self.add(Severity::Warning, "link", &format!("cannot reach {}", names.join(", ")), advice);
        }
    }

    fn data(&mut self, report: &Report, is_repairing: bool) {
        let error_if = |is_open| if is_open { Severity::Error } else { Severity::Note };
        if let Some((count, key)) = &report.too_large {
            let advice = "give it a larger disk or --cache-size; until then, such keys go to nodes with enough space, or are relayed from the origin";
            self.add(
                Severity::Warning,
                "too_small",
                &format!("has too small a disk for {}", example(key, *count)),
                advice,
            );
        }
        if let Some(keys) = report.vanished {
            let advice = "find out what deletes files there; keys are restored from replicas or fetched again";
            let predicate = format!("has lost data: {keys} of its keys vanished from its data folder");
            self.add(error_if(is_repairing), "vanished", &predicate, advice);
        }
        if let Some((count, key)) = &report.damaged {
            let predicate = match count {
                0 => format!("had a damaged copy of `{key}`"),
                _ => format!(
                    "has damaged copies: {} repair, and the last one found is `{key}`",
                    counted(*count, "awaits", "await")
                ),
            };
            let advice =
                "check its disk (kernel log, smartctl); damaged copies are replaced from a replica or the origin";
            self.add(error_if(*count > 0), "damaged", &predicate, advice);
        }
    }
}
