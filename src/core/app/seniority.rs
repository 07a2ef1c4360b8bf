//! Decides which of several clusters on one store hosts a type (pure): the one that the store has known for longest, while it runs.
//!
//! A cluster is *senior* to those that the store has known for less time, which are its *juniors*. The store has two kinds of rows:
//!
//! - The *type's row* lists the clusters that have the type, by seniority, and names the one that hosts. Every node polls it.
//! - The *row of all types* lists the clusters in the order of their first use of the store. This order decides where a cluster is
//!   inserted into a type's row, because a new type reaches a staging cluster before production.
//!
//! ```text
//!   a junior cluster is named, or this one --> Hosting, at once
//!   a senior one is named --> Undecided: write the row, and watch the heartbeats -- none for 5 s --> name this one
//!                                  '-- two of a senior --> Excluded, until the row names this cluster
//! ```
//!
//! The heartbeat is a single record, which a node reads by swapping it for its own. Hosts answer each change of the type's row with a
//! heartbeat. Only one undecided node gets to see that heartbeat, so it writes the row again, which restarts the wait of all the others.

use std::{collections::BTreeSet, time::Duration};

use serde::{Deserialize, Serialize};

/// A cluster takes over after this long without a senior's heartbeat. It is more than two heartbeat intervals.
const SILENCE: Duration = Duration::from_secs(5);
/// Two heartbeats within this time show a running cluster. A single one may be left over from a cluster that has stopped.
const SIGHTING_TTL: Duration = Duration::from_secs(15);
/// Bounds a row, because a program that generates its cluster key adds a cluster at each start.
const CLUSTERS_MAX: usize = 32;

/// Identifies a cluster. It is stored in CBOR, as a part of [`KnownClusters`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterId {
    pub(crate) name: Option<String>,
    /// The hashes of the public keys of the authorities that it accepts. It is empty without a key. Release 0.7.0 tells none.
    pub(crate) keys: Option<BTreeSet<u64>>,
}

/// The content of a type's row, or of the row of all types. It is stored in CBOR.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownClusters {
    /// The most senior one is first.
    clusters: Vec<ClusterId>,
    /// The index of the one that hosts.
    host: usize,
}

/// Whether this node's cluster may use the store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Tenancy {
    #[default]
    Undecided,
    Hosting,
    /// It has seen a senior cluster run. The one that hosts has this name.
    Excluded(Option<String>),
}

/// One node's part in the decision. Times are uptimes.
#[derive(Debug, Default)]
pub(crate) struct Seniority {
    tenancy: Tenancy,
    /// Whether it hosts beside any other cluster.
    is_shared: bool,
    /// This cluster's id when the type's row last matched it. If the row changes later, this node leaves it alone, so that the nodes that
    /// start later keep the keys current.
    entered_as: Option<ClusterId>,
    /// The cluster whose heartbeat this node has found, until the row shows that.
    sighted: Option<ClusterId>,
    senior_seen_at: Option<Duration>,
    /// The version of the row, and since when it has had that version. Set once this node has written the row to ask for heartbeats.
    watch: Option<(u64, Duration)>,
    version_read: u64,
    owes_heartbeat: bool,
    /// The row of all types, as last read.
    order: KnownClusters,
    /// The clusters that precede this one in the type's row.
    seniors: Vec<ClusterId>,
    /// The id with which this cluster was found in the row of all types.
    enrolled_as: Option<ClusterId>,
}

impl ClusterId {
    fn is_same(&self, other: &Self) -> bool {
        let share_a_key = match (&self.keys, &other.keys) {
            (Some(own), Some(theirs)) => own == theirs || !own.is_disjoint(theirs),
            _ => true,
        };
        self.name == other.name && share_a_key
    }
}

impl KnownClusters {
    fn place_of(&self, cluster: &ClusterId) -> Option<usize> {
        self.clusters.iter().position(|known| known.is_same(cluster))
    }

    /// Adds `cluster` before the first that follows it in `order`, or else at the end. In a full list, it replaces the most junior one
    /// that does not host.
    fn add(&mut self, cluster: ClusterId, order: &Self) {
        if self.clusters.len() >= CLUSTERS_MAX {
            let last = self.clusters.len() - 1;
            self.clusters.remove(if self.host == last { last - 1 } else { last });
            self.host = self.host.min(last - 1);
        }
        let rank = order.place_of(&cluster);
        let is_junior =
            |known: &ClusterId| rank.is_some_and(|rank| order.place_of(known).is_none_or(|other| other > rank));
        let place = self.clusters.iter().position(is_junior).unwrap_or(self.clusters.len());
        if place <= self.host && !self.clusters.is_empty() {
            self.host += 1;
        }
        self.clusters.insert(place, cluster);
    }
}

impl Seniority {
    pub(crate) fn new(is_shared: bool) -> Self {
        Self { is_shared, ..Self::default() }
    }

    pub(crate) fn tenancy(&self) -> Tenancy {
        if self.is_shared { Tenancy::Hosting } else { self.tenancy.clone() }
    }

    /// Returns whether this node has to swap a heartbeat, even if another one does that for its cluster.
    pub(crate) fn needs_heartbeat(&self) -> bool {
        self.tenancy() == Tenancy::Undecided || self.owes_heartbeat
    }

    /// Records a swap of the heartbeat. `found` is the cluster whose heartbeat this node has replaced.
    pub(crate) fn swapped(&mut self, own: &ClusterId, found: Option<ClusterId>) {
        self.owes_heartbeat = false;
        if let Some(found) = found.filter(|found| !found.is_same(own)) {
            self.sighted = Some(found);
        }
    }

    /// Restarts the wait for a senior's heartbeat, because silence counts only while this node could have found one.
    pub(crate) fn swap_failed(&mut self) {
        self.watch = None;
    }

    /// Lets this node host from a store that keeps no heartbeats, or that knows no cluster and rejects the row.
    pub(crate) fn found_nobody(&mut self) {
        if self.version_read == 0 && self.sighted.is_none() {
            self.tenancy = Tenancy::Hosting;
        }
    }

    /// Processes the type's row, and returns its new content if it has to be written. Then call [`Seniority::written`], and read it again.
    pub(crate) fn read(
        &mut self,
        now: Duration,
        own: &ClusterId,
        version: u64,
        mut known: KnownClusters,
    ) -> Option<KnownClusters> {
        let is_changed = std::mem::replace(&mut self.version_read, version) != version;
        let Some(place) = known.place_of(own) else {
            // Release 0.7.0 leaves only its heartbeat.
            if known.clusters.is_empty() {
                known.clusters.extend(self.sighted.clone());
            }
            if !known.clusters.is_empty() && self.tenancy == Tenancy::Hosting {
                self.tenancy = Tenancy::Undecided;
            }
            known.add(own.clone(), &self.order);
            return Some(known);
        };
        self.seniors = known.clusters[..place].to_vec();
        let before = known.clone();
        if known.clusters[place] == *own {
            self.entered_as = Some(own.clone());
        } else if self.entered_as.as_ref() != Some(own) {
            known.clusters[place] = own.clone();
        }
        let senior = self.sighted.take().and_then(|found| known.place_of(&found));
        let senior = senior.filter(|senior| *senior < place && !self.is_shared);
        known.host = known.host.min(senior.unwrap_or(place));
        let must_write = if known.host == place || self.is_shared {
            self.tenancy = Tenancy::Hosting;
            self.watch = None;
            self.owes_heartbeat |= is_changed && known.clusters.len() > 1;
            false
        } else if senior.is_some() {
            self.saw_senior(now, &known.clusters[known.host]);
            true
        } else if matches!(self.tenancy, Tenancy::Excluded(_)) {
            false
        } else {
            self.tenancy = Tenancy::Undecided;
            if self.silence(now, version) >= SILENCE {
                known.host = place;
            }
            self.watch.is_none()
        };
        (must_write || known != before).then_some(known)
    }

    /// Returns whether this cluster was found in the row of all types. Until then, each check reads that row first.
    pub(crate) fn is_enrolled(&self, own: &ClusterId) -> bool {
        self.enrolled_as.as_ref() == Some(own)
    }

    pub(crate) fn set_order(&mut self, order: KnownClusters) {
        self.order = order;
    }

    /// Returns the new content of the row of all types, if it has to be written. This cluster's seniors are added before it, because a
    /// cluster of release 0.7.0 does not add itself.
    pub(crate) fn enroll(&mut self, own: &ClusterId) -> Option<KnownClusters> {
        let mut order = self.order.clone();
        if let Some(place) = order.place_of(own) {
            order.clusters[place] = own.clone();
        }
        for cluster in self.seniors.iter().chain([own]) {
            if order.place_of(cluster).is_none() {
                order.add(cluster.clone(), &KnownClusters::default());
            }
        }
        if order == self.order {
            self.enrolled_as = Some(own.clone());
            return None;
        }
        Some(order)
    }

    pub(crate) fn written(&mut self, now: Duration, version: u64) {
        self.watch = Some((version, now));
    }

    fn saw_senior(&mut self, now: Duration, host: &ClusterId) {
        let is_running = self.senior_seen_at.replace(now).is_some_and(|seen| now < seen + SIGHTING_TTL);
        self.tenancy = if is_running { Tenancy::Excluded(host.name.clone()) } else { Tenancy::Undecided };
        self.watch = None;
    }

    /// Returns for how long no node has found a senior's heartbeat.
    fn silence(&mut self, now: Duration, version: u64) -> Duration {
        let Some((watched, since)) = &mut self.watch else { return Duration::ZERO };
        if *watched != version {
            *watched = version;
            *since = now;
        }
        now - *since
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Database {
        row: (u64, KnownClusters),
        order: KnownClusters,
        heartbeat: Option<ClusterId>,
        now: Duration,
    }

    struct Node(ClusterId, Seniority);

    fn node(name: &str, keys: &[u64]) -> Node {
        let id = ClusterId { name: Some(name.to_owned()), keys: Some(keys.iter().copied().collect()) };
        Node(id, Seniority::default())
    }

    impl Database {
        /// Lets each node take a turn in each of so many seconds. Only hosts that owe one send a heartbeat.
        fn run(&mut self, seconds: u64, nodes: &mut [&mut Node]) -> Vec<Tenancy> {
            for _ in 0..seconds {
                self.now += Duration::from_secs(1);
                for Node(own, seniority) in nodes.iter_mut().map(|node| &mut **node) {
                    if seniority.needs_heartbeat() {
                        seniority.swapped(own, self.heartbeat.replace(own.clone()));
                    }
                    seniority.set_order(self.order.clone());
                    while let Some(next) = seniority.read(self.now, own, self.row.0, self.row.1.clone()) {
                        self.row = (self.row.0 + 1, next);
                        seniority.written(self.now, self.row.0);
                    }
                    if !seniority.is_enrolled(own)
                        && let Some(order) = seniority.enroll(own)
                    {
                        self.order = order;
                    }
                }
            }
            nodes.iter().map(|node| node.1.tenancy()).collect()
        }
    }

    fn excluded() -> Tenancy {
        Tenancy::Excluded(Some("a".to_owned()))
    }

    #[test]
    fn a_junior_cluster_stays_out_while_the_senior_one_runs_or_restarts() {
        for (name, key) in [("b", 1), ("a", 2)] {
            let mut database = Database::default();
            let [mut senior, mut first, mut second] = [node("a", &[1]), node(name, &[key]), node(name, &[key])];
            assert_eq!(database.run(1, &mut [&mut senior]), [Tenancy::Hosting]);
            let found = database.run(20, &mut [&mut senior, &mut first, &mut second]);
            assert_eq!(found, [Tenancy::Hosting, excluded(), excluded()]);
            assert_eq!(database.run(600, &mut [&mut first, &mut second]), [excluded(), excluded()]);
        }
    }

    #[test]
    fn a_successor_waits_once_and_yields_when_the_senior_cluster_returns() {
        let mut database = Database::default();
        database.run(1, &mut [&mut node("a", &[1])]);
        let mut junior = node("b", &[2]);
        assert_eq!(database.run(5, &mut [&mut junior]), [Tenancy::Undecided]);
        assert_eq!(database.run(1, &mut [&mut junior]), [Tenancy::Hosting]);
        assert_eq!(database.run(1, &mut [&mut node("b", &[2])]), [Tenancy::Hosting]);
        let mut senior = node("a", &[1]);
        let found = database.run(1, &mut [&mut senior, &mut junior]);
        assert!(found[0] == Tenancy::Hosting && found[1] != Tenancy::Hosting, "{found:?}");
        assert_eq!(database.run(20, &mut [&mut senior, &mut junior]), [Tenancy::Hosting, excluded()]);
    }

    #[test]
    fn a_senior_cluster_gets_a_type_that_a_junior_one_had_first() {
        let mut old_type = Database::default();
        old_type.run(2, &mut [&mut node("a", &[1])]);
        let mut new_type = Database { order: old_type.order, ..Database::default() };
        let [mut senior, mut junior] = [node("a", &[1]), node("b", &[2])];
        assert_eq!(new_type.run(2, &mut [&mut junior]), [Tenancy::Hosting]);
        assert_eq!(new_type.run(1, &mut [&mut senior]), [Tenancy::Hosting]);
        assert_eq!(new_type.run(20, &mut [&mut senior, &mut junior]), [Tenancy::Hosting, excluded()]);
    }

    #[test]
    fn a_cluster_keeps_its_place_through_a_rotation_and_its_former_key_does_not() {
        let mut database = Database::default();
        for keys in [&[1][..], &[1, 2], &[1], &[1, 2], &[2]] {
            assert_eq!(database.run(1, &mut [&mut node("a", keys)]), [Tenancy::Hosting], "{keys:?}");
        }
        assert_eq!(database.run(1, &mut [&mut node("a", &[1])]), [Tenancy::Undecided]);
    }

    #[test]
    fn a_heartbeat_without_keys_is_judged_by_its_name() {
        for (name, expected) in [("a", Tenancy::Hosting), ("b", excluded())] {
            let mut database = Database::default();
            let mut upgraded = node(name, &[1]);
            for _ in 0..5 {
                database.heartbeat = Some(ClusterId { name: Some("a".to_owned()), keys: None });
                database.run(2, &mut [&mut upgraded]);
            }
            assert_eq!(upgraded.1.tenancy(), expected);
            assert_eq!(database.run(1, &mut [&mut node("a", &[1])]), [Tenancy::Hosting]);
        }
    }

    #[test]
    fn a_full_list_keeps_its_first_cluster_and_its_host() {
        let mut database = Database::default();
        for key in 0..2 * CLUSTERS_MAX as u64 {
            assert_eq!(database.run(7, &mut [&mut node("a", &[key])]), [Tenancy::Hosting]);
        }
        assert_eq!(database.row.1.clusters.len(), CLUSTERS_MAX);
        assert_eq!(database.run(1, &mut [&mut node("a", &[0])]), [Tenancy::Hosting]);
    }

    #[test]
    fn the_stored_form_is_pinned() {
        let known = KnownClusters { clusters: vec![node("a", &[7]).0], host: 0 };
        let mut encoded = Vec::new();
        ciborium::into_writer(&known, &mut encoded).unwrap();
        assert_eq!(encoded, b"\xa2hclusters\x81\xa2dnameaadkeys\x81\x07dhost\x00");
    }
}
