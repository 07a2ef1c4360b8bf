//! Decides whether a client gets the origin's current answer or a fallback. Pure.
//!
//! Most facts cost a request, so the decision also says which one to find out next.

pub(crate) use crate::provider::FallbackKind as Kind;

/// How the request for the current answer has fared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Current {
    Pending,
    /// It has outlasted the validation timeout, but the origin may only be slow.
    Overdue,
    /// It goes on, but has failed by its silence.
    Silent,
    /// It has run out of time, but the origin has not failed.
    Unfinished,
    /// The origin has just sent content.
    Delivered,
    Cached,
    Absent,
    /// By a rule, a quota or the origin.
    Refused,
    Failed,
}

impl Current {
    pub(crate) fn is_running(self) -> bool {
        matches!(self, Self::Pending | Self::Overdue | Self::Silent)
    }
}

/// The validation of the index, the pointer or the variant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Validation {
    Unknown,
    Passed,
    /// The wait for it has ended, but the origin may only be slow.
    Overdue,
    /// The origin works, but has deleted a name that the mirror keeps.
    Deleted,
    Failed,
}

impl Validation {
    fn is_stale(self) -> bool {
        matches!(self, Self::Overdue | Self::Deleted | Self::Failed)
    }
}

/// What the cluster holds beside the current answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Held {
    Unknown,
    NothingBetter,
    /// With something that the current answer needs and the cluster lacks, if that is known.
    Better(Option<Missing>),
}

/// A part or an artifact by which the origin can be tested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Missing {
    /// A client's download of it has just failed.
    Wanted,
    /// It is downloaded, so the test is needed only once.
    Small,
    /// Only its headers are requested.
    Large,
}

/// The result of that test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Probe {
    Unknown,
    Passed,
    Refused,
    Failed,
}

/// All that is known about one request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Facts {
    pub(crate) kind: Kind,
    pub(crate) current: Current,
    pub(crate) validation: Validation,
    pub(crate) held: Held,
    pub(crate) probe: Probe,
    /// Another request to the origin has just failed.
    pub(crate) is_origin_failing: bool,
    /// The operator has set a validation timeout.
    pub(crate) has_timeout: bool,
}

/// What to do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// Serves the current answer, or waits for it.
    Current,
    Search,
    Validate,
    /// Waits until an overdue validation has passed or failed.
    AwaitVerdict,
    Probe(SlowProbe),
    FallBack,
}

/// What a probe counts as if it outlasts the validation timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SlowProbe {
    Passes,
    /// It passes if the origin answers the overdue validation.
    FollowsValidation,
    /// The request waits for its result.
    IsAwaited,
}

pub(crate) fn decide(facts: Facts) -> Step {
    let is_stale = facts.validation.is_stale();
    if facts.held == Held::NothingBetter {
        return Step::Current;
    }
    match (facts.kind, facts.current) {
        (_, Current::Delivered | Current::Refused) => Step::Current,
        (_, Current::Pending | Current::Unfinished) if !is_stale => Step::Current,
        (Kind::Equal | Kind::Variant, Current::Silent) => Step::FallBack,
        (Kind::Equal, Current::Overdue) => fall_back_if(facts.has_timeout),
        (Kind::Equal, current) => fall_back_if(current == Current::Failed),
        (Kind::Variant, Current::Cached) => Step::Current,
        // The held variant tells an outage from a removal, and from one slow response.
        (Kind::Variant, _) if facts.validation == Validation::Unknown => Step::Validate,
        (Kind::Variant, current) => fall_back_if(is_stale || current == Current::Failed),
        (Kind::Earlier | Kind::Steered, _) => decide_on_older(facts),
    }
}

/// Demands a failure rather than a timeout, because a lock file would keep the older version.
fn decide_on_older(facts: Facts) -> Step {
    let is_suspected = facts.validation.is_stale() || facts.is_origin_failing;
    if facts.kind == Kind::Steered && !is_suspected {
        return Step::Current;
    }
    let Held::Better(missing) = facts.held else { return Step::Search };
    match (facts.kind, facts.current, facts.validation) {
        (Kind::Earlier, Current::Failed, _) => return Step::FallBack,
        // A copy within its lifetime does not show that the origin still works.
        (Kind::Earlier, _, Validation::Unknown) => return Step::Validate,
        _ => {}
    }
    match (missing, facts.probe) {
        (None, _) if facts.kind == Kind::Steered || facts.validation == Validation::Deleted => Step::Current,
        (None, _) | (_, Probe::Refused) => decide_by_validation(facts.validation),
        (Some(Missing::Large), Probe::Unknown) if !is_suspected => Step::Current,
        (_, Probe::Unknown) => Step::Probe(slow_probe(facts)),
        (_, Probe::Passed) => Step::Current,
        (_, Probe::Failed) => Step::FallBack,
    }
}

/// Keeps a slow origin from delaying an answer that is ready.
fn slow_probe(facts: Facts) -> SlowProbe {
    let has_answer = !facts.current.is_running();
    if !has_answer || facts.held == Held::Better(Some(Missing::Wanted)) {
        return SlowProbe::IsAwaited;
    }
    match facts.validation {
        Validation::Unknown | Validation::Passed => SlowProbe::Passes,
        Validation::Overdue => SlowProbe::FollowsValidation,
        Validation::Deleted | Validation::Failed => SlowProbe::IsAwaited,
    }
}

fn decide_by_validation(validation: Validation) -> Step {
    match validation {
        Validation::Unknown | Validation::Passed => Step::Current,
        Validation::Overdue => Step::AwaitVerdict,
        Validation::Deleted | Validation::Failed => Step::FallBack,
    }
}

fn fall_back_if(condition: bool) -> Step {
    if condition { Step::FallBack } else { Step::Current }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vary<T: Copy>(all: Vec<Facts>, values: &[T], set: fn(Facts, T) -> Facts) -> Vec<Facts> {
        all.into_iter().flat_map(|facts| values.iter().map(move |value| set(facts, *value))).collect()
    }

    /// Checks the step for every combination of facts that `select` accepts.
    fn for_all(select: fn(&Facts) -> bool, check: fn(Step) -> bool) {
        use Current::*;
        let all = vec![Facts {
            kind: Kind::Equal,
            current: Pending,
            validation: Validation::Unknown,
            held: Held::Unknown,
            probe: Probe::Unknown,
            is_origin_failing: false,
            has_timeout: false,
        }];
        let all =
            vary(all, &[Kind::Equal, Kind::Variant, Kind::Earlier, Kind::Steered], |it, kind| Facts { kind, ..it });
        let currents = [Pending, Overdue, Silent, Unfinished, Delivered, Cached, Absent, Refused, Failed];
        let all = vary(all, &currents, |it, current| Facts { current, ..it });
        let all = vary(
            all,
            &[Validation::Unknown, Validation::Passed, Validation::Overdue, Validation::Deleted, Validation::Failed],
            |it, validation| Facts { validation, ..it },
        );
        let better = [None, Some(Missing::Wanted), Some(Missing::Small), Some(Missing::Large)].map(Held::Better);
        let all =
            vary(all, &[&better[..], &[Held::Unknown, Held::NothingBetter]].concat(), |it, held| Facts { held, ..it });
        let all = vary(all, &[Probe::Unknown, Probe::Passed, Probe::Refused, Probe::Failed], |it, probe| Facts {
            probe,
            ..it
        });
        let all = vary(all, &[false, true], |it, has_timeout| Facts { has_timeout, ..it });
        let mut all = vary(all, &[false, true], |it, is_origin_failing| Facts { is_origin_failing, ..it });
        all.retain(select);
        assert!(!all.is_empty());
        for facts in all {
            assert!(check(decide(facts)), "{:?} for {facts:?}", decide(facts));
        }
    }

    #[test]
    fn no_step_is_repeated() {
        for_all(|it| it.held != Held::Unknown, |step| step != Step::Search);
        for_all(|it| it.validation != Validation::Unknown, |step| step != Step::Validate);
        for_all(|it| it.validation != Validation::Overdue, |step| step != Step::AwaitVerdict);
        for_all(
            |it| it.probe != Probe::Unknown || !matches!(it.held, Held::Better(Some(_))),
            |step| !matches!(step, Step::Probe(_)),
        );
        for_all(|it| it.held == Held::NothingBetter, |step| step == Step::Current);
    }

    #[test]
    fn refusals_and_new_content_come_first() {
        for_all(|it| matches!(it.current, Current::Refused | Current::Delivered), |step| step == Step::Current);
    }

    #[test]
    fn a_stale_index_alone_does_not_steer() {
        for_all(
            |it| it.kind == Kind::Steered && matches!(it.probe, Probe::Unknown | Probe::Passed),
            |step| step != Step::FallBack,
        );
    }

    #[test]
    fn steering_costs_a_working_origin_nothing() {
        for_all(
            |it| it.kind == Kind::Steered && !it.validation.is_stale() && !it.is_origin_failing,
            |step| step == Step::Current,
        );
    }

    #[test]
    fn a_slow_response_or_a_deletion_alone_leads_to_nothing_older() {
        for_all(
            |it| {
                let has_failed =
                    it.current == Current::Failed || it.validation == Validation::Failed || it.probe == Probe::Failed;
                let lacks_part = it.validation == Validation::Deleted
                    && it.probe == Probe::Refused
                    && matches!(it.held, Held::Better(Some(_)));
                matches!(it.kind, Kind::Earlier | Kind::Steered) && !has_failed && !lacks_part
            },
            |step| step != Step::FallBack,
        );
    }

    #[test]
    fn without_a_timeout_a_slow_response_gets_no_fallback() {
        for_all(
            |it| {
                let is_slow = matches!(it.current, Current::Pending | Current::Overdue | Current::Unfinished);
                is_slow && !it.has_timeout && !it.validation.is_stale() && it.probe != Probe::Failed
            },
            |step| step != Step::FallBack,
        );
    }

    #[test]
    fn no_failure_is_served_while_a_fallback_is_possible() {
        for_all(
            |it| it.kind != Kind::Steered && it.current == Current::Failed && it.held != Held::NothingBetter,
            |step| step != Step::Current,
        );
    }
}
