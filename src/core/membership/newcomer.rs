//! Keeps new disposable nodes from founding a second cluster beside a member that is too busy to answer (pure).
//!
//! A disposable node announces itself as a *newcomer* until it has joined. Newcomers that meet each other have learned nothing about
//! the cluster, and their empty actors would supersede its real ones. So a node that knows only newcomers waits until it knows the node at
//! every address of its seeds. A handshake is not enough, because actors and caches ask only the members in the view.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use super::{
    capabilities::Capability,
    obstacle::{Explained, Obstacle},
    seeds::{SOLITUDE_MIN, abridged},
    view::View,
};
use crate::key::NodeName;

/// What a newcomer knows about the addresses of its seeds.
#[derive(Debug, Default)]
pub(crate) struct Newcomer {
    /// The seeds whose addresses are unknown.
    unresolved: Vec<String>,
    addresses: BTreeSet<SocketAddr>,
    /// The node that has answered at an address. It may advertise another one.
    names: BTreeMap<SocketAddr, NodeName>,
    /// When this node first knew another newcomer.
    waits_since: Option<Duration>,
}

impl Newcomer {
    pub(crate) fn new(seeds: &[String]) -> Self {
        Self { unresolved: seeds.to_vec(), ..Self::default() }
    }

    /// Takes in the latest lookup of all seeds.
    pub(crate) fn resolved(&mut self, seeds: &[String], results: &[Result<Vec<SocketAddr>, String>]) {
        self.unresolved.clear();
        self.addresses.clear();
        for (seed, result) in seeds.iter().zip(results) {
            match result {
                Ok(addresses) if !addresses.is_empty() => self.addresses.extend(addresses),
                _ => self.unresolved.push(seed.clone()),
            }
        }
        self.names.retain(|address, _| self.addresses.contains(address));
    }

    /// Records a handshake, which may be one with this node itself.
    pub(crate) fn answered(&mut self, address: SocketAddr, name: NodeName) {
        self.names.insert(address, name);
    }

    /// Returns what the node waits for, if it knows other members and all of them are newcomers.
    pub(crate) fn lacking(&mut self, now: Duration, view: &View) -> Option<Explained> {
        let others = || view.alive().filter(|member| member.name != *view.me() && !member.observer);
        if others().next().is_none() || others().any(|member| !member.capabilities.has(Capability::NEWCOMER)) {
            return None;
        }
        let since = *self.waits_since.get_or_insert(now);
        let silent = self.addresses.iter().filter(|address| !self.has_member_at(**address, view));
        let awaited: Vec<String> = silent.map(ToString::to_string).chain(self.unresolved.iter().cloned()).collect();
        if awaited.is_empty() || now >= since + SOLITUDE_MIN {
            return None;
        }
        let text = format!(
            "the node at {}, because all members so far are new too (they start without it after {SOLITUDE_MIN:?})",
            abridged(awaited, ", ")
        );
        Some((Obstacle::Other, text))
    }

    fn has_member_at(&self, address: SocketAddr, view: &View) -> bool {
        view.alive().any(|member| member.address == address || self.names.get(&address) == Some(&member.name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::membership::MemberState::{self, Dead, Serving};

    const NEW: (MemberState, &str) = (Serving, Capability::NEWCOMER.0);

    /// Returns the address of that member of [`View::example`].
    fn address(number: u16) -> SocketAddr {
        ([127, 0, 0, 1], number).into()
    }

    fn with_seed(numbers: &[u16]) -> Newcomer {
        let mut newcomer = Newcomer::default();
        newcomer.resolved(&["pods:1".to_owned()], &[Ok(numbers.iter().copied().map(address).collect())]);
        newcomer
    }

    fn lacking(newcomer: &mut Newcomer, second: u64, members: &[(MemberState, &str)]) -> Option<String> {
        newcomer.lacking(Duration::from_secs(second), &View::example(members)).map(|(_, text)| text)
    }

    #[test]
    fn newcomers_wait_until_every_address_has_a_live_member() {
        let mut newcomer = with_seed(&[0, 1, 2]);
        assert!(lacking(&mut newcomer, 0, &[NEW, NEW]).unwrap().starts_with("the node at 127.0.0.1:2, because"));
        newcomer.answered(address(2), NodeName::new("n2").unwrap());
        assert!(lacking(&mut newcomer, 1, &[NEW, NEW]).is_some(), "a handshake is not enough");
        assert!(lacking(&mut newcomer, 2, &[NEW, NEW, (Dead, "")]).is_some());
        assert_eq!(lacking(&mut newcomer, 3, &[NEW, NEW, NEW]), None);
    }

    #[test]
    fn a_member_that_is_no_newcomer_ends_the_wait() {
        assert_eq!(lacking(&mut with_seed(&[0, 1, 2]), 0, &[NEW, (Serving, "")]), None);
    }

    #[test]
    fn the_wait_is_limited_and_begins_with_the_first_other_newcomer() {
        let mut newcomer = with_seed(&[0, 1, 2]);
        assert_eq!(lacking(&mut newcomer, 0, &[NEW]), None);
        let waits = [50, 84, 85].map(|second| lacking(&mut newcomer, second, &[NEW, NEW]).is_some());
        assert_eq!(waits, [true, true, false]);
    }

    #[test]
    fn a_member_may_answer_at_another_address_than_it_advertises() {
        let mut newcomer = with_seed(&[8, 9]);
        newcomer.answered(address(8), NodeName::new("n0").unwrap());
        assert!(lacking(&mut newcomer, 0, &[NEW, NEW]).is_some());
        newcomer.answered(address(9), NodeName::new("n1").unwrap());
        assert_eq!(lacking(&mut newcomer, 0, &[NEW, NEW]), None);
    }

    #[test]
    fn a_seed_without_addresses_may_hide_the_cluster() {
        let seeds = ["pods:1".to_owned()];
        let mut newcomer = Newcomer::new(&seeds);
        assert!(lacking(&mut newcomer, 0, &[NEW, NEW]).unwrap().contains("pods:1"));
        newcomer.resolved(&seeds, &[Err("no such name".to_owned())]);
        assert!(lacking(&mut newcomer, 0, &[NEW, NEW]).is_some());
    }
}
