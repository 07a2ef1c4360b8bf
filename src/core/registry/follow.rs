//! Decides which ledgers to follow or pull, from their gossiped positions and the local replicas. Pure.
//!
//! - The ledger of every live member that can hold keys is followed ([`to_follow`]).
//! - A copy that stays behind the gossiped mark, round after round, is pulled from another member: its own node may be
//!   unreachable from here. A copy that differs at the same version is read again.
//! - The ledgers of departed members, and of nodes that are only reported dead, are pulled in turn, one a round. The
//!   last changes of such a member may have reached only some members, and a node that came later knows nothing of it.
//! - A node that joins serves once it knows what the others hold ([`Arrival`]).

use std::collections::BTreeMap;

use super::Ledger;
use crate::{
    core::membership::{LedgerDigest, View},
    key::NodeName,
};

/// A ledger that stays behind its mark for more rounds of gossip than this is pulled from another
/// member.
const ROUNDS_BEFORE_PULL: u32 = 5;
/// A joining node stops waiting for a ledger that has made no progress for more rounds than this.
const ROUNDS_STALLED: u32 = 50;
/// A joining node that has seeds and sees no other member serves alone after more checks than this.
const ALONE_LOOKS: u32 = 15;

/// Returns the members whose ledgers are followed, with their incarnations: all that are alive and can hold keys,
/// without this node.
pub(crate) fn to_follow(view: &View) -> BTreeMap<&NodeName, u64> {
    let others = view.alive().filter(|member| member.name != *view.me() && !member.observer);
    others.map(|member| (&member.name, member.incarnation)).collect()
}

/// Returns the members that may be asked for the ledger of `name`, apart from its own node.
pub(crate) fn relays(view: &View, name: &NodeName) -> Vec<NodeName> {
    let others = view.alive().filter(|member| member.name != *name && member.name != *view.me());
    others.map(|member| member.name.clone()).collect()
}

/// The state of the copy of a ledger here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Known {
    /// Incarnation and version up to which it is known.
    position: (u64, u64),
    /// The digest of its content, if the copy is complete.
    digest: Option<u64>,
}

impl Known {
    /// Returns the state of this copy, if there is one.
    pub(crate) fn of(copy: Option<&Ledger>) -> Self {
        let Some(ledger) = copy else { return Self::default() };
        let position = ledger.position();
        Self {
            position: (position.incarnation.0, position.version.0),
            digest: ledger.is_complete().then(|| ledger.digest()),
        }
    }
}

/// What to do after a round of gossip.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Steps {
    /// Ledgers to pull from another member. Call [`Following::pull_ended`] at the end of each.
    pub(crate) pull: Vec<NodeName>,
    /// Ledgers whose copies have to be dropped and read again: same version, other content, which is a defect
    /// somewhere.
    pub(crate) start_over: Vec<NodeName>,
}

/// What is known about the ledgers of others, apart from their content.
#[derive(Debug, Default)]
pub(crate) struct Following {
    /// The incarnations and marks from gossip.
    marks: BTreeMap<NodeName, (u64, LedgerDigest)>,
    behind: BTreeMap<NodeName, Behind>,
    /// The departed member whose ledger was pulled last.
    asked_about: Option<NodeName>,
}

#[derive(Debug, Default)]
struct Behind {
    /// Incarnation and version up to which the ledger is known, and for how many rounds that has
    /// not changed.
    position: (u64, u64),
    rounds: u32,
    pulling: bool,
}

impl Following {
    /// Stores the gossiped marks of the other ledgers; `known` returns the state of each copy here.
    pub(crate) fn marks_seen(
        &mut self,
        marks: Vec<(NodeName, u64, LedgerDigest)>,
        view: &View,
        known: impl Fn(&NodeName) -> Known,
    ) -> Steps {
        self.marks = marks.into_iter().map(|(name, incarnation, mark)| (name, (incarnation, mark))).collect();
        let mut steps = Steps::default();
        for (name, (incarnation, mark)) in &self.marks {
            let Known { position, digest } = known(name);
            if position >= (*incarnation, mark.version) {
                self.behind.remove(name);
                let same = position == (*incarnation, mark.version);
                if same && digest.is_some_and(|digest| digest != mark.digest) {
                    steps.start_over.push(name.clone());
                }
                continue;
            }
            let behind = self.behind.entry(name.clone()).or_default();
            if behind.position != position {
                behind.position = position;
                behind.rounds = 0;
            }
            behind.rounds += 1;
            if behind.rounds > ROUNDS_BEFORE_PULL && !behind.pulling {
                behind.pulling = true;
                steps.pull.push(name.clone());
            }
        }
        steps.pull.extend(self.next_gone(view));
        steps
    }

    /// Returns the departed member whose ledger is pulled this time, unless a pull still runs.
    fn next_gone(&mut self, view: &View) -> Option<NodeName> {
        let gone = view.members().filter(|member| !member.state.is_alive() && !member.observer);
        let gone = gone.map(|member| &member.name).chain(view.reported_dead());
        let name = gone.min_by_key(|name| (self.asked_about.as_ref() >= Some(*name), *name))?.clone();
        let behind = self.behind.entry(name.clone()).or_default();
        let idle = !std::mem::replace(&mut behind.pulling, true);
        self.asked_about = Some(name.clone());
        idle.then_some(name)
    }

    /// Records that a pull of the ledger of `name` has ended.
    pub(crate) fn pull_ended(&mut self, name: &NodeName) {
        if !self.marks.contains_key(name) {
            self.behind.remove(name);
        } else if let Some(behind) = self.behind.get_mut(name) {
            behind.pulling = false;
        }
    }

    /// Returns whether every ledger is known up to its gossiped mark.
    pub(crate) fn is_caught_up(&self, known: impl Fn(&NodeName) -> Known) -> bool {
        self.lag(known) == 0
    }

    /// Like [`Self::is_caught_up`], but without the ledgers that neither their node nor a relay delivers.
    pub(crate) fn has_all_available(&self, known: impl Fn(&NodeName) -> Known) -> bool {
        self.marks.iter().all(|(name, (incarnation, mark))| {
            let is_stalled = self.behind.get(name).is_some_and(|behind| behind.rounds > ROUNDS_STALLED);
            is_stalled || known(name).position >= (*incarnation, mark.version)
        })
    }

    /// Returns how many changes of ledgers are announced and not known here.
    pub(crate) fn lag(&self, known: impl Fn(&NodeName) -> Known) -> u64 {
        let lag = |(name, (incarnation, mark)): (&NodeName, &(u64, LedgerDigest))| match known(name).position {
            position if position >= (*incarnation, mark.version) => 0,
            (known, version) if known == *incarnation => mark.version - version,
            // A ledger of which nothing is known, not even that it is empty.
            _ => mark.version.max(1),
        };
        self.marks.iter().map(lag).fold(0, u64::saturating_add)
    }
}

/// Where a joining node can learn which keys are held.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Company {
    /// From other members, or from etcd; `told`: everything is known here.
    Others { told: bool },
    /// The node knows no other member; `expected`: it has seeds that may still answer.
    Alone { expected: bool },
}

/// When a joining node begins to serve: once it knows what the others hold; or alone, if there is
/// no other member to ask.
#[derive(Debug, Default)]
pub(crate) struct Arrival {
    looks_alone: u32,
    serves: bool,
}

impl Arrival {
    /// Returns whether the node should announce now that it serves; each call is a check. After the announcement,
    /// `company` is not called.
    pub(crate) fn is_due(&mut self, company: impl FnOnce() -> Company) -> bool {
        if self.serves {
            return false;
        }
        match company() {
            Company::Others { told } => told,
            Company::Alone { expected } => {
                self.looks_alone += 1;
                self.looks_alone > if expected { ALONE_LOOKS } else { 0 }
            }
        }
    }

    /// Records that the node has announced that it serves.
    pub(crate) fn announced(&mut self) {
        self.serves = true;
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, sync::Arc, time::Duration};

    use proptest::prelude::*;

    use super::*;
    use crate::core::{
        membership::{Member, MemberState},
        placement::{Ring, RingOptions},
    };

    fn name(number: u8) -> NodeName {
        NodeName::new(format!("n{number}")).unwrap()
    }

    /// A view of node `n0` with members of these numbers, each alive or gone.
    fn view(members: &[(u8, bool)]) -> View {
        let member = |&(number, alive): &(u8, bool)| {
            Member::example(name(number), if alive { MemberState::Serving } else { MemberState::Dead })
        };
        let members = members.iter().map(|each| (name(each.0), member(each))).collect();
        View::new(name(0), members, Arc::new(Ring::build([], RingOptions::default())), Duration::ZERO)
    }

    fn mark(number: u8, version: u64) -> (NodeName, u64, LedgerDigest) {
        (name(number), 1, LedgerDigest { version, digest: version })
    }

    fn up_to(version: u64) -> Known {
        Known { position: (1, version), digest: Some(version) }
    }

    #[test]
    fn a_copy_that_stays_behind_is_pulled_and_one_that_makes_progress_is_not() {
        let view = view(&[(0, true), (1, true), (2, true)]);
        let mut following = Following::default();
        let mut pulls = Vec::new();
        for round in 0..3 * u64::from(ROUNDS_BEFORE_PULL) {
            let known = |who: &NodeName| up_to(if *who == name(1) { 0 } else { round });
            let steps = following.marks_seen(vec![mark(1, 100), mark(2, 100)], &view, known);
            pulls.extend(steps.pull.into_iter().map(|pulled| (round, pulled)));
        }
        assert_eq!(pulls, [(u64::from(ROUNDS_BEFORE_PULL), name(1))], "once, as long as the pull has not ended");
    }

    #[test]
    fn a_complete_copy_of_other_content_is_read_anew() {
        let view = view(&[(0, true), (1, true)]);
        let mut following = Following::default();
        let differs = Known { position: (1, 7), digest: Some(1) };
        let start_over =
            |following: &mut Following, known| following.marks_seen(vec![mark(1, 7)], &view, |_| known).start_over;
        assert_eq!(start_over(&mut following, differs), [name(1)]);
        assert_eq!(start_over(&mut following, Known { digest: None, ..differs }), [], "the rest may just be in flight");
        assert_eq!(start_over(&mut following, Known { position: (2, 7), ..differs }), [], "it is of a later start");
        assert_eq!(start_over(&mut following, up_to(7)), []);
    }

    #[test]
    fn the_ledgers_of_all_that_are_gone_or_only_reported_dead_are_pulled_in_turn() {
        let view = view(&[(0, true), (1, false), (2, true), (4, false)]).with_reported_dead([name(3)].into());
        let mut following = Following::default();
        let mut asked = Vec::new();
        for _ in 0..4 {
            let steps = following.marks_seen(vec![mark(2, 0)], &view, |_| up_to(0));
            for pulled in &steps.pull {
                following.pull_ended(pulled);
            }
            asked.extend(steps.pull);
        }
        assert_eq!(asked, [name(1), name(3), name(4), name(1)]);
    }

    #[test]
    fn a_node_serves_alone_at_once_only_without_seeds() {
        assert!(Arrival::default().is_due(|| Company::Alone { expected: false }));
        let mut arrival = Arrival::default();
        let looks = (0..=ALONE_LOOKS).filter(|_| arrival.is_due(|| Company::Alone { expected: true })).count();
        assert_eq!(looks, 1, "with the last of these checks");
        assert!(!Arrival::default().is_due(|| Company::Others { told: false }));
        assert!(arrival.is_due(|| Company::Others { told: true }));
        arrival.announced();
        assert!(!arrival.is_due(|| Company::Others { told: true }), "it has announced it");
    }

    proptest! {
        /// Rounds of gossip, copies that make progress, and pulls that end, in any order.
        #[test]
        fn nothing_is_pulled_twice_at_once_nor_without_need(
            steps in proptest::collection::vec((0..4u8, 1..5u8, 0..4u64), 0..120),
            gone in proptest::collection::btree_set(1..5u8, 0..4),
        ) {
            let members: Vec<(u8, bool)> = (0..5).map(|number| (number, !gone.contains(&number))).collect();
            let view = view(&members);
            let mut following = Following::default();
            let mut said = [0_u64; 5];
            let mut copies = [0_u64; 5];
            let mut pulling = BTreeSet::new();
            for (kind, who, by) in steps {
                let at = usize::from(who);
                match kind {
                    0 => said[at] += by,
                    1 => copies[at] = (copies[at] + by).min(said[at]),
                    2 => {
                        pulling.remove(&who);
                        following.pull_ended(&name(who));
                    }
                    _ => {
                        let live = (1..5).filter(|number| !gone.contains(number));
                        let marks: Vec<_> = live.clone().map(|number| mark(number, said[usize::from(number)])).collect();
                        let copy = |who: &NodeName| {
                            let number = (0..5).find(|number| name(*number) == *who).unwrap();
                            up_to(copies[usize::from(number)])
                        };
                        let Steps { pull, start_over } = following.marks_seen(marks, &view, copy);
                        prop_assert!(start_over.is_empty());
                        let is_behind = |number: u8| copies[usize::from(number)] < said[usize::from(number)];
                        prop_assert_eq!(following.is_caught_up(copy), !live.clone().any(is_behind));
                        // A pull of a ledger that has caught up by other means may be forgotten
                        // while it ends.
                        pulling.retain(|number| gone.contains(number) || is_behind(*number));
                        for number in (1..5).filter(|number| pull.contains(&name(*number))) {
                            prop_assert!(gone.contains(&number) || is_behind(number));
                            prop_assert!(pulling.insert(number), "it is being pulled already");
                        }
                    }
                }
            }
        }
    }
}
