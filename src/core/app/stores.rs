//! Decides which nodes may host a durable actor type, from what they report about their stores (pure).
//!
//! A node with another store would start every actor empty, so only one store is used at a time. The nodes choose it by a weighted vote.
//! The running hosts keep their store, however many nodes join with another one. The rejected nodes keep voting for the hosts' store even
//! after the hosts have gone. So the choice changes only if all nodes stop, or if nodes are told to replace that store.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use crate::{
    core::membership::{StoreRank, StoreReport},
    key::NodeName,
};

/// How many checks in a row a failing store has to pass. One that fails every other request would otherwise keep returning.
const PASSES_TO_RECOVER: u8 = 3;

/// The reports of the live participants of one type.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Stores(BTreeMap<NodeName, StoreReport>);

/// The weight of a vote for a store, the highest first. One vote beats any number of votes with a lower weight.
#[derive(Debug, Clone, Copy)]
enum Weight {
    Host,
    /// The voter has seen the hosts use this store.
    Witness,
    Newcomer,
    /// The voter was rejected in favour of a store that it may now replace with its own.
    Successor,
}

/// What a node has found out about its own store.
#[derive(Debug, Default)]
pub(crate) struct StoreHealth {
    failure: Option<String>,
    passes: u8,
}

impl Stores {
    pub(crate) fn new(reports: impl IntoIterator<Item = (NodeName, StoreReport)>) -> Self {
        Self(reports.into_iter().collect())
    }

    pub(crate) fn reports(&self) -> impl Iterator<Item = (&NodeName, StoreReport)> {
        self.0.iter().map(|(node, report)| (node, *report))
    }

    pub(crate) fn is_failing(&self, node: &NodeName) -> bool {
        self.0.get(node).is_some_and(|report| report.is_failing)
    }

    /// Returns whether `node` has another store than the hosts.
    pub(crate) fn differs(&self, node: &NodeName) -> bool {
        self.0.get(node).is_some_and(|report| self.is_rejected(node, report))
    }

    /// Like [`Stores::differs`], for a node whose current report is `own`.
    pub(crate) fn is_rejected(&self, node: &NodeName, own: &StoreReport) -> bool {
        own.rank == StoreRank::Rejected || self.preferred_to(node, own).is_some()
    }

    /// Returns the identity of the store that is used instead of that of `node`. An unknown identity excludes nobody.
    pub(crate) fn preferred_to(&self, node: &NodeName, own: &StoreReport) -> Option<u64> {
        preferred_to(own, self.others(node).chain([own]).filter_map(vote))
    }

    /// Returns the next report of `node`, which knows its cluster. `is_over` says whether the node may now replace the
    /// store with an identity.
    pub(crate) fn compare(&self, node: &NodeName, own: StoreReport, is_over: impl Fn(u64) -> bool) -> StoreReport {
        let own = StoreReport { expected: own.expected.filter(|identity| !is_over(*identity)), ..own };
        let votes = self.others(node).filter_map(vote).filter(|(identity, _)| !is_over(*identity));
        let votes = votes.chain(vote(&own));
        // The node's store has not answered yet. It remembers the hosts' store, because its own may turn out to differ
        // after they have gone.
        if own.identity.is_none() && own.has_messages.is_none() {
            let expected = choose(votes.filter(|(_, weight)| matches!(weight, Weight::Host | Weight::Witness)));
            return StoreReport { expected, ..own };
        }
        let expected = preferred_to(&own, votes);
        let rank = match (expected, own.identity) {
            (Some(_), _) => StoreRank::Rejected,
            (None, Some(_)) => StoreRank::Established,
            (None, None) => StoreRank::New,
        };
        StoreReport { rank, expected, ..own }
    }

    /// Returns the identities of the stores of the other nodes.
    pub(crate) fn identities_beside(&self, node: &NodeName) -> BTreeSet<u64> {
        self.others(node).filter_map(|report| report.identity).collect()
    }

    /// Returns whether another node hosts from a store that has answered, and still does.
    pub(crate) fn works_elsewhere(&self, node: &NodeName) -> bool {
        self.others(node).any(|it| it.has_messages.is_some() && !it.is_failing && it.rank != StoreRank::Rejected)
    }

    fn others(&self, node: &NodeName) -> impl Iterator<Item = &StoreReport> + Clone {
        self.0.iter().filter(move |(other, _)| *other != node).map(|(_, report)| report)
    }
}

fn preferred_to(own: &StoreReport, votes: impl Iterator<Item = (u64, Weight)> + Clone) -> Option<u64> {
    let identity = own.identity?;
    if votes.clone().all(|(voted, _)| voted == identity) {
        return None;
    }
    choose(votes).filter(|chosen| *chosen != identity)
}

fn vote(report: &StoreReport) -> Option<(u64, Weight)> {
    Some(match (report.rank, report.expected) {
        (StoreRank::Established, _) => (report.identity?, Weight::Host),
        (_, Some(expected)) => (expected, Weight::Witness),
        (StoreRank::New, None) => (report.identity?, Weight::Newcomer),
        (StoreRank::Rejected, None) => (report.identity?, Weight::Successor),
    })
}

/// Returns the identity with the most votes of the highest weight. Votes of the lower weights break a tie, and then the lowest identity.
fn choose(votes: impl Iterator<Item = (u64, Weight)>) -> Option<u64> {
    let mut counts = BTreeMap::<u64, [usize; 4]>::new();
    for (identity, weight) in votes {
        counts.entry(identity).or_default()[weight as usize] += 1;
    }
    counts.into_iter().max_by_key(|(identity, counts)| (*counts, Reverse(*identity))).map(|(identity, _)| identity)
}

impl StoreHealth {
    /// Returns why the store counts as failing, if it does.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    pub(crate) fn checked(&mut self, result: Result<(), String>) {
        match result {
            Ok(()) => self.passes = self.passes.saturating_add(1),
            Err(reason) => *self = Self { failure: Some(reason), passes: 0 },
        }
        if self.passes >= PASSES_TO_RECOVER {
            self.failure = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns which of the nodes with these identities differ. A negative one is established, and 0 is unknown.
    fn differing(identities: &[i64]) -> Vec<bool> {
        let name = |number| NodeName::new(format!("n{number}")).unwrap();
        let report = |identity: i64| StoreReport {
            identity: Some(identity.unsigned_abs()).filter(|identity| *identity > 0),
            rank: if identity < 0 { StoreRank::Established } else { StoreRank::New },
            ..StoreReport::default()
        };
        let stores = Stores::new(identities.iter().enumerate().map(|(number, it)| (name(number), report(*it))));
        (0..identities.len()).map(|number| stores.differs(&name(number))).collect()
    }

    #[test]
    fn running_hosts_keep_their_store_against_any_number_of_new_nodes() {
        assert_eq!(differing(&[-2, 1, 1, 2, 0]), [false, true, true, false, false]);
    }

    #[test]
    fn a_tie_goes_to_the_majority_and_then_to_the_lowest_identity() {
        assert_eq!(differing(&[-1, -2, 2]), [true, false, false]);
        assert_eq!(differing(&[2, 1]), [true, false]);
        assert_eq!(differing(&[-2, -1]), [true, false]);
    }

    fn report(identity: u64, rank: StoreRank, expected: Option<u64>) -> StoreReport {
        StoreReport { identity: Some(identity), rank, expected, ..StoreReport::default() }
    }

    /// Returns the next report of a node that sees `other`. It may replace the store 9, whose hosts have left.
    fn next(own: StoreReport, other: Option<StoreReport>) -> StoreReport {
        let [me, name] = ["me", "other"].map(|name| NodeName::new(name).unwrap());
        Stores::new(other.map(|other| (name, other))).compare(&me, own, |identity| identity == 9)
    }

    #[test]
    fn a_rejection_outlasts_the_hosts_and_passes_on_to_later_nodes() {
        let rejected = next(report(1, StoreRank::New, None), Some(report(2, StoreRank::Established, None)));
        assert_eq!(rejected, report(1, StoreRank::Rejected, Some(2)));
        assert_eq!(next(rejected, None), rejected);
        for identity in [1, 3] {
            let later = next(report(identity, StoreRank::New, None), Some(rejected));
            assert_eq!(later, report(identity, StoreRank::Rejected, Some(2)));
        }
        assert_eq!(next(report(2, StoreRank::New, None), Some(rejected)).rank, StoreRank::Established);
    }

    #[test]
    fn a_node_whose_store_has_not_answered_remembers_that_of_the_hosts() {
        let waiting = next(next(StoreReport::default(), Some(report(2, StoreRank::Established, None))), None);
        let answered = |identity| StoreReport { identity, has_messages: Some(true), ..waiting };
        assert_eq!(next(answered(Some(1)), None).rank, StoreRank::Rejected);
        assert_eq!(next(answered(Some(2)), None).rank, StoreRank::Established);
        assert_eq!(next(answered(None), None).expected, None);
    }

    #[test]
    fn a_rejection_ends_if_the_hosts_turn_out_to_have_this_store_or_theirs_is_replaced() {
        let established = report(1, StoreRank::Established, None);
        assert_eq!(next(report(1, StoreRank::Rejected, Some(2)), Some(established)), established);
        let successor = report(1, StoreRank::Rejected, Some(9));
        assert_eq!(next(successor, None), established);
        assert_eq!(next(successor, Some(successor)), established);
    }

    #[test]
    fn a_store_that_fails_now_and_then_does_not_recover() {
        let mut health = StoreHealth::default();
        for result in [Err("refused"), Ok(()), Ok(()), Err("lost"), Ok(()), Ok(())] {
            health.checked(result.map_err(str::to_owned));
            assert!(health.failure().is_some());
        }
        health.checked(Ok(()));
        assert_eq!(health.failure(), None);
    }
}
