//! The observations of a run at one moment. Properties are checked on these, never on the cluster
//! itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use datad_gossip::{
    Event, View,
    admin::{Holding, Location, Pin, Status},
    key::{Key, NodeName},
};

use super::{Name, Violation};

/// An update that has not ended.
#[derive(Debug, Clone)]
pub struct Running {
    /// The key.
    pub key: Key,
    /// The machine.
    pub machine: usize,
    /// Whether it fetches from the upstream, and not from another node.
    pub upstream: bool,
    /// Whether the node did not have the key when it began, as far as it knew.
    pub is_new: bool,
    /// Whether the node decided it by itself, to restore or to move a replica.
    pub by_itself: bool,
    /// When it began.
    pub began: Duration,
    /// Its number among all updates of the run.
    pub id: u64,
}

/// An update that has begun.
#[derive(Debug, Clone)]
pub struct Begun {
    /// When.
    pub at: Duration,
    /// The machine.
    pub machine: usize,
    /// Its name.
    pub name: Name,
    /// The key.
    pub key: Key,
    /// Whether a node decided it by itself, to restore or to move a replica.
    pub by_itself: bool,
    /// Whether a client waits for the key and the upstream is asked for it, other than whether a deleted key has returned.
    pub fetched: bool,
    /// Whether the key is on the machine's disk, and no client has ever asked for an update of it.
    pub is_needless: bool,
    /// Whether the upstream is asked though no client has wanted or pinned the key for long.
    pub unasked: bool,
}

/// A machine, as seen from outside.
#[derive(Debug, Clone)]
pub struct MachineSeen {
    /// Its name.
    pub name: NodeName,
    /// Its address.
    pub address: SocketAddr,
    /// Whether it has a provider.
    pub is_node: bool,
    /// Whether its process exists and is not stopped, slow or leaving.
    pub is_well: bool,
    /// When it was last stopped, slow, or without power.
    pub unwell: Duration,
    /// The number of tasks that its process runs.
    pub tasks: usize,
    /// The last status of its node, and when it was requested.
    pub status: Option<(Duration, Status)>,
}

/// The observations of one running node.
#[derive(Debug, Clone)]
pub struct NodeSeen {
    /// The number of its machine.
    pub machine: usize,
    /// Its name.
    pub name: NodeName,
    /// Whether it has a provider.
    pub is_node: bool,
    /// When its process began.
    pub started: Duration,
    /// The members.
    pub view: Arc<View>,
    /// Owners and holders of each key of the snapshot, in its order.
    pub located: Vec<Location>,
}

impl NodeSeen {
    /// The nodes that it considers ready holders of the key at this position of the snapshot.
    pub fn ready(&self, at: usize) -> impl Iterator<Item = &NodeName> {
        let holders = self.located[at].holders.iter();
        holders.filter(|holding| holding.state == datad_gossip::admin::HoldingState::Ready).map(|holding| &holding.node)
    }
}

/// The status of a node, and the pins that it knows.
pub type Said = (Status, Vec<Pin>);

/// All machines at one moment.
#[derive(Debug, Clone)]
pub struct Snapshot {
    /// The time.
    pub now: Duration,
    /// Replicas that each key should have.
    pub replicas: usize,
    /// The observed keys.
    pub keys: Vec<Key>,
    /// All machines, by number.
    pub machines: Vec<MachineSeen>,
    /// The running nodes.
    pub nodes: Vec<NodeSeen>,
}

/// The machines that have to be healthy in the end, once everything was healed.
#[derive(Debug, Clone)]
pub struct CoreSeen {
    /// Their names.
    pub names: BTreeSet<NodeName>,
    /// The names of those with a provider, in order.
    pub nodes: Vec<NodeName>,
    /// The observed keys.
    pub keys: Vec<Key>,
    /// Their observations. Fewer than `names` if some do not serve.
    pub seen: Vec<NodeSeen>,
    /// The recent status of each, and the pins that it knows; `None` for a node that did not
    /// answer.
    pub said: Vec<(NodeName, Option<Said>)>,
    /// What each node remembers of what happened to it.
    pub told: Vec<(NodeName, Vec<Event>)>,
    /// What a slow reader of its changes has read last.
    pub read: Vec<(NodeName, Read)>,
    /// The keys that it lists, read in small pages.
    pub listed: Vec<(NodeName, Vec<Key>)>,
    /// The nodes that should claim each key, in the order of `keys`.
    pub holders: Vec<BTreeSet<NodeName>>,
    /// The nodes whose disks have damaged or lost each key without their knowledge.
    pub lost: Vec<BTreeSet<NodeName>>,
    /// The versions that these nodes have of each key.
    pub versions: Vec<BTreeSet<usize>>,
    /// The number of updates that they run.
    pub running: usize,
    /// The number of tasks of each.
    pub tasks: Vec<(NodeName, usize)>,
    /// When a machine's disk was last lost, for machines where it was.
    pub disks_lost: BTreeMap<NodeName, Duration>,
    /// Whether no wall clock has ever been wrong.
    pub clocks_are_right: bool,
    /// Whether the nodes coordinate through etcd.
    pub has_etcd: bool,
    /// Whether some nodes may run the previous release.
    pub is_mixed: bool,
}

impl CoreSeen {
    /// The observations of all of them.
    ///
    /// # Errors
    /// A node does not serve.
    pub fn all(&self) -> Result<&[NodeSeen], Violation> {
        let serves = |name: &&NodeName| !self.seen.iter().any(|seen| seen.name == **name);
        match self.names.iter().find(serves) {
            Some(name) => Err(Violation::liveness(12, format!("{name} is not serving"))),
            None => Ok(&self.seen),
        }
    }

    /// Their status, and the pins that they know.
    ///
    /// # Errors
    /// A node does not answer.
    pub fn words(&self) -> Result<impl Iterator<Item = (&NodeName, &Status, &[Pin])>, Violation> {
        if let Some((name, _)) = self.said.iter().find(|(_, said)| said.is_none()) {
            return Err(Violation::liveness(15, format!("{name} does not report its status")));
        }
        Ok(self.said.iter().filter_map(|(name, said)| {
            let (status, pins) = said.as_ref()?;
            Some((name, status, pins.as_slice()))
        }))
    }

    /// Whether this node is one of them and has not lost its disk since that moment.
    #[must_use]
    pub fn kept_disk_since(&self, name: &NodeName, moment: Duration) -> bool {
        self.names.contains(name) && self.disks_lost.get(name).is_none_or(|at| *at < moment)
    }
}

/// What a node has told a reader of its changes last.
#[derive(Debug, Clone, Default)]
pub struct Read {
    /// The holders of each key.
    pub holders: BTreeMap<Key, Vec<Holding>>,
    /// The keys that it should keep.
    pub owned: BTreeSet<Key>,
}
