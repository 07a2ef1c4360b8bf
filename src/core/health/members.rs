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
        about.stalls(member);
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
                about.process(view, report);
                about.data(report, is_repairing);
            }
            Some(Response::Failed(_)) if member.is_stalling() => {}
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

    fn stalls(&mut self, member: &Member) {
        let advice = "give it more CPU time or memory, or find the code that blocks its runtime's threads";
        let (severity, predicate) = match (member.state, member.is_stalling(), member.is_aside()) {
            (MemberState::Dead, true, _) => (Severity::Note, "kept stalling before it fell silent"),
            (MemberState::Dead | MemberState::Left | MemberState::Away, ..) | (_, false, false) => return,
            (_, true, true) => (
                Severity::Warning,
                "keeps stalling, and leaves its actors and caches to the others if they can take them",
            ),
            (_, true, false) => (Severity::Warning, "keeps stalling, which delays the calls to its actors and caches"),
            (_, false, true) => (Severity::Note, "has stalled, and takes its actors back after a quiet period"),
        };
        self.add(severity, "stalling", predicate, advice);
    }

    fn state(&mut self, member: &Member) {
        let restart = "restart it, or remove it if it will not return (members --remove NAME)";
        match (member.state, &member.degraded) {
            (MemberState::Dead, _) if member.is_disposable() && member.is_stalling() => {}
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

    fn process(&mut self, view: &View, report: &Report) {
        if let Some(trouble) = &report.trouble {
            self.add(Severity::Error, "trouble", &format!("reports: {trouble}"), "see its log for the cause");
        }
        if report.is_scanning {
            self.add(Severity::Pending, "scanning", "is scanning its disk", "wait for the scan to finish");
        }
        // A stall at either end breaks a connection too.
        let is_stalling = |name: &NodeName| view.member(name).is_some_and(Member::is_stalling);
        let names: Vec<&str> =
            report.unreachable.iter().filter(|name| !is_stalling(name)).map(NodeName::as_str).collect();
        if !names.is_empty() && !is_stalling(self.name) {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalls_are_named_in_place_of_the_network() {
        let kinds = |state, announced| {
            let view = View::example(&[(MemberState::Serving, ""), (state, announced)]);
            let slow = NodeName::new("n1").unwrap();
            let report = Report { unreachable: vec![slow.clone()], ..Report::default() };
            let own = (view.me().clone(), Response::Report(report.into()));
            let responses = [own, (slow, Response::Failed("timed out".to_owned()))].into();
            Vec::from_iter(diagnose(&view, &responses, false).iter().map(|finding| finding.kind))
        };
        assert_eq!(kinds(MemberState::Serving, "disposable,stalls:1"), ["link", "unresponsive"]);
        assert_eq!(kinds(MemberState::Serving, "disposable,stalls:2"), ["stalling"]);
        assert_eq!(kinds(MemberState::Dead, "disposable,stalls:3,aside"), ["stalling"]);
    }
}
