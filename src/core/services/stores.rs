//! Decides which nodes may host a durable actor type, from what they report about their stores (pure).
//!
//! A node with another store would start every actor empty, so only one store is used at a time. The hosts that have been running keep
//! it, however many nodes with another one join. Those take over only after all of them have left, as in a move to a new database.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::{
    core::membership::{StoreRank, StoreReport},
    key::NodeName,
};

/// How many checks in a row a failing store has to pass. One that fails every other request would otherwise keep returning.
const PASSES_TO_RECOVER: u8 = 3;
/// How long a rejected node waits after the hosts have left, because they may only be restarting.
const TAKEOVER_DELAY: Duration = Duration::from_secs(15);
/// How long new nodes with another store still outvote it after that.
const PROVISIONAL_FOR: Duration = Duration::from_secs(300);

/// The reports of the live participants of one type.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Stores(BTreeMap<NodeName, StoreReport>);

/// What a node remembers of the hosts that have had another store.
#[derive(Debug, Default)]
pub(crate) struct Rejection {
    hosts: BTreeSet<NodeName>,
    /// When one of them was last alive or silent.
    last_seen: Option<Duration>,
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
        own.rank == StoreRank::Rejected || !self.outvoted_by(node, own).is_empty()
    }

    /// Lists the nodes whose store is used instead of that of `node`. An unknown identity excludes nobody.
    fn outvoted_by(&self, node: &NodeName, own: &StoreReport) -> Vec<&NodeName> {
        let others = self.0.iter().filter(|(other, _)| *other != node);
        let is_same = |report: &StoreReport| report.identity.is_none() || report.identity == own.identity;
        if own.identity.is_none() || others.clone().all(|(_, report)| is_same(report)) {
            return Vec::new();
        }
        let chosen = choose(others.clone().map(|(_, report)| report).chain([own]));
        let winners = others.filter(|(_, report)| report.identity == chosen && chosen != own.identity);
        winners.map(|(other, _)| other).collect()
    }

    fn is_established_elsewhere(&self, node: &NodeName, identity: Option<u64>) -> bool {
        let mut others = self.0.iter().filter(|(other, _)| *other != node);
        others.any(|(_, report)| report.rank == StoreRank::Established && report.identity == identity)
    }
}

/// Returns the identity with the most nodes of the highest rank, then of the next, and at last that with the lowest value.
fn choose<'a>(reports: impl Iterator<Item = &'a StoreReport>) -> Option<u64> {
    let mut votes = BTreeMap::<u64, [usize; 4]>::new();
    for report in reports {
        let Some(identity) = report.identity else { continue };
        votes.entry(identity).or_default()[StoreRank::Established as usize - report.rank as usize] += 1;
    }
    votes.into_iter().max_by_key(|(identity, votes)| (*votes, Reverse(*identity))).map(|(identity, _)| identity)
}

impl Rejection {
    /// Returns the next rank of `node`, which knows its cluster. `is_silent` tells the hosts that are gone without having left.
    pub(crate) fn rank(
        &mut self,
        stores: &Stores,
        node: &NodeName,
        own: &StoreReport,
        is_silent: impl Fn(&NodeName) -> bool,
        now: Duration,
    ) -> StoreRank {
        let winners = stores.outvoted_by(node, own);
        if winners.is_empty() && (own.identity.is_none() || stores.is_established_elsewhere(node, own.identity)) {
            *self = Self::default();
        }
        self.hosts.retain(is_silent);
        self.hosts.extend(winners.into_iter().cloned());
        if !self.hosts.is_empty() {
            self.last_seen = Some(now);
        }
        match self.last_seen {
            Some(seen) if now < seen + TAKEOVER_DELAY => StoreRank::Rejected,
            Some(seen) if now < seen + TAKEOVER_DELAY + PROVISIONAL_FOR => StoreRank::Provisional,
            _ if own.identity.is_none() => StoreRank::New,
            _ => StoreRank::Established,
        }
    }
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
            has_messages: None,
            identity: Some(identity.unsigned_abs()).filter(|identity| *identity > 0),
            rank: if identity < 0 { StoreRank::Established } else { StoreRank::New },
            is_failing: false,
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

    #[test]
    fn a_rejected_node_takes_over_only_after_the_hosts_have_left_and_stops_if_they_return() {
        let [me, host] = ["me", "host"].map(|name| NodeName::new(name).unwrap());
        let report = |identity, rank| StoreReport { identity: Some(identity), rank, ..StoreReport::default() };
        let mut own = report(1, StoreRank::New);
        let mut rejection = Rejection::default();
        let steps = [
            (0, Some(report(2, StoreRank::Established)), false, StoreRank::Rejected),
            (500, None, true, StoreRank::Rejected),
            (510, None, false, StoreRank::Rejected),
            (520, None, false, StoreRank::Provisional),
            (530, Some(report(2, StoreRank::New)), false, StoreRank::Rejected),
            (900, None, false, StoreRank::Established),
            (910, Some(report(2, StoreRank::New)), false, StoreRank::Established),
        ];
        for (second, theirs, is_silent, expected) in steps {
            let stores = Stores::new(theirs.map(|theirs| (host.clone(), theirs)));
            own.rank = rejection.rank(&stores, &me, &own, |_| is_silent, Duration::from_secs(second));
            assert_eq!(own.rank, expected, "at {second}");
        }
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
