//! What gossip reads from this node and what it shows of the others, besides the view.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use tokio::sync::{mpsc, watch};

use super::load_shedder::LoadShedder;
use crate::{
    core::membership::{ClockDifference, LedgerDigest, Load, Observation, OriginProblem, SettingDifference, Unlisted},
    key::NodeName,
    util::published::Published,
};

/// Observers that may follow one member: ten thousand, and as many of a neighbour that has just
/// died.
const WATCHERS_MAX: usize = 20_000;

/// A gossip message and the address of its sender.
pub(crate) type GossipMessage = (SocketAddr, Bytes);

/// The state of this node's gossip.
#[derive(Debug)]
pub(crate) struct GossipState {
    /// The observations behind the view, for observers that follow this node.
    pub(crate) sightings: Published<Vec<Observation>>,
    /// The observers that follow this node's view.
    pub(crate) watchers: Watchers,
    /// Members whose wall clock is far from this node's.
    pub(crate) clocks: Published<Vec<ClockDifference>>,
    /// How busy each member was when it last told.
    pub(crate) loads: Published<BTreeMap<NodeName, Load>>,
    /// Members with other values of settings that all have to share.
    pub(crate) settings: Published<Vec<SettingDifference>>,
    /// The origin problems that this node announces.
    pub(crate) own_origin_problems: Published<Vec<OriginProblem>>,
    /// The origin problems that other members announce.
    pub(crate) origin_problems: Published<Vec<OriginProblem>>,
    /// Members that stay listed although they have been dead for long, with the number of keys that
    /// only dead members have.
    pub(crate) irreplaceable: Published<BTreeMap<NodeName, u64>>,
    /// The addresses of the seeds that are about to be contacted.
    pub(crate) seed_addresses: Published<Vec<SocketAddr>>,
    /// The former members that are still probed.
    pub(crate) unlisted: Published<Vec<Unlisted>>,
    /// The number of node starts in gossip.
    pub(crate) identities: AtomicUsize,
    /// Where received gossip goes.
    pub(crate) inbox: ArcSwapOption<mpsc::Sender<GossipMessage>>,
    /// Delays requests while gossip runs late.
    pub(crate) load_shedder: LoadShedder,
    /// Digest of this node's catalog.
    pub(crate) catalog_digest: AtomicU64,
    /// Incarnation and version of this node's ledger, for the feeds.
    pub(crate) ledger_version: watch::Sender<(u64, u64)>,
}

impl GossipState {
    /// Whether live members may disagree about which nodes should keep a key.
    pub(crate) fn are_owners_disputed(&self) -> bool {
        self.settings.load().iter().any(SettingDifference::is_about_owners)
    }
}

impl Default for GossipState {
    fn default() -> Self {
        Self {
            sightings: Published::new(Vec::new()),
            watchers: Watchers::default(),
            clocks: Published::new(Vec::new()),
            loads: Published::new(BTreeMap::new()),
            settings: Published::new(Vec::new()),
            own_origin_problems: Published::new(Vec::new()),
            origin_problems: Published::new(Vec::new()),
            irreplaceable: Published::new(BTreeMap::new()),
            seed_addresses: Published::new(Vec::new()),
            unlisted: Published::new(Vec::new()),
            identities: AtomicUsize::new(0),
            inbox: ArcSwapOption::empty(),
            load_shedder: LoadShedder::default(),
            catalog_digest: AtomicU64::new(0),
            ledger_version: watch::Sender::new((0, 0)),
        }
    }
}

/// The mark of this node's own ledger: the registry writes it at every change, and gossip reads it
/// at every tick. It is behind a lock, because a version with the digest of another one would look
/// like a corrupt copy to every node that has that version.
#[derive(Debug, Default)]
pub(crate) struct SharedMark(Mutex<LedgerDigest>);

impl SharedMark {
    pub(crate) fn store(&self, mark: LedgerDigest) {
        *self.0.lock().expect("no panic under this lock") = mark;
    }

    pub(crate) fn load(&self) -> LedgerDigest {
        *self.0.lock().expect("no panic under this lock")
    }
}

/// How many observers follow this node.
#[derive(Debug, Default)]
pub(crate) struct Watchers(Arc<AtomicUsize>);

impl Watchers {
    /// The present number.
    pub(crate) fn count(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// A place for one more, unless there are too many.
    pub(crate) fn admit(&self) -> Option<WatcherPlace> {
        let admitted = self
            .0
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |count| (count < WATCHERS_MAX).then_some(count + 1));
        admitted.ok().map(|_| WatcherPlace(self.0.clone()))
    }
}

/// One observer's place, for as long as it follows.
pub(crate) struct WatcherPlace(Arc<AtomicUsize>);

impl Drop for WatcherPlace {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_and_the_digest_of_a_mark_always_belong_together() {
        const LAST: u64 = 1_000_000;
        let mark = SharedMark::default();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for number in 1..=LAST {
                    mark.store(LedgerDigest { version: number, digest: number });
                }
            });
            loop {
                let LedgerDigest { version, digest } = mark.load();
                assert_eq!(version, digest);
                if version == LAST {
                    break;
                }
            }
        });
    }
}
