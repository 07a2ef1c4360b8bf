//! Findings about under-replicated keys.
//!
//! No single node knows whether a key will be repaired: only its leader hears from the origin, and only an owner knows
//! whether it has space. A shortage counts as pending unless some report explains why it will stay.
//!
//! Unreachable members send no report. If such a member leads a pinned key that the origin
//! lacks, nobody explains the shortage, and `wait` keeps waiting.

use super::{
    finding::{Finding, Severity, example},
    report::{Response, Responses, reports},
};
use crate::{
    core::balancer::{Group, Outlook},
    key::NodeName,
    util::plural::counted,
};

/// A repair that is older than this is an error.
const OVERDUE_SECONDS: u64 = 60;
const LIST_THEM: &str =
    "`keys --under-replicated` lists them, and `locate KEY --explain` shows what each node waits for";

pub(super) fn diagnose(me: &NodeName, responses: &Responses) -> Vec<Finding> {
    let groups =
        |outlook| reports(responses).filter_map(move |(name, report)| Some((name, report.shortages.get(&outlook)?)));
    let mine = |outlook| groups(outlook).find(|(name, _)| *name == me).map(|(_, group)| group);
    let largest = |outlook| groups(outlook).map(|(_, group)| group).max_by_key(|group| group.keys);
    let mut findings = Vec::new();

    let absent_elsewhere = groups(Outlook::NotAtOrigin).filter(|(name, _)| *name != me).map(|(_, group)| group.keys);
    let absent_elsewhere: usize = absent_elsewhere.sum();
    let unexplained = mine(Outlook::Unfetched).filter(|group| group.keys > absent_elsewhere);
    findings.extend(largest(Outlook::Pinned).or(unexplained).map(|group| pending(group, "pinned key", responses)));
    findings.extend(groups(Outlook::NotAtOrigin).map(|(_, group)| Finding {
        severity: Severity::Warning,
        kind: "pin_not_found",
        node: None,
        message: format!("pinned, but not found at the origin: {}", example(&group.first, group.keys)),
        advice: "check the spelling, then `unpin` the key or create it at the origin",
    }));

    let is_low_on_space = responses.values().any(Response::is_low_on_space);
    // A full cache has no space for all replicas, which is normal.
    let lacking = largest(Outlook::Repairable).or(mine(Outlook::NotHere).filter(|_| !is_low_on_space));
    findings.extend(lacking.map(|group| pending(group, "key", responses)));
    findings
}

fn pending(group: &Group, noun: &str, responses: &Responses) -> Finding {
    let Group { keys, first, ready, replicas, seconds } = group;
    let error = reports(responses).find_map(|(name, report)| Some(format!(" ({name}: {})", report.errors.get(first)?)));
    let severity = if error.is_some() || *seconds >= OVERDUE_SECONDS { Severity::Error } else { Severity::Pending };
    let subject = counted(*keys, &format!("{noun} is"), &format!("{noun}s are"));
    // The tally can lag behind the claims.
    let state = match *ready < usize::from(*replicas) {
        true => format!("has {ready} of {}", counted(*replicas, "replica", "replicas")),
        false => "is being rechecked".to_owned(),
    };
    let cause = error.unwrap_or_default();
    let message = format!("{subject} under-replicated: `{first}` {state}{cause}");
    Finding { severity, kind: "under_replicated", node: None, message, advice: LIST_THEM }
}

#[cfg(test)]
mod tests {
    use super::{super::Report, *};
    use crate::key::Key;

    /// Diagnoses one key at the first of two nodes.
    fn severities(outlooks: [Outlook; 2], is_low_on_space: bool) -> Vec<Severity> {
        let names = ["a", "b"].map(|name| NodeName::new(name).unwrap());
        let responses = outlooks.map(|outlook| {
            let group = Group { keys: 1, first: Key::new("k").unwrap(), ready: 1, replicas: 2, seconds: 0 };
            Response::Report(
                Report { shortages: [(outlook, group)].into(), is_low_on_space, ..Report::default() }.into(),
            )
        });
        diagnose(&names[0], &names.iter().cloned().zip(responses).collect()).iter().map(|one| one.severity).collect()
    }

    #[test]
    fn a_shortage_is_pending_unless_a_report_explains_it() {
        use Outlook::{NotAtOrigin, NotHere, Pinned, Repairable, Unfetched};
        assert_eq!(severities([NotHere, NotHere], true), []);
        assert_eq!(severities([NotHere, NotHere], false), [Severity::Pending]);
        assert_eq!(severities([NotHere, Repairable], true), [Severity::Pending]);
        assert_eq!(severities([Pinned, Pinned], true), [Severity::Pending]);
        assert_eq!(severities([Unfetched, NotAtOrigin], false), [Severity::Warning]);
        assert_eq!(severities([Unfetched, Unfetched], false), [Severity::Pending]);
    }
}
