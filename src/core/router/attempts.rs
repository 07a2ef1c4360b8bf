//! The pure core of one request: which holder to ask next, when to wait, and when to give up.
//!
//! ```text
//!   next(holders) -> Try     ask these, in this order; each answer comes back as `failed` or `not_sent`
//!                 -> Ensure  no holder is left: have a node fetch the key
//!                 -> Wait    the holders could not be reached; try again after this time
//!                 -> End     no further step can help
//! ```
//!
//! Invariants: every step tries a node, causes a fetch, sleeps or ends the request, so failures cannot cause a busy
//! loop. A node is retried only if it did not respond and the request is idempotent; one that refused is not. Attempts
//! that reached a node are limited for the whole request. Those that never left this node are retried until the
//! deadline.

use std::time::Duration;

use crate::{
    core::registry::HolderState,
    key::NodeName,
    route_error::{Attempt, AttemptError},
};

/// How often one round may ensure that a node has the key: once for a cold key, once more if that
/// holder failed.
const ENSURES_MAX: u8 = 2;
/// How often holders may report a lost key without that counting as a failure, so that repeated forgets do not fail
/// other clients' requests.
const VANISHED_MAX: u8 = 6;
/// How often attempts may be interrupted after they reached a node, over all rounds.
const BROKEN_MAX: usize = 8;
/// The exponential backoff between rounds. It stays well below a second, so that a restored link is used promptly.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// The backoff after a node has lacked the key twice: the leader that names it has an outdated claim.
const NOT_HELD_BACKOFF: Duration = Duration::from_millis(500);

/// What to do next about a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Ask one of these nodes; more of them if that one fails or is slow. Never empty.
    Try(Vec<NodeName>),
    /// Have a node fetch the key.
    Ensure,
    /// Sleep for this time. Never zero.
    Wait(Duration),
    /// Give up.
    End,
}

/// The history of a request.
#[derive(Debug)]
pub(crate) struct Attempts {
    /// The most nodes that may fail in one round.
    limit: usize,
    /// Nodes that are not asked (again) in this round.
    tried: Vec<NodeName>,
    /// The last failure of each node, in the order of their first.
    failed: Vec<Attempt>,
    /// The nodes among them that gave no answer in this round.
    unanswered: Vec<NodeName>,
    /// The nodes whose response was rejected while their copy was stale.
    stale: Vec<NodeName>,
    /// The number of failures that count towards `limit`: of all nodes that refused, and of those
    /// that gave no answer in this round.
    spent: usize,
    /// The number of attempts that reached a node and broke off, in all rounds.
    broken: usize,
    ensures: u8,
    /// The number of nodes that had lost the key when they were asked, in all rounds.
    vanished: u8,
    /// Whether a node has lacked the key again since the last pause.
    lacks_again: bool,
    has_ensured: bool,
    rounds: u32,
}

/// The kind of an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Nature {
    /// The first attempt.
    First,
    /// Another one is slow.
    Hedge,
    /// Another one failed.
    Failover,
    /// This one failed, and may answer now.
    Retry,
}

impl Attempts {
    /// Starts the history of a request. `broke_off` is tried last or never.
    pub(crate) fn new(limit: usize, broke_off: Option<NodeName>) -> Self {
        Self {
            limit,
            tried: broke_off.into_iter().collect(),
            failed: Vec::new(),
            unanswered: Vec::new(),
            stale: Vec::new(),
            spent: 0,
            broken: 0,
            ensures: 0,
            vanished: 0,
            lacks_again: false,
            has_ensured: false,
            rounds: 0,
        }
    }

    /// The next step, with these nodes as live holders, in any order. `can_send`: the request can
    /// still be sent.
    pub(crate) fn next(&mut self, holders: Vec<NodeName>, can_send: bool) -> Step {
        if !can_send || self.broken >= BROKEN_MAX {
            return Step::End;
        }
        if self.spent < self.limit {
            let candidates = self.untried(holders);
            if !candidates.is_empty() {
                return Step::Try(candidates);
            }
            if self.ensures < ENSURES_MAX {
                if std::mem::take(&mut self.lacks_again) {
                    return Step::Wait(NOT_HELD_BACKOFF);
                }
                self.ensures += 1;
                self.has_ensured = true;
                return Step::Ensure;
            }
        }
        self.next_round()
    }

    /// Those of `nodes` that were not asked in this round and have not refused.
    pub(crate) fn untried(&self, nodes: Vec<NodeName>) -> Vec<NodeName> {
        nodes.into_iter().filter(|name| !self.tried.contains(name)).collect()
    }

    /// Lets nodes that lacked the key be tried again, a few times: they may receive it while other holders hang.
    pub(crate) fn forgive_lacking(&mut self) {
        if self.vanished > VANISHED_MAX {
            return;
        }
        for lacked in self.failed.extract_if(.., |attempt| matches!(attempt.error, AttemptError::NotHeld)) {
            self.tried.retain(|name| *name != lacked.node);
        }
    }

    /// Records that `node` responded from a stale copy.
    pub(crate) fn was_stale(&mut self, node: NodeName) {
        self.stale.push(node);
    }

    /// Lets such nodes be tried again once they are current: they may catch up while other holders hang.
    pub(crate) fn forgive_updated(&mut self, is_current: impl Fn(&NodeName) -> bool) {
        for node in self.stale.extract_if(.., |node| is_current(node)) {
            self.tried.retain(|name| *name != node);
            self.failed.retain(|attempt| attempt.node != node);
        }
    }

    /// Starts a new round with the nodes that gave no answer in this one. If there are none,
    /// waiting does not help: those that refused are not asked again, and those that gave no answer
    /// earlier do not hold the key any more.
    fn next_round(&mut self) -> Step {
        let unanswered = std::mem::take(&mut self.unanswered);
        if unanswered.is_empty() {
            return Step::End;
        }
        self.tried.retain(|name| !unanswered.contains(name));
        self.spent -= unanswered.len().min(self.spent);
        self.ensures = 0;
        let pause = PAUSE_MIN.saturating_mul(1 << self.rounds.min(8)).min(PAUSE_MAX);
        self.rounds += 1;
        Step::Wait(pause)
    }

    /// Whether one more node may be asked. Those that are still silent do not count: all of them
    /// may be cut off.
    pub(crate) fn may_start(&self) -> bool {
        self.spent < self.limit
    }

    /// Whether asking one more node is a second attempt, which the retry budget has to pay for.
    pub(crate) fn is_second(&self, running: usize) -> bool {
        running > 0
            || self.failed.iter().any(|attempt| !matches!(attempt.error, AttemptError::Unreachable(_)))
            || self.broken > 0
    }

    /// Classifies an attempt at `node` while `running` others are in flight.
    pub(crate) fn nature(&self, node: &NodeName, running: usize) -> Nature {
        match self.failed.iter().any(|attempt| attempt.node == *node) {
            true => Nature::Retry,
            false if running > 0 => Nature::Hedge,
            false if !self.failed.is_empty() => Nature::Failover,
            false => Nature::First,
        }
    }

    /// Whether `node` was asked, and has neither answered nor failed.
    pub(crate) fn awaits(&self, node: &NodeName) -> bool {
        self.tried.contains(node) && !self.failed.iter().any(|attempt| attempt.node == *node)
    }

    /// Whether some of `holders` are awaited, and none of these has the key any more.
    pub(crate) fn awaits_only_those_without(&self, holders: &[(NodeName, HolderState)]) -> bool {
        let mut awaited = holders.iter().filter(|(name, _)| self.awaits(name)).peekable();
        awaited.peek().is_some() && awaited.all(|(_, state)| !state.has_it())
    }

    /// Records that an attempt at `node` has started.
    pub(crate) fn started(&mut self, node: NodeName) {
        self.tried.push(node);
    }

    /// Records that the request did not reach `node`.
    pub(crate) fn not_sent(&mut self, node: NodeName, reason: String) {
        self.spent += 1;
        self.unanswered.push(node.clone());
        self.record(node, AttemptError::Unreachable(reason));
    }

    /// Records that the attempt at `node` has failed.
    pub(crate) fn failed(&mut self, node: NodeName, error: AttemptError) {
        // This failure is cheap, and several holders may report it after a forget. The key is then fetched again.
        if matches!(error, AttemptError::NotHeld) {
            let has_lacked = |attempt: &Attempt| attempt.node == node && matches!(attempt.error, AttemptError::NotHeld);
            self.lacks_again |= self.failed.iter().any(has_lacked);
            self.vanished = self.vanished.saturating_add(1);
            self.ensures = self.ensures.saturating_sub(u8::from(self.vanished <= VANISHED_MAX));
        } else {
            self.spent += 1;
        }
        if matches!(error, AttemptError::Unreachable(_)) {
            self.broken += 1;
            self.unanswered.push(node.clone());
        }
        self.record(node, error);
    }

    fn record(&mut self, node: NodeName, error: AttemptError) {
        match self.failed.iter_mut().find(|attempt| attempt.node == node) {
            Some(attempt) => attempt.error = error,
            None => self.failed.push(Attempt::new(node, error)),
        }
    }

    /// `nodes` have just reported that they have the key, whatever they answered before. Returns
    /// them without those that could not be reached in this round.
    pub(crate) fn ensured(&mut self, nodes: Vec<NodeName>) -> Vec<NodeName> {
        let usable: Vec<NodeName> = nodes.into_iter().filter(|node| !self.unanswered.contains(node)).collect();
        self.tried.retain(|node| !usable.contains(node));
        usable
    }

    /// Records that a holder has gone to the origin for this request.
    pub(crate) fn note_fetch(&mut self) {
        self.has_ensured = true;
    }

    /// Nodes that gave no answer in this round.
    pub(crate) fn unanswered(&self) -> &[NodeName] {
        &self.unanswered
    }

    /// Lets `nodes`, which were unreachable, be tried again in this round.
    pub(crate) fn reachable_again(&mut self, nodes: &[NodeName]) {
        let before = self.unanswered.len();
        self.unanswered.retain(|node| !nodes.contains(node));
        self.spent = self.spent.saturating_sub(before - self.unanswered.len());
        self.tried.retain(|node| !nodes.contains(node));
    }

    /// Returns the nodes that a fetch must not count as holders.
    pub(crate) fn tried(&self) -> &[NodeName] {
        &self.tried
    }

    /// Whether a node had to fetch the key.
    pub(crate) fn has_ensured(&self) -> bool {
        self.has_ensured
    }

    /// Returns the failure of each node. With `timed_out`, pending attempts count as timeouts.
    pub(crate) fn into_failures(mut self, timed_out: bool) -> Vec<Attempt> {
        if timed_out {
            for node in std::mem::take(&mut self.tried) {
                if !self.failed.iter().any(|attempt| attempt.node == node) {
                    self.failed.push(Attempt::new(node, AttemptError::Timeout));
                }
            }
        }
        self.failed
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn name(number: usize) -> NodeName {
        NodeName::new(format!("n{number}")).unwrap()
    }

    fn unreachable() -> AttemptError {
        AttemptError::Unreachable("gone".into())
    }

    #[test]
    fn waiting_is_in_vain_only_when_all_awaited_nodes_have_given_up_their_copies() {
        let holders = [(name(1), HolderState::Failed), (name(2), HolderState::Ready)];
        let mut attempts = Attempts::new(3, None);
        assert!(!attempts.awaits_only_those_without(&holders), "none is awaited");
        for number in 1..=2 {
            attempts.started(name(number));
        }
        assert!(!attempts.awaits_only_those_without(&holders));
        attempts.failed(name(2), unreachable());
        assert!(attempts.awaits_only_those_without(&holders));
    }

    #[test]
    fn a_node_that_lacked_the_key_is_asked_again_a_few_times_and_never_twice_at_once() {
        let mut attempts = Attempts::new(3, None);
        for time in 0..=VANISHED_MAX {
            attempts.started(name(1));
            attempts.forgive_lacking();
            assert_eq!(attempts.untried(vec![name(1)]), []);
            attempts.failed(name(1), AttemptError::NotHeld);
            attempts.forgive_lacking();
            assert_eq!(attempts.untried(vec![name(1)]).is_empty(), time == VANISHED_MAX);
        }
    }

    #[test]
    fn a_holder_that_could_not_be_reached_is_tried_again_after_a_pause() {
        let mut attempts = Attempts::new(3, None);
        for round in 0..50 {
            assert_eq!(attempts.next(vec![name(1)], true), Step::Try(vec![name(1)]), "round {round}");
            attempts.started(name(1));
            attempts.not_sent(name(1), "no route".into());
            assert_eq!(attempts.next(vec![name(1)], true), Step::Ensure);
            assert_eq!(attempts.next(vec![name(1)], true), Step::Ensure);
            assert!(matches!(attempts.next(vec![name(1)], true), Step::Wait(pause) if pause <= PAUSE_MAX));
        }
        assert!(!attempts.is_second(0), "nothing was sent, so nothing is sent twice");
    }

    #[test]
    fn a_holder_that_can_be_reached_again_is_tried_before_the_round_ends() {
        let mut attempts = Attempts::new(2, None);
        for number in 1..=2 {
            attempts.started(name(number));
            attempts.not_sent(name(number), "no route".into());
        }
        assert_eq!(attempts.next(vec![name(1), name(2)], true), Step::Wait(PAUSE_MIN));
        for _ in 0..50 {
            attempts.started(name(1));
            attempts.not_sent(name(1), "no route".into());
            assert_eq!(attempts.next(vec![name(1)], true), Step::Ensure);
            attempts.reachable_again(&[name(1)]);
            assert_eq!(attempts.next(vec![name(1)], true), Step::Try(vec![name(1)]));
            attempts.ensures = 0;
        }
        assert!(attempts.may_start());
    }

    #[test]
    fn each_attempt_has_one_reason() {
        let mut attempts = Attempts::new(3, None);
        assert_eq!(attempts.nature(&name(1), 0), Nature::First);
        attempts.started(name(1));
        assert_eq!(attempts.nature(&name(2), 1), Nature::Hedge);
        attempts.failed(name(1), unreachable());
        assert_eq!(attempts.nature(&name(2), 0), Nature::Failover);
        assert_eq!(attempts.nature(&name(1), 0), Nature::Retry);
    }

    #[test]
    fn a_holder_that_refused_is_not_asked_again() {
        let mut attempts = Attempts::new(3, None);
        attempts.started(name(1));
        attempts.failed(name(1), AttemptError::Refused("no".into()));
        for _ in 0..ENSURES_MAX {
            assert_eq!(attempts.next(vec![name(1)], true), Step::Ensure);
        }
        assert_eq!(attempts.next(vec![name(1)], true), Step::End);
    }

    #[test]
    fn a_key_that_is_forgotten_again_and_again_is_fetched_anew_for_a_while() {
        let mut attempts = Attempts::new(3, None);
        let mut fetched = 0;
        let mut waited = Duration::ZERO;
        loop {
            match attempts.next(Vec::new(), true) {
                Step::Ensure => {
                    fetched += 1;
                    assert_eq!(waited.is_zero(), fetched <= 2, "only a repeated lack causes a pause");
                    attempts.ensured(vec![name(1)]);
                    attempts.started(name(1));
                    attempts.failed(name(1), AttemptError::NotHeld);
                }
                Step::Wait(pause) => waited += pause,
                Step::Try(_) | Step::End => break,
            }
        }
        assert_eq!(fetched, usize::from(VANISHED_MAX + ENSURES_MAX));
    }

    #[test]
    fn a_request_does_not_wait_for_a_node_that_has_dropped_the_key() {
        let mut attempts = Attempts::new(3, None);
        attempts.started(name(1));
        attempts.not_sent(name(1), "no route".into());
        let mut wait = || loop {
            match attempts.next(vec![name(2)], true) {
                Step::Try(candidates) => {
                    attempts.started(candidates[0].clone());
                    attempts.failed(candidates[0].clone(), AttemptError::Refused("no".into()));
                }
                Step::Ensure => {}
                step => return step,
            }
        };
        assert!(matches!(wait(), Step::Wait(_)), "it may be back soon");
        assert_eq!(wait(), Step::End, "node 2 refuses, and node 1 is not a holder now");
    }

    #[test]
    fn a_request_whose_body_is_gone_ends() {
        let mut attempts = Attempts::new(3, None);
        attempts.started(name(1));
        attempts.failed(name(1), unreachable());
        assert_eq!(attempts.next(vec![name(2), name(3)], false), Step::End);
    }

    #[test]
    fn a_request_to_holders_that_always_break_off_ends() {
        let mut attempts = Attempts::new(3, None);
        let mut asked = 0;
        loop {
            match attempts.next(vec![name(1), name(2)], true) {
                Step::Try(candidates) => {
                    asked += 1;
                    attempts.started(candidates[0].clone());
                    attempts.failed(candidates[0].clone(), unreachable());
                }
                Step::End => break,
                Step::Wait(_) | Step::Ensure => {}
            }
        }
        assert_eq!(asked, BROKEN_MAX);
    }

    proptest! {
        /// Whatever happens: no step repeats without progress, and no node that answered is asked
        /// again.
        #[test]
        fn every_step_asks_a_node_or_waits_or_ends(
            limit in 1..8usize,
            script in proptest::collection::vec((0..5u8, proptest::collection::vec(0..6usize, 0..6), 0..10u8), 1..200),
        ) {
            let mut attempts = Attempts::new(limit, None);
            let mut refused = Vec::new();
            let mut steps_without_progress = 0;
            for (outcome, holders, body) in script {
                let mut holders: Vec<NodeName> = holders.into_iter().map(name).collect();
                holders.dedup();
                match attempts.next(holders, body > 0) {
                    Step::Try(candidates) => {
                        steps_without_progress = 0;
                        prop_assert!(!candidates.is_empty());
                        prop_assert!(attempts.may_start(), "a step must be able to start an attempt");
                        let node = candidates[0].clone();
                        prop_assert!(!refused.contains(&node));
                        attempts.started(node.clone());
                        match outcome {
                            0 => attempts.not_sent(node, "no route".into()),
                            1 => attempts.failed(node, unreachable()),
                            2 => attempts.failed(node, AttemptError::NotHeld),
                            _ => {
                                refused.push(node.clone());
                                attempts.failed(node, AttemptError::Refused("no".into()));
                            }
                        }
                    }
                    Step::Wait(pause) => {
                        steps_without_progress = 0;
                        prop_assert!(pause >= PAUSE_MIN && pause <= PAUSE_MAX);
                    }
                    Step::Ensure => {
                        steps_without_progress += 1;
                        prop_assert!(steps_without_progress <= ENSURES_MAX);
                    }
                    Step::End => break,
                }
            }
            prop_assert!(attempts.broken <= BROKEN_MAX);
        }
    }
}
