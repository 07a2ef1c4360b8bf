//! The feed of membership updates from a member to an observer (pure).
//!
//! The member sends a snapshot and then each change. Both sides keep a [`FeedState`], and applying the updates in order
//! makes them equal. An observer [merges](merge) the feeds of several members: a node is alive if any of them says so,
//! so one partitioned member cannot make the others look dead.

use std::collections::BTreeMap;

use crate::{
    core::membership::{NodeInfo, Observation, Role},
    key::NodeName,
    net::wire::{MemberNews, MemberSeen},
};

/// The most nodes that an observer accepts from one member. A few hundred members are usual.
const NODES_MAX: usize = 8_192;

/// What was sent so far, by name and incarnation.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct FeedState(BTreeMap<(NodeName, u64), Observation>);

impl FeedState {
    /// Returns the updates that bring the receiver to `now`, in batches of `seen_max` nodes. Observers are left out.
    pub(crate) fn news(&mut self, now: &[Observation], seen_max: usize) -> Vec<MemberNews> {
        let now = now.iter().filter(|seen| seen.facts.role == Role::Holder);
        let now: BTreeMap<_, _> = now.map(|seen| ((seen.name.clone(), seen.incarnation), seen.clone())).collect();
        let unseen: Vec<_> = self.0.keys().filter(|id| !now.contains_key(*id)).cloned().collect();
        let changed = now.iter().filter(|(id, seen)| self.0.get(*id) != Some(*seen));
        let changed: Vec<MemberSeen> = changed.map(|(_, seen)| to_wire(seen)).collect();
        self.0 = now;
        let mut parts: Vec<MemberNews> = changed
            .chunks(seen_max)
            .map(|seen| MemberNews { seen: seen.to_vec(), unseen: Vec::new(), more: true })
            .collect();
        if parts.is_empty() && !unseen.is_empty() {
            parts.push(MemberNews { seen: Vec::new(), unseen: Vec::new(), more: true });
        }
        if let Some(last) = parts.last_mut() {
            last.unseen = unseen;
            last.more = false;
        }
        parts
    }

    /// Applies a batch, skipping entries that are invalid or from a later release.
    pub(crate) fn apply(&mut self, news: MemberNews) {
        for id in &news.unseen {
            self.0.remove(id);
        }
        for seen in news.seen.into_iter().filter_map(from_wire) {
            let id = (seen.name.clone(), seen.incarnation);
            if self.0.len() < NODES_MAX || self.0.contains_key(&id) {
                self.0.insert(id, seen);
            }
        }
    }

    /// Returns the same nodes, all marked dead.
    pub(crate) fn lost(mut self) -> Self {
        for seen in self.0.values_mut() {
            seen.alive = false;
        }
        self
    }
}

/// Merges the feeds of several members.
pub(crate) fn merge<'a>(told: impl IntoIterator<Item = &'a FeedState>) -> FeedState {
    let mut merged: BTreeMap<(NodeName, u64), Observation> = BTreeMap::new();
    for (id, seen) in told.into_iter().flat_map(|told| &told.0) {
        match merged.get(id) {
            Some(known) if freshness(known) >= freshness(seen) => {}
            _ => drop(merged.insert(id.clone(), seen.clone())),
        }
    }
    FeedState(merged)
}

/// Orders observations of one incarnation. States and versions only increase.
fn freshness(seen: &Observation) -> (bool, crate::core::membership::AdvertisedState, u64, Option<u64>) {
    (seen.alive, seen.facts.state, seen.facts.ledger.version, seen.facts.clock)
}

impl From<FeedState> for Vec<Observation> {
    fn from(told: FeedState) -> Self {
        told.0.into_values().collect()
    }
}

fn to_wire(seen: &Observation) -> MemberSeen {
    let facts = seen.facts.to_pairs().into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    let Observation { name, incarnation, address, alive, .. } = seen.clone();
    MemberSeen { name, incarnation, address, alive, facts }
}

fn from_wire(seen: MemberSeen) -> Option<Observation> {
    let MemberSeen { name, incarnation, address, alive, facts } = seen;
    let read = |wanted: &str| facts.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.as_str());
    Some(Observation { name, incarnation, address, alive, facts: NodeInfo::parse(read)? })
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use proptest::prelude::*;

    use super::*;

    const SEEN_MAX: usize = 3;
    use crate::core::membership::{AdvertisedState, LedgerDigest, SharedSettings};

    fn seen(number: u8, incarnation: u64, alive: bool, version: u64) -> Observation {
        let facts = NodeInfo {
            state: AdvertisedState::Serving,
            role: Role::Holder,
            weight: 100,
            zone: None,
            accepting: true,
            http: None,
            ledger: LedgerDigest { version, digest: version },
            catalog: Some(1),
            hot: BTreeMap::new(),
            origin_problems: Vec::new(),
            degraded: None,
            gone: Some(2),
            remembers_since: None,
            clock: Some(3),
            load: None,
            serves: None,
            settings: SharedSettings::default(),
            version: None,
        };
        let name = NodeName::new(format!("n{number}")).unwrap();
        Observation { name, incarnation, address: SocketAddr::from(([127, 0, 0, 1], 1)), alive, facts }
    }

    fn told(seen: Vec<Observation>) -> FeedState {
        let mut told = FeedState::default();
        told.news(&seen, SEEN_MAX);
        told
    }

    #[test]
    fn nothing_is_sent_twice() {
        let mut told = FeedState::default();
        assert_eq!(told.news(&[seen(1, 1, true, 1)], SEEN_MAX).len(), 1);
        assert_eq!(told.news(&[seen(1, 1, true, 1)], SEEN_MAX), []);
        assert_eq!(told.news(&[seen(1, 1, true, 2)], SEEN_MAX).len(), 1);
        let gone = told.news(&[], SEEN_MAX);
        assert_eq!((gone.len(), gone[0].unseen.len(), gone[0].more), (1, 1, false));
    }

    #[test]
    fn a_node_that_one_member_sees_alive_is_alive_and_the_latest_news_counts() {
        let old = told(vec![seen(1, 1, true, 9)]);
        let new = told(vec![seen(1, 1, false, 9), seen(2, 1, true, 4)]);
        let merged: Vec<Observation> = merge([&old, &new]).into();
        assert_eq!(merged, [seen(1, 1, true, 9), seen(2, 1, true, 4)]);
        let behind = told(vec![seen(1, 1, true, 3)]);
        let ahead = told(vec![seen(1, 1, true, 5)]);
        assert_eq!(merge([&behind, &ahead]), merge([&ahead, &behind]));
        let merged: Vec<Observation> = merge([&behind, &ahead]).into();
        assert_eq!(merged[0].facts.ledger.version, 5);
    }

    #[test]
    fn an_observer_takes_no_more_nodes_than_its_bound() {
        let mut told = FeedState::default();
        for incarnation in 0..NODES_MAX as u64 + 10 {
            told.apply(MemberNews { seen: vec![to_wire(&seen(1, incarnation, true, 1))], unseen: vec![], more: false });
        }
        assert_eq!(told.0.len(), NODES_MAX);
    }

    proptest! {
        /// Whatever a member sees from one moment to the next, an observer that applies all news
        /// sees the same.
        #[test]
        fn an_observer_sees_what_the_member_sees(
            moments in proptest::collection::vec(
                proptest::collection::vec((0..90u8, 1..3u64, any::<bool>(), 0..3u64), 0..120), 1..6),
        ) {
            let mut member = FeedState::default();
            let mut observer = FeedState::default();
            for moment in moments {
                let now: Vec<Observation> =
                    moment.into_iter().map(|(number, incarnation, alive, version)| seen(number, incarnation, alive, version)).collect();
                let news = member.news(&now, SEEN_MAX);
                let last = news.len().saturating_sub(1);
                for (number, part) in news.into_iter().enumerate() {
                    prop_assert!(part.seen.len() <= SEEN_MAX);
                    prop_assert_eq!(part.more, number < last);
                    observer.apply(part);
                }
                prop_assert_eq!(&observer, &member);
            }
        }
    }
}
