//! What the events of a run tell about the cause of its violation (pure).

use std::{collections::BTreeMap, time::Duration};

use crate::model::{Event, Violation, What};

/// A request that fails when all faults are over is seldom the first to fail that way, but faults excuse the others. Returns when
/// the first one began that has ended after `at`, or `at` if that is later.
pub(super) fn first_symptom(story: &[Event], violation: &Violation, at: Duration) -> Duration {
    let first = story.iter().filter(|event| event.at >= at).find_map(|event| match &event.what {
        What::Request { began, good: false, answer, .. } if reason(answer) == reason(&violation.detail) => Some(*began),
        _ => None,
    });
    first.map_or(at, |began| began.max(at))
}

/// The last part of an error, without the numbers of nodes and keys, and without times.
fn reason(error: &str) -> String {
    error.rsplit(": ").next().unwrap_or_default().replace(|letter: char| letter.is_ascii_digit() || letter == '.', "")
}

/// A node that is off does nothing wrong. So if the nodes that the violation names are off `at` this moment, returns when the
/// first of them serves again, and otherwise `at`. A violation that names no node is about all of them.
pub(super) fn once_running(story: &[Event], violation: &Violation, at: Duration) -> Duration {
    let changes = || {
        story.iter().filter_map(|event| match &event.what {
            What::Node { machine, now } if machine.starts_with('n') => Some((event.at, machine.as_str(), *now)),
            _ => None,
        })
    };
    let is_named = changes().any(|(_, node, _)| names(violation, node));
    let suspects = || changes().filter(|(_, node, _)| !is_named || names(violation, node));
    let states: BTreeMap<_, _> = suspects().filter(|change| change.0 <= at).map(|(_, node, now)| (node, now)).collect();
    let are_off = !states.is_empty() && states.values().all(|now| *now == "is off");
    suspects().find(|(then, _, now)| are_off && *then > at && *now == "serves").map_or(at, |(then, ..)| then)
}

fn names(violation: &Violation, machine: &str) -> bool {
    violation.detail.split(|letter: char| !letter.is_alphanumeric()).any(|word| word == machine)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(second: u64, what: What) -> Event {
        Event { at: Duration::from_secs(second), what }
    }

    #[test]
    fn a_node_is_not_blamed_while_it_is_off() {
        let changes = [(1, "n1", "serves"), (1, "n2", "serves"), (5, "n1", "is off"), (7, "n2", "is off")];
        let changes = changes.into_iter().chain([(9, "n2", "serves"), (12, "n1", "serves")]);
        let story: Vec<_> =
            changes.map(|(at, node, now)| event(at, What::Node { machine: node.into(), now })).collect();
        let blamed =
            |detail, at| once_running(&story, &Violation::liveness(12, detail), Duration::from_secs(at)).as_secs();
        assert_eq!([4, 6, 8].map(|at| blamed("`n1` has a copy", at)), [4, 12, 12]);
        assert_eq!([4, 6, 8].map(|at| blamed("n12 and c1 differ", at)), [4, 6, 9]);
    }

    #[test]
    fn the_first_request_that_has_failed_alike_is_blamed() {
        let failed = |(began, answer): (u64, &str)| {
            let machine = "n1".into();
            let key = "key/1".into();
            let answer = answer.into();
            event(began + 2, What::Request { machine, key, began: Duration::from_secs(began), good: false, answer })
        };
        let story = [(3, "n1: no answer"), (10, "n2: waited 2.5s"), (60, "n3: waited 12s")].map(failed);
        let violation = Violation::liveness(14, "request to n1 for key/2: n3: waited 12s");
        let blamed = |at| first_symptom(&story, &violation, Duration::from_secs(at)).as_secs();
        assert_eq!([0, 11, 20, 70].map(blamed), [10, 11, 60, 70]);
    }
}
